//! Says by `tracing` that no node answers. A wrong address would look like a program that hangs, as it is tried for as long as a request may
//! wait.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clock::SleepAwareInstant;

/// Longer than most failovers take.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// How long it is tried to reach a cluster that has never answered this client: its nodes may be about to start, or their address is wrong.
const FIRST_CONTACT: Duration = Duration::from_secs(5);

/// How long a client's first request waits before a node is asked for a sign of life. Most are decided sooner.
pub(crate) const GREET_AFTER: Duration = Duration::from_millis(500);

/// How long no node has answered anything.
#[derive(Default)]
pub(crate) struct Silence(Mutex<State>);

#[derive(Default)]
struct State {
    since: Option<Instant>,
    is_logged: bool,
    /// Some node has answered before.
    has_spoken: bool,
    /// When a node was last asked for a first sign of life.
    greeted_at: Option<Instant>,
}

impl Silence {
    /// A node has answered.
    pub(crate) fn end(&self) {
        *self.0.lock() = State { has_spoken: true, ..State::default() };
    }

    /// A node has said something, if only that it has no leader: its address is right.
    pub(crate) fn heard(&self) {
        self.0.lock().has_spoken = true;
    }

    /// Whether the caller is to ask for a first sign of life. Of a crowd, one is.
    pub(crate) fn is_time_to_greet(&self) -> bool {
        let mut state = self.0.lock();
        let is_time = !state.has_spoken && state.greeted_at.is_none_or(|at| at.elapsed() >= GREET_AFTER);
        if is_time {
            state.greeted_at = Some(Instant::now());
        }
        is_time
    }

    /// Whether no node has ever answered.
    pub(crate) fn is_total(&self) -> bool {
        !self.0.lock().has_spoken
    }

    /// Until when something is tried that was asked then.
    pub(crate) fn bound(&self, asked_at: SleepAwareInstant, ends_at: Instant) -> Instant {
        if self.is_total() { ends_at.min(asked_at.instant() + FIRST_CONTACT) } else { ends_at }
    }

    /// A try has failed without an answer, and others are made until `ends_at`. Returns whether that was logged.
    pub(crate) fn go_on(&self, why: &str, ends_at: Instant) -> bool {
        let mut state = self.0.lock();
        let since = *state.since.get_or_insert_with(Instant::now);
        let is_new = since.elapsed() >= WARN_AFTER && !state.is_logged;
        if is_new {
            state.is_logged = true;
            let left = ends_at.saturating_duration_since(Instant::now());
            tracing::warn!(?left, error = why, "no node of the cluster can answer; trying on");
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn is_logged_once_until_a_node_answers() {
        let (silence, later) = (Silence::default(), Instant::now() + Duration::from_secs(60));
        for _ in 0..2 {
            assert!(!silence.go_on("refused", later));
            sleep(WARN_AFTER).await;
            assert!(silence.go_on("refused", later));
            assert!(!silence.go_on("refused", later));
            silence.end();
        }
    }
}
