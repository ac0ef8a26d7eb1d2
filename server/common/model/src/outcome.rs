//! The limiter's responses to commands. A denial is a normal outcome, not an error. A [`CommandError`] says
//! what the caller can do next.

use minicbor::{Decode, Encode};
use smallvec::SmallVec;

use super::{
    BudgetCause, BudgetName, CallScope, CircuitStatus, CommandError, KeyStatus, Label, LimitName, Nanos,
    PaceStatus, Pause, PermitId, Resource, ResourceName, Restored, SharedResult, TokenId, VendorStatus,
};

/// The answer to one command: the outcome, or why the command could not be carried out. A rejection changes
/// nothing.
pub type CommandResult = Result<CommandOutcome, CommandError>;

/// The result of a command that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CommandOutcome {
    /// A permit was granted.
    #[n(0)]
    Granted(#[n(0)] Grant),
    /// The permit was denied, and nothing was debited.
    #[n(1)]
    Denied(#[n(0)] Denial),
    /// The lease now ends this long from now.
    #[n(2)]
    Renewed(#[n(0)] Nanos),
    /// The permit was released. The first value is how long it was held.
    #[n(3)]
    Released(#[n(0)] Nanos, #[cbor(n(1), default, skip_if = "Retries::are_allowed")] Retries),
    /// A resource was created, updated, paused or resumed, or one of its keys changed state.
    #[n(4)]
    Stored(#[n(0)] StoredResource),
    /// A concurrency limit of this resource was reset.
    #[n(28)]
    SlotsReset(#[n(0)] StoredResource, #[n(1)] SlotsReset),
    /// A resource was deleted.
    #[n(5)]
    Deleted,
    /// The answer to `GiveBack` if the permit was not refunded, because a retry of its request has received
    /// the permit since.
    #[n(6)]
    Kept,
    /// No permit is needed: another request with the same coalesce key has made the call. Nothing was
    /// debited.
    #[n(8)]
    Shared(#[n(0)] SharedResult),
    /// Cached results were invalidated. The value is their number.
    #[n(9)]
    Invalidated(#[n(0)] u64),
    /// A write to the vendor was recorded. The first value is the number of cached results that were
    /// invalidated.
    #[n(22)]
    WriteReported(#[n(0)] u64, #[n(1)] super::WriteVersions),
    /// A piece of a backup was stored. After the last piece, the value summarizes the restore.
    #[n(20)]
    Restoring(#[n(0)] Option<Box<Restored>>),
    /// A token was created.
    #[n(10)]
    TokenCreated(#[n(0)] TokenId),
    /// A claim to an OAuth refresh token was recorded, unless it has this conflict.
    #[n(21)]
    RefreshClaimed(#[n(0)] Option<super::RefreshConflict>),
    /// A restriction was set or ended.
    #[n(23)]
    Restricted,
    /// The holder of a permit was marked as silent (it sends no heartbeats) or alive.
    #[n(24)]
    Marked,
    /// A change to a tenant was recorded.
    #[n(25)]
    TenantChangeRecorded,
    /// The wall time was set back.
    #[n(26)]
    WallSteppedBack,
    /// A token was revoked.
    #[n(11)]
    TokenRevoked,
    /// The cluster now requires tokens (true), or no longer does (false).
    #[n(27)]
    TokensRequired(#[n(0)] bool),
    /// The report was applied. The first value is the time until permits are granted again for the report's
    /// key. It is zero if permits are granted now, or if only an operator can lift the block.
    #[n(7)]
    Reported(#[n(0)] Nanos, #[cbor(n(1), default, skip_if = "Retries::are_allowed")] Retries),
}

/// What the reset of a concurrency limit has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SlotsReset {
    /// The slots that are now free.
    #[n(0)]
    pub freed: u64,
    /// The permits that still hold their slots, because their leases run.
    #[n(1)]
    pub still_held: u64,
}

/// What the resource's retry budget says about a call that has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Retries {
    /// The budget has room, or does not apply to the call.
    #[default]
    #[n(0)]
    Allowed,
    /// The call has failed, and the budget is spent.
    #[n(1)]
    Denied,
}

impl Retries {
    fn are_allowed(&self) -> bool {
        *self == Retries::Allowed
    }
}

/// A resource's definition, with its generation (version number), pauses, key states and vendor status.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredResource {
    /// The resource's definition.
    #[n(0)]
    pub resource: Resource,
    /// The version of the definition. It increases with each change and is never reused, even after the
    /// resource is deleted.
    #[n(1)]
    pub generation: u64,
    /// Set while the whole resource is paused.
    #[n(2)]
    pub pause: Option<Pause>,
    /// The keys that are paused or not active, in the order of the definition.
    #[cbor(n(3), default)]
    pub keys: Vec<KeyStatus>,
    /// The effects of the vendor's responses that are still in force.
    #[cbor(n(4), default)]
    pub vendor: Box<VendorStatus>,
    /// For an instance, the name of its template.
    #[n(5)]
    pub template: Option<ResourceName>,
    /// For a template, the number of its instances.
    #[cbor(n(6), default, skip_if = "super::is_zero")]
    pub instances: u64,
    /// The pause that an operator has set on this resource itself. It is boxed to keep every command's
    /// outcome small.
    #[n(7)]
    pub own_pause: Option<Box<Pause>>,
}

impl StoredResource {
    /// Creates a stored resource without pauses, key states or vendor status.
    pub fn new(resource: Resource, generation: u64) -> StoredResource {
        StoredResource {
            resource,
            generation,
            pause: None,
            keys: Vec::new(),
            vendor: Box::default(),
            template: None,
            instances: 0,
            own_pause: None,
        }
    }
}

/// A permit to make one call.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Grant {
    /// The id of the permit.
    #[n(0)]
    pub permit: PermitId,
    /// The credential to use; empty when the resource has none.
    #[n(1)]
    pub key: Label,
    /// The time within which the call must be sent. `None` if no enforced rate limit applies, or if the
    /// resource's `dispatch_tolerance` is zero.
    #[n(2)]
    pub use_within: Option<Nanos>,
    /// The duration of the lease. `None` unless the permit holds a slot, or its request has a coalesce key.
    #[n(3)]
    pub lease: Option<Nanos>,
    /// The slots that the permit holds, one for each concurrency limit that applies, except shadow limits,
    /// which are not enforced.
    #[cbor(n(4), with = "super::inline")]
    pub slots: SmallVec<Slot, 1>,
    /// The remaining capacity of each limit that applies. Empty if the grant repeats an earlier grant for a
    /// retry of the request.
    #[cbor(n(5), with = "super::inline")]
    pub usage: SmallVec<LimitUsage, 4>,
    /// True if this repeats an earlier grant for the same request id. A replay debits nothing.
    #[n(6)]
    pub replayed: bool,
    /// The index of the resource that granted the permit: 0 is the request's own resource, 1 its first
    /// alternative.
    #[cbor(n(7), default)]
    pub alternative: u32,
    /// The vendor whose preset reads the responses of that resource. May be empty.
    #[cbor(n(8), default, skip_if = "Label::is_empty")]
    pub vendor: Label,
}

/// One slot of a concurrency limit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Slot {
    /// The concurrency limit that the slot belongs to.
    #[n(0)]
    pub limit: LimitName,
    /// The index of the slot within its limit.
    #[n(1)]
    pub index: u32,
    /// A fencing number that increases with every new holder of this slot.
    #[n(2)]
    pub generation: u64,
}

/// The remaining capacity of a limit after a grant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LimitUsage {
    /// The name of the limit.
    #[n(0)]
    pub limit: LimitName,
    /// The limit's effective amount: the defined amount, or less if the vendor reported a lower limit.
    #[n(1)]
    pub amount: u64,
    /// The amount that is still available. Negative if more was debited than the limit allows.
    #[n(2)]
    pub available: i64,
    /// True for a shadow limit.
    #[n(3)]
    pub shadow: bool,
    /// True if this is a shadow limit that would have denied the request.
    #[n(4)]
    pub would_deny: bool,
}

/// Why a permit was denied, and when to retry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Denial {
    /// The limit that caused the denial. If several limits are exhausted, this is the last to have room
    /// again.
    ///
    /// Also set if a limit grants only slowly because the vendor recently blocked it. `None` if the denial
    /// has any other cause.
    #[n(0)]
    pub limit: Option<LimitName>,
    /// All limits that have no room for the request, whatever the reason for the denial.
    #[n(1)]
    pub exhausted: Vec<ExhaustedLimit>,
    /// The time until any pause is over and all limits have room. Exact unless other clients acquire or
    /// release permits, or an operator intervenes. `None` if only an operator can lift the denial.
    #[n(2)]
    pub retry_after: Option<Nanos>,
    /// Why the permit was denied.
    #[cbor(n(3), default)]
    pub reason: DenialReason,
    /// The index of the resource that this denial describes, which is the first to become available: 0 is the
    /// request's own resource, 1 its first alternative.
    #[cbor(n(4), default)]
    pub alternative: u32,
    /// The number of similar requests that wait for the resource. The leader fills in this field, because the
    /// limiter cannot see the queue.
    #[cbor(n(5), default)]
    pub waiting_ahead: u32,
}

impl Denial {
    /// The longest wait for a slot that a client is told.
    pub const SLOT_WAIT_MAX: Nanos = Nanos::from_secs(1);

    /// The denial of a request for which the limits have room, but whose turn has not come.
    pub fn others_wait(limit: Option<LimitName>, retry_after: Nanos) -> Denial {
        Denial {
            limit,
            exhausted: Vec::new(),
            retry_after: Some(retry_after),
            reason: DenialReason::OthersWait,
            alternative: 0,
            waiting_ahead: 0,
        }
    }

    /// Whether the request needs more than the whole limit, or the whole share of its budget, so that only an
    /// operator can make it fit.
    pub fn never_fits(&self) -> bool {
        let by_limits =
            matches!(self.reason, DenialReason::LimitExhausted | DenialReason::BudgetExhausted { .. });
        by_limits && self.retry_after.is_none()
    }

    /// Shortens the waits for slots to `at_most`. The limiter knows only when leases end, but most calls
    /// release their slots far sooner. This clears `waits_for_slot`, so a second call changes nothing.
    pub fn shorten_slot_waits(&mut self, at_most: Nanos) {
        let mut waits_for_slot = false;
        for limit in self.exhausted.iter_mut().filter(|limit| limit.waits_for_slot) {
            waits_for_slot = true;
            limit.waits_for_slot = false;
            // Keep `Nanos::MAX`, which means that there is no known time to retry.
            if limit.retry_after != Nanos::MAX {
                limit.retry_after = limit.retry_after.min(at_most);
            }
        }

        // The overall wait must still cover every exhausted limit, and any pause, reduced rate or open
        // circuit.
        if waits_for_slot && let Some(blocked_for) = self.wait_apart_from_limits() {
            let longest_wait =
                self.exhausted.iter().map(|limit| limit.retry_after).fold(blocked_for, Nanos::max);
            self.retry_after = self.retry_after.map(|original_wait| original_wait.min(longest_wait));
        }
    }

    /// How long a pause, a reduced rate or an open circuit still blocks the request. `None` if the wait is
    /// unknown.
    fn wait_apart_from_limits(&self) -> Option<Nanos> {
        match &self.reason {
            DenialReason::LimitExhausted | DenialReason::BudgetExhausted { .. } => Some(Nanos::ZERO),
            DenialReason::Paused { pause, .. } => pause.left,
            DenialReason::Paced { pace, .. } => Some(pace.next_in),
            DenialReason::CircuitOpen { circuit, .. } => Some(circuit.left),
            DenialReason::KeyUnavailable | DenialReason::OthersWait | DenialReason::CallUnderWay => None,
        }
    }
}

/// Why a permit was denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum DenialReason {
    /// One or more limits have no room for the request.
    #[default]
    #[n(0)]
    LimitExhausted,
    /// The resource, a key or a group of calls is paused.
    #[n(1)]
    Paused {
        /// The paused key. Empty if the pause is for the whole resource.
        #[n(0)]
        key: Label,
        /// The remaining time and the reason of the pause.
        #[n(1)]
        pause: Box<Pause>,
        /// If set, only these calls are paused. Otherwise all calls with the key are.
        #[n(2)]
        calls: Option<Box<CallScope>>,
    },
    /// The requested key, or every key of the resource, is draining or disabled.
    #[n(2)]
    KeyUnavailable,
    /// The limits have room, but a budget prevents the grant.
    #[n(3)]
    BudgetExhausted {
        /// The budget that the consumer belongs to, if any.
        #[n(0)]
        budget: Option<BudgetName>,
    },
    /// Other requests wait for the limit and are served first. Never returned by the limiter, which does not
    /// know the queue.
    #[n(4)]
    OthersWait,
    /// Another request with the same coalesce key is making the call. `retry_after` is the latest time at
    /// which another request may take over, unless the lease is renewed.
    #[n(9)]
    CallUnderWay,
    /// The vendor is failing, so the circuit breaker allows no calls for a while, or only a few test calls.
    #[n(5)]
    CircuitOpen {
        /// The key whose circuit is open. Empty for the circuit of the whole resource.
        #[n(0)]
        key: Label,
        /// The status of the circuit: open, or half-open with all its probes (test calls) in flight.
        #[n(1)]
        circuit: Box<CircuitStatus>,
    },
    /// After a pause or the vendor's refusals, permits are granted more slowly than the limits allow. The
    /// reduced rate applies to the limit that the denial names, or to the key if it names no limit.
    #[n(6)]
    Paced {
        /// The key whose rate is reduced. Empty if the reduced rate applies to the whole resource or to a
        /// limit.
        #[n(0)]
        key: Label,
        /// The reduced rate.
        #[n(1)]
        pace: Box<PaceStatus>,
        /// If set, only these calls are slowed. Otherwise all calls with the key are.
        #[n(2)]
        calls: Option<Box<CallScope>>,
    },
}

/// A limit that has no room for a request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ExhaustedLimit {
    /// The name of the limit.
    #[n(0)]
    pub limit: LimitName,
    /// The key, consumer or subject whose counter is exhausted. Empty if the limit counts the whole resource.
    #[n(1)]
    pub scope_value: Label,
    /// The limit's effective amount: the defined amount, or less if the vendor reported a lower limit.
    #[n(2)]
    pub amount: u64,
    /// The amount that is still available.
    #[n(3)]
    pub available: i64,
    /// The amount that the request needs.
    #[n(4)]
    pub requested: u64,
    /// The time until the limit has room for the request. [`Nanos::MAX`] if only an operator can make room.
    #[n(5)]
    pub retry_after: Nanos,
    /// Set if a budget prevents the grant although the limit itself has room, or if the budget is outside its
    /// scheduled hours.
    #[n(6)]
    pub budget: Option<BudgetCause>,
    /// The request waits for a slot that a running call holds. `retry_after` then assumes that the call uses
    /// its whole lease.
    #[cbor(n(7), default, skip_if = "std::ops::Not::not")]
    pub waits_for_slot: bool,
}
