//! `tollgate plan`: estimates how long some work would take.

mod notes;
mod step;

use std::process::ExitCode;

use tollgate_client::{
    Client, Priority,
    v1::{BudgetCause, EstimateWorkRequest, EstimateWorkResponse, StepEstimate, WorkStep},
};
use tollgate_presentation::{json, text::labels};
use tollgate_vendors::{preset::Presets, route::operation_matches};

use self::{notes::Notes, step::Step};
use super::{
    Failure, Output,
    acquire::Urgency,
    duration,
    failure::Code,
    table::{table, thousands},
};

#[derive(Debug, clap::Args)]
#[command(after_help = step::HELP)]
pub struct Args {
    /// The number of records to process.
    #[arg(long, value_name = "NUMBER")]
    records: u64,

    /// A call to make for each record, such as hubspot/acme:search. Repeat for more calls; the steps run
    /// concurrently.
    #[arg(long = "step", value_name = "RESOURCE[:OPERATION][,SETTING=VALUE]…", required = true, value_parser = step::parse)]
    steps: Vec<Step>,

    /// The consumer that does the work, such as crm-sync. It selects the budgets.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    consumer: String,

    /// How many users, mailboxes or bases the records belong to, for limits with `scope = "subject"`.
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    subjects: u64,

    /// The priority of the work. Waiting requests with the same or a higher priority go first [default:
    /// medium].
    #[arg(long, value_enum)]
    priority: Option<Urgency>,
}

pub async fn run(client: &Client, output: Output, args: Args) -> Result<ExitCode, Failure> {
    let Args { records, mut steps, consumer, subjects, priority } = args;
    fill_in_batch_sizes(client, &mut steps).await;
    let priority = priority.map_or(Priority::Unspecified, Priority::from).into();
    let work_steps = steps.iter().map(|step| step.work.clone()).collect();
    let request = EstimateWorkRequest { records, steps: work_steps, consumer, priority, subjects };
    let plan = client.estimate(request.clone()).await?;
    let notes = Notes::read(client, &steps).await;
    output.print(|| text(records, &steps, &plan, &notes), || json::plan(&request, &plan))?;
    notes.print();
    Ok(if plan.possible { ExitCode::SUCCESS } else { Code::Denied.into() })
}

/// Uses the preset's batch size for each step that names an operation, but does not say how many calls its
/// records need.
async fn fill_in_batch_sizes(client: &Client, steps: &mut [Step]) {
    for Step { work } in steps {
        // In the API, 0 means that a setting is not given.
        let lacks_calls_and_batch = work.records_per_call == 0 && work.calls_per_record == 0;
        if !work.operation.is_empty() && lacks_calls_and_batch {
            // Ignore a failed lookup. The estimate itself reports a missing resource or an unreachable
            // cluster.
            work.records_per_call = batch_size(client, work).await.unwrap_or_default();
        }
    }
}

/// The maximum number of records per call for the step's operation, if the resource's preset defines it.
async fn batch_size(client: &Client, step: &WorkStep) -> Option<u32> {
    let preset_name = client.resources().get(&step.resource).await.ok()?.feedback?.vendor;
    let (_, vendor_plan) = Presets::embedded().select(&preset_name).ok()?;
    let operation = vendor_plan
        .operations
        .iter()
        .find(|operation| operation_matches(&operation.name, &step.operation))?;
    operation.records?.try_into().ok()
}

fn text(records: u64, steps: &[Step], plan: &EstimateWorkResponse, notes: &Notes) -> String {
    let mut text = summary(records, steps, plan, notes);
    let mut rows = Vec::new();
    for (step, estimate) in steps.iter().zip(&plan.steps) {
        rows.push([
            step.name(),
            thousands(estimate.calls),
            thousands(estimate.waiting_ahead),
            duration::wire(estimate.first_call_after),
            duration::wire(estimate.duration),
            bottleneck_text(estimate),
        ]);
    }
    let headings = ["STEP", "CALLS", "QUEUED", "STARTS IN", "DURATION", "BOTTLENECK"];
    text += &format!("\n\n{}", table(headings, &rows));
    for (step, estimate) in steps.iter().zip(&plan.steps) {
        if !estimate.impossible.is_empty() {
            text += &format!("\n\n{}: {}", step.name(), estimate.impossible);
        }
    }
    text
}

fn summary(records: u64, steps: &[Step], plan: &EstimateWorkResponse, notes: &Notes) -> String {
    let (records, verb) = match records {
        1 => ("1 record".to_owned(), "takes"),
        many => (format!("{} records", thousands(many)), "take"),
    };
    if !plan.possible {
        return format!("{records} cannot be done");
    }
    if notes.has_omissions {
        // A lower bound of zero says nothing: a budget that the estimate ignores may be spent.
        let time = if plan.duration.is_some_and(|time| time.seconds > 0) {
            format!("at least {}", duration::wire(plan.duration))
        } else {
            "an unknown time".to_owned()
        };
        return format!("{records} {verb} {time}; the notes say what the estimate leaves out");
    }
    let mut text = format!("{records} {verb} {}", duration::wire(plan.duration));
    if let Some(done_at) = json::done_at(plan) {
        text += &format!(", done at {done_at}");
    }
    if steps.len() > 1
        && let Some(longest) = steps.get(plan.binding_step as usize)
    {
        text += &format!("; {} takes longest", longest.name());
    }
    text
}

fn bottleneck_text(step: &StepEstimate) -> String {
    if let Some(calls) = &step.refused {
        return format!("a refusal of calls with {}", labels(calls));
    }
    let cause = match step.budget_cause() {
        BudgetCause::Unspecified => return step.limit.clone(),
        BudgetCause::Ceiling => "the budget's ceiling",
        BudgetCause::Reserve => "reserved for others",
        BudgetCause::Schedule => "outside the budget's hours",
    };
    format!("{} ({cause})", step.limit)
}
