//! Describes which permit holds a slot of a concurrency limit.

use std::time::Duration;

use tollgate_proto::v1;

use crate::duration::from_wire;

/// A held slot of a concurrency limit, and its holder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldSlot {
    /// The limit's name.
    pub limit: String,
    /// If the limit counts each key, consumer or subject separately: the name of the one that this slot
    /// belongs to, such as `crm-sync`. Empty if the whole resource shares the limit's slots.
    pub scope_value: String,
    /// The slot's index, starting at 0.
    pub index: u32,
    /// Increases with each new holder of this slot. Together, `index` and `generation` are a fencing token,
    /// with which another system can reject a former holder.
    pub generation: u64,
    /// The id of the permit that holds the slot. You can [release](crate::Client::release) the permit by this
    /// id.
    pub permit_id: String,
    /// The consumer that holds the slot, as named in the request.
    pub consumer: String,
    /// The subject of the permit request, such as an end user.
    pub subject: String,
    /// The operation of the permit request.
    pub operation: String,
    /// How long the slot has been held.
    pub held_for: Duration,
    /// The remaining time of the lease. Zero if the call is unanswered, or if the lease has expired and the
    /// slot is in its grace period, the extra time before it goes to another request.
    pub lease_left: Duration,
    /// If the call was given up: the time until the slot is free. Such a call was released as
    /// [unanswered](crate::Release::unanswered), its lease has expired, or its worker's heartbeats have
    /// stopped.
    pub free_in: Option<Duration>,
    /// Whether the lease has ended without a release. The permit can no longer be released.
    pub lease_expired: bool,
}

impl From<v1::HeldSlot> for HeldSlot {
    fn from(slot: v1::HeldSlot) -> HeldSlot {
        HeldSlot {
            limit: slot.limit,
            scope_value: slot.scope_value,
            index: slot.index,
            generation: slot.generation,
            permit_id: slot.permit_id,
            consumer: slot.consumer,
            subject: slot.subject,
            operation: slot.operation,
            held_for: slot.held_for.map(from_wire).unwrap_or_default(),
            lease_left: slot.lease_left.map(from_wire).unwrap_or_default(),
            free_in: slot.free_in.map(from_wire),
            lease_expired: slot.lease_expired,
        }
    }
}
