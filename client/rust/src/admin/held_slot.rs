//! The holder of a slot.

use std::time::Duration;

use tollgate_proto::v1;

use crate::duration::from_wire;

/// A slot that is taken, and by whom.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldSlot {
    /// The limit's name.
    pub limit: String,
    /// The key, consumer or subject that it counts for; empty for a limit of the whole resource.
    pub scope_value: String,
    /// Which of the slots, from 0 on.
    pub index: u32,
    /// Rises with each holder of the same index: together they are a fencing token.
    pub generation: u64,
    /// The permit that holds it: it can be [released](crate::Client::release) by this id.
    pub permit_id: String,
    /// The consumer that holds the slot, as named in the request.
    pub consumer: String,
    /// On whose behalf, as the request said.
    pub subject: String,
    /// What for, as the request said.
    pub operation: String,
    /// For how long.
    pub held_for: Duration,
    /// What is left of the lease; 0: it has run out, and the slot is kept for a while to be safe.
    pub lease_left: Duration,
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
        }
    }
}
