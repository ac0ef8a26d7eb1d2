//! `tollgate import --dry-run`: what an import would do.

use serde::Serialize;
use serde_json::json;
use tollgate_presentation::text::thousands;
use tollgate_proxy_api::imports::QuotaUse;

use super::{
    decision::Action,
    plan::Plan,
    questions::{Question, questions},
    rows::{Rows, format_rows, next_chunk},
};
use crate::{Failure, Output, calls::text::seconds};

/// The number of requests that are shown as examples.
const SHOWN_REQUESTS: usize = 3;

/// The command's output. Scripts rely on its field names.
#[derive(Serialize)]
struct Preview<'a> {
    rows: usize,
    rows_to_send: u64,
    rows_to_merge: u64,
    rows_sent_before: u64,
    calls: u64,
    first_requests: Vec<ShownRequest<'a>>,
    uses: &'a [QuotaUse],
    ends_in_seconds: Option<u64>,
    warning: Option<&'a str>,
    doubts: Vec<String>,
}

#[derive(Serialize)]
struct ShownRequest<'a> {
    row: u64,
    method: &'a str,
    path: &'a str,
    body: &'a str,
}

/// Prints the first requests, and the proxy's estimate of quota use and duration.
pub async fn show(
    rows: &Rows<'_>,
    plan: &Plan,
    unanswered: &[Question],
    output: Output,
) -> Result<(), Failure> {
    let mut rows_to_send = rows.keyed()?.filter(|keyed| match keyed {
        Ok(keyed) => plan.entries[keyed.index].action == Action::Send,
        // Pass errors on, so that they are reported.
        Err(_) => true,
    });
    let first_rows = next_chunk(&mut rows_to_send, SHOWN_REQUESTS)?;
    let requests = first_rows.iter().map(|keyed| ShownRequest {
        row: keyed.row.number,
        method: keyed.request.method,
        path: &keyed.request.path,
        body: &keyed.request.body,
    });
    // There is no estimate if no row is left to send.
    let calls = first_rows.iter().map(|keyed| rows.usual_call(keyed)).collect();
    let answer = rows.estimate(calls, plan.requests()).await?;
    let estimate = answer.plan.as_ref().and_then(|findings| findings.estimate.as_ref());
    let preview = Preview {
        rows: plan.entries.len(),
        rows_to_send: plan.count(Action::Send),
        rows_to_merge: plan.batched_rows(),
        rows_sent_before: plan.count(Action::SentEarlier) + plan.count(Action::Changed),
        calls: plan.requests(),
        first_requests: requests.collect(),
        uses: estimate.map_or(&[], |estimate| &estimate.uses),
        ends_in_seconds: estimate.map(|estimate| estimate.ends_in_seconds),
        warning: estimate.and_then(|estimate| estimate.warning.as_deref()),
        doubts: questions(plan).iter().map(Question::text_with_flags).collect(),
    };
    output.print(|| text(&preview, unanswered), || json!(preview))
}

fn text(preview: &Preview, unanswered: &[Question]) -> String {
    let mut lines = Vec::new();
    for ShownRequest { row, method, path, body } in &preview.first_requests {
        lines.push(format!("row {row}: {method} {path} {body}").trim_end().to_owned());
    }
    let merge_caveat =
        if preview.rows_to_merge > 0 { " if all rows are valid; each bad row costs more calls" } else { "" };
    let calls = format!("{} {}", thousands(preview.calls), if preview.calls == 1 { "call" } else { "calls" });
    lines.push(format!("would send {} in {calls}{merge_caveat}", format_rows(preview.rows_to_send)));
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
    lines.extend(unanswered.iter().map(|question| format!("would ask: {}", question.text_with_flags())));
    lines.join("\n")
}
