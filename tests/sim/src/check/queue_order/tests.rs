//! Tests the check of guarantee S10 on handwritten histories: a consumer's requests are served by priority,
//! then by arrival, and a request that has left the queue is not proposed.
//!
//! `permit_with_slot(1, 0)` is a grant of permit 1 with slot 0.

use std::ops::Range;

use super::{super::history_builder::*, *};
use crate::history::{Call, OpId, Reply};
use tollgate_limiter::{
    CallScope, ClusterTime, Epoch, LimitKind, Observed, Priority, ProbedPause, Restrict, Restriction,
    SlidingWindow,
};

const ONE_SECOND: Nanos = Nanos::from_secs(1);

/// A request that waits for up to ten seconds.
fn waiting_call(id: &str, priority: Priority) -> Call {
    let Command::Acquire(acquire) = acquire(id) else { unreachable!("`acquire` returns a request") };
    let command = Command::from(Acquire { priority, ..Acquire::clone(&acquire) });
    Call { max_wait: Nanos::from_secs(10), ..Call::new(command) }
}

fn arrive_at_ms(run: &mut HistoryBuilder, at_ms: u64, call: Call) -> OpId {
    let op = run.request_at_ms(at_ms, call);
    run.history.arrive(Nanos::from_millis(at_ms), op, ONLY_NODE);
    op
}

/// Proposes the next log entry at the start of `span_ms`, and applies it at the end.
fn propose_and_apply_ms(
    run: &mut HistoryBuilder,
    span_ms: Range<u64>,
    command: Command,
    answer: CommandResult,
) {
    let index = run.history.log().last().map_or(1, |entry| entry.index) + 1;
    run.history.propose(Nanos::from_millis(span_ms.start), index, ONLY_TERM);
    run.log_at_ms(span_ms.end, command, answer);
}

/// A restriction that pauses all calls.
fn pause_until_ms(pause_end_ms: u64) -> Command {
    let pause = ProbedPause {
        probe_at: ClusterTime::default(),
        probe_gap: Nanos(1),
        is_broken: false,
        began: ClusterTime::default(),
        observed: Observed::default(),
    };
    let restrict = Restrict {
        resource: resource_name(),
        epoch: Epoch { generation: 1, resumes: 0 },
        calls: CallScope::default(),
        restriction: Restriction::Pause(pause),
        until: ClusterTime(Nanos::from_millis(pause_end_ms).0),
    };
    Command::from(restrict)
}

/// Two requests that arrive one after the other; the second is granted first. The first may wait for
/// `max_wait`.
fn overtaking(first: Priority, max_wait: Nanos, second: Priority) -> HistoryBuilder {
    let mut run = HistoryBuilder::new(resource_with_slots(2));
    let a = waiting_call("a", first);
    let b = waiting_call("b", second);
    let earlier = arrive_at_ms(&mut run, 1, Call { max_wait, ..a.clone() });
    let later = arrive_at_ms(&mut run, 11, Call { max_wait: Nanos::ZERO, ..b.clone() });
    run.log_at_ms(20, b.command, permit_with_slot(1, 0));
    run.log_at_ms(30, a.command, permit_with_slot(2, 1));
    run.reply_at_ms(25, later, Reply::Command(permit_with_slot(1, 0)));
    run.reply_at_ms(35, earlier, Reply::Command(permit_with_slot(2, 1)));
    run
}

