//! A request's token, worker, attempt and wait.

use tollgate_history::audit::Actor;
use tollgate_limiter::{JobId, Nanos, SessionId, TokenId};

use super::Wait;

/// A client's command that has no reply yet.
pub struct Request {
    /// The caller's token. An operator may revoke it while the request waits.
    pub token: Option<TokenId>,
    /// The team of that token.
    pub team: Option<TokenId>,
    /// The worker that requests a permit, if it has named its session.
    pub worker: Option<Worker>,
    /// Who has sent the command, if the audit log records it.
    pub actor: Option<Box<Actor>>,
    /// Whether the client may have sent this command before.
    pub is_retry: bool,
    /// The attempt's number. Long polls that follow each other count as the first of them.
    pub attempt: u32,
    /// How long the request has waited, as the reply will report it. The current attempt's wait is added only
    /// when the request leaves the waiting queue.
    pub waited: Nanos,
    /// `None` if the request may not wait.
    pub timer: Option<WaitTimer>,
}

/// Identifies a worker. Each team has its own session ids, so that no team can speak for another's workers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Worker {
    pub team: Option<TokenId>,
    pub session: SessionId,
}

/// The start and the deadline of a request's wait, by this node's monotonic clock.
pub struct WaitTimer {
    arrived_at: Nanos,
    ends_at: Nanos,
    /// Boxed, to keep the rows of the requests that may not wait small.
    wait: Box<Wait>,
}

impl WaitTimer {
    pub fn start(wait: Wait, now: Nanos) -> WaitTimer {
        WaitTimer { arrived_at: now, ends_at: now + wait.left(), wait: Box::new(wait) }
    }
}

impl Request {
    /// The wait that the client has asked for.
    pub fn wait(&self) -> Option<&Wait> {
        self.timer.as_ref().map(|timer| &*timer.wait)
    }

    /// Like [`Request::wait`], for a request that has ended.
    pub fn into_wait(self) -> Option<Box<Wait>> {
        self.timer.map(|timer| timer.wait)
    }

    /// Whether the client asked to wait.
    pub fn may_wait(&self) -> bool {
        self.timer.is_some()
    }

    /// The request's team, if the request may wait.
    pub fn team_if_may_wait(&self) -> Option<TokenId> {
        if self.may_wait() { self.team } else { None }
    }

    /// The request's worker, if the request may wait.
    pub fn worker_if_may_wait(&self) -> Option<&Worker> {
        if self.may_wait() { self.worker.as_ref() } else { None }
    }

    /// The request's job, if it has named one, and its `max_wait`.
    pub fn job(&self) -> Option<(JobId, Nanos)> {
        let wait = self.wait()?;
        Some((wait.job?, wait.max_wait))
    }

    /// Whether this request follows the long poll `earlier`, given that both have the same request id. A poll
    /// counts as ended after half of its length, because it may have reached this node late.
    pub fn follows_long_poll(&self, earlier: &Request, now: Nanos) -> bool {
        let Some(timer) = &earlier.timer else { return false };
        let Some(length) = timer.wait.long_poll else { return false };
        self.worker == earlier.worker && now >= timer.arrived_at + Nanos(length.0 / 2)
    }

    /// Whether this is a retry of a permit request that has already spent time waiting.
    pub fn has_waited_before(&self) -> bool {
        self.wait().is_some_and(|wait| !wait.before().is_zero())
    }

    /// Returns how long the request has waited by `now`, across all attempts.
    pub fn waited_by(&self, now: Nanos) -> Nanos {
        let Some(timer) = &self.timer else { return Nanos::ZERO };
        timer.wait.before() + now.saturating_sub(timer.arrived_at)
    }

    /// Returns how much longer the request may wait.
    pub fn wait_left(&self, now: Nanos) -> Nanos {
        self.timer.as_ref().map_or(Nanos::ZERO, |timer| timer.ends_at.saturating_sub(now))
    }

    /// Whether the request has any wait time left.
    pub fn has_wait_left(&self, now: Nanos) -> bool {
        !self.wait_left(now).is_zero()
    }

    /// Adds the current attempt's wait to the time that the reply reports.
    pub fn count_wait(&mut self, now: Nanos) {
        self.waited = self.waited_by(now);
    }

    /// Gives up the rest of the wait.
    pub fn cut_wait_short(&mut self, now: Nanos) {
        if let Some(timer) = &mut self.timer {
            timer.ends_at = now;
        }
    }
}
