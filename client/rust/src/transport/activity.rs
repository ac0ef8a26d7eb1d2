//! Counts the open requests of one node, and measures how long it has been silent. `silent_leader` acts on
//! these figures.

use std::num::NonZeroU64;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A leader's Raft term.
pub(super) type Term = NonZeroU64;

/// The open requests of one node.
#[derive(Default)]
pub(super) struct Activity {
    pub(super) open_requests: usize,
    /// The time of the node's last response, or of the first open request if that is later. `None` if no
    /// request is open.
    pub(super) silent_since: Option<Instant>,
    /// The highest Raft term that the client knew at `silent_since`. A leader in a later term has replaced
    /// this node. The client's current term cannot show that, because a response from the new leader may
    /// already have raised it.
    pub(super) term_before_silence: Option<Term>,
    /// Whether a task watches this node.
    pub(super) is_watched: bool,
    /// Cancelled when another leader has replaced this node, which fails all requests that are open at that
    /// time.
    pub(super) replaced: CancellationToken,
}

impl Activity {
    pub(super) fn restart_silence_timer(&mut self, known_term: Option<Term>) {
        self.silent_since = Some(Instant::now());
        self.term_before_silence = known_term;
    }

    /// Returns when the node's silence began. If no request is open, marks the node as unwatched and returns
    /// `None`. Both happen in one step, so that a new request cannot be left without a watching task.
    pub(super) fn continue_or_end_watch(&mut self, known_term: Option<Term>) -> Option<Instant> {
        let Some(silent_since) = self.silent_since else {
            self.is_watched = false;
            return None;
        };
        // If no term was known when the silence began, the client's initial ping may have returned a term
        // since then.
        self.term_before_silence = self.term_before_silence.or(known_term);
        Some(silent_since)
    }
}
