//! Writes the results of an import that has not ended, so that the rows that are done can be used.

use std::time::Duration;

use tokio::time::Instant;
use tollgate_proxy_api::calls::Forecast;

use super::{
    decision::Action,
    files::ResultsFile,
    plan::Plan,
    report::{self, Stage},
    rows::{Rows, format_rows},
};
use crate::{Failure, calls::watch::Screen, output::print_error};

/// A stop is long if it lasts, or is expected to last, for this time. A limit for each minute causes no long
/// stop.
const LONG_STOP: Duration = Duration::from_secs(120);

/// An import has stopped once no call has finished for this time.
const STOPPED_AFTER: Duration = Duration::from_secs(5);

/// The time since an import's last progress. The results are written once for each long stop.
pub struct StopTimer {
    last_progress_at: Instant,
    has_written: bool,
}

impl StopTimer {
    pub fn start() -> StopTimer {
        StopTimer { last_progress_at: Instant::now(), has_written: false }
    }

    /// Whether the import has stopped, and its results are not yet written.
    pub fn has_new_stop(&self) -> bool {
        !self.has_written && self.last_progress_at.elapsed() >= STOPPED_AFTER
    }

    /// Whether the stop is long. `forecast` is that of the oldest unfinished call.
    pub fn is_long(&self, forecast: Option<&Forecast>) -> bool {
        self.last_progress_at.elapsed() >= LONG_STOP || forecast.is_some_and(expects_long_stop)
    }

    /// Writes the results so far. The first time, it also says how to cancel the other rows.
    pub async fn write_results(
        &mut self,
        file: &mut ResultsFile,
        rows: &Rows<'_>,
        plan: &Plan,
        screen: &mut Screen,
    ) {
        self.has_written = true;
        let was_published = file.is_published();
        write(file, rows, plan, screen).await;
        let is_first = file.is_published() && !was_published;
        if let Some(note) = unsent_rows_note(plan) {
            print_error(&note);
        } else if is_first {
            print_error("The other rows will still be sent, and this command keeps waiting for them.");
        }
        if is_first {
            print_error(&cancel_advice(&rows.label.import));
        }
    }
}

/// Writes the results so far, and says so. A failure only causes a warning, because the proxy still has the
/// results.
pub async fn write(file: &mut ResultsFile, rows: &Rows<'_>, plan: &Plan, screen: &mut Screen) {
    let message = try_write(file, rows, plan, screen).await;
    screen.erase();
    print_error(&message.unwrap_or_else(|failure| {
        format!("warning: the results so far were not written: {}", failure.message())
    }));
}

/// Says how many rows depend on the running command, as during a trial. `None` if the proxy has all rows.
pub fn unsent_rows_note(plan: &Plan) -> Option<String> {
    let unsent = plan.count(Action::Send);
    (unsent > 0).then(|| {
        format!(
            "The proxy will send the rows that it has, but has not yet received the other {}. Keep this command running, \
             or run it again later.",
            format_rows(unsent)
        )
    })
}

/// Says how to keep the waiting rows of an import, such as `import/leads`, from being paid for twice.
pub fn cancel_advice(consumer: &str) -> String {
    format!(
        "Before you give the waiting rows to another provider, cancel them. A later run of this import sends them again.\n  \
         tollgate calls cancel --consumer {consumer}"
    )
}

/// Returns a message for the user.
async fn try_write(
    file: &mut ResultsFile,
    rows: &Rows<'_>,
    plan: &Plan,
    screen: &mut Screen,
) -> Result<String, Failure> {
    let summary = report::write(file, rows, plan, Stage::Partial, screen).await?;
    let path = file.path.display().to_string();
    let has_results = ["succeeded", "failed", "unknown"].iter().any(|state| summary.count(state) > 0);
    if !has_results && file.path.exists() {
        file.discard_draft();
        return Ok(format!("no row has a result yet, so {path} stays as it is"));
    }
    let mut message = format!("wrote the results so far to {path}: {}", summary.states());
    if let Some(kept) = file.publish_partial(summary.has_expired_results)? {
        message += &format!("\nkept the earlier results as {}", kept.display());
    }
    Ok(message)
}

fn expects_long_stop(forecast: &Forecast) -> bool {
    match (&forecast.pause, forecast.expected_in_seconds) {
        // Such a pause ends the command soon.
        (Some(pause), _) if pause.needs_credential() || pause.needs_repair() => false,
        (_, Some(seconds)) => seconds >= LONG_STOP.as_secs(),
        (pause, None) => pause.is_some(),
    }
}
