//! Checks the guarantees of budgets against a model that tracks only grants, and has no counters.

use proptest::{collection::vec, prelude::*, sample::select};

use crate::{
    Limiter,
    model::{LogVersion, *},
    tests::{
        MAX_LISTED, START, Transition, apply_to_copy, for_each_transition,
        generate::{LogEntry, default_acquire, elapsed_time, kind, permit_command, random_log},
    },
};

/// A consumer acquires a permit with some cost, or an earlier permit is returned unused.
#[derive(Clone, Debug)]
enum Step {
    Acquire { consumer: &'static str, cost: u64 },
    GiveBack { grant_index: usize },
}

/// A grant that has not been refunded.
struct LiveGrant {
    permit: PermitId,
    at: Stamp,
    amount: u64,
    lease: Option<Nanos>,
}

fn steps() -> impl Strategy<Value = Vec<(Nanos, Step)>> {
    let acquire = (select(vec!["crm", "crm", "sync", "export"]), 1u64..4)
        .prop_map(|(consumer, cost)| Step::Acquire { consumer, cost });
    let step =
        prop_oneof![6 => acquire, 1 => (0usize..8).prop_map(|grant_index| Step::GiveBack { grant_index })];
    vec((elapsed_time(), step), 1..60)
}

/// A budget for the consumer `name`. It gets no share if its reserve would round down to zero.
fn budget(name: &str, kind: &LimitKind, reserve_percent: u32) -> Budget {
    let mut shares = Vec::new();
    if kind.percent(reserve_percent) > 0 {
        shares.push(BudgetShare {
            limit: LimitName::new("limit").unwrap(),
            reserve_percent,
            ceiling_percent: 100,
        });
    }
    Budget {
        name: BudgetName::new(name).unwrap(),
        consumers: vec![Label::new(name).unwrap()],
        unbudgeted: false,
        weight: 1,
        shares,
        schedule: None,
    }
}

/// A resource with one limit, of which `crm` reserves `reserve` percent. `crm` and `sync` together reserve
/// 80%.
fn resource_with_reserves(kind: LimitKind, reserve: u32) -> Resource {
    let budgets = vec![budget("crm", &kind, reserve), budget("sync", &kind, 80 - reserve)];
    let limit = Limit::new(LimitName::new("limit").unwrap(), kind);
    Resource {
        dispatch_tolerance: Nanos::from_millis(1),
        settle_within: Nanos::from_secs(3600),
        budgets,
        ..Resource::new(ResourceName::new("acme").unwrap(), vec![limit])
    }
}

/// Whether the reserve guarantees a grant of `amount` now, given the budget's earlier `grants`. `None` if the
/// model does not cover this kind of limit.
fn fits_reserve(reserve: &LimitKind, grants: &[LiveGrant], amount: u64, now: Stamp) -> Option<bool> {
    // Use the resource's dispatch tolerance. A window counts each call that much longer, because the call may
    // arrive late.
    let tolerance = Nanos::from_millis(1);

    // The length and the total amount of each interval from a grant until now, including the new grant.
    let mut sum = u128::from(amount);
    let mut intervals = vec![(Nanos::ZERO, sum)];
    for grant in grants.iter().rev() {
        sum += u128::from(grant.amount);
        intervals.push((now.cluster.since(grant.at.cluster), sum));
    }

    Some(match reserve {
        // Any amount beyond the capacity must have been refilled in the elapsed time.
        LimitKind::TokenBucket(bucket) => intervals.iter().all(|&(elapsed, sum)| {
            let beyond_capacity = sum.saturating_sub(u128::from(bucket.capacity));
            beyond_capacity * u128::from(bucket.refill_period.0)
                <= u128::from(elapsed.0) * u128::from(bucket.refill_amount)
        }),
        LimitKind::SlidingWindow(window) => {
            let sub_bucket_width = Nanos(window.period.0.div_ceil(window.resolution.into()));
            let counts_for = window.period + tolerance + sub_bucket_width;
            intervals.iter().all(|&(elapsed, sum)| elapsed > counts_for || sum <= u128::from(window.amount))
        }
        // A grant counts in two windows at most.
        LimitKind::FixedWindow(window) if window.anchor == Anchor::Epoch => {
            let counts_for = Nanos(window.period.0 * 2);
            intervals.iter().all(|&(elapsed, sum)| elapsed > counts_for || sum <= u128::from(window.amount))
        }
        LimitKind::Concurrency(concurrency) if concurrency.counts_after.is_zero() => {
            let kept_for = concurrency.grace + concurrency.quarantine;
            let hold = concurrency.unanswered_hold.unwrap_or_default();
            let held = grants.iter().filter(|grant| {
                grant.lease.is_some_and(|lease| now.cluster < grant.at.cluster + hold.max(lease + kept_for))
            });
            held.count() < concurrency.slots as usize
        }
        _ => return None,
    })
}

/// Removes everything from the log that is allowed to use up a reserve.
fn remove_causes_of_overdraft(log: &mut [LogEntry]) {
    for entry in log {
        entry.commands.retain(|command| match command {
            // Other releases may raise a cost beyond the available amount.
            Command::Release(release) => release.outcome == CallOutcome::NotSent,
            _ => true,
        });
        for command in &mut entry.commands {
            let Command::CreateResource(resource, _) = command else { continue };
            // Keep every budget open at all hours.
            for budget in &mut resource.budgets {
                budget.schedule = None;
            }
            // Use outside Tollgate can use up a reserve, so ignore the quotas that the vendor reports.
            resource.feedback.trusted_percent = 0;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_request_within_its_budgets_reserve_is_always_granted(kind in kind(), percent in 30u32..70, steps in steps()) {
        let resource = resource_with_reserves(kind, percent);
        let reserve = resource.limits[0].kind.share(percent);
        let create = [Command::from(resource.clone())];
        let (mut limiter, results) = apply_to_copy(&Limiter::new(LogVersion::LATEST), START, &create);
        // Skip limits that cannot have this reserve: leaky buckets, and limits that are too small to divide.
        if results[0].is_err() || reserve.amount() == 0 {
            return Ok(());
        }

        let mut stamp = START;
        let mut crm_grants = Vec::<LiveGrant>::new();
        let mut permits = Vec::new();
        for (elapsed, step) in steps {
            stamp = stamp.after(elapsed);
            let (consumer, cost) = match step {
                Step::GiveBack { grant_index } => {
                    let Some(permit) = permits.get(grant_index).copied() else { continue };
                    let (later, results) = apply_to_copy(&limiter, stamp, &[Command::GiveBack(permit)]);
                    limiter = later;
                    // A late return may refund nothing to a rate limit, so the model keeps counting that
                    // grant.
                    if results[0].is_ok() {
                        crm_grants.retain(|grant| {
                            let is_fully_refundable = grant.at == stamp || grant.lease.is_some();
                            let is_refunded = grant.permit == permit && is_fully_refundable;
                            !is_refunded
                        });
                    }
                    continue;
                }
                Step::Acquire { consumer, cost } => (consumer, cost),
            };

            // Request a permit. If the request is from `crm` and fits its reserve, it must be granted.
            let acquire = Acquire {
                resource: resource.name.clone(),
                cost,
                consumer: Label::new(consumer).unwrap(),
                ..default_acquire()
            };
            let (later, results) = apply_to_copy(&limiter, stamp, &[Command::from(acquire)]);
            let must_grant = consumer == "crm" && fits_reserve(&reserve, &crm_grants, cost, stamp) == Some(true);
            match &results[0] {
                Ok(CommandOutcome::Granted(grant)) => {
                    permits.push(grant.permit);
                    if consumer == "crm" {
                        crm_grants.push(LiveGrant { permit: grant.permit, at: stamp, amount: cost, lease: grant.lease });
                    }
                }
                result => prop_assert!(!must_grant, "a cost of {cost} fits the reserve, but got {result:?}"),
            }
            limiter = later;
        }
    }

    /// Checks in the usage report that each counter has at least as much available as the unused reserves of
    /// all budgets together. `budgets/mod.rs` proves this invariant.
    #[test]
    fn the_available_capacity_of_a_limit_always_covers_all_unused_budget_reserves(mut log in random_log(permit_command(), 60)) {
        remove_causes_of_overdraft(&mut log);
        for_each_transition(&log, |Transition { stamp, after, .. }| {
            for name in ["acme", "zeta"].map(|name| ResourceName::new(name).unwrap()) {
                let Some(usage) = after.at(stamp).usage(&name, None, MAX_LISTED, MAX_LISTED) else { continue };
                let definition = &usage.stored.resource;
                let budgets = &usage.budgets;
                for (limit, usage_of_limit) in definition.limits.iter().zip(&usage.limits) {
                    // Slots that start to count only after a delay can overdraw their limit.
                    if limit.kind.concurrency().is_some_and(|concurrency| !concurrency.counts_after.is_zero()) {
                        continue;
                    }
                    for counter in &usage_of_limit.counters {
                        let uses = budgets.iter().flat_map(|budget| &budget.uses);
                        let uses = uses.filter(|share| share.limit == limit.name && share.scope_value == counter.scope_value);
                        let reserved = uses.map(|share| share.reserve_left.cast_signed()).sum::<i64>();
                        prop_assert!(counter.available.max(0) >= reserved, "reserves exceed {usage_of_limit:?}: {budgets:?}");
                    }
                }
            }
            Ok(())
        })?;
    }
}
