//! Checks the guarantee of each kind of limit by brute force: every run of consecutive grants must fit the
//! limit.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{
    limits::budget_of,
    model::*,
    tests::{
        Transition, for_each_transition,
        generate::{permit_command, random_log},
        new_grant,
    },
};

const ENTRIES_MAX: usize = 60;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn grants_never_exceed_a_limit_or_a_budgets_ceiling(log in random_log(permit_command(), ENTRIES_MAX)) {
        let mut grants = GrantHistory::default();
        for_each_transition(&log, |Transition { before, stamp, command, result, .. }| {
            if let Some((acquire, grant)) = new_grant(command, result) {
                let resource = before.at(stamp).resource(&acquire.resource).unwrap().resource;
                grants.record_grant(&resource, &acquire, grant, stamp);
            }
            match (command, result) {
                (Command::Release(release), Ok(CommandOutcome::Released(..))) => grants.record_release(release),
                (Command::GiveBack(permit), Ok(CommandOutcome::Released(..))) => {
                    grants.record_release(&Release::with_outcome(*permit, CallOutcome::NotSent));
                }
                _ => {}
            }
            Ok(())
        })?;
        grants.check_guarantees()?;
    }
}

/// Identifies a counter by its resource, its limit and the key, consumer or subject that it counts.
type CounterId = (ResourceName, LimitName, Label);

/// All grants of a log, by counter.
#[derive(Default)]
struct GrantHistory {
    by_counter: BTreeMap<CounterId, (Limit, Vec<GrantRecord>)>,
}

/// The amount that a grant debited from one counter.
struct GrantRecord {
    permit: PermitId,
    at: Stamp,
    amount: u64,
}

impl GrantHistory {
    /// Records a grant under each enforced limit that it debited. Shadow limits only count, so they may be
    /// exceeded.
    fn record_grant(&mut self, resource: &Resource, acquire: &Acquire, grant: &Grant, at: Stamp) {
        for usage in grant.usage.iter().filter(|usage| !usage.shadow) {
            let limit = resource.limits.iter().find(|limit| limit.name == usage.limit).unwrap();
            let scope_value = match limit.scope {
                Scope::Resource => Label::default(),
                Scope::Key => grant.key.clone(),
                Scope::Consumer => acquire.consumer.clone(),
                Scope::Subject => acquire.subject.clone(),
            };
            let amount = limit.weight(acquire.cost, &acquire.amounts);

            // Check a budget's ceiling as if it were a limit of its own.
            if let Some(budget) = budget_of(resource, &acquire.consumer) {
                for share in budget.shares.iter().filter(|share| share.limit == limit.name) {
                    let ceiling = Limit { kind: limit.kind.share(share.ceiling_percent), ..limit.clone() };
                    let name = LimitName::new(&format!("{}-{}", limit.name, budget.name)).unwrap();
                    let counter = (resource.name.clone(), name, scope_value.clone());
                    self.record(counter, &ceiling, GrantRecord { permit: grant.permit, at, amount });
                }
            }

            let counter = (resource.name.clone(), limit.name.clone(), scope_value);
            self.record(counter, limit, GrantRecord { permit: grant.permit, at, amount });
        }
    }

    fn record(&mut self, counter: CounterId, limit: &Limit, entry: GrantRecord) {
        let (_, grants) = self.by_counter.entry(counter).or_insert_with(|| (limit.clone(), vec![]));
        grants.push(entry);
    }

    /// Lowers a grant's amounts to its actual cost. A higher cost is ignored, because the guarantees do not
    /// cover it.
    fn record_release(&mut self, release: &Release) {
        for (limit, grants) in self.by_counter.values_mut() {
            for entry in grants.iter_mut().filter(|entry| entry.permit == release.permit) {
                let actual = match &limit.dimension {
                    _ if release.outcome == CallOutcome::NotSent => Some(0),
                    None => release.cost,
                    Some(dimension) => release.amounts.get(dimension).copied(),
                };
                if let Some(actual) = actual {
                    entry.amount = entry.amount.min(actual);
                }
            }
        }
    }

    /// Checks that no sequence of consecutive grants exceeds its limit.
    fn check_guarantees(&self) -> Result<(), TestCaseError> {
        for ((_, name, _), (limit, grants)) in &self.by_counter {
            for (first, from) in grants.iter().enumerate() {
                let mut sum = 0;
                for to in &grants[first..] {
                    sum += u128::from(to.amount);
                    prop_assert!(
                        is_within_limit(&limit.kind, from, to, sum),
                        "{name} is exceeded: {sum} granted from {:?} to {:?}",
                        from.at,
                        to.at
                    );
                }
            }
        }
        Ok(())
    }
}

/// Whether the limit may grant `sum` from one grant to another, both included.
fn is_within_limit(kind: &LimitKind, from: &GrantRecord, to: &GrantRecord, sum: u128) -> bool {
    let elapsed = u128::from(to.at.cluster.since(from.at.cluster).0);
    match kind {
        // Any amount beyond the capacity must have been refilled in the elapsed time.
        LimitKind::TokenBucket(bucket) => {
            let beyond_capacity = sum.saturating_sub(u128::from(bucket.capacity));
            beyond_capacity * u128::from(bucket.refill_period.0) <= elapsed * u128::from(bucket.refill_amount)
        }
        // All earlier grants must have drained before the last grant, unless that was refunded.
        LimitKind::LeakyBucket(bucket) => {
            let must_have_drained = if to.amount == 0 { 0 } else { sum - u128::from(to.amount) };
            must_have_drained * u128::from(bucket.period.0) <= elapsed * u128::from(bucket.amount)
        }
        LimitKind::SlidingWindow(window) => {
            elapsed >= u128::from(window.period.0) || sum <= u128::from(window.amount)
        }
        LimitKind::FixedWindow(FixedWindow { amount, period, anchor: Anchor::Epoch, .. }) => {
            let window = |stamp: Stamp| stamp.wall.0.div_euclid(period.0.cast_signed());
            window(from.at) != window(to.at) || sum <= u128::from(*amount)
        }
        // `tests/limiter/counters` checks the other fixed windows, and `slots.rs` checks slots.
        LimitKind::FixedWindow(_) | LimitKind::Concurrency(_) => true,
    }
}
