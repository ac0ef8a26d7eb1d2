//! Tests the checker of guarantee S13 on handwritten histories. A restriction must follow from the vendor's
//! refusals, and grants must obey it. A *probe* is a call that tests whether a pause can end.

use tollgate_limiter::*;

use self::Outcome::{RefusedCall, Served};
use super::{super::history_builder::*, check};
use crate::history::{Call, Reply};

/// An epoch counts a resource's edits and resumes. A restriction takes effect only in the epoch that it
/// names.
const FIRST_EPOCH: Epoch = Epoch { generation: 1, resumes: 0 };

/// Rates are in millionths of a cost unit per second.
const ONE_CALL_PER_SECOND: u64 = 1_000_000;

/// An empty endpoint matches all calls.
const ALL_CALLS: &str = "";

/// Releasing this permit adds a log entry that only advances the time.
const UNKNOWN_PERMIT: u64 = 99;

/// The vendor's response to one attempt.
enum Outcome {
    Served,
    /// The vendor refuses the call with this id. A repeated id is a retry of the same call.
    RefusedCall(u64),
}

/// A run whose calls are granted and end one after the other, at intervals of 100 ms.
struct Run {
    builder: HistoryBuilder,
    permit: u64,
    now_ms: u64,
}

impl Run {
    fn new() -> Run {
        let mut builder = HistoryBuilder::new(resource_with_slots(6));
        builder.history.account = Some((resource_name(), crate::fleet::Account::Strict));
        Run { builder, permit: 0, now_ms: 0 }
    }

    /// Makes one attempt at the endpoint for each outcome.
    fn calls(mut self, endpoint: &str, outcomes: &[Outcome]) -> Run {
        for outcome in outcomes {
            self = self.grant_after_ms(50, acquire_endpoint(endpoint));
            let release_command = match outcome {
                RefusedCall(call_id) => release_as_refused(self.permit, *call_id, VendorAnswer::default()),
                Served => release_permit(self.permit),
            };
            self = self.log_after_ms(50, release_command, released());
        }
        self
    }

    /// The vendor refuses an attempt of call 1 to `/a`, and requests a wait of a second.
    fn refuse_with_retry_after(self) -> Run {
        let run = self.grant_after_ms(50, acquire_endpoint("/a"));
        let answer =
            VendorAnswer { wait: Some(Nanos::from_secs(1)), caller_waits: true, ..VendorAnswer::default() };
        let release_command = release_as_refused(run.permit, 1, answer);
        run.log_after_ms(50, release_command, released())
    }

    /// Pauses the endpoint, or all calls. The first probe is due after 500 ms, and probes are 200 ms apart.
    fn pause_endpoint(self, endpoint: &str) -> Run {
        let probe_at = self.observed_now().at + Nanos::from_millis(500);
        let probe_gap = Nanos::from_millis(200);
        let pause = ProbedPause {
            probe_at,
            probe_gap,
            is_broken: false,
            observed: self.observed_now(),
            began: probe_at,
        };
        self.restrict(endpoint, Restriction::Pause(pause))
    }

    /// Lowers the rate from twelve calls per second to `calls`.
    fn reduce_rate_to(self, calls: u64) -> Run {
        let observed = self.observed_now();
        self.set_rate_based_on(calls, observed)
    }

    fn set_rate_based_on(self, calls: u64, observed: Observed) -> Run {
        let rate = calls * ONE_CALL_PER_SECOND;
        self.restrict(
            ALL_CALLS,
            Restriction::Rate(ReducedRate { rate, estimate: rate, full: 12 * ONE_CALL_PER_SECOND, observed }),
        )
    }

    fn reduce_slots_to(self, slots: u32) -> Run {
        let limit = LimitName::new("slots").unwrap();
        let reduced = ReducedSlots {
            limit,
            scope_value: Label::default(),
            slots,
            full: 6,
            observed: self.observed_now(),
        };
        self.restrict(ALL_CALLS, Restriction::Slots(reduced))
    }

