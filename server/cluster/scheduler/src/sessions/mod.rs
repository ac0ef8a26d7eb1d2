//! Frees the concurrency slots of workers that have died or frozen. The scheduler keeps a *session* for each
//! worker, and calls the worker *silent* when its heartbeats stop.
//!
//! * After [`PAUSE_AFTER`] of silence, the worker's requests are *parked*: they leave the waiting queue, so
//!   that they are granted no slots. They return to their positions with its next heartbeat, so a live worker
//!   is only briefly delayed. They do not count towards `max_waiters`, so they can find the queue full then.
//! * After [`FREE_AFTER`], its permits are marked as silent, and their calls count as unanswered.
//!   Freeing a live worker's slots could exceed a limit, so this time counts only while
//!   the cluster can receive heartbeats.
//!
//! A permit *follows* a session if its slots depend on that worker's heartbeats. The leader marks such
//! permits with log commands of its own, `MarkSilent` and `MarkAlive`.
//!
//! Sessions are not replicated. A new leader learns them from the next heartbeats, and leases apply until
//! then.

mod session;

use std::{collections::BTreeMap, mem};

use tollgate_limiter::{
    Command, CommandOutcome, Denial, Grant, Limiter, Nanos, PermitId, SessionId, TokenId,
    session::{FREE_AFTER, PAUSE_AFTER},
};

use self::session::Session;
use crate::{
    Context, Scheduler,
    requests::{OpenAcquire, Worker},
};

/// The time between two checks for silent workers.
const CHECK_INTERVAL: Nanos = Nanos::from_millis(200);

/// A gap of this length between two checks means that the leader's own process was stalled.
const STALL_THRESHOLD: Nanos = Nanos::from_secs(1);

/// Operators' log filters know all of the leader's messages by the replica's name.
const LOG_TARGET: &str = "tollgate_replica";

/// The sessions of all workers. Times are by the leader's monotonic clock.
#[derive(Default)]
pub struct Sessions {
    by_worker: BTreeMap<Worker, Session>,
    /// When the scheduler last looked for silent workers.
    checked_at: Nanos,
    /// The last time at which a problem in the cluster, such as overload, may have delayed heartbeats.
    /// Silence before this time does not count towards freeing a worker's slots.
    last_disruption_at: Nanos,
    /// How many peers responded at the last check.
    peers_in_contact: usize,
}

/// How well heartbeats can reach the leader.
#[derive(Clone, Copy)]
pub struct Reachability {
    /// The number of other nodes that respond. Workers may send their heartbeats through any of them.
    pub peers_in_contact: usize,
    /// Whether new calls stay unread, because the leader has too many, or any node's connection thread is
    /// behind.
    pub is_overloaded: bool,
}

impl<C> Scheduler<C> {
    /// Records that a worker is alive and holds `permits`.
    pub fn heartbeat(
        &mut self,
        token: Option<TokenId>,
        session: SessionId,
        permits: &[PermitId],
        context: Context<'_>,
    ) {
        let team = token.map(|id| context.limiter.view().tokens().team(id));
        self.hear_from(&Worker { team, session }, permits, context);
    }

    /// Parks the requests of the workers that have fallen silent, and frees their slots. Returns the number
    /// of permits that it has marked as silent. Call this several times a second.
    pub fn check_workers(&mut self, reachability: Reachability, context: Context<'_>) -> u64 {
        let now = context.now.monotonic;
        if now < self.sessions.checked_at + CHECK_INTERVAL {
            return 0;
        }
        self.sessions.begin_check(reachability, context);
        let (ended_requests, silent_permits) = self.sweep_sessions(context);
        for open in ended_requests {
            self.deny_parked_request(open, context);
        }
        if silent_permits > 0 {
            tracing::warn!(
                target: LOG_TARGET,
                calls = silent_permits,
                "a worker with running calls has sent no heartbeat for {FREE_AFTER}"
            );
        }
        silent_permits
    }

    /// Records a worker's sign of life, and sends its parked requests back to wait.
    pub(crate) fn hear_from(&mut self, worker: &Worker, permits: &[PermitId], context: Context<'_>) {
        let session = self.sessions.get_or_create(worker, context.now.monotonic);
        let was_paused = mem::take(&mut session.is_paused);
        session.record_sign_of_life(context.now.monotonic);
        for &permit in permits {
            // This leader or an earlier leader may already have scheduled the slots of a permit that the
            // session lacks to be freed.
            if session.adopt(worker, permit, context.limiter) {
                self.requests.queued.push_own(Command::MarkAlive(permit));
            }
        }
        if was_paused {
            for open in self.requests.take_parked(worker, |_| true) {
                self.send_back_to_wait(open, context);
            }
        }
    }

