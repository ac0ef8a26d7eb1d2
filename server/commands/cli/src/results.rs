//! `tollgate results`: invalidates the stored results of coalesced calls.
//!
//! Requests with the same coalesce key share one call to the vendor, whose result the cluster can keep for
//! later requests.

use std::process::ExitCode;

use clap::ArgGroup;
use serde_json::json;
use tollgate_client::Client;

use super::{Failure, Output, table::thousands};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Drops stored results, for example after a record has changed. The next request calls the vendor again.
    #[command(
        group = ArgGroup::new("which").required(true).args(["key", "prefix"]),
        after_help = "Example: tollgate results invalidate hubspot/acme contact/42"
    )]
    Invalidate {
        /// The resource, such as hubspot/acme.
        resource: String,
        /// The coalesce key of one result, such as contact/42.
        key: Option<String>,
        /// Drop all results whose key starts with this text. An empty text drops all results of the resource.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
    },
}

pub async fn run(client: &Client, output: Output, command: Command) -> Result<ExitCode, Failure> {
    let Command::Invalidate { resource, key, prefix } = command;
    let invalidated = match key {
        Some(key) => u64::from(client.invalidate_result(&resource, &key).await?),
        // clap requires either a key or a prefix.
        None => client.invalidate_results(&resource, &prefix.unwrap_or_default()).await?,
    };
    let noun = if invalidated == 1 { "result" } else { "results" };
    output.print(
        || format!("dropped {} {noun} of {resource}", thousands(invalidated)),
        || json!({ "resource": resource, "invalidated": invalidated }),
    )?;
    Ok(ExitCode::SUCCESS)
}
