//! Status output that shows how a vendor's responses currently restrict a resource.

use minicbor::{Decode, Encode};

use super::{CallScope, CircuitStatus, Label, LimitName, Nanos, Pause, Refusals};

/// The effects of the vendor's responses that are still in force: open circuit breakers, reduced rates, and
/// limits that were lowered to the vendor's amounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct VendorStatus {
    /// The status of each key that has recent failures, an open circuit breaker or a reduced rate.
    #[n(0)]
    pub conditions: Vec<VendorCondition>,
    /// The limits that are enforced below their defined amount, or for which the vendor reports a different
    /// amount, in the order of the definition.
    #[n(1)]
    pub tightened: Vec<TightenedLimit>,
    /// The groups of calls that are paused or slowed because the vendor refused similar calls. If there are
    /// many groups, only those with the longest waits are listed.
    #[cbor(n(2), default)]
    pub refused: Vec<RefusedCalls>,
}

/// A group of calls that is paused or slowed because the vendor refused some of them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RefusedCalls {
    /// The affected calls.
    #[n(0)]
    pub calls: CallScope,
    /// Set while none of these calls is granted.
    #[n(1)]
    pub pause: Option<Pause>,
    /// Set after the pause, while these calls are granted more slowly than the limits allow.
    #[n(2)]
    pub pace: Option<PaceStatus>,
}

/// The vendor's health according to its responses, for one key or for the whole resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct VendorCondition {
    /// The key. Empty for the whole resource.
    #[n(0)]
    pub key: Label,
    /// The status of the circuit. `None` if the circuit is closed and no call has failed recently.
    #[n(1)]
    pub circuit: Option<CircuitStatus>,
    /// Set while permits are granted more slowly than the limits allow.
    #[n(2)]
    pub pace: Option<PaceStatus>,
}

/// A reduced rate that rises back to the full rate. Rates are in millionths of a cost unit per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PaceStatus {
    /// The current rate.
    #[n(0)]
    pub rate: u64,
    /// The full rate. The slowdown ends when `rate` has risen to this value.
    #[n(1)]
    pub full_rate: u64,
    /// The time until the full rate is reached.
    #[n(2)]
    pub full_in: Nanos,
    /// The time until the next permit can be granted.
    #[n(3)]
    pub next_in: Nanos,
    /// Why the rate was reduced. `None` if an older version reduced it without recording the cause.
    #[n(4)]
    pub cause: Option<PaceCause>,
    /// An estimate of the rate that the vendor accepts.
    #[n(5)]
    pub accepted: Option<u64>,
    /// The refusals that have reduced the rate.
    #[n(6)]
    pub refusals: Option<Refusals>,
}

/// Why the rate of grants was reduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PaceCause {
    /// The vendor requested a pause.
    #[n(0)]
    Pause,
    /// A circuit breaker has closed after an outage of the vendor.
    #[n(1)]
    Outage,
    /// The vendor refused calls because of its limits.
    #[n(2)]
    Refusals,
}

/// A limit whose size according to the vendor's responses differs from its definition.
///
/// If the vendor's size is lower, the limiter enforces it, but reduces the limit by at most
/// `trusted_percent`. If it is higher, the limiter keeps the defined size.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TightenedLimit {
    /// The name of the limit.
    #[n(0)]
    pub limit: LimitName,
    /// The amount in the resource's definition.
    #[n(1)]
    pub defined: u64,
    /// The amount that is enforced.
    #[n(2)]
    pub amount: u64,
    /// The amount that the vendor last reported. `None` if an older version lowered the limit without
    /// recording the report.
    #[n(3)]
    pub reported: Option<ReportedAmount>,
}

/// A limit's amount, as its vendor reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReportedAmount {
    /// The reported amount. For a token bucket, this is the refill per period.
    #[n(0)]
    pub amount: u64,
    /// The time since the vendor last reported the amount.
    #[n(1)]
    pub ago: Nanos,
}
