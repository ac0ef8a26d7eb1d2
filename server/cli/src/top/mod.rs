//! `tollgate top`: the dashboard's first screen in a terminal.

mod screen;

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
    thread,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers},
};
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tollgate_client::{Client, Error, v1::GetResourceUsageRequest};
use tollgate_presentation::overview::{AT_A_TIME, Row, SCOPE_VALUES, sort};

use self::screen::Screen;
use super::{Failure, Output, duration};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only resources whose names start with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,

    /// The refresh interval.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration::parse)]
    every: Duration,
}

/// What was read last.
type Reading = Result<Vec<Row>, String>;

/// Shows the resources until `q` is pressed. Where nobody watches, as in a pipe, it shows them once.
pub async fn run(client: &Client, output: Output, args: Args) -> Result<ExitCode, Failure> {
    let rows = read(client, &args.prefix).await?;
    if output == Output::Json || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        let json = || json!({ "resources": rows.iter().map(Row::json).collect::<Vec<_>>() });
        output.print(|| screen::plain(&rows), json)?;
        return Ok(ExitCode::SUCCESS);
    }
    let (sender, readings) = watch::channel(Ok(rows));
    let reader = tokio::spawn(keep_reading(client.clone(), args, sender));
    let shown = match ratatui::try_init() {
        Ok(terminal) => show(terminal, readings).await,
        Err(error) => Err(error),
    };
    ratatui::restore();
    reader.abort();
    shown.map_err(|error| Failure::new(format!("cannot use the terminal: {error}")))?;
    Ok(ExitCode::SUCCESS)
}

/// Reads all resources, those first that need somebody.
async fn read(client: &Client, prefix: &str) -> Result<Vec<Row>, Error> {
    let resources = client.resources().list(prefix).await?;
    let row = |name: String| async move {
        let request = GetResourceUsageRequest {
            name: name.clone(),
            max_scope_values: SCOPE_VALUES,
            ..Default::default()
        };
        client.resources().usage(request).await.map(|usage| Row::new(&name, &usage))
    };
    let read = stream::iter(resources.into_iter().map(|resource| resource.name));
    let read: Vec<_> = read.map(row).buffered(AT_A_TIME).collect().await;
    // Some may have been deleted since they were listed.
    let read = read.into_iter().filter(|row| !matches!(row, Err(Error::NotFound { .. })));
    let mut rows = read.collect::<Result<Vec<_>, _>>()?;
    sort(&mut rows);
    Ok(rows)
}

async fn keep_reading(client: Client, args: Args, sender: watch::Sender<Reading>) {
    loop {
        tokio::time::sleep(args.every.max(Duration::from_millis(100))).await;
        let reading = read(&client, &args.prefix).await.map_err(|error| error.to_string());
        // When nobody looks any more, this task is about to be aborted.
        drop(sender.send_replace(reading));
    }
}

async fn show(mut terminal: DefaultTerminal, mut readings: watch::Receiver<Reading>) -> io::Result<()> {
    let mut events = events();
    let mut screen = Screen::default();
    loop {
        screen.update(&readings.borrow_and_update());
        terminal.draw(|frame| screen.draw(frame))?;
        tokio::select! {
            changed = readings.changed() => if changed.is_err() { return Ok(()) },
            event = events.recv() => match event {
                Some(Event::Key(key)) if key.kind != KeyEventKind::Release => match key {
                    KeyEvent { code: KeyCode::Char('q') | KeyCode::Esc, .. } => return Ok(()),
                    KeyEvent { code: KeyCode::Char('c'), modifiers: KeyModifiers::CONTROL, .. } => return Ok(()),
                    KeyEvent { code: KeyCode::Up | KeyCode::Char('k'), .. } => screen.choose(-1),
                    KeyEvent { code: KeyCode::Down | KeyCode::Char('j'), .. } => screen.choose(1),
                    _ => {}
                },
                Some(_) => {}
                None => return Ok(()),
            },
        }
    }
}

/// What happens at the keyboard. Reading it blocks, so that a thread does it, which ends with the process.
fn events() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(16);
    thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}
