//! `tollgate calls`: operates the deferred calls of a proxy, through its routes under `/_calls`.

pub(super) mod client;
mod export;
pub(super) mod text;
pub(super) mod watch;

use std::process::ExitCode;

use clap::Subcommand;
use http::Method;
use serde_json::json;
use tollgate_proxy_api::{
    backlogs::Backlogs,
    calls::{Changed, Details, Page, Summary},
};
use tollgate_store::CallId;

use self::client::{Connection, Document, ProxyClient};
use crate::{Code, Failure, Output};

/// The most calls that the proxy returns at once.
const PAGE_SIZE_MAX: usize = 1_000;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Lists calls, oldest first.
    List {
        #[command(flatten)]
        filter: Filter,
        /// How many calls to show.
        #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        limit: u32,
        /// Show only the calls after this one.
        #[arg(long, value_name = "ID", value_parser = call_id)]
        after: Option<CallId>,
    },
    /// Shows a call with its request and its response.
    Show {
        /// The call's id or location.
        #[arg(value_parser = call_id)]
        id: CallId,
    },
    /// Shows how many calls wait, and when they will end, for each resource and consumer.
    Status(BacklogFilter),
    /// Shows the progress until no call waits. Exits with 1 if dead letters are left.
    Watch(BacklogFilter),
    /// Sends dead letters or cancelled calls again. A filter selects only failed calls, unless it has
    /// --state.
    Retry(Selection),
    /// Cancels waiting calls, or discards dead letters. A filter selects only waiting calls, unless it has
    /// --state.
    Cancel(Selection),
    /// Stops sending calls until `resume`, including those that arrive later.
    Pause(BacklogFilter),
    /// Continues after `pause`, after a restore, or at once after you have corrected a credential. Your token
    /// replaces a revoked one. Exits with 1 if all calls stay paused.
    ///
    /// Without a filter, it also resumes OAuth refreshes, as `tollgate tenant resume` does.
    Resume(BacklogFilter),
    /// Writes calls with their requests and responses to standard output.
    Export {
        #[command(flatten)]
        filter: Filter,
        /// The format.
        #[arg(long, value_enum, default_value_t)]
        format: export::Format,
    },
}

/// Selects whole backlogs of calls.
#[derive(Debug, clap::Args)]
struct BacklogFilter {
    /// Only calls to this resource, or to the instances of this template.
    #[arg(long, value_name = "NAME")]
    resource: Option<String>,
    /// Only calls of this consumer, or of a pattern such as 'import/*'.
    #[arg(long, value_name = "PATTERN")]
    consumer: Option<String>,
    /// Only calls of this team.
    #[arg(long, value_name = "NAME")]
    team: Option<String>,
}

#[derive(Debug, clap::Args)]
struct Filter {
    #[command(flatten)]
    backlogs: BacklogFilter,
    /// Only calls in these states: waiting, sending, succeeded, failed, unknown, cancelled, or dead for
    /// failed and unknown.
    #[arg(long, value_name = "STATE,…", value_delimiter = ',')]
    state: Vec<String>,
    /// Only calls that were accepted within this time, such as 2h.
    #[arg(long, value_name = "DURATION")]
    since: Option<String>,
}

#[derive(Debug, clap::Args)]
struct Selection {
    /// The ids or locations of single calls.
    #[arg(value_name = "ID", value_parser = call_id, conflicts_with_all = ["resource", "consumer", "team", "state", "since", "all"])]
    ids: Vec<CallId>,
    #[command(flatten)]
    filter: Filter,
    /// Select calls of all resources, consumers and teams.
    #[arg(long)]
    all: bool,
}

/// A change that applies to a [`Selection`] of calls.
#[derive(Clone, Copy)]
enum Change {
    Retry,
    Cancel,
}

impl Change {
    /// The name of the command, and of the proxy's route.
    fn verb(self) -> &'static str {
        match self {
            Change::Retry => "retry",
            Change::Cancel => "cancel",
        }
    }

    fn past_tense(self) -> &'static str {
        match self {
            Change::Retry => "retried",
            Change::Cancel => "cancelled",
        }
    }
}

