//! Reserves memory for the calls of one `StreamPermits` message.

use prost::Message;
use tollgate_proto::v1::{self, stream_call::Call};

use super::permit::{is_counted, reserve_for_requests};
use crate::{
    bearer,
    memory_budget::{PROTOBUF_FACTOR, Purpose, Reservation},
    node::Node,
};

/// The memory that a renewal or a release on a stream needs besides its message. It has no HTTP/2 stream and
/// no task.
const STREAM_CALL_BYTES: usize = 1 << 10;

/// The reservations of a message, which last until all its calls that do not wait have their responses. Its
/// permit requests fit or fail together, and so do its other calls.
pub struct MessageMemory {
    _reservations: [Reservation; 2],
    has_room_for_requests: bool,
    has_room_for_others: bool,
}

impl MessageMemory {
    /// Reserves what the budget has room for.
    pub fn reserve(node: &Node, calls: &[v1::StreamCall]) -> MessageMemory {
        let (requests, has_room_for_requests) =
            reserve_for_requests(node, calls.iter().filter_map(as_acquire));
        let other_calls =
            calls.iter().filter(|call| matches!(call.call, Some(Call::Renew(_) | Call::Release(_))));
        let bytes = other_calls.map(|call| STREAM_CALL_BYTES + PROTOBUF_FACTOR * call.encoded_len()).sum();
        let mut others = node.memory.reservation(Purpose::Other, bearer::rights().token());
        let has_room_for_others = others.try_resize(bytes);
        MessageMemory { _reservations: [requests, others], has_room_for_requests, has_room_for_others }
    }

    /// Whether there was room for `call`.
    pub fn admits(&self, call: &v1::StreamCall) -> bool {
        match &call.call {
            Some(Call::Acquire(request)) => self.has_room_for_requests || !is_counted(request),
            Some(Call::Renew(_) | Call::Release(_)) => self.has_room_for_others,
            // A ping is answered at once.
            None => true,
        }
    }
}

/// The permit request of `call`, if it is one.
pub fn as_acquire(call: &v1::StreamCall) -> Option<&v1::AcquirePermitRequest> {
    match &call.call {
        Some(Call::Acquire(request)) => Some(request),
        _ => None,
    }
}
