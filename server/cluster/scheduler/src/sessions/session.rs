//! The scheduler's record of one worker, with the permits of its calls.

use std::{collections::BTreeSet, mem};

use tollgate_limiter::{Command, Grant, Limiter, Nanos, PermitId, session::HEARTBEAT_INTERVAL};

use crate::requests::Worker;

pub struct Session {
    /// When the last heartbeat or request arrived.
    pub last_seen_at: Nanos,
    /// Whether the worker's requests are parked, because its heartbeats have stopped.
    pub is_paused: bool,
    /// The permits whose slots are freed if the worker's heartbeats stop. Some may have ended by now.
    permits: BTreeSet<PermitId>,
    /// The permits that were granted more than one heartbeat after `last_seen_at`.
    granted_in_silence: BTreeSet<PermitId>,
    /// The number of `permits` after they were last pruned.
    pruned_count: usize,
}

impl Session {
    pub fn new(now: Nanos) -> Session {
        Session {
            last_seen_at: now,
            is_paused: false,
            permits: BTreeSet::new(),
            granted_in_silence: BTreeSet::new(),
            pruned_count: 0,
        }
    }

    pub fn record_sign_of_life(&mut self, now: Nanos) {
        self.last_seen_at = now;
        self.granted_in_silence.clear();
    }

    /// Adds a permit that a heartbeat lists, if it follows this session. Returns whether it was missing.
    pub fn adopt(&mut self, worker: &Worker, permit: PermitId, limiter: &Limiter) -> bool {
        !self.permits.contains(&permit) && follows(worker, permit, limiter) && self.permits.insert(permit)
    }

    /// Adds the permit of a grant. Returns whether it was missing.
    pub fn add_grant(&mut self, grant: &Grant, now: Nanos) -> bool {
        if !grant.replayed && now > self.last_seen_at + HEARTBEAT_INTERVAL {
            self.granted_in_silence.insert(grant.permit);
        }
        self.permits.insert(grant.permit)
    }

    /// Forgets all permits. Returns a `MarkSilent` command for each that still follows this session.
    pub fn give_up_permits(&mut self, worker: &Worker, limiter: &Limiter) -> impl Iterator<Item = Command> {
        let following =
            mem::take(&mut self.permits).into_iter().filter(|permit| follows(worker, *permit, limiter));
        following
            .map(|permit| Command::MarkSilent { permit, is_unused: self.granted_in_silence.remove(&permit) })
    }

    /// Forgets ended permits. It does so only after their number has doubled, so that the cost for each
    /// permit is constant.
    pub fn prune(&mut self, worker: &Worker, limiter: &Limiter) {
        if self.permits.len() > 2 * self.pruned_count {
            self.permits.retain(|permit| follows(worker, *permit, limiter));
            self.pruned_count = self.permits.len();
        }
    }
}

fn follows(worker: &Worker, permit: PermitId, limiter: &Limiter) -> bool {
    limiter.view().follows_session(permit, worker.team, &worker.session)
}