#[test]
fn a_new_call_may_overtake_a_retry_only_if_the_new_call_arrived_during_a_pause() {
    for (pause_end_ms, is_valid) in [(5, false), (12, true), (21, true)] {
        let mut run = HistoryBuilder::with_vendor_account();
        run.log_at_ms(1, pause_until_ms(pause_end_ms), Ok(CommandOutcome::Restricted));

        // The retry arrives at 2 ms. The first attempt of another call arrives at 11 ms, and overtakes it.
        let retry = Command::from(Acquire { call_id: Some(CallId(1)), ..Acquire::new(resource_name()) });
        let waiting =
            arrive_at_ms(&mut run, 2, Call { max_wait: Nanos::from_secs(1), ..Call::new(retry.clone()) });
        let first_attempt = arrive_at_ms(&mut run, 11, Call::new(acquire("b")));
        run.log_at_ms(20, acquire("b"), granted(1));
        run.log_at_ms(30, retry, granted(2));
        run.reply_at_ms(25, first_attempt, Reply::Command(granted(1)));
        run.reply_at_ms(35, waiting, Reply::Command(granted(2)));
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}

#[test]
fn a_request_must_not_overtake_a_waiter_of_equal_or_higher_priority() {
    overtaking(Priority::Medium, ONE_SECOND, Priority::Medium).violates("S10", check);
    overtaking(Priority::High, ONE_SECOND, Priority::Medium).violates("S10", check);
    overtaking(Priority::Low, ONE_SECOND, Priority::Medium).passes(check);
    overtaking(Priority::Medium, Nanos::ZERO, Priority::Medium).passes(check);
}

#[test]
fn a_request_may_skip_its_turn_until_the_leader_has_applied_the_removal_of_the_window() {
    for (proposed_ms, is_valid) in [(15, true), (21, false)] {
        let window = SlidingWindow { amount: 10, period: ONE_SECOND, resolution: 10 };
        let mut run = HistoryBuilder::new(resource_with_limit(LimitKind::SlidingWindow(window)));
        run.history.record_leader(ONLY_NODE, ONLY_TERM);
        let a = waiting_call("a", Priority::Low);
        let b = Call { max_wait: Nanos::ZERO, ..waiting_call("b", Priority::Low) };
        let first = arrive_at_ms(&mut run, 5, a.clone());
        let second = arrive_at_ms(&mut run, 10, b.clone());
        let edit = update_from_generation(resource_with_slots(2), 1);
        propose_and_apply_ms(&mut run, 11..20, edit, stored_generation(2));
        propose_and_apply_ms(&mut run, proposed_ms..22, b.command, permit_with_slot(1, 0));
        propose_and_apply_ms(&mut run, 26..30, a.command, permit_with_slot(2, 1));
        run.reply_at_ms(25, second, Reply::Command(permit_with_slot(1, 0)));
        run.reply_at_ms(35, first, Reply::Command(permit_with_slot(2, 1)));
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}

#[test]
fn granting_a_low_priority_request_while_a_high_priority_request_is_queued_is_a_violation() {
    for (previous_entry_ms, is_valid) in [(9, true), (11, false)] {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let a = waiting_call("a", Priority::Low);
        let b = waiting_call("b", Priority::High);
        let low = arrive_at_ms(&mut run, 5, a.clone());
        let high = arrive_at_ms(&mut run, 10, b.clone());
        // The leader has certainly queued "b" only if it built this unrelated entry after "b" arrived at 10
        // ms.
        propose_and_apply_ms(&mut run, previous_entry_ms..12, release_permit(9), released());
        propose_and_apply_ms(&mut run, 13..20, a.command, permit_with_slot(1, 0));
        propose_and_apply_ms(&mut run, 26..30, b.command, permit_with_slot(2, 1));
        run.reply_at_ms(25, low, Reply::Command(permit_with_slot(1, 0)));
        run.reply_at_ms(35, high, Reply::Command(permit_with_slot(2, 1)));
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}

#[test]
fn time_waited_at_another_node_counts_for_the_queue_position() {
    for (waited_ms, is_valid) in [(0, false), (100, true)] {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let a = waiting_call("a", Priority::Medium);
        let b = waiting_call("b", Priority::Medium);
        let waited_for = Nanos::from_millis(waited_ms);
        let first = arrive_at_ms(&mut run, 200, a.clone());
        // "b" arrives 10 ms after "a", but is granted first.
        let second = arrive_at_ms(&mut run, 210, Call { waited_for, ..b.clone() });
        propose_and_apply_ms(&mut run, 220..221, b.command, permit_with_slot(1, 0));
        propose_and_apply_ms(&mut run, 230..231, a.command, permit_with_slot(2, 1));
        run.reply_at_ms(225, second, Reply::Command(permit_with_slot(1, 0)));
        run.reply_at_ms(235, first, Reply::Command(permit_with_slot(2, 1)));
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}

#[test]
fn a_request_may_be_overtaken_while_its_raft_proposal_is_pending() {
    for (proposed_ms, is_valid) in [(12, true), (21, false)] {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let a = waiting_call("a", Priority::Medium);
        let b = waiting_call("b", Priority::Medium);
        let first = arrive_at_ms(&mut run, 5, a.clone());
        let second = arrive_at_ms(&mut run, 10, b.clone());
        // From 11 ms to 20 ms, "a" is in a pending entry. That entry denies it, and it returns to the queue.
        propose_and_apply_ms(&mut run, 11..20, a.command.clone(), denied());
        let denying_entry = run.history.applied.last().unwrap().entry.clone();
        propose_and_apply_ms(&mut run, proposed_ms..22, b.command, permit_with_slot(1, 0));
        propose_and_apply_ms(&mut run, 26..30, a.command, permit_with_slot(2, 1));
        run.reply_at_ms(25, second, Reply::Command(permit_with_slot(1, 0)));
        run.reply_at_ms(35, first, Reply::Command(permit_with_slot(2, 1)));
        // Applying the entry again after a restart does not make it pending.
        run.history.apply(ONE_SECOND, ONLY_NODE, denying_entry);
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}

#[test]
fn overtaking_a_queued_request_is_a_violation_even_if_that_request_later_times_out() {
    // A denial may be in transit for 2 s, so only a later denial proves that "a" was still queued.
    for (denied_ms, is_valid) in [(9_000, false), (1_000, true)] {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let max_wait = Nanos::from_millis(denied_ms - 100);
        let op = arrive_at_ms(&mut run, 0, Call { max_wait, ..waiting_call("a", Priority::Medium) });
        let later = run.logged_call_ms(10..12, acquire("b"), permit_with_slot(1, 0));
        run.history.arrive(Nanos::from_millis(11), later, ONLY_NODE);
        run.reply_at_ms(denied_ms, op, Reply::Command(denied()));
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}

#[test]
fn a_request_that_left_the_queue_must_not_be_proposed() {
    // The request is proposed at 10 ms.
    for (cancelled_ms, is_valid) in [(5, false), (15, true)] {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let op = run.request_at_ms(0, waiting_call("a", Priority::Medium));
        run.history.cancel_at_node(Nanos::from_millis(cancelled_ms), op, ONLY_NODE);
        propose_and_apply_ms(&mut run, 10..10, acquire("a"), permit_with_slot(1, 0));
        if is_valid { run.passes(check) } else { run.violates("S10", check) }
    }
}
