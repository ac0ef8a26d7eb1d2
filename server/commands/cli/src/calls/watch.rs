//! `tollgate calls watch`: a progress bar and the expected end, until no call waits.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal, Write},
    process::ExitCode,
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tollgate_presentation::text::thousands;
use tollgate_proxy_api::backlogs::{Backlog, Backlogs};

use super::{
    client::{Document, ProxyClient},
    text::{self, Note},
};
use crate::{Code, Failure, Output, print};

pub const POLL_EVERY: Duration = Duration::from_millis(500);

/// How often the progress is printed as a new line, if standard output is no terminal.
const LOG_EVERY: Duration = Duration::from_secs(10);

const BAR_WIDTH: u64 = 20;

/// Returns to the start of the terminal's line, and erases it.
const ERASE_LINE: &str = "\r\x1b[2K";

pub async fn run(proxy: &ProxyClient, query: &[(&str, String)], output: Output) -> Result<ExitCode, Failure> {
    let mut screen = Screen::new(output);
    let mut document: Document<Backlogs> = proxy.get("/backlogs", query).await?;
    while sum(&document.typed.backlogs, Backlog::open) > 0 {
        let backlogs = &document.typed.backlogs;
        screen.print_new_notes(text::notes(backlogs))?;
        screen.show_progress(&progress(backlogs, sum(backlogs, |backlog| backlog.finished)))?;
        sleep(POLL_EVERY).await;
        document = screen.retry_while_unavailable(async || proxy.get("/backlogs", query).await).await?;
    }
    screen.erase();
    let Document { typed: Backlogs { backlogs, .. }, json } = document;
    output.print(|| summary(&backlogs), || json)?;
    Ok(if sum(&backlogs, Backlog::dead_letters) > 0 { Code::Error.into() } else { ExitCode::SUCCESS })
}

fn summary(backlogs: &[Backlog]) -> String {
    if backlogs.is_empty() {
        return "no matching deferred calls".to_owned();
    }
    let mut text =
        format!("no pending calls: {} succeeded", thousands(sum(backlogs, |backlog| backlog.succeeded)));
    let others = [
        ("failed", sum(backlogs, |backlog| backlog.failed)),
        ("unknown", sum(backlogs, |backlog| backlog.unknown)),
        ("cancelled", sum(backlogs, |backlog| backlog.cancelled)),
    ];
    for (state, calls) in others {
        if calls > 0 {
            text += &format!(", {} {state}", thousands(calls));
        }
    }
    if sum(backlogs, Backlog::dead_letters) > 0 {
        text += "\n`tollgate calls list --state dead` shows the dead letters.";
    }
    text
}

/// The sum of one counter of all backlogs.
pub fn sum(backlogs: &[Backlog], counter: impl Fn(&Backlog) -> u64) -> u64 {
    backlogs.iter().map(counter).sum()
}

/// Formats a progress line, such as `[#####---------------]  25%  12,500 / 50,000  ends in 32m 54s`.
pub fn progress(backlogs: &[Backlog], finished: u64) -> String {
    let waiting = sum(backlogs, Backlog::open);
    let dead = sum(backlogs, Backlog::dead_letters);
    let end = expected_end(backlogs);
    let dead = if dead > 0 { format!("  {} dead", thousands(dead)) } else { String::new() };
    format!("{}  {end}{dead}", bar(finished, finished + waiting))
}

/// Says when the last running backlog will end. The end is unknown if any running backlog has no forecast.
fn expected_end(backlogs: &[Backlog]) -> String {
    let running = backlogs.iter().filter(|backlog| backlog.open() > backlog.paused);
    let mut ends = Vec::new();
    for backlog in running {
        let Some(seconds) = backlog.ends_in_seconds else { return "end unknown".to_owned() };
        ends.push(seconds);
    }
    match ends.into_iter().max() {
        Some(seconds) => format!("ends in {}", text::seconds(seconds.max(1))),
        // No backlog is running.
        None => "paused".to_owned(),
    }
}

/// Formats a progress bar, such as `[#####---------------]  25%  12,500 / 50,000`.
pub fn bar(done: u64, total: u64) -> String {
    let filled = (done * BAR_WIDTH / total.max(1)) as usize;
    let bar = "#".repeat(filled) + &"-".repeat(BAR_WIDTH as usize - filled);
    let percent = done * 100 / total.max(1);
    format!("[{bar}] {percent:3}%  {} / {}", thousands(done), thousands(total))
}

/// Prints progress and notes. On a terminal, each progress line replaces the previous one.
pub struct Screen {
    output: Output,
    is_terminal: bool,
    logged_at: Option<Instant>,
    /// The keys of the notes that still apply.
    note_keys: BTreeSet<String>,
}

impl Screen {
    pub fn new(output: Output) -> Screen {
        Screen {
            output,
            is_terminal: io::stdout().is_terminal(),
            logged_at: None,
            note_keys: BTreeSet::new(),
        }
    }

    /// Retries a request for as long as the proxy is unavailable, so that the command survives a restart of
    /// the proxy.
    pub async fn retry_while_unavailable<T>(
        &mut self,
        request: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        loop {
            match request().await {
                Err(failure) if failure.code() == Code::Unavailable => self.warn_and_pause(&failure).await?,
                result => return result,
            }
        }
    }

    /// Warns of a failure once, and pauses before the next try.
    pub async fn warn_and_pause(&mut self, failure: &Failure) -> Result<(), Failure> {
        // All failures share one key, so a series of them prints one warning.
        let key = String::new();
        let text = format!("warning: {}; trying again", failure.message());
        self.print_new_notes([Note { key, text }].into_iter())?;
        sleep(POLL_EVERY).await;
        Ok(())
    }

    /// Prints each note whose key was absent from the previous invocation.
    pub fn print_new_notes(&mut self, notes: impl Iterator<Item = Note>) -> Result<(), Failure> {
        let previous_keys = std::mem::take(&mut self.note_keys);
        for Note { key, text } in notes {
            if !previous_keys.contains(&key) && self.output == Output::Human {
                self.erase();
                print(&text)?;
            }
            self.note_keys.insert(key);
        }
        Ok(())
    }

    pub fn show_progress(&mut self, line: &str) -> Result<(), Failure> {
        if self.output == Output::Json {
            return Ok(());
        }
        if self.is_terminal {
            self.redraw(line);
        } else if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            self.logged_at = Some(Instant::now());
            print(line)?;
        }
        Ok(())
    }

    pub fn erase(&self) {
        self.redraw("");
    }

    fn redraw(&self, line: &str) {
        if self.is_terminal && self.output == Output::Human {
            // A closed terminal is noticed when the result is printed.
            let _ = write!(io::stdout(), "{ERASE_LINE}{line}").and_then(|()| io::stdout().flush());
        }
    }
}
