//! `tollgate top`: the dashboard's first screen in a terminal.

mod cells;
mod header;
mod keys;
mod read;
mod screen;

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
    thread,
    time::Duration,
};

use crossterm::event::{self, Event, KeyEventKind};
use ratatui::{Terminal, backend::Backend};
use tokio::sync::{mpsc, watch};
use tollgate_client::{
    Client,
    v1::{ChangeImportRequest, GetOverviewRequest, ImportAction},
};
use tollgate_presentation::{health, json as shown};

use self::{
    keys::{Command, Keys},
    screen::Screen,
};
use super::{Failure, Output, duration};

/// How long a refresh may take. After that, the screen shows the error instead of old figures.
const REFRESH_WITHIN: Duration = Duration::from_secs(4);

const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Drawing blocks the thread that also refreshes the figures. Without a pause, a stream of events would
/// starve the refreshes.
const PAUSE_AFTER_FRAME: Duration = Duration::from_millis(5);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only resources whose names start with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,

    /// Show the instances of this template, such as 'hubspot/*'.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    template: String,

    /// Show only resources and instances whose names contain this text.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    search: String,

    /// The refresh interval.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration::parse)]
    every: Duration,
}

impl Args {
    fn filter(&self) -> GetOverviewRequest {
        let Args { prefix, template, search, .. } = self;
        GetOverviewRequest {
            prefix: prefix.clone(),
            template: template.clone(),
            contains: search.clone(),
            ..Default::default()
        }
    }
}

/// Shows a live view until the user quits. With JSON output or without a terminal, prints the overview once.
pub async fn run(client: &Client, output: Output, args: Args) -> Result<ExitCode, Failure> {
    if !args.template.is_empty() {
        // Fail for a misspelt template, which would otherwise look like a template without instances.
        client.resources().get(&args.template).await?;
    }
    if output == Output::Json || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        print_once(client, output, &args).await?;
        return Ok(ExitCode::SUCCESS);
    }
    run_live(client, &args).await?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the whole overview, with the nodes' warnings among its notices.
async fn print_once(client: &Client, output: Output, args: &Args) -> Result<(), Failure> {
    let mut overview = read::all_pages(client, &args.filter()).await?;
    // Ignore errors, because a token that is limited to some resources cannot read the cluster's status.
    let node_warnings = client.cluster().get().await.map(|view| health::warnings(&view)).unwrap_or_default();
    for warning in node_warnings {
        if !overview.notices.contains(&warning) {
            overview.notices.push(warning);
        }
    }
    output.print(|| cells::plain(&overview), || shown::overview(&overview))
}

/// Takes over the terminal until the user quits.
async fn run_live(client: &Client, args: &Args) -> Result<(), Failure> {
    // The refreshes and the key presses both change the screen through this channel, and each change causes a
    // redraw.
    let screen = watch::Sender::new(Screen::new(read::first_page(client, &args.filter()).await?));
    let client = client.clone().with_deadline(REFRESH_WITHIN);
    let result = match ratatui::try_init() {
        Ok(terminal) => tokio::select! {
            result = show(terminal, spawn_event_reader(), &client, &screen) => result,
            () = keep_reading(&client, args, &screen) => Ok(()),
        },
        Err(error) => Err(error),
    };
    ratatui::restore();
    result.map_err(|error| Failure::new(format!("cannot use the terminal: {error}")))
}

/// Refreshes the resources and the nodes in separate loops, because only the nodes can be read while there is
/// no leader.
async fn keep_reading(client: &Client, args: &Args, screen: &watch::Sender<Screen>) {
    let pause = || tokio::time::sleep(args.every.max(REFRESH_INTERVAL_MIN));
    let resources = async {
        loop {
            pause().await;
            let overview = read::first_page(client, &args.filter()).await.map_err(|error| error.to_string());
            screen.send_modify(|screen| screen.overview = overview);
        }
    };
    let nodes = async {
        loop {
            // A token that is limited to some resources cannot read the members. Other errors also fail the
            // overview, which shows them.
            let members = client.cluster().get().await.map(|view| view.members).unwrap_or_default();
            screen.send_modify(|screen| screen.members = members);
            pause().await;
        }
    };
    tokio::select! {
        () = resources => {}
        () = nodes => {}
    }
}

/// Draws the screen and handles keys, until the user quits.
async fn show<B: Backend>(
    mut terminal: Terminal<B>,
    mut events: mpsc::Receiver<Event>,
    client: &Client,
    screen: &watch::Sender<Screen>,
) -> Result<(), B::Error> {
    let mut changes = screen.subscribe();
    let mut keys = Keys::default();
    loop {
        terminal.draw(|frame| changes.borrow_and_update().draw(frame))?;
        tokio::time::sleep(PAUSE_AFTER_FRAME).await;
        let mut command = None;
        tokio::select! {
            _ = changes.changed() => {}
            event = events.recv() => match event {
                Some(Event::Key(key)) if key.kind != KeyEventKind::Release => {
                    screen.send_modify(|screen| command = keys.press(key, screen));
                }
                Some(_) => {}
                None => return Ok(()),
            },
        }
        match command {
            Some(Command::Quit) => return Ok(()),
            Some(Command::Change(request)) => {
                let message = change_import(client, request).await;
                screen.send_modify(|screen| screen.message = Some(message));
            }
            None => {}
        }
    }
}

/// Pauses, resumes or cancels an import, and says how that went.
async fn change_import(client: &Client, request: ChangeImportRequest) -> String {
    let verb = match request.action() {
        ImportAction::Pause => "pause",
        ImportAction::Resume => "resume",
        ImportAction::Cancel | ImportAction::Unspecified => "cancel",
    };
    let name = request.consumer.clone();
    match client.resources().change_import(request).await {
        Ok(()) => format!("Asked the proxies to {verb} {name}."),
        Err(error) => format!("Cannot {verb} {name}: {error}"),
    }
}

/// Returns a channel of terminal events. Reading them blocks, so it runs on a detached thread.
fn spawn_event_reader() -> mpsc::Receiver<Event> {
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

#[cfg(test)]
mod tests {
    use ratatui::backend::TestBackend;
    use tollgate_client::v1::GetOverviewResponse;

    use super::*;

    #[tokio::test]
    async fn a_flood_of_terminal_events_does_not_starve_other_tasks() {
        let (sender, events) = mpsc::channel(16);
        while sender.try_send(Event::Resize(80, 24)).is_ok() {}
        drop(sender);
        let terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        let client = Client::connect(["127.0.0.1:1"]).unwrap();
        let screen = watch::Sender::new(Screen::new(GetOverviewResponse::default()));

        // `show` is polled first, and finds a full queue of events. The second branch wins only if `show`
        // yields.
        tokio::select! {
            biased;
            _ = show(terminal, events, &client, &screen) => panic!("all events were handled before other work could run"),
            () = tokio::task::yield_now() => {}
        }
    }
}
