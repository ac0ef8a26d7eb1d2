//! Reserves the slots for a batch of calls in a queue on their way to the leader.

use tokio::sync::mpsc::{Permit, PermitIterator, Sender, error::TrySendError};

use crate::call::Call;

/// The slots that permit requests leave free, so that releases, heartbeats and operators' commands pass
/// during a flood.
pub const KEPT_FOR_OTHER_CALLS: usize = 16_384;

/// The slots for one batch. Its permit requests get slots together, or none does.
pub struct QueueSlots<'q, T> {
    slots: PermitIterator<'q, T>,
    has_slots_for_acquires: bool,
}

impl<'q, T> QueueSlots<'q, T> {
    /// Reserves slots for `calls`, or only for those that are not permit requests.
    ///
    /// # Errors
    ///
    /// If the queue is closed, or has no room even for the other calls.
    pub fn reserve(queue: &'q Sender<T>, calls: &[Call]) -> Result<QueueSlots<'q, T>, TrySendError<()>> {
        let has_slots_for_acquires = queue.capacity() >= KEPT_FOR_OTHER_CALLS + calls.len();
        let count = if has_slots_for_acquires {
            calls.len()
        } else {
            calls.iter().filter(|call| !call.is_acquire()).count()
        };
        Ok(QueueSlots { slots: queue.try_reserve_many(count)?, has_slots_for_acquires })
    }

    /// Returns the slot of `call`, or `None` if it must be refused. Call this once for each call of the
    /// batch.
    pub fn take(&mut self, call: &Call) -> Option<Permit<'q, T>> {
        if self.has_slots_for_acquires || !call.is_acquire() { self.slots.next() } else { None }
    }
}
