//! The workers that the leader has heard from, with their waiting requests and the permits of their calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tollgate_limiter::{Acquire, Limiter, Nanos, PermitId};

use crate::{
    call::{CallNumber, OpenCall, Worker},
    replica::leader::waiting::OpenRequests,
};

/// The sessions in one term of this node as the leader. Times are by its monotonic clock.
pub struct Sessions<C> {
    pub by_worker: BTreeMap<Worker, Session<C>>,
    /// When the leader last looked for silent sessions.
    pub checked_at: Nanos,
    /// The last time at which a problem in the cluster, such as overload, may have delayed heartbeats.
    /// Silence before this time does not count towards freeing a worker's slots.
    pub last_disruption_at: Nanos,
    /// How many peers responded at the last check.
    pub peers_in_contact: usize,
}

/// The leader's record of one worker.
pub struct Session<C> {
    /// When the last heartbeat or request arrived.
    pub last_seen_at: Nanos,
    /// Whether the worker's requests are kept out of the waiting queue, because its heartbeats have stopped.
    pub is_paused: bool,
    /// The requests that were taken out of the queue while the session is paused.
    pub parked_requests: Vec<(Arc<Acquire>, OpenCall<C>)>,
    /// The requests that have entered the queue. Some may have their reply by now.
    pub waiting: BTreeSet<CallNumber>,
    /// The permits whose slots are freed if the worker's heartbeats stop. Some may have ended by now.
    pub permits: BTreeSet<PermitId>,
    /// The permits that were granted more than one heartbeat after `last_seen_at`.
    pub granted_in_silence: BTreeSet<PermitId>,
    /// The size of `waiting` and `permits` together, after they were last pruned.
    pruned_size: usize,
}

impl<C> Default for Sessions<C> {
    fn default() -> Self {
        Sessions {
            by_worker: BTreeMap::new(),
            checked_at: Nanos::ZERO,
            last_disruption_at: Nanos::ZERO,
            peers_in_contact: 0,
        }
    }
}

impl<C> Sessions<C> {
    /// The session of the worker that made the call, if there is one.
    pub fn for_call(&mut self, call: &OpenCall<C>) -> Option<&mut Session<C>> {
        self.by_worker.get_mut(call.worker.as_ref()?)
    }

    /// The worker's session, which begins `now` if the worker is unknown.
    pub fn get_or_create(&mut self, worker: &Worker, now: Nanos) -> &mut Session<C> {
        self.by_worker.entry(worker.clone()).or_insert_with(|| Session {
            last_seen_at: now,
            is_paused: false,
            parked_requests: Vec::new(),
            waiting: BTreeSet::new(),
            permits: BTreeSet::new(),
            granted_in_silence: BTreeSet::new(),
            pruned_size: 0,
        })
    }

    /// All requests that are parked.
    pub fn into_calls(self) -> impl Iterator<Item = OpenCall<C>> {
        let parked_requests = self.by_worker.into_values().flat_map(|session| session.parked_requests);
        parked_requests.map(|(_, call)| call)
    }
}

impl<C> Session<C> {
    /// Forgets answered requests and ended permits. It does so only after their number has doubled, so that
    /// the cost for each request is constant.
    pub fn prune(&mut self, worker: &Worker, open: &OpenRequests, limiter: &Limiter) {
        if self.waiting.len() + self.permits.len() <= 2 * self.pruned_size {
            return;
        }
        self.waiting.retain(|number| open.contains(*number));
        self.permits.retain(|permit| limiter.follows_session(*permit, worker.team, &worker.session));
        self.pruned_size = self.waiting.len() + self.permits.len();
    }
}
