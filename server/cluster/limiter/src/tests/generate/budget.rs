//! Generates random budgets for the property tests. A budget gives some consumers a share of each limit, with
//! a reserve (the guaranteed percentage) and a ceiling (the maximum percentage).

use proptest::{collection::vec, option, prelude::*, sample::select};

use super::label;
use crate::model::*;

/// The parts of a budget that do not depend on the resource's limits.
#[derive(Clone, Debug)]
pub(crate) struct BudgetSpec {
    /// A pattern for the budget's consumers. `None` asks for the catch-all budget, which covers all consumers
    /// without another.
    consumers: Option<Label>,
    /// Pairs of reserve and ceiling, which are assigned to the limits in turn.
    percents: Vec<(u32, u32)>,
    schedule: Option<Schedule>,
}

impl BudgetSpec {
    /// Builds budget number `index` of a resource. A share that would round down to zero is left out.
    pub(crate) fn build(self, index: usize, limits: &[Limit]) -> Budget {
        let mut shares = Vec::new();
        for (limit, &(reserve, ceiling_percent)) in limits.iter().zip(self.percents.iter().cycle()) {
            // A leaky bucket cannot have a reserve, and only limits per resource or per key get shares.
            let is_leaky_bucket = matches!(limit.kind, LimitKind::LeakyBucket(_));
            let reserve_percent = if is_leaky_bucket { 0 } else { reserve };
            let rounds_to_zero = [reserve_percent, ceiling_percent]
                .into_iter()
                .any(|percent| percent > 0 && limit.kind.percent(percent) == 0);
            if !rounds_to_zero && matches!(limit.scope, Scope::Resource | Scope::Key) {
                shares.push(BudgetShare { limit: limit.name.clone(), reserve_percent, ceiling_percent });
            }
        }

        // A resource can have only one catch-all budget.
        let unbudgeted = index == 0 && self.consumers.is_none();
        let consumer_pattern = self.consumers.unwrap_or_else(|| Label::new("export").unwrap());
        Budget {
            name: BudgetName::new(&format!("budget-{index}")).unwrap(),
            consumers: if unbudgeted { vec![] } else { vec![consumer_pattern] },
            unbudgeted,
            weight: 1,
            shares,
            schedule: self.schedule,
        }
    }
}

/// Generates a budget. Some budgets have a schedule that opens or closes during the generated log.
pub(crate) fn budget() -> impl Strategy<Value = BudgetSpec> + Clone {
    let consumers = option::weighted(0.7, label(&["sync", "export", "s*"]));
    let percents = vec((select(vec![0u32, 0, 20, 33]), select(vec![40u32, 75, 100, 100])), 1..4);
    // Generated logs start at 16:13 UTC, so these schedules open or close within minutes of the start.
    let at = |hour: u16, minute: u16| hour * 60 + minute;
    let hours = |from, to| OpenHours { weekdays: OpenHours::ALL_WEEKDAYS, from, to };
    let opening_hours = vec![
        vec![hours(at(0, 0), at(16, 23))],
        vec![hours(at(16, 20), at(24, 0))],
        vec![hours(at(16, 10), at(16, 15)), hours(at(16, 18), at(16, 30))],
    ];
    let schedule = select(opening_hours)
        .prop_map(|open| Schedule { time_zone: TimeZoneName::new("UTC").unwrap(), open });
    (consumers, percents, option::weighted(0.3, schedule))
        .prop_map(|(consumers, percents, schedule)| BudgetSpec { consumers, percents, schedule })
}
