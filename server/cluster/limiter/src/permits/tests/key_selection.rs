//! Checks which API key the limiter chooses for a request that accepts any key.

use std::cmp::Ordering;

use proptest::prelude::*;

use crate::{
    Limiter,
    model::*,
    tests::{
        MAX_LISTED, Transition, apply_to_copy, for_each_transition,
        generate::{permit_command, random_log},
        new_grant,
    },
};

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_request_gets_the_api_key_with_the_largest_fraction_of_its_limits_left(log in random_log(permit_command(), 40)) {
        for_each_transition(&log, |Transition { before, stamp, command, result, .. }| {
            let Some((acquire, grant)) = new_grant(command, result) else { return Ok(()) };
            let accepts_any_key = acquire.key.is_empty();
            if !accepts_any_key {
                return Ok(());
            }
            let resource = before.at(stamp).resource(&acquire.resource).unwrap().resource;
            // Shadow limits can decide too, which a golden script shows.
            let per_key = || resource.limits.iter().filter(|limit| limit.scope == Scope::Key && applies(limit, &acquire));
            if per_key().next().is_some() && per_key().all(|limit| limit.shadow) {
                return Ok(());
            }
            let position = |key: &Label| resource.keys.iter().position(|other| other == key);
            let chosen_headroom = headroom(before, stamp, &resource, &acquire, &grant.key);

            // Every other key that could grant the request must have less room, or the same room and a later
            // position.
            for key in resource.keys.iter().filter(|key| **key != grant.key) {
                let pinned = Acquire { key: key.clone(), request_id: None, ..acquire.clone() };
                let (_, results) = apply_to_copy(before, stamp, &[Command::from(pinned)]);
                if !matches!(results[0], Ok(CommandOutcome::Granted(_))) {
                    continue;
                }
                let order = headroom(before, stamp, &resource, &acquire, key).compare(chosen_headroom);
                let loses_tie = order.is_eq() && position(key) > position(&grant.key);
                prop_assert!(order.is_lt() || loses_tie, "{key} should have been chosen for {grant:?}");
            }
            Ok(())
        })?;
    }
}

/// The available part of a limit.
#[derive(Clone, Copy)]
struct Fraction {
    available: u128,
    amount: u128,
}

impl Fraction {
    fn compare(self, other: Fraction) -> Ordering {
        (self.available * other.amount).cmp(&(other.available * self.amount))
    }
}

/// The smallest available fraction among the enforced per-key limits that apply to the request.
fn headroom(
    limiter: &Limiter,
    stamp: Stamp,
    resource: &Resource,
    acquire: &Acquire,
    key: &Label,
) -> Fraction {
    let usage = limiter.at(stamp).usage(&resource.name, None, MAX_LISTED, MAX_LISTED).unwrap();
    let mut smallest = Fraction { available: 1, amount: 1 };
    for (limit, limit_usage) in resource.limits.iter().zip(usage.limits) {
        if limit.scope != Scope::Key || limit.shadow || !applies(limit, acquire) {
            continue;
        }
        // A key without a counter has used nothing.
        let Some(counter) = limit_usage.counters.iter().find(|counter| counter.scope_value == *key) else {
            continue;
        };
        let available = u128::from(counter.available.max(0).cast_unsigned());
        let fraction = Fraction { available, amount: u128::from(counter.amount) };
        if fraction.compare(smallest).is_lt() {
            smallest = fraction;
        }
    }
    smallest
}

fn applies(limit: &Limit, acquire: &Acquire) -> bool {
    limit.counts(&acquire.operation) && limit.weight(acquire.cost, &acquire.amounts) > 0
}
