//! Checks S6: a released or expired permit never becomes live again. Renewals and releases fail, and a replay
//! (the repeated grant for a retried request) has no lease left.
//!
//! `docs/reference/guarantees.md` defines S6.

mod logged_permits;
mod reassigned_slots;

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandOutcome, Nanos, PermitId};

use super::Verdict;
use crate::history::{History, Operation};

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    logged_permits::check_log(history, verdict);
    let operations = history.operations();
    let releases = check_released_once(&operations, verdict);
    check_no_renewal_after_release(&operations, &releases, verdict);
    reassigned_slots::check_use_after_slot_is_reassigned(history, &operations, verdict);
}

/// The earliest acknowledged release of each permit, with the time of its reply.
type Releases<'a> = BTreeMap<PermitId, (Nanos, &'a Operation<'a>)>;

/// Checks that a second release of a permit succeeds only as a retry, and returns the releases.
fn check_released_once<'a>(operations: &'a [Operation<'a>], verdict: &mut Verdict) -> Releases<'a> {
    let mut releases = Releases::new();
    let mut first_attempts = BTreeMap::<PermitId, &Operation>::new();
    for operation in operations {
        if let (Command::Release(release), Some((at, Ok(CommandOutcome::Released(..))))) =
            (&operation.call.command, operation.answer())
        {
            let earliest = releases.entry(release.permit).or_insert((at, operation));
            if at < earliest.0 {
                *earliest = (at, operation);
            }
            if !operation.repeats_a_release()
                && let Some(earlier) = first_attempts.insert(release.permit, operation)
            {
                let message = format!("{:?} was released twice", release.permit);
                verdict.add_violation("S6", message, vec![format!("{earlier:?}"), format!("{operation:?}")]);
            }
        }
    }
    releases
}

/// Checks that a renewal fails if it was sent after the release was acknowledged.
fn check_no_renewal_after_release(operations: &[Operation], releases: &Releases, verdict: &mut Verdict) {
    for operation in operations {
        let (Command::Renew(renew), Some((_, answer))) = (&operation.call.command, operation.answer()) else {
            continue;
        };
        let Some((ended_at, earlier)) = releases.get(&renew.permit) else { continue };
        if *ended_at < operation.invoked_at {
            verdict.count("S6 renewals after a release", 1);
            if answer.is_ok() {
                let message = format!("{:?} is renewed after its release", renew.permit);
                verdict.add_violation("S6", message, vec![format!("{earlier:?}"), format!("{operation:?}")]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CommandError, CommandResult};

    use super::{super::history_builder::*, *};
    use crate::history::{Call, Reply};

    #[test]
    fn rejecting_the_renewal_or_release_of_an_expired_permit_is_no_violation() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
        run.log_at_ms(10_000, renew_permit(1), Err(CommandError::PermitEnded));
        run.log_at_ms(10_001, release_permit(1), Err(CommandError::PermitEnded));
        run.passes(check);
    }

    #[test]
    fn an_expired_or_released_permit_must_not_become_live_again() {
        // The lease ends at 10 s.
        for (at_ms, command, answer) in [
            (10_000, renew_permit(1), renewed()),
            (10_000, release_permit(1), released()),
            (10_000, acquire("a"), replayed(permit_with_slot(1, 0))),
        ] {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
            run.log_at_ms(at_ms, command, answer);
            run.violates("S6", check);
        }

        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
        run.log_at_ms(1, release_permit(1), released());
        run.log_at_ms(2, release_permit(1), released());
        run.violates("S6", check);
    }

    #[test]
    fn a_renewal_must_succeed_for_a_live_permit_and_fail_for_an_unknown_permit() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
        run.log_at_ms(9_999, renew_permit(1), Err(CommandError::PermitEnded));
        run.violates("S6", check);

        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.log_at_ms(9, renew_permit(5), renewed());
        run.violates("S6", check);
    }

    #[test]
    fn a_successful_renewal_after_a_release_is_detected_from_client_responses_alone() {
        // The release is acknowledged at 5 ms.
        let renewed_at_ms = |requested_ms| {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(2..5, release_permit(1), released());
            run.unlogged_call_ms(requested_ms..9, renew_permit(1), renewed());
            run
        };
        renewed_at_ms(6).violates("S6", check);
        assert!(renewed_at_ms(4).run_checker(check).is_good());
    }

    #[test]
    fn a_second_release_may_succeed_only_as_a_retry() {
        let released_again_as_attempt = |attempt| {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(2..5, release_permit(1), released());
            let op = run.request_at_ms(6, Call { attempt, ..Call::new(release_permit(1)) });
            run.reply_at_ms(9, op, Reply::Command(released()));
            run
        };
        released_again_as_attempt(1).violates("S6", check);
        assert!(released_again_as_attempt(2).run_checker(check).is_good());
    }

    #[test]
    fn a_permit_must_be_rejected_once_its_slot_has_a_new_holder() {
        const SAME_SLOT: u32 = 0;
        const OTHER_SLOT: u32 = 1;
        const BEFORE_GRANT_MS: u64 = 4;
        const AFTER_GRANT_MS: u64 = 6;

        // Permit 1 has slot 0, and permit 2 is granted at 5 ms.
        // This check uses neither the log nor a clock, so the leases of 10 s do not matter.
        let with_second_grant = |slot_of_b, requested_ms, command: Command, answer: CommandResult| {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.unlogged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(2..5, acquire("b"), permit_with_slot(2, slot_of_b));
            run.unlogged_call_ms(requested_ms..9, command, answer);
            run
        };
        with_second_grant(SAME_SLOT, AFTER_GRANT_MS, renew_permit(1), renewed()).violates("S6", check);
        with_second_grant(SAME_SLOT, AFTER_GRANT_MS, release_permit(1), released()).violates("S6", check);
        with_second_grant(SAME_SLOT, AFTER_GRANT_MS, renew_permit(1), Err(CommandError::PermitEnded))
            .passes(check);
        // The renewal passes if it may precede the second grant, or if that grant has a different slot.
        assert!(
            with_second_grant(SAME_SLOT, BEFORE_GRANT_MS, renew_permit(1), renewed())
                .run_checker(check)
                .is_good()
        );
        assert!(
            with_second_grant(OTHER_SLOT, AFTER_GRANT_MS, renew_permit(1), renewed())
                .run_checker(check)
                .is_good()
        );
        // The new holder may renew.
        assert!(
            with_second_grant(SAME_SLOT, AFTER_GRANT_MS, renew_permit(2), renewed())
                .run_checker(check)
                .is_good()
        );
    }
}
