//! The command line of the one program: it runs nodes, prepares them, and asks clusters, which is the crate `tollgate-cli`.

mod arguments;
mod cert;
mod completions;
#[cfg(feature = "tools")]
mod demo;
mod dev;
mod server;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tollgate_cli::Failure;

use crate::config::Flags;

const EXIT_CODES: &str = "\
Exit codes:
  0  done, or granted
  1  anything else went wrong
  2  the command line or the request is not valid; nothing was changed
  3  denied: ask again later; or planned work can never be done
  4  no node can answer, or the outcome is not known: try again
  5  no such resource, permit or member
  6  conflict: exists already, changed by somebody else, or the permit has ended
`acquire … -- COMMAND` exits as the command does once it runs; 126 or 127 if it cannot be run.";

/// Tollgate hands out permits to call rate-limited APIs, so that a whole fleet stays under every vendor's limits.
#[derive(Debug, Parser)]
#[command(name = "tollgate", version, after_help = EXIT_CODES, subcommand_required = true, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one node.
    Server(Box<Flags>),
    /// Runs three nodes on this machine, with sample resources, to try things out.
    Dev(dev::Args),
    #[cfg(feature = "tools")]
    /// Shows in a minute what it is for: a fleet that calls a vendor with backoff alone, then with permits.
    Demo(demo::Args),
    #[command(flatten)]
    Ask(tollgate_cli::Command),
    /// Makes certificates for a small cluster, and its authority.
    Cert(cert::Args),
    /// Prints a shell's completions for this command.
    Completions(completions::Args),
}

/// Runs the command that the process' arguments name, on a single-threaded runtime. In a node this thread runs the replica
/// ([`crate::threads`]).
pub fn main() -> ExitCode {
    let cli = arguments::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::new(format!("cannot start: {error}")).report(),
    };
    match runtime.block_on(cli.run()) {
        Ok(code) => code,
        Err(failure) => failure.report(),
    }
}

impl Cli {
    async fn run(self) -> Result<ExitCode, Failure> {
        match self.command {
            Command::Server(flags) => server::run(*flags).await,
            Command::Dev(args) => dev::run(args).await,
            #[cfg(feature = "tools")]
            Command::Demo(args) => demo::run(args).await,
            Command::Ask(command) => command.run().await,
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
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
