//! Logs a throttled warning when permits expire before they can be used.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The minimum interval between two warnings that a permit expired before it could be used.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Why a permit expired before it could be used.
#[derive(Clone, Copy)]
pub(crate) enum ExpiryCause {
    /// The permit had already expired when it arrived from the cluster.
    ArrivedLate,
    /// The task that requested the permit did not take it in time.
    Unclaimed,
}

/// When the client last warned that a permit expired before it could be used.
#[derive(Default)]
pub(crate) struct LatePermitWarning(Mutex<Option<Instant>>);

impl LatePermitWarning {
    /// Warns that a permit expired and was released unused.
    pub(crate) fn warn(&self, resource: &str, cause: ExpiryCause) {
        let mut last_warning = self.0.lock();
        if last_warning.is_some_and(|warned_at| warned_at.elapsed() < WARN_EVERY) {
            return;
        }

        *last_warning = Some(Instant::now());
        let cause = match cause {
            ExpiryCause::ArrivedLate => {
                "the permit took longer to arrive than the resource's `dispatch_tolerance`: the cluster is slow, or this process was suspended"
            }
            ExpiryCause::Unclaimed => {
                "this program was busy for longer than the resource's `dispatch_tolerance`: give it more CPU, or raise \
                 the tolerance; if its tasks compute or block, move that work to `tokio::task::spawn_blocking`"
            }
        };
        tracing::warn!(resource, cause, "a permit was too old to be used; requesting a new permit");
    }
}
