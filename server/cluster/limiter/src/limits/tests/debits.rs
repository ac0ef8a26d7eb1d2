//! Checks that a grant debits its limits, and that returning the permit refunds them.

use proptest::prelude::*;

use crate::{
    model::*,
    tests::{
        CounterAmounts, Transition, UsageByCounter, apply_to_copy, counter_usage, for_each_transition,
        generate::{acquire, permit_command, random_log},
        limiter_after, new_grant,
    },
};

/// The maximum numbers of entries in the random logs.
const LONG_LOG: usize = 40;
const SHORT_LOG: usize = 20;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_grant_debits_every_limit_that_applies(log in random_log(permit_command(), LONG_LOG)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, after }| {
            let Some((acquire, grant)) = new_grant(command, result) else { return Ok(()) };
            let earlier = counter_usage(before, stamp, &acquire.resource);
            let later = counter_usage(after, stamp, &acquire.resource);
            let definition = before.at(stamp).resource(&acquire.resource).unwrap().resource;
            // Skip shadow limits that had no room.
            for usage in grant.usage.iter().filter(|usage| !usage.would_deny) {
                let limit = definition.limits.iter().find(|limit| limit.name == usage.limit).unwrap();
                let is_concurrency = limit.kind.concurrency().is_some();
                let has_slot = grant.slots.iter().any(|slot| slot.limit == limit.name);
                prop_assert_eq!(has_slot, is_concurrency && !limit.shadow);
                if !is_concurrency {
                    let is_debited = total_used(&later, &limit.name) > total_used(&earlier, &limit.name);
                    prop_assert!(is_debited, "{usage:?} was not debited by {grant:?}");
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn returning_an_unused_permit_restores_the_counters(
        log in random_log(permit_command(), SHORT_LOG),
        acquire in acquire(),
        delay_ns in 0u64..2_000_000_000,
    ) {
        let limiter = limiter_after(&log)?;
        let stamp = limiter.now();
        let command = Command::from(acquire);
        let (granted, results) = apply_to_copy(&limiter, stamp, std::slice::from_ref(&command));
        let Some((Acquire { resource: name, .. }, &Grant { permit, .. })) = new_grant(&command, &results[0]) else {
            return Ok(());
        };
        let give_back = [Command::GiveBack(permit)];

        // Return the permit immediately, which must undo the grant.
        let (after_refund, results) = apply_to_copy(&granted, stamp, &give_back);
        if results[0].is_ok() {
            let mut original = counter_usage(&limiter, stamp, &name);
            let mut refunded = counter_usage(&after_refund, stamp, &name);
            let resource = limiter.at(stamp).resource(&name).unwrap().resource;
            exclude_late_call_margins(&resource, &mut original, &mut refunded);
            prop_assert_eq!(original, refunded);
            prop_assert_eq!(limiter.permits.table().len(), after_refund.permits.table().len());
            prop_assert_eq!(limiter.next_due(), after_refund.next_due());
        }

        // A later refund never leaves more than there would be without the grant.
        let stamp = stamp.after(Nanos(delay_ns));
        let (given_back, _) = apply_to_copy(&granted, stamp, &give_back);
        let without_grant = counter_usage(&limiter, stamp, &name);
        for (counter, CounterAmounts { available, .. }) in counter_usage(&given_back, stamp, &name) {
            // Only counters that are in use are listed, so there is no bound to check for any other counter.
            let available_max = without_grant.get(&counter).map_or(i64::MAX, |amounts| amounts.available);
            prop_assert!(available <= available_max, "{counter:?}: {available} > {available_max}");
        }
    }
}

/// The used amount, summed over all counters of `limit`.
fn total_used(usage: &UsageByCounter, limit: &LimitName) -> u64 {
    usage.iter().filter(|((name, _), _)| name == limit).map(|(_, amounts)| amounts.used).sum()
}

/// Removes the token buckets that differ only by their margin for late calls. A grant from a refilled bucket
/// starts that margin, which withholds up to half the capacity and is not refunded.
fn exclude_late_call_margins(
    resource: &Resource,
    original: &mut UsageByCounter,
    refunded: &mut UsageByCounter,
) {
    if resource.dispatch_tolerance.is_zero() {
        return;
    }
    for limit in &resource.limits {
        let LimitKind::TokenBucket(bucket) = &limit.kind else { continue };
        let max_margin = bucket.capacity / 2;
        let counters: Vec<_> = refunded.keys().filter(|(name, _)| *name == limit.name).cloned().collect();
        for counter in counters {
            let used_before = original.get(&counter).map_or(0, |amounts| amounts.used);
            let used_after = refunded[&counter].used;
            if used_before < used_after && used_after <= max_margin {
                original.remove(&counter);
                refunded.remove(&counter);
            }
        }
    }
}
