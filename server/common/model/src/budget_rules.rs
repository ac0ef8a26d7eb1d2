//! Validates the budgets and the queue settings of a resource. See `validate.rs`.
//!
//! A budget's share of a limit has a reserve, which is guaranteed to its consumers, and a ceiling, which they
//! cannot exceed.
//!
//! The `Validator` collects all violations: `range` checks bounds, and `contradiction` records a violation
//! with its own message.

use std::{collections::BTreeMap, collections::BTreeSet};

use super::{
    Budget, BudgetShare, Limit, LimitKind, LimitName, Nanos, OpenHours, Resource, Schedule, Scope,
    validate::Validator,
};

impl Budget {
    /// The maximum number of consumer patterns in a budget.
    pub const MAX_CONSUMERS: usize = 32;
    /// The maximum weight of a budget.
    pub const MAX_WEIGHT: u32 = 1_000;
    /// The maximum number of time ranges in a budget's schedule.
    pub const MAX_HOURS: usize = 32;
}

impl Resource {
    /// The maximum number of budgets in a resource. Each request is checked against the reserves of all
    /// budgets.
    pub const MAX_BUDGETS: usize = 32;
    /// The upper bound for `max_waiters`.
    pub const MAX_WAITERS: u32 = 200_000;
    /// The lower bound for `ageing`, the wait after which a request is served regardless of its priority.
    pub const MIN_AGEING: Nanos = Nanos::from_secs(1);
    /// The upper bound for `ageing`, the wait after which a request is served regardless of its priority.
    pub const MAX_AGEING: Nanos = Nanos::from_secs(3600);

    pub(super) fn check_budgets(&self, validator: &mut Validator) {
        validator.range("budgets", None, self.budgets.len(), 0, Self::MAX_BUDGETS);
        let mut names = BTreeSet::new();
        let mut reserved = BTreeMap::new();
        for (index, budget) in self.budgets.iter().enumerate() {
            let path = format!("budgets[{index}]");
            let is_new_name = names.insert(&budget.name);
            if !is_new_name {
                validator.contradiction(
                    &path,
                    "name",
                    format!("`{}` is already the name of another budget", budget.name),
                );
            }
            if budget.unbudgeted && self.budgets[..index].iter().any(|other| other.unbudgeted) {
                validator.contradiction(&path, "unbudgeted", "another budget already sets `unbudgeted`");
            }
            budget.check(&path, validator);
            self.check_shares(budget, &path, &mut reserved, validator);
        }
    }

    pub(super) fn check_queueing(&self, validator: &mut Validator) {
        let queueing = &self.queueing;
        validator.range("max_waiters", None, queueing.max_waiters, 1, Self::MAX_WAITERS);
        let max = queueing.max_waiters.max(1);
        validator.cross_field_range(
            "max_waiters_per_consumer",
            None,
            queueing.max_waiters_per_consumer,
            1,
            max,
        );
        validator.range("ageing", None, queueing.ageing, Self::MIN_AGEING, Self::MAX_AGEING);
    }

    /// Validates a budget's shares. `reserved` accumulates the percentage of each limit that the budgets
    /// checked so far reserve.
    fn check_shares<'a>(
        &'a self,
        budget: &'a Budget,
        path: &str,
        reserved: &mut BTreeMap<&'a LimitName, u64>,
        validator: &mut Validator,
    ) {
        for (index, share) in budget.shares.iter().enumerate() {
            let path = format!("{path}.shares[{index}]");
            if budget.shares[..index].iter().any(|other| other.limit == share.limit) {
                validator.contradiction(
                    &path,
                    "limit",
                    format!("`{}` already has a share in this budget", share.limit),
                );
            }
            share.check(&path, validator);
            let Some(limit) = self.limits.iter().find(|limit| limit.name == share.limit) else {
                validator.contradiction(
                    &path,
                    "limit",
                    format!("`{}` is not a limit of the resource", share.limit),
                );
                continue;
            };
            check_shareable(limit, &path, validator);
            share.check_amounts(&path, &limit.kind, validator);
            share.add_reserve(reserved.entry(&share.limit).or_insert(0), &path, validator);
        }
    }
}