    /// Logs a restriction that lasts for five seconds.
    fn restrict(self, endpoint: &str, restriction: Restriction) -> Run {
        let until = self.observed_now().at + Nanos::from_secs(5);
        let restrict = Restrict {
            resource: resource_name(),
            epoch: FIRST_EPOCH,
            calls: calls_to(endpoint),
            restriction,
            until,
        };
        self.log_after_ms(0, Command::from(restrict), Ok(CommandOutcome::Restricted))
    }

    fn grant_after_ms(mut self, after_ms: u64, request: Command) -> Run {
        self.permit += 1;
        let grant = permit_with_slot(self.permit, 0);
        self.log_after_ms(after_ms, request, grant)
    }

    /// Denies a request for `/a`, because the endpoint or all calls are paused.
    fn deny_after_ms(mut self, after_ms: u64, paused: &str) -> Run {
        self = self.log_after_ms(after_ms, release_permit(UNKNOWN_PERMIT), Err(CommandError::PermitNotFound));
        let pause = Box::new(Pause { left: Some(Nanos(1)), reason: Label::default() });
        let calls = (!paused.is_empty()).then(|| Box::new(calls_to(paused)));
        let denial = denied_because(DenialReason::Paused { key: Label::default(), pause, calls });
        let op = self.builder.request_at_ms(self.now_ms, Call::new(acquire_endpoint("/a")));
        self.builder.history.arrive(Nanos::from_millis(self.now_ms + 1), op, ONLY_NODE);
        self.builder.reply_at_ms(self.now_ms + 2, op, Reply::Command(denial));
        self
    }

    fn log_after_ms(mut self, after_ms: u64, command: Command, answer: CommandResult) -> Run {
        self.now_ms += after_ms;
        self.builder.log_at_ms(self.now_ms, command, answer);
        self
    }

    fn observed_now(&self) -> Observed {
        Observed { at: ClusterTime(Nanos::from_millis(self.now_ms).0), ..Observed::default() }
    }

    fn passes(self) {
        self.builder.passes(check);
    }

    fn assert_violation(self) {
        self.builder.violates("S13", check);
    }

    #[track_caller]
    fn passes_only_if(self, is_valid: bool) {
        if is_valid { self.passes() } else { self.assert_violation() }
    }
}

fn calls_to(endpoint: &str) -> CallScope {
    CallScope { operation: Label::new(endpoint).unwrap(), ..CallScope::default() }
}

fn with_endpoint_a_paused() -> Run {
    Run::new().calls("/a", &[RefusedCall(1), RefusedCall(2), RefusedCall(3)]).pause_endpoint("/a")
}

/// Two refusals, a success and two more refusals: the least evidence that justifies a reduction.
fn with_evidence_of_a_limit() -> Run {
    Run::new().calls("/a", &[RefusedCall(1), RefusedCall(2), Served, RefusedCall(3), RefusedCall(4)])
}

#[test]
fn pausing_an_endpoint_requires_consecutive_failures_of_three_different_calls() {
    let cases: [(&[Outcome], bool); 4] = [
        (&[RefusedCall(1), RefusedCall(2), RefusedCall(3)], true),
        (&[Served, RefusedCall(1), RefusedCall(2), RefusedCall(3)], true),
        (&[RefusedCall(1), RefusedCall(1), RefusedCall(2), RefusedCall(2)], false),
        (&[RefusedCall(1), RefusedCall(2), Served, RefusedCall(3)], false),
    ];
    for (outcomes, is_valid) in cases {
        Run::new().calls("/a", outcomes).pause_endpoint("/a").passes_only_if(is_valid);
    }

    // Failures at another endpoint do not count.
    Run::new()
        .calls("/b", &[RefusedCall(1), RefusedCall(2), RefusedCall(3)])
        .pause_endpoint("/a")
        .assert_violation();
}

