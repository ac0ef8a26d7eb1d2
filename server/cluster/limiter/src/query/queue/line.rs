//! Names the parts of a resource's waiting queue. A request waits in the line of the cause that blocks it.
//!
//! A request that names no key may use any key, so the counter of one key does not block it. For a per-key
//! limit it waits in a separate line, which has an empty `scope_value`.

use crate::model::{BudgetName, CallId, CallScope, CoalesceKey, Label, LimitName};

/// A wait line: the part of the queue that holds the requests blocked by one cause, such as one limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitLine {
    /// Waits for a pause to end, a key to become active, or a budget to open. Requests in this line compete
    /// for no capacity, so they block no other requests.
    Gate {
        /// The key that the request names. Empty if it accepts any key.
        key: Label,
        /// The budget whose scheduled hours the request waits for. `None` if it waits for a pause or a key.
        budget: Option<BudgetName>,
    },
    /// Waits for room in a limit's counter, or in a budget's share of it.
    Limit {
        /// The name of the limit.
        limit: LimitName,
        /// The key, consumer or subject whose counter has no room. Empty for a resource-wide limit, and for a
        /// per-key limit if the request accepts any key.
        scope_value: Label,
        /// The budget whose share the request waits for. `None` if it waits for the limit itself.
        budget: Option<BudgetName>,
    },
    /// Waits for the result of an identical call that another request makes. These requests compete for no
    /// capacity.
    Call {
        /// The coalesce key of the shared call.
        key: CoalesceKey,
    },
    /// Holds a retry until an earlier attempt of its call has ended. If the endpoint is paused, the retry
    /// also waits here while new calls test whether it works again. These requests compete for no capacity.
    Retry {
        /// The id that the tries and the request share.
        call: CallId,
    },
    /// Waits while the vendor is failing or refusing calls: to make a circuit breaker's test call, to get a
    /// permit at a reduced rate, or for the pause of a refused kind of call to end.
    Throttled {
        /// The group of calls that is slowed down or paused. `calls.key` is the key that the request names.
        /// It is empty if the request accepts any key, or if the whole resource is affected.
        calls: CallScope,
    },
}

impl WaitLine {
    /// The limit for which the line waits, if any.
    pub fn limit(&self) -> Option<&LimitName> {
        match self {
            WaitLine::Limit { limit, .. } => Some(limit),
            _ => None,
        }
    }
}

/// Yields `calls` with its key cleared, which stands for any key. If `calls` names a key, also yields `calls`
/// unchanged.
pub(super) fn with_any_key(calls: CallScope) -> impl Iterator<Item = CallScope> {
    let with_named_key = (!calls.key.is_empty()).then(|| calls.clone());
    std::iter::once(CallScope { key: Label::default(), ..calls }).chain(with_named_key)
}
