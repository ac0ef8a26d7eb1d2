//! Captures the log lines of a test's own thread, which also runs the test's nodes.

use std::{cell::RefCell, fmt::Debug, sync::Once};

use tokio::sync::mpsc;
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

thread_local! {
    static LINES: RefCell<Option<mpsc::UnboundedSender<String>>> = const { RefCell::new(None) };
}

/// Returns the lines of the default log level that this thread logs from now on.
pub fn capture_log() -> mpsc::UnboundedReceiver<String> {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(LogCapture).expect("no other subscriber"));
    let (lines, log) = mpsc::unbounded_channel();
    LINES.set(Some(lines));
    log
}

struct LogCapture;

impl Subscriber for LogCapture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let Some(lines) = LINES.with_borrow(Clone::clone) else { return };
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| line += &format!("{field}={value:?} "));
        let _ = lines.send(line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
