//! The command line of `tollgate`: the tree of all commands, and one module for each of them.
//!
//! Results go to standard output, as text or as one JSON document. Errors go to standard error, with advice.
//! The exit code says whether the command succeeded, and if not, why.
//!
//! # Terms
//!
//! * A *template* such as `hubspot/*` defines limits for all matching names, which are its *instances*. An
//!   *override* is a separate definition for one such name.
//! * A *key* is one of a resource's vendor credentials. In [`import`], it is a call's idempotency key.
//! * A *consumer* is a workflow or service that makes calls. A *budget* gives some consumers a share of a
//!   limit: they can use at most its ceiling, and its reserve is kept for them.
//! * A resource is *paced* while its rate is temporarily reduced.
//! * A *backlog* is the proxy's statistics of a group of deferred calls. An *import* is the deferred calls
//!   that `tollgate import` has made from the rows of a file.
//!
//! [`tollgate_store`] defines *deferred call* and *dead letter*, [`tollgate_proxy`] defines *upstream* and
//! *tenant*, and `tollgate_bench` defines *side*, *floor* and the two loops.

mod acquire;
mod administrator;
mod alerts;
mod arguments;
mod audit;
mod backup;
#[cfg(feature = "tools")]
mod bench;
mod calls;
mod cert;
mod child;
mod cluster;
mod completions;
mod decision;
#[cfg(feature = "tools")]
mod demo;
mod dev;
mod escape;
mod failure;
mod help;
mod history;
mod import;
mod init;
mod input;
mod messages;
mod orphans;
mod output;
mod plan;
mod preset;
mod proxy;
mod release;
mod remote;
mod renew;
mod report;
mod resource;
mod restore;
mod results;
mod run;
mod server;
mod store;
mod supervisor;
mod table;
mod tenant;
mod token;
mod top;
mod under_permit;
mod up;
mod variables;
mod warnings;
mod watchdog;

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use tollgate_presentation::text::duration;
use tollgate_server::config;

use self::{
    failure::{Code, Failure},
    output::{Output, print, print_as_json},
    remote::Remote,
    resource::{ResourcePlan, parse_resources},
    table::table,
};

const EXIT_CODES: &str = "\
Exit codes:
  0  success, or permit granted
  1  any other error
  2  the command line or the request is not valid; nothing was changed
  3  permit denied (try again later), or the planned work can never finish
  4  no node is available, or the outcome is unknown: try again
     with `cluster status --check`: the cluster can grant nothing
  5  no such resource, permit, member or deferred call
  6  conflict: it already exists, it has changed, or the permit has ended
     with `resource apply --dry-run --check`: the cluster differs from the file
`import` returns 1 if a row has not succeeded, and 6 if it needs --yes.
`acquire … -- COMMAND` returns the command's exit code, or 126 or 127 if it cannot run the command.
`run` does the same, and returns 125 if it fails before that.";

/// Tollgate grants permits to call rate-limited APIs, so that all your workers together stay under every
/// vendor's limits.
#[derive(Debug, Parser)]
#[command(name = "tollgate", version, after_long_help = EXIT_CODES, subcommand_required = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Protects a vendor with one command: runs a node, the proxy and the dashboard in one process.
    Up(Box<up::Args>),
    /// Writes the certificates, the administrator's token and each node's configuration for a cluster with
    /// TLS and tokens.
    Init(init::Args),
    /// Runs one node.
    Server(Box<config::Flags>),
    /// Runs a proxy in front of vendors: change your base URL, and each call waits for its permit.
    Proxy(Box<proxy::Args>),
    /// Runs three nodes on this machine, to try things out. Takes the vendors of `up`, or else creates sample
    /// resources.
    Dev(Box<dev::Args>),
    #[cfg(feature = "tools")]
    /// Runs a one-minute demo: workers call a mock vendor with backoff alone, and then with permits.
    Demo(demo::Args),
    /// Runs any program within the limits: its calls to the named vendors go through a proxy.
    Run(Box<run::Args>),
    /// Sends each row of a CSV file as a call through a proxy, and writes the file back with the results.
    Import(Box<import::Args>),
    /// Lists, shows, retries, cancels and exports the deferred calls of a proxy.
    Calls(Box<calls::Args>),
    /// Connects, lists and removes the customers of a proxy's templates.
    Tenant(Box<tenant::Args>),
    /// Lists the open alerts. With --alert-url-file, keeps running, and sends a message when an alert begins
    /// or ends.
    Alerts(Box<alerts::Args>),
    /// Requests a permit. With `-- COMMAND`, runs the command under the permit and then releases it.
    Acquire(Box<ClientArgs<acquire::Args>>),
    /// Releases a permit. Its slots are free at once, unless the call is unanswered.
    Release(ClientArgs<release::Args>),
    /// Extends the lease of a permit.
    Renew(ClientArgs<renew::Args>),
    /// Reports permanently failed tasks and the results of batches, for monitoring.
    Report(ClientArgs<report::Args>),
    /// Estimates how long work would take, and which limit is the bottleneck.
    Plan(ClientArgs<plan::Args>),
    /// Shows the built-in vendor limits, which a resource can use with `preset = "hubspot:professional"`.
    Preset(preset::Args),
    /// Shows and changes the protected resources and their limits.
    Resource(ClientCommand<resource::Command>),
    /// Drops the stored results of coalesced calls.
    Results(ClientCommand<results::Command>),
    /// Shows a live view of usage, waiting requests and failures by resource.
    Top(ClientArgs<top::Args>),
    /// Shows the calls and failures of any span of the last week, by resource and consumer.
    History(ClientArgs<history::Args>),
    /// Shows who changed resources, tokens and members, and when.
    Audit(ClientArgs<audit::Args>),
    /// Shows and changes the members of the cluster.
    Cluster(ClientCommand<cluster::Command>),
    /// Creates, lists and revokes access tokens.
    Token(ClientCommand<token::Command>),
    #[cfg(feature = "tools")]
    /// Generates load and measures a cluster's throughput and latency.
    #[command(after_help = bench::HELP)]
    Bench(Box<ClientArgs<bench::Args>>),
    #[cfg(feature = "tools")]
    /// Runs the baseline server for `bench --floor`.
    #[command(name = bench::FLOOR, hide = true)]
    BenchFloor,
    /// Writes the definitions, tokens, key states, pauses and usage into one file.
    Backup(backup::Args),
    /// Restores a backup into a cluster without resources. Stop the old cluster first.
    Restore(restore::Args),
    /// Moves a proxy's store to PostgreSQL, or salvages a damaged store.
    #[command(subcommand)]
    Store(store::Command),
    /// Creates a certificate authority and certificates for a small cluster.
    Cert(cert::Args),
    /// Prints a shell completion script.
    Completions(completions::Args),
}