fn check_shareable(limit: &Limit, path: &str, validator: &mut Validator) {
    if matches!(limit.scope, Scope::Consumer | Scope::Subject) {
        let problem = format!(
            "`{}` counts each consumer or subject separately, so budgets cannot share it",
            limit.name
        );
        validator.contradiction(path, "limit", problem);
    }
}

impl Budget {
    fn check(&self, path: &str, validator: &mut Validator) {
        if !self.unbudgeted {
            validator.range(path, "consumers", self.consumers.len(), 1, Self::MAX_CONSUMERS);
        } else if !self.consumers.is_empty() {
            let problem = "must be empty: `unbudgeted` covers all consumers that match no other budget";
            validator.contradiction(path, "consumers", problem);
        }
        for (index, pattern) in self.consumers.iter().enumerate() {
            if pattern.is_empty() {
                validator.contradiction(
                    path,
                    format!("consumers[{index}]").as_str(),
                    "must not be empty; `**` matches everything",
                );
            }
        }
        validator.range(path, "weight", self.weight, 1, Self::MAX_WEIGHT);
        if let Some(schedule) = &self.schedule {
            schedule.check(&format!("{path}.schedule"), validator);
        }
    }
}

impl BudgetShare {
    fn check(&self, path: &str, validator: &mut Validator) {
        validator.range(path, "reserve_percent", self.reserve_percent, 0, 100);
        validator.range(path, "ceiling_percent", self.ceiling_percent, 1, 100);
        if self.ceiling_percent < self.reserve_percent {
            validator.contradiction(
                path,
                "ceiling_percent",
                format!("must be at least the reserve, {}", self.reserve_percent),
            );
        }
    }

    /// Adds this reserve to `sum`, the percentage of the limit that is reserved so far, and rejects a total
    /// above 100.
    fn add_reserve(&self, sum: &mut u64, path: &str, validator: &mut Validator) {
        *sum += u64::from(self.reserve_percent);
        if *sum > 100 {
            let problem = format!("the reserves of limit `{}` add up to {sum} %, more than 100", self.limit);
            validator.contradiction(path, "reserve_percent", problem);
        }
    }

    /// Checks a budget's reserve and ceiling percentages against the limit's kind and amount.
    fn check_amounts(&self, path: &str, kind: &LimitKind, validator: &mut Validator) {
        if matches!(kind, LimitKind::LeakyBucket(_)) && self.reserve_percent > 0 {
            validator.contradiction(
                path,
                "reserve_percent",
                "must be 0 for a leaky bucket, which has no capacity to reserve",
            );
        }
        for (field, percent) in
            [("reserve_percent", self.reserve_percent), ("ceiling_percent", self.ceiling_percent)]
        {
            // Reject a share that rounds down to nothing. An amount of 0 and a percentage above 100 have
            // their own errors.
            if percent > 0 && kind.amount() > 0 && kind.percent(percent.min(100)) == 0 {
                let problem = format!("{percent} % of {} is less than 1", kind.amount());
                validator.contradiction(path, field, problem);
            }
        }
    }
}

impl Schedule {
    fn check(&self, path: &str, validator: &mut Validator) {
        validator.range(path, "open", self.open.len(), 1, Budget::MAX_HOURS);
        for (index, hours) in self.open.iter().enumerate() {
            let path = format!("{path}.open[{index}]");
            if !(1..=OpenHours::ALL_WEEKDAYS).contains(&hours.weekdays) {
                validator.contradiction(&path, "weekdays", "must be days of the week");
            }
            if !OpenHours::FROM.contains(&hours.from) {
                validator.contradiction(&path, "from", "must be 00:00 to 23:59");
            }
            if !OpenHours::TO.contains(&hours.to) {
                validator.contradiction(&path, "to", "must be 00:01 to 24:00");
            }
        }
    }
}
