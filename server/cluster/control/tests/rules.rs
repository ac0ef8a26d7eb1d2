//! Tests the controller's rules one at a time, each with a short series of calls through the real limiter.
//!
//! The controller reads the outcomes of calls, and answers failures with restrictions: pauses, reduced rates
//! or fewer slots. It considers an endpoint *broken* if that endpoint keeps failing while others work, and
//! then caps how long its retries wait.

use std::sync::Arc;

use tollgate_control::Controller;
use tollgate_limiter::*;

/// A limiter with the resource `acme`, whose restrictions apply at once.
struct Leader {
    limiter: Limiter,
    controller: Controller,
    now: Stamp,
}

fn resource_name() -> ResourceName {
    ResourceName::new("acme").expect("a name")
}

fn label(text: &str) -> Label {
    Label::new(text).expect("a label")
}

fn resource(kind: LimitKind) -> Resource {
    let mut resource =
        Resource::new(resource_name(), vec![Limit::new(LimitName::new("all").expect("a name"), kind)]);
    resource.circuit_breaker = Some(Box::default());
    resource
}

/// A resource whose limit the tests never reach, so that only failures can cause a denial.
fn resource_with_high_limit() -> Resource {
    let sub_buckets = 100;
    let window = SlidingWindow::new(100_000, Nanos::from_secs(1), sub_buckets);
    resource(LimitKind::SlidingWindow(window))
}

/// A permit request for a retry, which the limiter recognises by its call id.
fn retry_at(endpoint: &str) -> Acquire {
    Acquire { endpoint: label(endpoint), call_id: Some(CallId(1)), ..Acquire::new(resource_name()) }
}

impl Leader {
    fn new(resource: Resource) -> Leader {
        let limiter = Limiter::new(LogVersion::LATEST);
        let mut leader = Leader { limiter, controller: Controller::default(), now: Stamp::default() };
        leader.apply(resource.into()).expect("the definition is valid");
        leader
    }

    /// Applies a command and the restrictions that follow from it. Each takes a millisecond.
    fn apply(&mut self, command: Command) -> CommandResult {
        self.advance(Nanos::from_millis(1));
        let mut events = self.limiter.apply(self.now, &[command]);
        for restrict in self.controller.observe(&events, &self.limiter) {
            self.apply(restrict.into()).expect("the restriction is current");
        }
        events.results.remove(0)
    }

    fn advance(&mut self, span: Nanos) {
        self.now = self.now.after(span);
    }

    /// Requests a permit. Returns `None` if it is denied.
    fn acquire(&mut self, acquire: Acquire) -> Option<PermitId> {
        match self.apply(Command::Acquire(Arc::new(acquire))) {
            Ok(CommandOutcome::Granted(grant)) => Some(grant.permit),
            Ok(CommandOutcome::Denied(_)) => None,
            other => panic!("expected a grant or a denial, got {other:?}"),
        }
    }

    fn acquire_at(&mut self, endpoint: &str) -> Option<PermitId> {
        self.acquire(Acquire { endpoint: label(endpoint), ..Acquire::new(resource_name()) })
    }

    fn release(&mut self, permit: PermitId, outcome: CallOutcome, retry_after: Option<Nanos>) {
        let answer = Some(Box::new(VendorAnswer { wait: retry_after, ..VendorAnswer::default() }));
        self.apply(Command::Release(Release { answer, ..Release::with_outcome(permit, outcome) }))
            .expect("a release");
    }

    /// Acquires a permit and releases it with this outcome.
    fn call(&mut self, endpoint: &str, outcome: CallOutcome, retry_after: Option<Nanos>) {
        let permit = self.acquire_at(endpoint).expect("the call gets a permit");
        self.release(permit, outcome, retry_after);
    }
}

#[test]
fn a_long_retry_after_at_one_endpoint_does_not_block_other_endpoints() {
    let mut leader = Leader::new(resource_with_high_limit());
    leader.call("contacts", CallOutcome::Throttled, Some(Nanos::from_secs(1)));
    leader.call("deals", CallOutcome::Throttled, Some(Nanos::from_secs(1)));
    leader.advance(Nanos::from_secs(2));

    // The third endpoint that fails in a row pauses all endpoints, but that pause must not take on this long
    // wait.
    leader.call("exports", CallOutcome::Throttled, Some(Nanos::from_secs(3_600)));

    leader.advance(Nanos::from_secs(5));
    assert!(leader.acquire_at("contacts").is_some());
    assert!(leader.acquire_at("exports").is_none());
}

