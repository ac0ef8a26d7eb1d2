//! Denials: why a permit was not granted, and when to retry.

use std::{fmt, time::Duration};

use tollgate_proto::v1::{self, CallScope};

use crate::{
    condition::{CircuitStatus, PaceStatus},
    duration::{Readable, from_wire},
};

/// A denied permit request. Nothing was debited, and you must not call the vendor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Denial {
    /// The resource that the denial describes. If the request has [alternatives](crate::Acquire::or), this is
    /// the resource that has room first.
    pub resource: String,
    /// Why the permit was denied.
    pub reason: DenialReason,
    /// The name of the limit that blocks the request. If several limits are exhausted, this is the limit with
    /// the longest wait.
    ///
    /// It can also be a limit that other requests are queued for, or a limit whose rate is reduced after a
    /// vendor's refusal. Empty if the reason is a pause, an unavailable key or a key with a reduced rate.
    pub limit: String,
    /// Every enforced limit without room for the request, whatever the reason.
    pub exhausted: Vec<Exhausted>,
    /// The time until the pause is over and all limits have room, assuming that no other client acquires or
    /// releases a permit. If many clients wait for the same limit, add jitter, but never subtract it. `None`
    /// if only an operator can end the wait.
    pub retry_after: Option<Duration>,
    /// How long the request waited in the server's queue. Zero if it was decided immediately.
    pub waited: Duration,
    /// How many queued requests would be served before this request: they have the same consumer and
    /// priority, and wait for the same limits. `retry_after` does not include the time to serve them.
    ///
    /// The count is at most the number of requests that the blocking limit can serve before they time out.
    pub waiting_ahead: u32,
}

/// Why a permit was denied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DenialReason {
    /// One or more limits are exhausted.
    LimitExhausted,
    /// An operator or the vendor has paused the resource, the key or [some calls](Denial::calls).
    Paused(Pause),
    /// The key that was asked for, or every key of the resource, is draining or disabled.
    KeyUnavailable,
    /// The limits have room, but the resource's budgets do not let this consumer use it now. See
    /// [`Exhausted::budget_cause`].
    #[non_exhaustive]
    BudgetExhausted {
        /// The budget that the consumer belongs to; empty for a consumer that no budget names.
        budget: String,
    },
    /// Other requests of the same or a higher priority are waiting for the limit and go first.
    OthersWait,
    /// Another request with the same [coalesce key](crate::Acquire::coalesce) is making the call, or the
    /// vendor may still be working on two earlier tries with the same [call id](crate::Acquire::call_id).
    CallUnderWay,
    /// The vendor is failing, so its circuit breaker grants no permits: it is open, or half-open with all
    /// trial calls in flight.
    #[non_exhaustive]
    CircuitOpen {
        /// The key whose circuit breaker is open. Empty if the breaker covers the whole resource.
        key: String,
        /// The circuit's state, and when and why it opened.
        circuit: CircuitStatus,
    },
    /// After a pause, an outage or refusals, permits are granted more slowly than the limits allow.
    #[non_exhaustive]
    Paced {
        /// The key whose rate is reduced. If empty, the reduced rate applies to the denial's
        /// [limit](Denial::limit), or to the whole resource if the denial names no limit.
        key: String,
        /// The reduced rate, its duration and its cause.
        pace: PaceStatus,
        /// Set if the reduced rate applies to only [some calls](Denial::calls), such as those of one
        /// operation. With `None`, it applies to all calls of the affected key, limit or resource.
        calls: Option<CallScope>,
    },
    /// A reason from a newer server that this client does not know.
    Other,
}

/// A pause that caused a denial.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pause {
    /// The key that is paused. Empty if the whole resource is paused.
    pub key: String,
    /// The remaining time. `None` if the pause lasts until an operator ends it.
    pub left: Option<Duration>,
    /// A human-readable reason. May be empty.
    pub reason: String,
    /// The [calls](Denial::calls) that are paused. `None`: all calls of the key or the resource.
    pub calls: Option<CallScope>,
}

