//! Requests whose answer nobody has heard. They may have been granted all the same.

use std::{collections::VecDeque, mem};

use parking_lot::Mutex;
use prost::Message;
use tollgate_proto::v1::AcquirePermitRequest;

use crate::clock::End;

/// Requests that are remembered, at most. What further ones were granted ends with its lease.
const PENDING_MAX: usize = 100_000;

/// Bytes of requests that are asked about together, but for the last: far below the 1 MiB that the API takes.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// A request that was given up.
#[derive(Clone)]
pub(crate) struct AbandonedRequest {
    /// As it is asked for once more.
    pub(crate) request: AcquirePermitRequest,
    /// When the lease ends of what it was granted.
    pub(crate) held_until: End,
}

/// Those of a client, until it is known what they were granted.
#[derive(Default)]
pub(crate) struct AbandonedRequests(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    requests: VecDeque<AbandonedRequest>,
    /// Somebody asks about them.
    is_asked: bool,
}

impl AbandonedRequests {
    /// Remembers one. Returns whether the caller is to ask about them: a crowd that gives up together is asked about together.
    pub(crate) fn push(&self, request: AbandonedRequest) -> bool {
        let mut pending = self.0.lock();
        if pending.requests.len() == PENDING_MAX {
            return false;
        }
        pending.requests.push_back(request);
        !mem::replace(&mut pending.is_asked, true)
    }

    /// The next requests that go in one message, at most so many; an empty result means that the calling task is done. One whose call others
    /// may make has a message to itself.
    pub(crate) fn batch(&self, max: usize) -> Vec<AbandonedRequest> {
        let mut pending = self.0.lock();
        pending.is_asked = !pending.requests.is_empty();
        let mut bytes = 0;
        let fits = |AbandonedRequest { request, .. }: &&AbandonedRequest| {
            let has_room = bytes < BATCH_BYTES_MAX && request.coalesce_key.is_empty();
            bytes += request.encoded_len();
            has_room
        };
        let together: Vec<_> = pending.requests.iter().take(max).take_while(fits).cloned().collect();
        if together.is_empty() { pending.requests.front().cloned().into_iter().collect() } else { together }
    }

    /// Forgets the batch, but for those that the cluster could not decide.
    pub(crate) fn settle(&self, batch: &[AbandonedRequest], undecided: Vec<AbandonedRequest>) {
        let requests = &mut self.0.lock().requests;
        requests.drain(..batch.len());
        requests.extend(undecided);
    }
}