#[test]
fn the_queue_wait_for_retries_to_a_failing_endpoint_is_capped_despite_heavy_other_traffic() {
    let mut leader = Leader::new(resource_with_high_limit());
    // Fail `exports` for 20 s, among so many successes that the controller evicts the first failures from its
    // memory.
    while leader.now.cluster < ClusterTime::default() + Nanos::from_secs(20) {
        for _ in 0..100 {
            leader.call("contacts", CallOutcome::Ok, None);
        }
        leader.call("exports", CallOutcome::ServerError, None);
    }

    let retry = retry_at("exports");

    assert_eq!(
        leader.limiter.at(leader.now).request(&retry).wait_max(),
        Some(ProbedPause::BROKEN_ENDPOINT_WAIT_MAX)
    );
}

#[test]
fn the_queue_wait_for_retries_is_capped_only_if_failures_continue_after_retry_after_expires() {
    let retry = retry_at("exports");
    // Run each case for 20 s. A `Retry-After` of 3 s ends in that time and the endpoint fails again, but a
    // wait of 50 s does not end.
    for (retry_after_s, expected_wait_max) in [(3, Some(ProbedPause::BROKEN_ENDPOINT_WAIT_MAX)), (50, None)] {
        let retry_after = Some(Nanos::from_secs(retry_after_s));
        let mut leader = Leader::new(resource_with_high_limit());

        // Three different calls must fail in a row to pause their endpoint.
        let in_flight: Vec<_> = (0..3).map(|_| leader.acquire_at("exports").expect("a permit")).collect();
        for permit in in_flight {
            leader.release(permit, CallOutcome::Throttled, retry_after);
        }

        // Keep `contacts` healthy, and refuse every call to `exports` that gets a permit.
        for _ in 0..5 {
            leader.call("contacts", CallOutcome::Ok, None);
            leader.advance(Nanos::from_secs(4));
            if let Some(permit) = leader.acquire_at("exports") {
                leader.release(permit, CallOutcome::Throttled, retry_after);
            }
        }

        assert_eq!(leader.limiter.at(leader.now).request(&retry).wait_max(), expected_wait_max);
    }
}

#[test]
fn a_late_report_of_an_earlier_success_does_not_cancel_a_retry_after() {
    let mut leader = Leader::new(resource_with_high_limit());
    let earlier = leader.acquire_at("contacts").expect("a permit");
    leader.release(earlier, CallOutcome::Unknown, None);
    leader.call("contacts", CallOutcome::Throttled, Some(Nanos::from_secs(30)));

    for permit in [Some(earlier), None] {
        let report =
            Report { permit, endpoint: label("contacts"), ..Report::new(resource_name(), CallOutcome::Ok) };
        leader.apply(report.into()).expect("a report");
    }

    assert!(leader.acquire_at("contacts").is_none());
}

#[test]
fn refusals_of_one_api_key_do_not_lower_a_concurrency_limit_that_other_keys_share() {
    // Each case has the limit's scope, the resource's API keys, and whether refusals of key `a` should lower
    // the slots.
    let cases = [
        (Scope::Key, &["a", "b"][..], true),
        (Scope::Resource, &["a", "b"], false),
        (Scope::Resource, &["a"], true),
    ];
    for (scope, keys, lowers_slots) in cases {
        let mut resource = resource(LimitKind::Concurrency(Concurrency::new(10, Nanos::from_secs(60))));
        resource.keys = keys.iter().copied().map(label).collect();
        resource.limits[0].scope = scope;
        let mut leader = Leader::new(resource);
        let with_key = || Acquire { key: label("a"), ..Acquire::new(resource_name()) };
        leader.acquire(with_key()).expect("a slot for a long call");

        // The vendor refuses two calls of three.
        for outcome in [CallOutcome::Throttled, CallOutcome::Throttled, CallOutcome::Ok].repeat(6) {
            leader.advance(Nanos::from_millis(200));
            if let Some(permit) = leader.acquire(with_key()) {
                leader.release(permit, outcome, None);
            }
        }

        // Where the slots are not lowered, another restriction takes their place.
        let restrictions = leader.limiter.view().restrictions(&resource_name());
        assert_eq!(restrictions.len(), 1, "{restrictions:?}");
        assert_eq!(matches!(restrictions[0].restriction, Restriction::Slots(_)), lowers_slots);
    }
}

#[test]
fn a_lower_rate_outlasts_a_stated_wait() {
    let mut leader = Leader::new(resource_with_high_limit());
    for outcome in [CallOutcome::Throttled, CallOutcome::Throttled, CallOutcome::Ok].repeat(6) {
        leader.advance(Nanos::from_millis(200));
        leader.call("contacts", outcome, None);
    }

    leader.call("contacts", CallOutcome::Throttled, Some(Nanos::from_secs(60)));
    leader.advance(Nanos::from_secs(61));

    leader.acquire_at("contacts").expect("the wait is over");
    let restrictions = leader.limiter.view().restrictions(&resource_name());
    assert!(restrictions.iter().any(|restrict| matches!(restrict.restriction, Restriction::Rate(_))));
}

