//! The counters of a resource's limits and budgets.

pub(crate) mod arrival;
mod budgets;
mod debit;
pub(crate) mod evaluate;
mod headroom;
mod idle;
mod limit;
mod memory;
pub(crate) mod operations;
mod redefine;
mod reduced_slots;
#[path = "../replay/limits/mod.rs"]
pub(crate) mod replay;
pub(crate) mod request;
mod reset;
mod scoped;
pub(crate) mod settle;
pub(crate) mod shadow;
#[cfg(test)]
mod tests;
pub(crate) mod uncounted;
pub(crate) mod unknown_amounts;
mod unknown_use;
pub(crate) mod vendor;
mod wall_step;

#[cfg(test)]
pub(crate) use self::memory::weight::MAX_COUNTER_BYTES;
pub use self::uncounted::UncountedLimit;
pub(crate) use self::{
    arrival::{
        lateness::{LateConsumers, Lateness, WidenedTolerance},
        was_answered,
    },
    budgets::{
        BudgetContext, budget_of,
        claim::Claim,
        share::{BudgetDebit, Share, ShareSlot},
    },
    debit::debit_limits,
    evaluate::{available, evaluate, time_until_room},
    headroom::Headroom,
    limit::{Counters, LimitId, LimitState, counter_params_of},
    memory::{COUNTER_MEMORY_FULL, CounterBytes, weight::CounterMemory},
    operations::known::{is_known, suggest_correction},
    redefine::past_use::PastUse,
    reduced_slots::RestrictedCounter,
    replay::adapt_slots::is_rate_spent,
    request::{CallLabels, Demand, Demands},
    scoped::Scoped,
    vendor::figures::enforced_limit_index,
};