/// One limit that had no room.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exhausted {
    /// The limit's name.
    pub limit: String,
    /// If the limit counts each key, consumer or subject separately: the name of the one that has run out,
    /// such as `crm-sync`. Empty if the limit has one counter for the whole resource.
    pub scope_value: String,
    /// The limit's effective capacity, amount or number of slots. It is lower than the configured value if
    /// the cluster has lowered the limit because of the vendor's responses.
    pub amount: u64,
    /// The amount that the limit can still grant. It is negative if earlier calls reported a higher cost than
    /// their permits covered, and so overdrew the limit.
    pub available: i64,
    /// How much the request would have debited.
    pub requested: u64,
    /// The time until this limit has room for the request, ignoring other limits. `None` if waiting will not
    /// help: the vendor's limit is smaller than the requested amount, so an operator must act.
    pub retry_after: Option<Duration>,
    /// Set if the limit itself has room, but a budget blocks the request.
    pub budget_cause: Option<BudgetCause>,
}

/// Why a budget blocks a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BudgetCause {
    /// The consumers in this budget have used up their maximum share of the limit.
    Ceiling,
    /// The rest of the limit is reserved for other budgets.
    Reserve,
    /// The schedule of the consumer's budget allows no calls at this time.
    Schedule,
}

impl From<v1::DeniedPermit> for Denial {
    fn from(denied: v1::DeniedPermit) -> Denial {
        let kind = denied.reason();
        let calls = denied.calls.map(|calls| *calls);

        // A denial stays a denial if its details are missing, so they take protobuf's defaults.
        // `paused_key` names the affected key for an open circuit and a reduced rate too.
        let reason = match kind {
            v1::DenialReason::LimitExhausted => DenialReason::LimitExhausted,
            v1::DenialReason::Paused => {
                let pause = denied.pause.unwrap_or_default();
                let left = pause.left.map(from_wire);
                DenialReason::Paused(Pause { key: denied.paused_key, left, reason: pause.reason, calls })
            }
            v1::DenialReason::KeyUnavailable => DenialReason::KeyUnavailable,
            v1::DenialReason::BudgetExhausted => DenialReason::BudgetExhausted { budget: denied.budget },
            v1::DenialReason::OthersWait => DenialReason::OthersWait,
            v1::DenialReason::CallUnderWay => DenialReason::CallUnderWay,
            v1::DenialReason::CircuitOpen => {
                let circuit = CircuitStatus::from(denied.circuit.map(|circuit| *circuit).unwrap_or_default());
                DenialReason::CircuitOpen { key: denied.paused_key, circuit }
            }
            v1::DenialReason::Paced => {
                let pace = PaceStatus::from(denied.pace.map(|pace| *pace).unwrap_or_default());
                DenialReason::Paced { key: denied.paused_key, pace, calls }
            }
            v1::DenialReason::Unspecified => DenialReason::Other,
        };

        Denial {
            waiting_ahead: denied.waiting_ahead,
            resource: denied.resource,
            reason,
            limit: denied.limit,
            exhausted: denied.exhausted.into_iter().map(Exhausted::from).collect(),
            retry_after: denied.retry_after.map(from_wire),
            waited: denied.waited.map(from_wire).unwrap_or_default(),
        }
    }
}

impl From<v1::ExhaustedLimit> for Exhausted {
    fn from(exhausted: v1::ExhaustedLimit) -> Exhausted {
        let budget_cause = match exhausted.budget_cause() {
            v1::BudgetCause::Unspecified => None,
            v1::BudgetCause::Ceiling => Some(BudgetCause::Ceiling),
            v1::BudgetCause::Reserve => Some(BudgetCause::Reserve),
            v1::BudgetCause::Schedule => Some(BudgetCause::Schedule),
        };

        Exhausted {
            budget_cause,
            limit: exhausted.limit,
            scope_value: exhausted.scope_value,
            amount: exhausted.amount,
            available: exhausted.available,
            requested: exhausted.requested,
            retry_after: exhausted.retry_after.map(from_wire),
        }
    }
}