#[test]
fn a_retry_after_holds_other_subjects_only_after_three_subjects_were_refused() {
    for (subjects, holds_others) in
        [(["ann"; 4], false), (["ann", "bob", "ann", "bob"], false), (["ann", "bob", "cy", "di"], true)]
    {
        let mut leader = Leader::new(resource_with_high_limit());
        let of = |subject| Acquire { subject: label(subject), call_id: None, ..retry_at("mail") };

        for permit in subjects.map(|subject| leader.acquire(of(subject)).expect("a permit")) {
            leader.release(permit, CallOutcome::Throttled, Some(Nanos::from_secs(30)));
        }

        assert!(leader.acquire(of("ann")).is_none());
        assert_eq!(leader.acquire(of("zoe")).is_none(), holds_others, "{subjects:?}");
    }
}

#[test]
fn a_refused_call_tries_each_key_in_turn() {
    let keys = ["a", "b", "c"].map(label).to_vec();
    let mut leader = Leader::new(Resource { keys, ..resource_with_high_limit() });
    for expected in ["a", "b", "c", "a", "b"] {
        let Ok(CommandOutcome::Granted(grant)) = leader.apply(retry_at("mail").into()) else {
            panic!("no grant")
        };
        assert_eq!(grant.key, label(expected));
        let refusal = Release::with_outcome(grant.permit, CallOutcome::Throttled);
        leader.apply(Command::Release(Release { call_id: Some(CallId(1)), ..refusal })).expect("a release");
    }
}

#[test]
fn a_refused_burst_spaces_the_calls_unless_pacing_is_off() {
    for (pace_floor_percent, expected_permits) in [(FeedbackRules::PACE_FLOOR_PERCENT_DEFAULT, 1), (100, 5)] {
        let mut resource =
            resource(LimitKind::SlidingWindow(SlidingWindow::new(30, Nanos::from_secs(60), 100)));
        resource.feedback = FeedbackRules { pace_floor_percent, ..FeedbackRules::default() }.into();
        let mut leader = Leader::new(resource);
        leader.serve(6);
        leader.refuse_burst();

        leader.advance(Nanos::from_secs(50));
        leader.serve(1);
        // That grant has renewed the spacing.
        leader.advance(Nanos::from_secs(50));
        assert_eq!((0..5).filter_map(|_| leader.acquire_at("")).count(), expected_permits);

        leader.advance(Nanos::from_secs(61));
        assert_eq!((0..5).filter_map(|_| leader.acquire_at("")).count(), 5);
    }
}

#[test]
fn a_subject_that_ends_the_spacing_of_its_key_is_no_evidence_against_that_key() {
    // In the second case, the key has an earlier burst, which is too old to count when the last one comes.
    for (has_earlier_burst, quiet_seconds) in [(false, 20), (true, 50)] {
        let window = SlidingWindow::new(100, Nanos::from_secs(10), 100);
        let mut leader = Leader::new(resource(LimitKind::SlidingWindow(window)));
        if has_earlier_burst {
            leader.refuse_burst();
            leader.advance(Nanos::from_secs(20));
        }
        leader.serve(6);
        leader.refuse_burst();
        assert!(leader.shared_rate().is_some_and(|rate| rate.rate < rate.estimate), "the key is spaced");

        leader.advance(Nanos::from_secs(2));
        leader.serve(1);
        for outcome in [CallOutcome::Ok, CallOutcome::Throttled].repeat(4) {
            leader.advance(Nanos::from_millis(1_200));
            let of_ann = Acquire { subject: label("ann"), ..Acquire::new(resource_name()) };
            let permit = leader.acquire(of_ann).expect("a permit");
            leader.release(
                permit,
                outcome,
                (outcome == CallOutcome::Throttled).then_some(Nanos::from_secs(1)),
            );
        }
        assert_eq!(leader.shared_rate(), None);

        leader.advance(Nanos::from_secs(quiet_seconds));
        leader.serve(6);
        leader.refuse_burst();
        assert_eq!(leader.shared_rate(), None, "after {quiet_seconds} s");
    }
}

impl Leader {
    /// Sends four calls at once, and the vendor refuses them all.
    fn refuse_burst(&mut self) {
        for permit in [""; 4].map(|endpoint| self.acquire_at(endpoint).expect("a permit")) {
            self.release(permit, CallOutcome::Throttled, None);
        }
    }

    /// The spacing or lower rate that applies to all subjects.
    fn shared_rate(&self) -> Option<ReducedRate> {
        self.limiter.view().restrictions(&resource_name()).iter().find_map(|restrict| {
            match restrict.restriction {
                Restriction::Rate(rate)
                    if restrict.calls.subject.is_empty() && self.now.cluster < restrict.until =>
                {
                    Some(rate)
                }
                _ => None,
            }
        })
    }
}

