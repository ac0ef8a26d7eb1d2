//! Tracks permit requests that were abandoned before their response arrived. The cluster may still have
//! granted them.

use std::{collections::VecDeque, mem};

use parking_lot::Mutex;
use prost::Message;
use tollgate_proto::v1::AcquirePermitRequest;

use crate::clock::Expiry;

/// The maximum number of abandoned permit requests that the client tracks. If an untracked request was
/// granted, its permit is not released and expires with its lease.
const PENDING_MAX: usize = 100_000;

/// A batch takes no more requests once it has this many bytes. This keeps it far below the API's limit of 1
/// MiB.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// A permit request that was abandoned before its response arrived.
#[derive(Clone)]
pub(crate) struct AbandonedRequest {
    /// The request to resend, to learn whether it was granted.
    pub(crate) request: AcquirePermitRequest,
    /// When the permit's lease ends, if the request was granted.
    pub(crate) held_until: Expiry,
}

/// A client's abandoned requests whose outcome is not known yet.
#[derive(Default)]
pub(crate) struct AbandonedRequests(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    requests: VecDeque<AbandonedRequest>,
    /// A background task is already resending these requests.
    has_task: bool,
}

impl AbandonedRequests {
    /// Queues an abandoned request to be resent. Returns `true` if no task is resending the queued requests
    /// yet, in which case the caller must start that task. With a single task, requests that are abandoned
    /// together are resent in one batch.
    pub(crate) fn push(&self, request: AbandonedRequest) -> bool {
        let mut pending = self.0.lock();
        if pending.requests.len() == PENDING_MAX {
            return false;
        }
        pending.requests.push_back(request);
        let had_task = mem::replace(&mut pending.has_task, true);
        !had_task
    }

    /// Returns up to `max` abandoned requests to resend in one message. A request with a coalesce key gets a
    /// message to itself. If the result is empty, the resending task must exit, and the next `push` asks for
    /// a new task.
    ///
    /// The requests stay at the front of the queue until `finish_batch` removes them.
    pub(crate) fn next_batch(&self, max: usize) -> Vec<AbandonedRequest> {
        let mut pending = self.0.lock();
        pending.has_task = !pending.requests.is_empty();

        let mut batch = Vec::new();
        let mut bytes = 0;
        for abandoned in pending.requests.iter().take(max) {
            if bytes >= BATCH_BYTES_MAX || !abandoned.request.coalesce_key.is_empty() {
                break;
            }
            bytes += abandoned.request.encoded_len();
            batch.push(abandoned.clone());
        }

        // If the first request has a coalesce key, it goes alone.
        if batch.is_empty()
            && let Some(first) = pending.requests.front()
        {
            batch.push(first.clone());
        }
        batch
    }

    /// Removes a batch of resent requests from the queue, and requeues those that the cluster could not
    /// decide.
    pub(crate) fn finish_batch(&self, batch: &[AbandonedRequest], undecided: Vec<AbandonedRequest>) {
        let requests = &mut self.0.lock().requests;
        requests.drain(..batch.len());
        requests.extend(undecided);
    }
}
