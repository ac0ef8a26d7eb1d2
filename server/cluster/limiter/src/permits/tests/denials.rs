//! Checks that a denial has no side effects, that the leader can predict it, and that its retry time is
//! exact.

use proptest::prelude::*;

use crate::{
    Limiter,
    model::*,
    tests::{
        Transition, apply_to_copy, for_each_transition,
        generate::{any_command, random_log},
        permit_request,
    },
};

/// Long enough for every limit to refill, and for every timed pause to end.
const TEN_YEARS: Nanos = Nanos::from_secs(10 * 365 * 86_400);

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_refused_or_duplicate_command_changes_no_usage_or_permits(log in random_log(any_command(), 40)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, after }| {
            let without_command = || apply_to_copy(before, stamp, &[]).0;
            let unchanged = match result {
                // A repeated grant for a retried request changes only the record of its request id.
                Ok(CommandOutcome::Granted(grant)) if grant.replayed => {
                    let without_command = without_command();
                    without_command.resources == after.resources && without_command.permits == after.permits
                }
                // The search for room may have dropped idle counters.
                Err(CommandError::TooManyScopeValues { .. }) => without_command().permits == after.permits,
                // `Kept` declines to take a permit back, because a retry of its request has received it
                // since.
                Ok(CommandOutcome::Denied(_) | CommandOutcome::Kept) | Err(_) => equal_except_digest(&without_command(), after),
                Ok(_) => true,
            };
            prop_assert!(unchanged, "{command:?} changed something: {result:?}");
            Ok(())
        })?;
    }

    #[test]
    fn the_precheck_of_a_command_rejects_it_with_the_same_result_as_applying_it(log in random_log(any_command(), 40)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, .. }| {
            let predicted_refusal = match command {
                Command::Acquire(acquire) => before.at(stamp).denial_or_error(acquire),
                Command::AcquireFrom { acquire, alternative } => {
                    before.at(stamp).denial_or_error_among(acquire, *alternative..=*alternative)
                }
                _ => None,
            };
            match predicted_refusal {
                Some(refused) => prop_assert_eq!(&refused, result),
                None if permit_request(command).is_some() => prop_assert!(
                    matches!(result, Ok(CommandOutcome::Granted(_)) | Err(CommandError::TooManyScopeValues { .. })),
                    "the early check passed, but applying returned {:?}", result
                ),
                None => {}
            }
            Ok(())
        })?;
    }

    #[test]
    fn a_denied_request_is_granted_at_retry_after_and_not_before(log in random_log(any_command(), 30)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, .. }| {
            let Ok(CommandOutcome::Denied(denial)) = result else { return Ok(()) };
            let Some(retry_after) = denial.retry_after else {
                // A denial without a retry time must be permanent.
                let (_, much_later) = apply_to_copy(before, stamp.after(TEN_YEARS), std::slice::from_ref(command));
                prop_assert!(matches!(&much_later[0], Ok(CommandOutcome::Denied(_))), "{denial:?} ended: {much_later:?}");
                return Ok(());
            };
            prop_assert!(!retry_after.is_zero());

            // A retry exactly on time is granted.
            let (_, on_time) = apply_to_copy(before, stamp.after(retry_after), std::slice::from_ref(command));
            let resource = permit_request(command).and_then(|acquire| before.at(stamp).resource(&acquire.resource));
            // A budget's schedule can make `retry_after` an underestimate.
            let has_schedule = |budget: &Budget| budget.schedule.is_some();
            let is_scheduled = resource.is_some_and(|stored| stored.resource.budgets.iter().any(has_schedule));
            let is_expected = match on_time[0] {
                Ok(CommandOutcome::Granted(_)) | Err(CommandError::TooManyScopeValues { .. }) => true,
                Ok(CommandOutcome::Denied(_)) => is_scheduled,
                _ => false,
            };
            prop_assert!(is_expected, "{denial:?} still holds at retry_after: {on_time:?}");

            // A retry one nanosecond earlier is denied.
            let just_before = stamp.after(Nanos(retry_after.0 - 1));
            let (_, too_early) = apply_to_copy(before, just_before, std::slice::from_ref(command));
            prop_assert!(matches!(&too_early[0], Ok(CommandOutcome::Denied(_))), "{denial:?} ended early: {too_early:?}");
            Ok(())
        })?;
    }
}

/// Compares two limiters apart from their digests, which every result changes.
fn equal_except_digest(a: &Limiter, b: &Limiter) -> bool {
    Limiter { digest: 0, ..a.clone() } == Limiter { digest: 0, ..b.clone() }
}