#[test]
fn pausing_a_whole_api_key_needs_failures_at_three_endpoints() {
    for (third_endpoint, is_valid) in [("/c", true), ("/b", false)] {
        Run::new()
            .calls("/a", &[RefusedCall(1)])
            .calls("/b", &[RefusedCall(2)])
            .calls(third_endpoint, &[RefusedCall(3)])
            .pause_endpoint(ALL_CALLS)
            .passes_only_if(is_valid);
    }
}

#[test]
fn a_paused_endpoint_may_get_permits_only_at_the_probe_interval() {
    // The first probe is due after 500 ms, and later probes are 200 ms apart.
    with_endpoint_a_paused().grant_after_ms(499, acquire_endpoint("/a")).assert_violation();
    with_endpoint_a_paused().grant_after_ms(1, acquire_endpoint("/b")).passes();
    for (gap_ms, is_valid) in [(199, false), (200, true)] {
        with_endpoint_a_paused()
            .grant_after_ms(500, acquire_endpoint("/a"))
            .grant_after_ms(gap_ms, acquire_endpoint("/a"))
            .passes_only_if(is_valid);
    }
}

#[test]
fn during_a_pause_a_retry_must_wait_one_extra_probe_interval() {
    // The first probe is due after 500 ms, so a retry is due after 500 + 200 ms.
    for (after_ms, is_valid) in [(699, false), (700, true)] {
        let endpoint = Label::new("/a").unwrap();
        let retry = Acquire { endpoint, call_id: Some(CallId(1)), ..Acquire::new(resource_name()) };
        with_endpoint_a_paused().grant_after_ms(after_ms, Command::from(retry)).passes_only_if(is_valid);
    }
}

#[test]
fn lowering_the_rate_needs_refusals_before_and_after_an_accepted_call() {
    let cases: [(&[Outcome], bool); 4] = [
        (&[RefusedCall(1), RefusedCall(2), Served, RefusedCall(3), RefusedCall(4)], true),
        (&[RefusedCall(1), RefusedCall(2), RefusedCall(3), RefusedCall(4)], false),
        (&[RefusedCall(1), RefusedCall(1), Served, RefusedCall(3), RefusedCall(4)], false),
        (&[RefusedCall(1), RefusedCall(2), Served, RefusedCall(3), RefusedCall(3)], false),
    ];
    for (outcomes, is_valid) in cases {
        Run::new().calls("/a", outcomes).reduce_rate_to(8).passes_only_if(is_valid);
    }

    // A second reduction needs new refusals.
    with_evidence_of_a_limit()
        .reduce_rate_to(8)
        .log_after_ms(1_000, release_permit(UNKNOWN_PERMIT), released())
        .reduce_rate_to(6)
        .assert_violation();
}

#[test]
fn spacing_the_calls_does_not_use_up_the_evidence_for_a_reduction() {
    let run = with_evidence_of_a_limit();
    let full = 12 * ONE_CALL_PER_SECOND;
    let spacing = ReducedRate { rate: full * 97 / 100, estimate: full, full, observed: run.observed_now() };
    run.restrict(ALL_CALLS, Restriction::Rate(spacing))
        .log_after_ms(1_000, release_permit(UNKNOWN_PERMIT), released())
        .reduce_rate_to(8)
        .passes();
}

#[test]
fn one_reduction_may_lower_the_rate_or_slots_by_at_most_a_third() {
    // The limits are 12 calls a second and 6 slots.
    with_evidence_of_a_limit().reduce_rate_to(7).assert_violation();
    with_evidence_of_a_limit().reduce_slots_to(3).assert_violation();

    // A second reduction is measured from the four slots that the first one left.
    for (slots, is_valid) in [(3, true), (2, false)] {
        with_evidence_of_a_limit()
            .reduce_slots_to(4)
            .calls("/a", &[Served, RefusedCall(5), RefusedCall(6)])
            .reduce_slots_to(slots)
            .passes_only_if(is_valid);
    }
}

