//! The commands that ask a cluster: one file a subcommand. Results go to standard output, for people or as one JSON document; errors go to standard
//! error, with what to do about them; the exit code says whether the command succeeded, and if not, why.

mod acquire;
#[cfg(feature = "tools")]
mod bench;
mod cluster;
mod decision;
mod failure;
mod history;
mod input;
mod messages;
mod output;
mod plan;
mod preset;
mod release;
mod remote;
mod renew;
mod report;
mod resource;
mod results;
mod run;
mod table;
mod token;
mod top;
mod warnings;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use tollgate_presentation::text::duration;

use self::remote::Remote;
pub use self::{
    failure::{Code, Failure},
    output::{Output, print},
    preset::OwnPresets,
    resource::{ResourcePlan, parse_resources},
    table::table,
};

/// What can be asked.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Asks for a permit; with `-- COMMAND`, runs it only with a permit, and releases that afterwards.
    Acquire(Box<ClientArgs<acquire::Args>>),
    /// Ends a permit: its slots are free at once.
    Release(ClientArgs<release::Args>),
    /// Extends the lease of a permit.
    Renew(ClientArgs<renew::Args>),
    /// Tells what became of work, for monitoring: tasks that failed for good, and records in batches.
    Report(ClientArgs<report::Args>),
    /// Tells how long some work would take, and which limit holds it up.
    Plan(ClientArgs<plan::Args>),
    /// Shows what is known about vendors' limits; a resource begins with it by `preset = "hubspot:professional"`.
    Preset(preset::Args),
    /// Shows and changes the protected resources and their limits.
    Resource(ClientCommand<resource::Command>),
    /// Drops results that calls left for others who want the same.
    Results(ClientCommand<results::Command>),
    /// Shows live which resources are near a limit, who waits, and what fails.
    Top(ClientArgs<top::Args>),
    /// Shows what was called in the last hour, day or week, by resource and consumer, and what failed.
    History(ClientArgs<history::Args>),
    /// Shows and changes the cluster.
    Cluster(ClientCommand<cluster::Command>),
    /// Says who may do what: creates, shows and revokes tokens.
    Token(ClientCommand<token::Command>),
    #[cfg(feature = "tools")]
    /// Measures how fast a cluster is, under a load that is made here.
    #[command(after_help = bench::HELP)]
    Bench(Box<ClientArgs<bench::Args>>),
    #[cfg(feature = "tools")]
    /// What `bench --floor` compares with.
    #[command(name = bench::FLOOR, hide = true)]
    BenchFloor,
}

/// Arguments of a subcommand that asks a cluster.
#[derive(Debug, Args)]
pub struct ClientArgs<T: Args> {
    #[command(flatten)]
    what: T,
    #[command(flatten)]
    remote: Remote,
}

/// Subcommands that ask a cluster.
#[derive(Debug, Args)]
pub struct ClientCommand<T: Subcommand> {
    #[command(subcommand)]
    what: T,
    #[command(flatten)]
    remote: Remote,
}

impl Command {
    /// Asks, and prints the answer.
    ///
    /// # Errors
    ///
    /// What went wrong, and what to do about it.
    pub async fn run(self) -> Result<ExitCode, Failure> {
        match self {
            Command::Acquire(args) => {
                let ClientArgs { what, remote } = *args;
                acquire::run(&remote.client()?, remote.output, what).await
            }
            Command::Release(ClientArgs { what, remote }) => {
                release::run(&remote.client()?, remote.output, what).await
            }
            Command::Renew(ClientArgs { what, remote }) => {
                renew::run(&remote.client()?, remote.output, what).await
            }
            Command::Report(ClientArgs { what, remote }) => {
                report::run(&remote.client()?, remote.output, what).await
            }
            Command::Plan(ClientArgs { what, remote }) => {
                plan::run(&remote.client()?, remote.output, what).await
            }
            Command::Preset(args) => preset::run(args),
            Command::Resource(ClientCommand { what, remote }) => {
                resource::run(&remote.client()?, remote.output, what).await
            }
            Command::Results(ClientCommand { what, remote }) => {
                results::run(&remote.client()?, remote.output, what).await
            }
            Command::Top(ClientArgs { what, remote }) => {
                top::run(&remote.silent_client()?, remote.output, what).await
            }
            Command::History(ClientArgs { what, remote }) => {
                history::run(&remote.client()?, remote.output, what).await
            }
            Command::Cluster(ClientCommand { what, remote }) => {
                cluster::run(&remote.client()?, remote.output, what).await
            }
            Command::Token(ClientCommand { what, remote }) => {
                token::run(&remote.client()?, remote.output, what).await
            }
            #[cfg(feature = "tools")]
            Command::Bench(args) => {
                let ClientArgs { what, remote } = *args;
                bench::run(&remote, what).await
            }
            #[cfg(feature = "tools")]
            Command::BenchFloor => bench::serve_floor().await,
        }
    }
}