const TOLERANCE: Nanos = Nanos::from_millis(200);

impl Leader {
    fn with_tolerance() -> Leader {
        Leader::new(Resource { dispatch_tolerance: TOLERANCE, ..resource_with_high_limit() })
    }

    /// Acquires permits together, and returns them all `age_ms` later.
    fn return_late(&mut self, permits: usize, age_ms: u64) {
        let permits: Vec<_> = (0..permits).filter_map(|_| self.acquire_at("")).collect();
        self.advance(Nanos::from_millis(age_ms));
        for permit in permits {
            self.release(permit, CallOutcome::NotSent, None);
        }
    }

    fn serve(&mut self, calls: usize) {
        (0..calls).for_each(|_| self.call("", CallOutcome::Ok, None));
    }

    fn is_widened(&mut self) -> bool {
        let granted = self.apply(Acquire::new(resource_name()).into());
        matches!(granted, Ok(CommandOutcome::Granted(grant)) if grant.use_within > Some(TOLERANCE))
    }
}

#[test]
fn single_stalls_never_widen_the_tolerance() {
    let mut leader = Leader::with_tolerance();
    for stall_ms in [400, 250, 900, 400, 420, 1_500, 300, 600] {
        leader.return_late(20, stall_ms);
        assert!(!leader.is_widened());
        leader.serve(10);
        leader.advance(Nanos::from_secs(2));
    }
}

#[test]
fn a_distant_worker_gets_a_wider_tolerance_before_it_gives_up() {
    for (calls_of_near_workers, rounds) in [(0, 2), (100, 3)] {
        let mut leader = Leader::with_tolerance();
        for _ in 0..rounds {
            assert!(!leader.is_widened());
            leader.return_late(1, 400);
            leader.serve(calls_of_near_workers);
        }
        assert!(leader.is_widened());

        // The wider tolerance lapses soon. A delay that has lasted renews it in one round, and for longer.
        leader.advance(Nanos::from_secs(20));
        assert!(!leader.is_widened());
        leader.return_late(1, 400);
        leader.advance(Nanos::from_secs(100));
        assert!(leader.is_widened());
    }
}

#[test]
fn a_distant_worker_with_few_turns_among_near_workers_gets_a_wider_tolerance() {
    let mut leader = Leader::with_tolerance();
    for age_ms in [600, 640, 610] {
        assert!(!leader.is_widened());
        leader.serve(30);
        leader.advance(Nanos::from_secs(60));
        leader.return_late(1, age_ms);
    }
    leader.advance(Nanos::from_secs(60));

    assert!(leader.is_widened());
}

fn request_of(consumer: &str) -> Acquire {
    Acquire { consumer: label(consumer), ..Acquire::new(resource_name()) }
}

#[test]
fn the_whole_resource_is_widened_only_if_no_consumer_is_prompt() {
    for has_prompt_consumer in [true, false] {
        let mut leader = Leader::with_tolerance();
        for number in 0..4 {
            let permit = leader.acquire(request_of(&format!("process-{number}"))).unwrap();
            leader.serve(has_prompt_consumer.into());
            leader.advance(Nanos::from_millis(400));
            leader.release(permit, CallOutcome::NotSent, None);
        }

        assert_eq!(leader.is_widened(), !has_prompt_consumer);
    }
}

#[test]
fn a_healthy_consumer_keeps_most_of_its_rate_beside_a_slow_one() {
    let second = Nanos::from_secs(1);
    for kind in [
        LimitKind::SlidingWindow(SlidingWindow::new(20, second, 100)),
        LimitKind::TokenBucket(TokenBucket::new(20, 20, second)),
    ] {
        for slow in ["slow", ""] {
            let [usual, beside_slow] = [0, 3].map(|late_permits| {
                let mut leader =
                    Leader::new(Resource { dispatch_tolerance: TOLERANCE, ..resource(kind.clone()) });
                for _ in 0..late_permits {
                    let permit = leader.acquire(request_of(slow)).unwrap();
                    leader.advance(second);
                    leader.release(permit, CallOutcome::NotSent, None);
                }
                let mut granted = 0;
                let mut slow_is_waiting = false;
                for step in 0..1_000 {
                    slow_is_waiting =
                        (slow_is_waiting || step % 100 == 0) && leader.acquire(request_of(slow)).is_none();
                    granted += u32::from(!slow_is_waiting && leader.acquire(request_of("healthy")).is_some());
                    leader.advance(Nanos::from_millis(10));
                }
                granted
            });

            assert!(beside_slow * 100 >= usual * 85, "{beside_slow} of {usual} at {kind:?}");
        }
    }
}
