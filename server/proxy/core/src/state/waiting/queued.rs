//! The RPCs and the stream on which permit requests wait in the cluster's queue.

use tokio::sync::Semaphore;
use tollgate_client::{Client, PermitStream};

/// The maximum number of waiting requests that each use their own RPC. Further requests share a stream, which
/// takes much less memory.
const UNARY_MAX: usize = 256;

/// Carries the permit requests of all upstreams while they wait in the cluster's queue, either on their own
/// RPCs or on a shared stream.
pub struct QueueTransport {
    /// Limits how many requests wait on their own (unary) RPC at a time.
    pub unary: Semaphore,
    pub stream: PermitStream,
}

impl QueueTransport {
    pub fn new(client: &Client) -> QueueTransport {
        QueueTransport { unary: Semaphore::new(UNARY_MAX), stream: client.stream() }
    }
}
