//! `tollgate history`: the panels of the dashboard as tables.

mod days;
mod span;
mod text;

use std::process::ExitCode;

use jiff::{Timestamp, tz::TimeZone};
use tollgate_client::{
    Client, Error,
    v1::{GetHistoryRequest, GetHistoryResponse, HistoryPeriod, Resource},
};
use tollgate_presentation::json;

use self::{span::TypedTime, text::Rows};
use super::{Failure, Output};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only this resource, such as salesforce/acme, over time and by consumer.
    #[arg(default_value = "", hide_default_value = true)]
    name: String,

    /// How far to go back, from now or from --to. A resource's last week has a row for each local day.
    #[arg(long, value_enum, default_value_t, conflicts_with = "from")]
    period: Period,

    /// Begin at this time, such as 02:00, "2027-01-05 02:00" or 2027-01-05T02:00+01:00. It is local unless it
    /// has an offset. Without a date, it is the last time that the clock showed it.
    #[arg(long, value_name = "TIME")]
    from: Option<TypedTime>,

    /// End at this time [default: now]. Without a date, it is the first such time after --from, or else the
    /// last.
    #[arg(long, value_name = "TIME")]
    to: Option<TypedTime>,
}

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum Period {
    #[default]
    Hour,
    Day,
    Week,
}

pub async fn run(client: &Client, output: Output, args: Args) -> Result<ExitCode, Failure> {
    let zone = TimeZone::system();
    let (start, end) = span::resolve(args.from.as_ref(), args.to.as_ref(), Timestamp::now(), &zone);
    let period = match args.period {
        _ if start.is_some() => HistoryPeriod::Unspecified,
        Period::Hour => HistoryPeriod::Hour,
        Period::Day => HistoryPeriod::Day,
        Period::Week => HistoryPeriod::Week,
    };
    let request = GetHistoryRequest {
        period: period.into(),
        name: args.name,
        start_time: start.map(to_wire),
        end_time: end.map(to_wire),
    };
    let history = client.resources().history(request.clone()).await.map_err(with_option_names)?;
    if !request.name.is_empty() && history.resources.iter().all(|resource| resource.name != request.name) {
        // If the resource does not exist, this call fails and suggests a similar name.
        let resource = client.resources().get(&request.name).await?;
        if let Some(note) = template_note(&resource, &history) {
            eprintln!("note: {note}");
        }
    }
    let rows = if period == HistoryPeriod::Week && end.is_none() { Rows::Days } else { Rows::Equal };
    output.print(|| text::text(&request.name, &history, rows, &zone), || json::history(&history))?;
    Ok(ExitCode::SUCCESS)
}

fn to_wire(time: Timestamp) -> prost_types::Timestamp {
    prost_types::Timestamp { seconds: time.as_second(), nanos: 0 }
}

/// Names the command's options in place of the request's fields.
fn with_option_names(mut error: Error) -> Error {
    if let Error::Invalid { violations, .. } = &mut error {
        for violation in violations {
            match violation.field.as_str() {
                "start_time" => violation.field = "--from".to_owned(),
                "end_time" => violation.field = "--to".to_owned(),
                _ => {}
            }
        }
    }
    error
}

/// Explains why an instance's history shows the totals of its template, or why the history may be empty.
fn template_note(resource: &Resource, history: &GetHistoryResponse) -> Option<String> {
    let Resource { name, template, .. } = resource;
    // A template such as `hubspot/*` counts its instances, and an instance names its template. Other
    // resources do neither.
    let is_template = resource.instances.is_some();
    let template = if is_template { name } else { template };
    if template.is_empty() {
        return None;
    }
    let consequence = if history.resources.is_empty() && !history.is_counted_under_others {
        format!("a token can read it only if it covers {template}*")
    } else {
        format!("`tollgate resource usage {name}` shows this instance alone")
    };
    Some(format!("the history sums all instances of {template}; {consequence}"))
}
