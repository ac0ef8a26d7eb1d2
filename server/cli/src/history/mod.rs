//! `tollgate history`: the panels of the dashboard as tables.

mod text;

use std::process::ExitCode;

use tollgate_client::{
    Client,
    v1::{GetHistoryRequest, HistoryPeriod},
};
use tollgate_presentation::json;

use super::{Failure, Output};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only this resource, such as salesforce/acme, over time and by consumer.
    #[arg(default_value = "", hide_default_value = true)]
    name: String,

    /// The period to show.
    #[arg(long, value_enum, default_value_t)]
    period: Period,
}

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum Period {
    #[default]
    Hour,
    Day,
    Week,
}

pub async fn run(client: &Client, output: Output, args: Args) -> Result<ExitCode, Failure> {
    let period = match args.period {
        Period::Hour => HistoryPeriod::Hour,
        Period::Day => HistoryPeriod::Day,
        Period::Week => HistoryPeriod::Week,
    };
    let request = GetHistoryRequest { period: period.into(), name: args.name };
    let history = client.resources().history(request.clone()).await?;
    if !request.name.is_empty() && history.resources.is_empty() {
        // It says so if there is none of this name.
        client.resources().get(&request.name).await?;
    }
    output.print(|| text::text(&request.name, &history), || json::history(&history))?;
    Ok(ExitCode::SUCCESS)
}