#[test]
fn the_rate_may_drop_by_more_than_a_third_only_to_undo_an_increase() {
    // The rate falls to 10 and to 7, and rises to 12. It may then return to 7, although two thirds of 12
    // are 8.
    for (calls, is_valid) in [(7, true), (6, false)] {
        let run = with_evidence_of_a_limit()
            .reduce_rate_to(10)
            .calls("/a", &[Served, RefusedCall(5), RefusedCall(6)]);
        let observed = run.observed_now();
        run.reduce_rate_to(7)
            .set_rate_based_on(12, observed)
            .calls("/a", &[Served, RefusedCall(7), RefusedCall(8)])
            .reduce_rate_to(calls)
            .passes_only_if(is_valid);
    }
}

#[test]
fn granting_faster_than_a_reduced_rate_allows_is_a_violation() {
    // Eight calls per second are 125 ms apart. The limiter may catch up by 50 ms, which leaves 75 ms.
    for (gap_ms, is_valid) in [(74, false), (75, true)] {
        with_evidence_of_a_limit()
            .reduce_rate_to(8)
            .grant_after_ms(1_000, acquire("a"))
            .grant_after_ms(gap_ms, acquire("b"))
            .passes_only_if(is_valid);
    }
}

#[test]
fn no_more_permits_may_be_held_than_the_reduced_number_of_slots() {
    for (permits, is_valid) in [(4, true), (5, false)] {
        let mut run = with_evidence_of_a_limit().reduce_slots_to(4);
        for _ in 0..permits {
            run = run.grant_after_ms(1, acquire("a"));
        }
        run.passes_only_if(is_valid);
    }
}

#[test]
fn editing_or_resuming_a_resource_must_end_the_pause_of_an_endpoint() {
    for (admin_command, generation) in
        [(update_from_generation(resource_with_slots(6), 1), 2), (resume_resource(), 1)]
    {
        let after_admin_command =
            |run: Run| run.log_after_ms(1, admin_command.clone(), stored_generation(generation));
        after_admin_command(with_endpoint_a_paused()).grant_after_ms(1, acquire_endpoint("/a")).passes();
        after_admin_command(with_endpoint_a_paused()).deny_after_ms(1, "/a").assert_violation();
        // This pause comes too late: it still names the first epoch.
        after_admin_command(Run::new())
            .calls("/a", &[RefusedCall(1), RefusedCall(2), RefusedCall(3)])
            .pause_endpoint("/a")
            .assert_violation();
    }
}

#[test]
fn a_denial_that_cites_an_inactive_restriction_is_a_violation() {
    with_endpoint_a_paused().deny_after_ms(100, "/a").passes();

    // These denials cite a wider pause, an expired pause, and a pause that was never logged.
    with_endpoint_a_paused().deny_after_ms(100, ALL_CALLS).assert_violation();
    with_endpoint_a_paused().deny_after_ms(5_000, "/a").assert_violation();
    Run::new()
        .calls("/a", &[RefusedCall(1), RefusedCall(2), RefusedCall(3)])
        .deny_after_ms(100, "/a")
        .assert_violation();
}

#[test]
fn retry_after_on_a_first_attempt_pauses_only_its_endpoint() {
    for (endpoint, after_ms, is_valid) in [("/a", 999, false), ("/a", 1_000, true), ("/b", 1, true)] {
        Run::new()
            .refuse_with_retry_after()
            .grant_after_ms(after_ms, acquire_endpoint(endpoint))
            .passes_only_if(is_valid);
    }

    // A denial may cite a pause of the endpoint, but not of all calls.
    Run::new().refuse_with_retry_after().deny_after_ms(100, "/a").passes();
    Run::new().refuse_with_retry_after().deny_after_ms(100, ALL_CALLS).assert_violation();

    // `OwnWaits` lifts the pause: it says that a wait concerns only the refused call.
    Run::new()
        .refuse_with_retry_after()
        .restrict("/a", Restriction::OwnWaits)
        .grant_after_ms(1, acquire_endpoint("/a"))
        .passes();
}

#[test]
fn retry_after_on_a_retry_must_not_pause_other_calls() {
    Run::new()
        .calls("/a", &[RefusedCall(1)])
        .refuse_with_retry_after()
        .deny_after_ms(100, "/a")
        .assert_violation();
}
