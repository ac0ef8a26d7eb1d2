//! `tollgate store`: works on the store of a stopped proxy.

use std::process::ExitCode;

use tollgate_host::{MovedStore, StoreMove};
use tollgate_presentation::text::thousands;
use tollgate_store::Relocation;

use crate::{Failure, print};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Moves a stopped proxy's store from SQLite to PostgreSQL, with its calls, keys, imports, tenants and
    /// OAuth grants.
    ///
    /// You can interrupt the command and repeat it. Afterwards, no proxy starts with the SQLite file.
    Move(StoreMove),
}

pub async fn run(Command::Move(arguments): Command) -> Result<ExitCode, Failure> {
    let moved = arguments.run().await.map_err(Failure::new)?;
    print(&describe(&moved))?;
    Ok(ExitCode::SUCCESS)
}

fn describe(moved: &MovedStore) -> String {
    let mut lines = vec![format!("the store is now at {}", moved.location)];
    match moved.relocation {
        Relocation::Moved { calls, may_be_copy } => {
            lines.push(format!("calls moved: {}", thousands(calls)));
            if may_be_copy {
                lines
                    .push("the file may be a copy, so its calls wait for `tollgate calls resume`".to_owned());
            }
        }
        Relocation::AlreadyMoved => lines.push("an earlier run has moved the calls".to_owned()),
    }
    lines.push(format!("OAuth grants moved from --state-dir: {}", thousands(moved.grants as u64)));
    if moved.grants == 0 && moved.relocation != Relocation::AlreadyMoved {
        lines.push("if the proxy uses OAuth, check --state-dir and --resource, and repeat the command before you go on".to_owned());
    }
    lines.push(format!(
        "start each proxy with that URL as --store, and with --store-key-file {}",
        moved.key_file.display()
    ));
    lines.join("\n")
}
