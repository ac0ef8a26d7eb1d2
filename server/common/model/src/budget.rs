//! Budgets, which divide a resource's limits among its consumers.

use minicbor::{Decode, Encode};

use super::{Label, LimitName, Nanos, TimeZoneName};

/// A share of a resource's limits that a group of consumers uses together.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Budget {
    /// The budget's name. When the resource is updated, a budget that keeps its name keeps its recorded
    /// usage.
    #[n(0)]
    pub name: BudgetName,
    /// Patterns that select the budget's consumers, with the syntax of [`super::Limit::operations`]. Empty if
    /// `unbudgeted` is set.
    #[n(1)]
    pub consumers: Vec<Label>,
    /// If set, the budget covers all consumers that match no other budget.
    #[n(2)]
    pub unbudgeted: bool,
    /// The weight of each of the budget's consumers in the waiting queue, relative to other consumers
    /// (weighted fair queueing).
    #[n(3)]
    pub weight: u32,
    /// The budget's shares, at most one per limit. For a limit that is not listed, the budget can use any
    /// capacity that other budgets do not reserve.
    #[n(4)]
    pub shares: Vec<BudgetShare>,
    /// The hours in which the budget's consumers may acquire permits. `None`: at any time.
    #[n(5)]
    pub schedule: Option<Schedule>,
}

/// The name of a budget. It follows the same rules as the name of a limit.
pub type BudgetName = LimitName;

/// A budget's share of one limit, in percent of its amount, rounded down.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BudgetShare {
    /// The limit that is shared.
    #[n(0)]
    pub limit: LimitName,
    /// The percentage of the limit that is guaranteed to the budget's consumers.
    #[n(1)]
    pub reserve_percent: u32,
    /// The maximum percentage of the limit that the budget's consumers can use together.
    #[n(2)]
    pub ceiling_percent: u32,
}

/// The weekly opening hours of a budget.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Schedule {
    /// The time zone in which the hours are given.
    #[n(0)]
    pub time_zone: TimeZoneName,
    /// The time ranges in which the budget is open. Ranges may overlap.
    #[n(1)]
    pub open: Vec<OpenHours>,
}

/// A daily time range on selected weekdays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OpenHours {
    /// The weekdays on which the range starts, as a bit mask: bit 0 is Monday, bit 6 Sunday.
    #[n(0)]
    pub weekdays: u8,
    /// The start of the range, in minutes after midnight: 0 to 1439.
    #[n(1)]
    pub from: u16,
    /// The end of the range, in minutes after midnight: 1 to 1440. If it is not after `from`, the range ends
    /// on the next day.
    #[n(2)]
    pub to: u16,
}

/// The settings of a resource's waiting queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Queueing {
    /// The maximum number of waiting requests.
    #[n(0)]
    pub max_waiters: u32,
    /// The maximum number of waiting requests per consumer.
    #[n(1)]
    pub max_waiters_per_consumer: u32,
    /// After waiting this long, a request gets a share of the permits regardless of its priority.
    #[n(2)]
    pub ageing: Nanos,
}

impl Default for Queueing {
    fn default() -> Self {
        Queueing { max_waiters: 10_000, max_waiters_per_consumer: 5_000, ageing: Nanos::from_secs(30) }
    }
}

/// Why a budget prevents a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BudgetCause {
    /// The budget's consumers have used the maximum share of the limit that the budget allows.
    #[n(0)]
    Ceiling,
    /// The limit's remaining capacity is reserved for other budgets.
    #[n(1)]
    Reserve,
    /// The current time is outside the hours in which the budget's schedule allows calls.
    #[n(2)]
    Schedule,
}