/// The parameters of a query.
type Query = Vec<(&'static str, String)>;

pub async fn run(Args { command, connection }: Args) -> Result<ExitCode, Failure> {
    let proxy = ProxyClient::new(&connection)?.or_as_administrator();
    let output = connection.output;
    match command {
        Command::List { filter, limit, after } => {
            let page = list(&proxy, filter.query(), limit as usize, after).await?;
            let calls = page.calls.iter().map(|call| &call.json).collect();
            output.print(|| text::list(&page), || json!(Page { calls, next: page.next.clone() }))?;
        }
        Command::Show { id } => {
            let call: Document<Details> = proxy.get(&format!("/{id}/details"), &[]).await?;
            output.print(|| text::details(&call.typed), || call.json)?;
        }
        Command::Status(filter) => {
            let backlogs: Document<Backlogs> = proxy.get("/backlogs", &filter.query()).await?;
            output.print(|| text::backlogs(&backlogs.typed), || backlogs.json)?;
        }
        Command::Watch(filter) => return watch::run(&proxy, &filter.query(), output).await,
        Command::Retry(selection) => retry_or_cancel(&proxy, Change::Retry, selection, output).await?,
        Command::Cancel(selection) => retry_or_cancel(&proxy, Change::Cancel, selection, output).await?,
        Command::Pause(filter) => {
            print_changes(proxy.send(Method::POST, "/pause", &filter.query()).await?, "paused", output)?
        }
        Command::Resume(filter) => {
            let changed: Document<Changed> = proxy.send(Method::POST, "/resume", &filter.query()).await?;
            let has_failed = changed.typed.calls == 0 && changed.typed.still_paused > 0;
            print_changes(changed, "resumed", output)?;
            if has_failed {
                return Ok(Code::Error.into());
            }
        }
        Command::Export { filter, format } => export::run(&proxy, filter.query(), format).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(
    proxy: &ProxyClient,
    query: Query,
    limit: usize,
    after: Option<CallId>,
) -> Result<Page<Document<Summary>>, Failure> {
    let mut calls = Vec::new();
    let mut next = after.map(|id| id.to_string());
    loop {
        let page = proxy.page(&query, (limit - calls.len()).min(PAGE_SIZE_MAX), next).await?;
        calls.extend(page.calls);
        next = page.next;
        if next.is_none() || calls.len() >= limit {
            return Ok(Page { calls, next });
        }
    }
}

/// Retries or cancels the selected calls.
async fn retry_or_cancel(
    proxy: &ProxyClient,
    change: Change,
    selection: Selection,
    output: Output,
) -> Result<(), Failure> {
    if !selection.ids.is_empty() {
        return change_by_id(proxy, change, &selection.ids, output).await;
    }
    let verb = change.verb();
    let mut query = selection.filter.query();
    if query.is_empty() && !selection.all {
        return Err(Failure::with_code(
            Code::Usage,
            format!("name the calls to {verb} by their ids, by a filter, or with --all"),
        ));
    }
    // Without `all`, the proxy refuses a change that has no filter. Any filter still applies.
    query.push(("all", "true".to_owned()));
    let changed = proxy.send(Method::POST, &format!("/{verb}"), &query).await?;
    print_changes(changed, change.past_tense(), output)
}

/// Retries or cancels each call in turn. Changes all the calls that it can before it returns the first
/// failure.
async fn change_by_id(
    proxy: &ProxyClient,
    change: Change,
    ids: &[CallId],
    output: Output,
) -> Result<(), Failure> {
    let verb = change.verb();
    let mut failures = Vec::new();
    for id in ids {
        let changed = proxy.send::<Summary>(Method::POST, &format!("/{id}/{verb}"), &[]).await;
        if let Err(failure) = changed {
            failures.push(failure.about(&format!("{id}:")));
        }
    }
    // JSON output is a single document, so after a failure it has only the error.
    if failures.is_empty() || output == Output::Human {
        let changed = Changed { calls: (ids.len() - failures.len()) as u64, ..Changed::default() };
        print_changes(Document { json: json!(changed), typed: changed }, change.past_tense(), output)?;
    }
    // The caller prints the first failure.
    for failure in failures.iter().skip(1) {
        eprintln!("error: {}", failure.message());
    }
    failures.into_iter().next().map_or(Ok(()), Err)
}

fn print_changes(
    Document { typed: changed, json }: Document<Changed>,
    past_tense: &str,
    output: Output,
) -> Result<(), Failure> {
    let text = text::changes(&changed, past_tense);
    for warning in [changed.warning, changed.refreshes_held].into_iter().flatten() {
        eprintln!("warning: {warning}");
    }
    output.print(|| text, || json)
}

impl BacklogFilter {
    fn query(&self) -> Query {
        let filters = [("resource", &self.resource), ("consumer", &self.consumer), ("team", &self.team)];
        filters.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect()
    }
}

impl Filter {
    fn query(&self) -> Query {
        let mut query = self.backlogs.query();
        for state in &self.state {
            query.push(("state", state.clone()));
        }
        if let Some(since) = &self.since {
            query.push(("since", since.clone()));
        }
        query
    }
}

/// Parses an id, or a location that ends with one.
fn call_id(text: &str) -> Result<CallId, &'static str> {
    text.trim().rsplit('/').next().unwrap_or_default().to_ascii_lowercase().parse()
}
