//! `tollgate acquire`: requests a permit, and either prints the decision or runs a command under the permit.

use std::{ffi::OsString, process::ExitCode, time::Duration};

use tollgate_client::{Acquire, Alternative, Client, Error, Permit, Priority};
use tollgate_presentation::json;

use super::{
    Failure, Output,
    decision::{denied_text, granted_text},
    duration,
    failure::Code,
    messages, under_permit,
};

#[derive(Debug, clap::Args)]
#[command(after_help = under_permit::HELP)]
pub struct Args {
    /// The resource that you are about to call, such as salesforce/acme.
    resource: String,

    /// The operation to perform, such as search. It selects the limits that apply.
    #[arg(long, value_name = "NAME")]
    operation: Option<String>,

    /// The endpoint or model to call, such as "GET /contacts/*". Without an operation, a refusal by the
    /// vendor delays only calls to this endpoint.
    #[arg(long, value_name = "NAME")]
    endpoint: Option<String>,

    /// The path and query of the call, such as /crm/v3/objects/contacts/search. The preset's route then sets
    /// the operation, cost and subject.
    #[arg(long)]
    path: Option<String>,

    /// The HTTP method of the call, with --path [default: GET].
    #[arg(long, requires = "path")]
    method: Option<String>,

    /// The cost of the call on limits without a dimension. A call takes one slot, whatever its cost [default:
    /// the operation's cost].
    #[arg(long, allow_negative_numbers = true)]
    cost: Option<u64>,

    /// How much the call uses of a dimension, such as input_tokens=1200. Repeat for each dimension.
    #[arg(long = "amount", value_name = "DIMENSION=NUMBER", value_parser = parse_amount)]
    amounts: Vec<(String, u64)>,

    /// The workflow or service that makes the call, such as crm-sync.
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,

    /// The end user on whose behalf you call, such as jane@acme.example.
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,

    /// Which credential of the resource to use [default: the one with the most headroom].
    #[arg(long, value_name = "NAME")]
    key: Option<String>,

    /// The priority of the request in the queue [default: medium].
    #[arg(long, value_enum)]
    priority: Option<Urgency>,

    /// How long the permit holds a slot unless you renew or release it [default: the limit's lease_default].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    lease: Option<Duration>,

    /// How long to wait for a permit, at most 1h [default: do not wait].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "0s", hide_default_value = true)]
    max_wait: Duration,

    /// A fallback resource to use if the first has no room. Repeat for more, in order of preference.
    #[arg(long = "or", value_name = "RESOURCE[:OPERATION]", value_parser = parse_alternative)]
    others: Vec<Alternative>,

    /// An idempotency key: until the permit ends, the same id and request return it [default: a new id].
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,

    /// For a retry: the --call-id of earlier tries that were released with --unanswered. The request waits
    /// while two of them hold slots.
    #[arg(long, value_name = "ID")]
    call_id: Option<String>,

    /// The id of the job that makes the call. A denial then comes at once if --max-wait is too short, and
    /// gives the time of the job's place in line.
    #[arg(long, value_name = "ID")]
    job_id: Option<String>,

    /// A command to run once the permit is granted. Tollgate renews the lease while it runs, and then
    /// releases the permit.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Urgency {
    High,
    Medium,
    Low,
}

pub async fn run(client: &Client, output: Output, args: Args) -> Result<ExitCode, Failure> {
    let decision = args.request(client).await;
    if let Ok(permit) = &decision
        && let Some(warning) = args.warning_if_uncounted(permit)
    {
        eprintln!("warning: {warning}");
    }
    match decision {
        Ok(permit) if args.command.is_empty() => {
            // With --request-id, the user may want to see the earlier permit even if it is no longer usable.
            // Nothing is sent yet, so a usable permit must not pass through `ensure_usable`.
            let permit = if args.request_id.is_none() && !permit.is_usable() {
                under_permit::release_unless_usable(permit).await?
            } else {
                permit
            };
            let granted = messages::granted(&permit);
            output.print(|| granted_text(&granted), || json::granted(&granted))?;
            // The permit outlives this process: the user renews and releases it by the printed id.
            permit.detach();
            Ok(ExitCode::SUCCESS)
        }
        Ok(permit) => under_permit::run(permit, &args.command).await,
        // With a command, standard output belongs to that command.
        Err(Error::Denied(denial)) if args.command.is_empty() => {
            let denied = messages::denied(&denial);
            output.print(|| denied_text(&denied), || json::denied(&denied))?;
            Ok(Code::Denied.into())
        }
        Err(error) => Err(error.into()),
    }
}

