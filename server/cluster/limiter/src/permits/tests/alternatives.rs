//! Property tests for requests with alternatives: fallback resources to use if the request's own resource has
//! no room.

use proptest::prelude::*;

use crate::{
    Limiter,
    model::*,
    tests::{
        Transition, apply_to_copy, counter_usage, for_each_transition,
        generate::{any_command, permit_command, random_log},
        new_grant, permit_request,
    },
};

/// The result that the request would get from only the resource number `alternative`, where 0 is its own
/// resource. The request id is removed, so that the limiter does not replay an earlier grant.
fn result_from_alternative(
    limiter: &Limiter,
    stamp: Stamp,
    acquire: &Acquire,
    alternative: u32,
) -> CommandResult {
    let acquire = Acquire { request_id: None, ..acquire.clone() }.into();
    let (_, mut results) = apply_to_copy(limiter, stamp, &[Command::AcquireFrom { acquire, alternative }]);
    results.remove(0)
}

/// A sort key that orders denials by their retry time. A denial without a retry time sorts last.
fn retry_time_sort_key(denial: &Denial) -> (bool, Option<Nanos>) {
    (denial.retry_after.is_none(), denial.retry_after)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_request_with_fallback_resources_debits_only_the_first_that_has_room(log in random_log(permit_command(), 40)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, after }| {
            let Some((request, grant)) = new_grant(command, result) else { return Ok(()) };

            // Check that no earlier alternative could have granted the request.
            if let Command::Acquire(acquire) = command {
                for earlier in 0..grant.alternative {
                    let skipped = result_from_alternative(before, stamp, acquire, earlier);
                    prop_assert!(
                        matches!(skipped, Ok(CommandOutcome::Denied(_)) | Err(CommandError::TooManyScopeValues { .. })),
                        "alternative {earlier} was skipped, but on its own it returns {skipped:?}"
                    );
                }
            }

            // Check that the other resource's counters are the same as if only time had passed.
            let (without_request, _) = apply_to_copy(before, stamp, &[]);
            for name in ["acme", "zeta"].map(|name| ResourceName::new(name).unwrap()) {
                if name != request.resource {
                    prop_assert_eq!(counter_usage(&without_request, stamp, &name), counter_usage(after, stamp, &name));
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn a_fallback_resource_grants_the_same_permit_as_a_direct_request_to_it(log in random_log(permit_command(), 40)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, after }| {
            let Some((request, grant)) = new_grant(command, result) else { return Ok(()) };
            let (after_direct, results) = apply_to_copy(before, stamp, &[Command::from(request.clone())]);
            let same_grant = Grant { alternative: 0, ..grant.clone() };
            prop_assert_eq!(&results[0], &Ok(CommandOutcome::Granted(same_grant)));
            let direct_usage = counter_usage(&after_direct, stamp, &request.resource);
            prop_assert_eq!(direct_usage, counter_usage(after, stamp, &request.resource));
            Ok(())
        })?;
    }

    #[test]
    fn a_denial_names_the_alternative_with_the_shortest_wait(log in random_log(any_command(), 40)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, .. }| {
            let (Command::Acquire(acquire), Ok(CommandOutcome::Denied(denial))) = (command, result) else { return Ok(()) };
            for alternative in acquire.choices() {
                match result_from_alternative(before, stamp, acquire, alternative) {
                    Ok(CommandOutcome::Denied(other)) if alternative == denial.alternative => prop_assert_eq!(denial, &other),
                    Ok(CommandOutcome::Denied(other)) => {
                        let is_shortest = retry_time_sort_key(denial) <= retry_time_sort_key(&other);
                        prop_assert!(is_shortest, "{denial:?} waits longer than {other:?}");
                    }
                    other => prop_assert!(false, "the request was denied, but alternative {alternative} returns {other:?}"),
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn a_retried_request_with_fallback_resources_gets_its_original_permit(log in random_log(permit_command(), 40)) {
        for_each_transition(&log, |Transition { stamp, command, result, after, .. }| {
            let Some((Acquire { request_id: Some(_), .. }, grant)) = new_grant(command, result) else { return Ok(()) };
            let Some(acquire) = permit_request(command) else { return Ok(()) };
            // A permit without slots ends at once if `settle_within` is 0.
            if after.permits.get(grant.permit).is_none() {
                return Ok(());
            }

            // Retry at each single resource, and then with the original request.
            let retries =
                acquire.choices().map(|alternative| Command::AcquireFrom { acquire: acquire.clone().into(), alternative });
            for retry in retries.chain([Command::from(acquire.clone())]) {
                let (_, results) = apply_to_copy(after, stamp, &[retry]);
                let Ok(CommandOutcome::Granted(replay)) = &results[0] else {
                    return Err(TestCaseError::fail(format!("not replayed: {results:?}")));
                };
                prop_assert!(replay.replayed);
                prop_assert_eq!(replay.permit, grant.permit);
                prop_assert_eq!(replay.alternative, grant.alternative);
            }
            Ok(())
        })?;
    }
}
