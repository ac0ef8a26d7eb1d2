//! `tollgate import --dry-run`: what an import would do.
//!
//! The `Plan` says what happens to each row of the file. The proxy adds an estimate of the quota and the time
//! that this needs.

use std::collections::HashSet;

use serde::Serialize;
use serde_json::json;
use tollgate_presentation::text::thousands;
use tollgate_proxy_api::imports::{CallKind, QuotaUse};

use super::{
    decision::Action,
    plan::Plan,
    questions::{Question, questions},
    rows::{KeyedRow, Rows, format_rows, next_chunk},
};
use crate::{Failure, Output, calls::text::seconds};

/// The number of requests that are shown as examples.
const SHOWN_REQUESTS: usize = 3;

/// Repeated lookups get a warning if they are at least this many, and a tenth of the rows.
const REPEATS_MIN: u64 = 10;

/// The command's output. Scripts rely on its field names.
#[derive(Serialize)]
struct Preview<'a> {
    rows: usize,
    rows_to_send: u64,
    /// How many of the rows to send go in batches.
    rows_to_merge: u64,
    rows_sent_before: u64,
    /// The number of calls that the vendor gets if it rejects no row. A batch is one call.
    #[serde(rename = "calls")]
    vendor_calls: u64,
    first_requests: Vec<ShownRequest<'a>>,
    uses: &'a [QuotaUse],
    ends_in_seconds: Option<u64>,
    warning: Option<&'a str>,
    /// Every question for the user that the plan raises, answered or not.
    #[serde(rename = "doubts")]
    all_questions: Vec<String>,
}

#[derive(Serialize)]
struct ShownRequest<'a> {
    row: u64,
    method: &'a str,
    path: &'a str,
    body: &'a str,
}

/// Prints the first requests, and the proxy's estimate of quota use and duration.
///
/// The text output lists only the `unanswered_questions`, whereas the JSON output lists all questions.
pub async fn show(
    rows: &Rows<'_>,
    plan: &Plan,
    unanswered_questions: &[Question],
    output: Output,
) -> Result<(), Failure> {
    let examples = first_rows_to_send(rows, plan)?;
    let requests = examples.iter().map(|example| ShownRequest {
        row: example.row.number,
        method: example.request.method,
        path: &example.request.path,
        body: &example.request.body,
    });

    // Give the proxy each example as a call with the row's own request and idempotency key. The proxy assumes
    // that all calls are like the first, so there is no estimate if no row is left to send.
    let example_calls = examples.iter().map(|example| rows.usual_call(example)).collect();
    let proxy_findings = rows.estimate(example_calls, plan.requests()).await?.plan;
    let estimate = proxy_findings.as_ref().and_then(|findings| findings.estimate.as_ref());

    let warnings =
        [estimate.and_then(|estimate| estimate.warning.clone()), repeated_lookups_warning(rows, plan)?];
    let warning = warnings.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"));

    let preview = Preview {
        rows: plan.entries.len(),
        rows_to_send: plan.count(Action::Send),
        rows_to_merge: plan.batched_rows(),
        rows_sent_before: plan.count(Action::SentEarlier) + plan.count(Action::Changed),
        vendor_calls: plan.requests(),
        first_requests: requests.collect(),
        uses: estimate.map_or(&[], |estimate| &estimate.uses),
        ends_in_seconds: estimate.map(|estimate| estimate.ends_in_seconds),
        warning: warning.as_deref(),
        all_questions: questions(plan).iter().map(Question::text_with_flags).collect(),
    };
    output.print(|| text(&preview, unanswered_questions), || json!(preview))
}

/// Warns if many rows repeat the lookup of an earlier row, and no cache saves those calls.
fn repeated_lookups_warning(rows: &Rows<'_>, plan: &Plan) -> Result<Option<String>, Failure> {
    let mut lookups = HashSet::new();
    let mut repeats = 0;
    for keyed in rows.keyed()? {
        let keyed = keyed?;
        let entry = &plan.entries[keyed.index];
        let is_lookup = matches!(entry.kind, CallKind::Lookup | CallKind::PaidLookup);
        if entry.action == Action::Send
            && is_lookup
            && !entry.is_cached
            && !lookups.insert(keyed.request.digest())
        {
            repeats += 1;
        }
    }
    let are_many = repeats >= REPEATS_MIN.max(plan.count(Action::Send) / 10);
    Ok(are_many.then(|| {
        format!(
            "{} make the same lookup as an earlier row, and each costs a call; to pay only once, give the path a route \
             with `cache = \"1d\"` in the proxy's configuration",
            format_rows(repeats)
        )
    }))
}

/// The first `SHOWN_REQUESTS` rows that the plan sends. A `KeyedRow` is a row with its request and its
/// idempotency key.
fn first_rows_to_send(rows: &Rows<'_>, plan: &Plan) -> Result<Vec<KeyedRow>, Failure> {
    let mut rows_to_send = rows.keyed()?.filter(|row| match row {
        Ok(row) => plan.entries[row.index].action == Action::Send,
        // Pass errors on, so that they are reported.
        Err(_) => true,
    });
    next_chunk(&mut rows_to_send, SHOWN_REQUESTS)
}

fn text(preview: &Preview, unanswered_questions: &[Question]) -> String {
    let mut lines = Vec::new();
    for ShownRequest { row, method, path, body } in &preview.first_requests {
        lines.push(format!("row {row}: {method} {path} {body}").trim_end().to_owned());
    }
    let merge_caveat =
        if preview.rows_to_merge > 0 { " if all rows are valid; each bad row costs more calls" } else { "" };
    let noun = if preview.vendor_calls == 1 { "call" } else { "calls" };
    let call_count = format!("{} {noun}", thousands(preview.vendor_calls));
    lines.push(format!("would send {} in {call_count}{merge_caveat}", format_rows(preview.rows_to_send)));
    for usage in preview.uses {
        let left =
            usage.left.map_or(String::new(), |left| format!(", of which {} are left", thousands(left)));
        lines.push(format!(
            "would use {} {} of the limit `{}`, which has {} in {}{left}",
            thousands(usage.units),
            usage.dimension.as_deref().unwrap_or("units"),
            usage.limit,
            thousands(usage.amount),
            seconds(usage.period_seconds),
        ));
    }
    if let Some(time) = preview.ends_in_seconds {
        lines.push(format!(
            "would end in about {}, or later if the vendor is slow or direct calls use the limits",
            seconds(time.max(1))
        ));
    }
    lines.extend(preview.warning.map(|warning| format!("warning: {warning}")));
    lines.extend(
        unanswered_questions.iter().map(|question| format!("would ask: {}", question.text_with_flags())),
    );
    lines.join("\n")
}