/// The arguments of a subcommand that calls a cluster.
#[derive(Debug, Args)]
struct ClientArgs<T: Args> {
    #[command(flatten)]
    args: T,
    #[command(flatten)]
    remote: Remote,
}

/// Subcommands that call a cluster.
#[derive(Debug, Args)]
struct ClientCommand<T: Subcommand> {
    #[command(subcommand)]
    args: T,
    #[command(flatten)]
    remote: Remote,
}

/// Runs the command that the process' arguments name, on a single-threaded runtime. In a node this thread
/// runs the replica ([`tollgate_net::threads`]).
pub fn main() -> ExitCode {
    let output = arguments::output(std::env::args_os());
    let cli = arguments::parse(std::env::args_os()).unwrap_or_else(|error| {
        // clap also returns `--help` and `--version` as errors. Only real errors use standard error.
        if output == Output::Json && error.use_stderr() {
            print_as_json(&Failure::with_code(Code::Usage, arguments::message(&error)));
        }
        error.exit()
    });
    variables::warn_about_typos();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return output.report(&Failure::new(format!("cannot start: {error}"))),
    };
    let code = runtime.block_on(cli.run()).unwrap_or_else(|failure| output.report(&failure));
    drop(runtime);
    tollgate_net::logging::flush();
    code
}

impl Cli {
    async fn run(self) -> Result<ExitCode, Failure> {
        match self.command {
            Command::Up(args) => up::run(*args).await,
            Command::Init(args) => init::run(args),
            Command::Server(flags) => server::run(*flags).await,
            Command::Proxy(args) => proxy::run(*args).await,
            Command::Dev(args) => dev::run(*args).await,
            #[cfg(feature = "tools")]
            Command::Demo(args) => demo::run(args).await,
            Command::Run(args) => Ok(run::run(*args).await),
            Command::Import(args) => import::run(*args).await,
            Command::Calls(args) => calls::run(*args).await,
            Command::Tenant(args) => tenant::run(*args).await,
            Command::Alerts(args) => alerts::run(*args).await,
            Command::Acquire(args) => {
                let ClientArgs { args, remote } = *args;
                acquire::run(&remote.client()?, remote.output, args).await
            }
            Command::Release(ClientArgs { args, remote }) => {
                release::run(&remote.client()?, remote.output, args).await
            }
            Command::Renew(ClientArgs { args, remote }) => {
                renew::run(&remote.client()?, remote.output, args).await
            }
            Command::Report(ClientArgs { args, remote }) => {
                report::run(&remote.client()?, remote.output, args).await
            }
            Command::Plan(ClientArgs { args, remote }) => {
                plan::run(&remote.client()?, remote.output, args).await
            }
            Command::Preset(args) => preset::run(args),
            Command::Resource(ClientCommand { args, remote }) => {
                resource::run(&remote.client()?, remote.output, args).await
            }
            Command::Results(ClientCommand { args, remote }) => {
                results::run(&remote.client()?, remote.output, args).await
            }
            Command::Top(ClientArgs { args, remote }) => {
                top::run(&remote.silent_client()?, remote.output, args).await
            }
            Command::History(ClientArgs { args, remote }) => {
                history::run(&remote.client()?, remote.output, args).await
            }
            Command::Audit(ClientArgs { args, remote }) => {
                audit::run(&remote.client()?, remote.output, args).await
            }
            Command::Cluster(ClientCommand { args, remote }) => {
                cluster::run(&remote.client()?, remote.output, args).await
            }
            Command::Token(ClientCommand { args, remote }) => {
                token::run(&remote.client()?, remote.output, args).await
            }
            #[cfg(feature = "tools")]
            Command::Bench(args) => {
                let ClientArgs { args, remote } = *args;
                bench::run(&remote, args).await
            }
            #[cfg(feature = "tools")]
            Command::BenchFloor => bench::serve_floor().await,
            Command::Backup(args) => backup::run(args).await,
            Command::Restore(args) => restore::run(args).await,
            Command::Store(command) => store::run(command).await,
            Command::Cert(args) => cert::run(args),
            Command::Completions(args) => completions::run(&args),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_definition_passes_the_checks_of_clap() {
        Cli::command().debug_assert();
    }

    /// One long flag pushes the text of all flags to the right, where it has no room.
    #[test]
    fn every_help_page_leaves_over_30_columns_for_descriptions() {
        let mut commands = vec![help::command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            for width in [80, 100, 140, 200] {
                let help = command.clone().term_width(width).render_help().to_string();
                let indent = help.lines().map(|line| line.len() - line.trim_start().len()).max();
                assert!(indent.unwrap() + 30 < width, "{width} columns:\n{help}");
            }
        }
    }
}
