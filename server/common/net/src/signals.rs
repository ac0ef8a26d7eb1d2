//! The signals that stop a node or a proxy, or reload its configuration.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The first and the second SIGTERM or SIGINT of the process.
pub struct Signals {
    /// Cancelled by the first signal, which asks for a graceful shutdown.
    pub first: CancellationToken,
    /// Cancelled by the second signal, which asks not to wait any longer.
    pub second: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl Signals {
    /// Installs the signal handlers. SIGTERM and SIGINT cancel `first` and then `second`. Each SIGHUP calls
    /// `on_hangup`.
    pub fn listen(on_hangup: impl Fn() + Send + 'static) -> io::Result<Signals> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let first = CancellationToken::new();
        let second = CancellationToken::new();
        let mut not_yet_cancelled = [first.clone(), second.clone()].into_iter();
        let task = tokio::spawn(async move {
            loop {
                tokio::select! {
                    Some(()) = terminate.recv() => {}
                    Some(()) = interrupt.recv() => {}
                    Some(()) = hangup.recv() => {
                        on_hangup();
                        continue;
                    }
                    else => return,
                }
                if let Some(token) = not_yet_cancelled.next() {
                    token.cancel();
                }
            }
        });
        Ok(Signals { first, second, _task: AbortOnDropHandle::new(task) })
    }
}
