//! Models how budgets divide slots. A budget cannot exceed its ceiling, or take the unused reserve of another
//! budget.

use tollgate_limiter::{Budget, Label, Limit, Resource};

use super::debits::matches_glob;

/// Checks that `consumer` may take one more slot. `holders` lists the consumer of each slot that is taken.
pub(super) fn check_slot_available(
    resource: &Resource,
    limit: &Limit,
    slots: u32,
    holders: &[&Label],
    consumer: &Label,
) -> Result<(), String> {
    let own_budget = budget_of(resource, consumer);
    let mut reserved = 0;
    for budget in &resource.budgets {
        let Some(share) = budget.shares.iter().find(|share| share.limit == limit.name) else { continue };
        let held = slots_held(resource, budget, holders);
        let reserve = u64::from(slots) * u64::from(share.reserve_percent) / 100;
        let ceiling = u64::from(slots) * u64::from(share.ceiling_percent) / 100;

        if own_budget.is_some_and(|own_budget| own_budget.name == budget.name) {
            if held >= ceiling {
                return Err(format!(
                    "budget {} is given a slot while it has {held} of {ceiling}",
                    budget.name
                ));
            }
            // Its own reserve covers the slot, whatever the other budgets hold.
            if held < reserve {
                return Ok(());
            }
        } else if budget.schedule.is_none() {
            // This model does not follow schedules, so it protects only the reserves of budgets that are
            // always open.
            reserved += reserve.saturating_sub(held);
        }
    }

    // The consumer's own reserve does not cover the slot, so an unreserved slot must be free.
    let taken = holders.len() as u64;
    if taken + reserved >= u64::from(slots) {
        return Err(format!(
            "a slot is given while {taken} of {slots} are taken and {reserved} are reserved"
        ));
    }
    Ok(())
}

fn slots_held(resource: &Resource, budget: &Budget, holders: &[&Label]) -> u64 {
    let budgets = holders.iter().filter_map(|holder| budget_of(resource, holder));
    budgets.filter(|other| other.name == budget.name).count() as u64
}

/// Returns the first budget that matches the consumer, or else the budget for unbudgeted consumers.
fn budget_of<'a>(resource: &'a Resource, consumer: &Label) -> Option<&'a Budget> {
    let matches = |pattern: &Label| matches_glob(pattern.as_str().as_bytes(), consumer.as_str().as_bytes());
    let named = resource.budgets.iter().find(|budget| budget.consumers.iter().any(matches));
    named.or_else(|| resource.budgets.iter().find(|budget| budget.unbudgeted))
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{BudgetShare, LimitName};

    use super::{super::history_builder::*, *};

    #[test]
    fn a_slot_grant_must_respect_budget_ceilings_and_reserves() {
        let mut resource = resource_with_slots(4);
        let limit = resource.limits[0].clone();
        let share = |reserve_percent, ceiling_percent| {
            vec![BudgetShare { limit: limit.name.clone(), reserve_percent, ceiling_percent }]
        };
        let budget = |name, pattern, shares| Budget {
            name: LimitName::new(name).unwrap(),
            consumers: vec![Label::new(pattern).unwrap()],
            unbudgeted: false,
            weight: 1,
            shares,
            schedule: None,
        };
        // Of the four slots, `sync` has a reserve of two and a ceiling of three.
        resource.budgets = vec![budget("sync", "crm/*", share(50, 75)), budget("rest", "*", vec![])];
        let sync = Label::new("crm/sync").unwrap();
        let other = Label::new("ui").unwrap();
        let may_take = |holders: &[&Label], consumer: &Label| {
            check_slot_available(&resource, &limit, 4, holders, consumer).is_ok()
        };

        assert!(may_take(&[&other], &other), "one unreserved slot is free");
        assert!(!may_take(&[&other, &other], &other), "the last two slots are reserved");
        assert!(may_take(&[&other, &sync], &sync), "the reserve of `sync` covers the slot");
        assert!(may_take(&[&sync, &sync, &other], &other), "the reserve is in use");
        assert!(!may_take(&[&sync, &sync, &sync], &sync), "`sync` has reached its ceiling of three");
    }
}