impl Denial {
    /// If a pause or slowdown covers only some of the resource's calls, describes which calls, such as those
    /// with the operation `search`.
    ///
    /// A call is affected if its operation, consumer, subject and key all match. An empty field matches any
    /// value.
    pub fn calls(&self) -> Option<&CallScope> {
        match &self.reason {
            DenialReason::Paused(Pause { calls, .. }) | DenialReason::Paced { calls, .. } => calls.as_ref(),
            _ => None,
        }
    }

    /// If the request was denied because of a budget (a share of a limit for some consumers), returns the
    /// cause. It considers only the blocking limit, which the field `limit` names.
    pub fn budget_cause(&self) -> Option<BudgetCause> {
        self.exhausted.iter().find(|exhausted| exhausted.limit == self.limit)?.budget_cause
    }

    fn fmt_budget(&self, budget: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = &self.limit;
        match self.budget_cause() {
            Some(BudgetCause::Schedule) => write!(f, "denied: budget {budget:?} is closed at this hour"),
            Some(BudgetCause::Ceiling) => {
                write!(f, "denied: budget {budget:?} has had its share of {limit:?}")
            }
            _ => write!(f, "denied: what is left of {limit:?} is kept for other budgets"),
        }
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            DenialReason::LimitExhausted => write!(f, "denied by limit {:?}", self.limit)?,
            DenialReason::Paused(pause) => write!(f, "denied: {pause}")?,
            DenialReason::KeyUnavailable => f.write_str("denied: no key is active")?,
            DenialReason::BudgetExhausted { budget } => self.fmt_budget(budget, f)?,
            DenialReason::OthersWait if self.limit.is_empty() => {
                f.write_str("denied: other requests go first")?
            }
            DenialReason::OthersWait => write!(f, "denied: others wait for {:?} first", self.limit)?,
            DenialReason::CallUnderWay => f.write_str("denied: the same call is already under way")?,
            DenialReason::CircuitOpen { key, circuit } => {
                write!(f, "denied: the circuit{} is {circuit}", OfKey(key))?;
            }
            DenialReason::Paced { calls: Some(calls), .. } => {
                write!(f, "denied: calls with {} are paced", labels(calls))?;
            }
            DenialReason::Paced { key, .. } => {
                write!(f, "denied: calls{}{} are paced", OfKey(key), OfLimit(&self.limit))?;
            }
            DenialReason::Other => f.write_str("denied")?,
        }

        match self.retry_after {
            Some(retry_after) => write!(f, ": ask again in {}", Readable(retry_after)),
            None if self.reason == DenialReason::OthersWait => f.write_str(": ask again later"),
            None => f.write_str(" until an operator orders otherwise"),
        }
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key.as_str() {
            // The server's reason, which is appended below, names the paused calls.
            key if self.calls.is_some() => write!(f, "some calls{} are paused", OfKey(key))?,
            "" => f.write_str("the resource is paused")?,
            key => write!(f, "key {key:?} is paused")?,
        }
        match self.reason.as_str() {
            "" => Ok(()),
            reason => write!(f, " ({reason})"),
        }
    }
}

/// Formats the fields that select a group of calls, such as `operation "get" and subject "jane"`.
fn labels(CallScope { key, operation, consumer, subject }: &CallScope) -> String {
    let fields = [("operation", operation), ("consumer", consumer), ("subject", subject), ("key", key)];
    let mut labels = Vec::new();
    for (name, value) in fields {
        if !value.is_empty() {
            labels.push(format!("{name} {value:?}"));
        }
    }
    labels.join(" and ")
}

/// Displays ` of limit "name"`, or nothing if the name is empty.
struct OfLimit<'a>(&'a str);

impl fmt::Display for OfLimit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, " of limit {:?}", self.0) }
    }
}

/// Displays ` of key "name"`, or nothing if the name is empty.
struct OfKey<'a>(&'a str);

impl fmt::Display for OfKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, " of key {:?}", self.0) }
    }
}