impl Args {
    /// Returns a warning if no limit counts the permit. The user may have misspelt or forgotten the
    /// operation.
    fn warning_if_uncounted(&self, permit: &Permit) -> Option<String> {
        // A replayed grant, which answers a repeated request id, lists no limits even if some have counted
        // it.
        if permit.replayed() || !permit.usage().is_empty() {
            return None;
        }
        let call = if !self.others.is_empty() {
            // With `--or`, the permit may be for the operation of a fallback.
            "this call".to_owned()
        } else if let Some(operation) = &self.operation {
            format!("operation \"{operation}\"")
        } else {
            "a call that names no operation".to_owned()
        };
        Some(format!("no limit applies to {call}, so it is not counted"))
    }

    /// Builds the request from the flags. Awaiting the result sends it.
    fn request(&self, client: &Client) -> Acquire {
        let mut acquire = client.acquire(&self.resource).wait_up_to(self.max_wait);
        for other in &self.others {
            acquire = acquire.or(other.clone());
        }
        if let Some(id) = &self.job_id {
            acquire = acquire.job_id(id);
        }
        if let Some(operation) = &self.operation {
            acquire = acquire.operation(operation);
        }
        if let Some(endpoint) = &self.endpoint {
            acquire = acquire.endpoint(endpoint);
        }
        if let Some(path) = &self.path {
            acquire = acquire.route(self.method.as_deref().unwrap_or("GET"), path);
        }
        if let Some(cost) = self.cost {
            acquire = acquire.cost(cost);
        }
        for (dimension, amount) in &self.amounts {
            acquire = acquire.amount(dimension, *amount);
        }
        if let Some(consumer) = &self.consumer {
            acquire = acquire.consumer(consumer);
        }
        if let Some(subject) = &self.subject {
            acquire = acquire.subject(subject);
        }
        if let Some(key) = &self.key {
            acquire = acquire.key(key);
        }
        if let Some(priority) = self.priority {
            acquire = acquire.priority(priority.into());
        }
        if let Some(lease) = self.lease {
            acquire = acquire.lease(lease);
        }
        if let Some(id) = &self.request_id {
            acquire = acquire.request_id(id);
        }
        if let Some(id) = &self.call_id {
            acquire = acquire.call_id(id);
        }
        // Without a command, this process exits at once, and the user renews the lease.
        if self.command.is_empty() { acquire.without_renewal() } else { acquire }
    }
}

/// Parses `hubspot/acme` or `hubspot/acme:search`.
fn parse_alternative(text: &str) -> Result<Alternative, String> {
    match text.split_once(':') {
        Some((_, "")) => Err("add an operation after the colon, or remove the colon".to_owned()),
        Some((resource, operation)) => Ok(Alternative::new(resource).operation(operation)),
        None => Ok(Alternative::new(text)),
    }
}

/// Parses a dimension and its amount, such as `input_tokens=1200`.
pub fn parse_amount(text: &str) -> Result<(String, u64), String> {
    let (dimension, amount) = text.split_once('=').ok_or("expected DIMENSION=NUMBER")?;
    let amount = amount.parse().map_err(|_| format!("`{amount}` is not a whole number"))?;
    Ok((dimension.to_owned(), amount))
}

impl From<Urgency> for Priority {
    fn from(urgency: Urgency) -> Priority {
        match urgency {
            Urgency::High => Priority::High,
            Urgency::Medium => Priority::Medium,
            Urgency::Low => Priority::Low,
        }
    }
}