    /// Pauses each session after [`PAUSE_AFTER`] of silence. After [`FREE_AFTER`], marks its permits as
    /// silent and drops it. Returns the parked requests that are cancelled or out of time, and the number of
    /// marked permits.
    fn sweep_sessions(&mut self, context: Context<'_>) -> (Vec<OpenAcquire>, u64) {
        let now = context.now.monotonic;
        let Scheduler { sessions, requests, .. } = self;
        let mut ended_requests = Vec::new();
        let mut silent_permits = 0;
        sessions.by_worker.retain(|worker, session| {
            session.prune(worker, context.limiter);
            if now < session.last_seen_at + PAUSE_AFTER {
                return true;
            }

            session.is_paused = true;
            requests.park_waiting(worker);
            ended_requests.extend(requests.take_parked(worker, |request| !request.has_wait_left(now)));

            // After a longer silence, free the worker's slots too.
            let silence_counts_from = session.last_seen_at.max(sessions.last_disruption_at);
            if now < silence_counts_from + FREE_AFTER {
                return true;
            }
            for mark_silent in session.give_up_permits(worker, context.limiter) {
                requests.queued.push_own(mark_silent);
                silent_permits += 1;
            }
            // Keep the session only while it has requests that still need a reply.
            requests.has_parked(worker)
        });
        (ended_requests, silent_permits)
    }

    /// Denies a request whose wait has ended while it was parked.
    fn deny_parked_request(&mut self, open: OpenAcquire, context: Context<'_>) {
        let Some(open) = self.requests.unless_cancelled(open) else { return };
        self.requests[&open.ticket].count_wait(context.now.monotonic);
        // If no limit refuses the request, deny it as if other requests had been ahead of it.
        let passed_over = Ok(CommandOutcome::Denied(Denial::others_wait(None, CHECK_INTERVAL)));
        let result =
            context.limiter.at(context.now.stamp).denial_or_error(&open.acquire).unwrap_or(passed_over);
        self.answer(open, Box::new(result), context);
    }
}

impl Sessions {
    /// Whether the worker's requests are kept out of the waiting queue.
    pub fn is_paused(&self, worker: &Worker) -> bool {
        self.by_worker.get(worker).is_some_and(|session| session.is_paused)
    }

    /// Adds a granted permit to the worker's session, if the permit follows it. Also gives `grant` a deadline
    /// for sending the vendor call. Otherwise a frozen worker could wake up and send the call after its slot
    /// was given away. Returns a command if the log must learn that the worker is alive.
    pub fn bind(
        &mut self,
        worker: &Worker,
        grant: &mut Grant,
        limiter: &Limiter,
        now: Nanos,
    ) -> Option<Command> {
        if !limiter.view().follows_session(grant.permit, worker.team, &worker.session) {
            return None;
        }
        if grant.use_within.is_none() {
            grant.use_within = limiter.view().time_to_send(grant.permit);
        }
        let is_new_to_session = self.get_or_create(worker, now).add_grant(grant, now);
        // A retry gets the permit of its earlier attempt, whose slots may already be scheduled to be freed.
        (is_new_to_session && grant.replayed).then_some(Command::MarkAlive(grant.permit))
    }

    /// The worker's session, which begins `now` if the worker is unknown.
    fn get_or_create(&mut self, worker: &Worker, now: Nanos) -> &mut Session {
        self.by_worker.entry(worker.clone()).or_insert_with(|| Session::new(now))
    }

    /// Records if heartbeats may be missing through the cluster's own fault: a node is overloaded, or this
    /// node has stalled, cannot write, or has lost a follower through which workers may have sent them.
    fn begin_check(&mut self, reachability: Reachability, context: Context<'_>) {
        let now = context.now.monotonic;
        let has_stalled = now > self.checked_at + STALL_THRESHOLD;
        let has_lost_a_peer = reachability.peers_in_contact < self.peers_in_contact;
        if has_stalled || reachability.is_overloaded || has_lost_a_peer || context.disk_is_low {
            self.last_disruption_at = now;
        }
        self.checked_at = now;
        self.peers_in_contact = reachability.peers_in_contact;
    }
}
