//! Joins the rows with the results of their calls, and writes the file of results.
//!
//! This is the last of three steps that use the plan, which has one entry for each row:
//!
//! 1. The module `survey` compares the row with earlier runs of the import, and chooses its `Action`.
//! 2. `send.rs` submits each row that is marked `Send` to the proxy, and marks it `SentNow`. A row that is
//!    still marked `Send` afterwards was not submitted, so the final results list it as cancelled.
//! 3. This module fetches the current result of the row's call. If the proxy has erased the call, the outcome
//!    comes from the state that step 1 or 2 saved in the entry, and from the results that an earlier run
//!    wrote.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, BufWriter},
};

use tollgate_import::{Field, Outcome, ResultCells, Results, Row};
use tollgate_proxy_api::{
    calls::CallState,
    imports::{CallKind, CallResult},
};

use super::{
    call_result::{is_unfinished, outcome_of},
    decision::Action,
    files::{ResultsFile, cannot_write},
    plan::{Entry, Plan, ResultSource},
    rows::{CHUNK_ROWS, Rows},
    summary::{RESULT_HAS_JUST_EXPIRED, RESULT_IS_GONE, Summary},
};
use crate::{Failure, calls::watch::Screen};

const QUOTED_CHARACTERS_MAX: usize = 200;

/// Whether the run had ended when its results were written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Partial,
    Final,
}

/// Writes each row with its outcome to the temporary `output.draft`, and counts the outcomes. The caller
/// publishes the file. `screen` shows a warning while
/// the proxy is unavailable.
pub async fn write(
    output: &ResultsFile,
    rows: &Rows<'_>,
    plan: &Plan,
    stage: Stage,
    screen: &mut Screen,
) -> Result<Summary, Failure> {
    let fields = &output.fields;
    let write_failure = |error: io::Error| {
        Failure::new(cannot_write(&output.path, &error)).advise("Run the command again to write the results.")
    };
    let out = BufWriter::new(File::create(&output.draft).map_err(write_failure)?);
    let mut writer =
        Results::begin(rows.sheet, fields, rows.label.to_string(), out).map_err(write_failure)?;
    let mut summary = Summary::default();
    // Count the rows that have each `--field`, to warn about missing ones. Leave out `id`: it is the default,
    // and many responses lack it.
    let picked_fields: Vec<_> = fields.iter().filter(|field| field.name() != "id").collect();
    let wants_fields = !picked_fields.is_empty();
    let mut rows_by_field = vec![0; picked_fields.len()];
    // Results are fetched a chunk ahead, in the order of the rows. Each row that has a call takes the next
    // one from the front.
    let mut fetched = VecDeque::new();
    for (index, row) in rows.all()?.enumerate() {
        // Notice signals and timeouts even among rows that need no request.
        tokio::task::coop::consume_budget().await;
        let row = row?;
        let entry = &plan.entries[index];
        let mut result = None;
        if entry.call.is_some() {
            if fetched.is_empty() {
                fetched = fetch_next_results(rows, &plan.entries[index..], screen).await?;
            }
            result = fetched.pop_front().flatten();
        }
        summary.add_age(entry, result.as_ref().map_or(plan.erased_age_seconds, |result| result.age_seconds));
        let mut outcome = row_outcome(rows, &row, entry, result, wants_fields, stage)?;
        if let Some(outcome) = &mut outcome {
            let mut has_any_field = false;
            for (field, count) in picked_fields.iter().zip(&mut rows_by_field) {
                if has_field(outcome, field) {
                    has_any_field = true;
                    *count += 1;
                }
            }
            if wants_fields && !has_any_field && outcome.state == "succeeded" && outcome.status.is_some() {
                outcome.message = no_result_message(&outcome.body);
                summary.without_fields += 1;
                summary.has_write_without_fields |=
                    !matches!(entry.kind, CallKind::Lookup | CallKind::PaidLookup);
            }
        }
        summary.add(&Entry { number: row.number, ..*entry }, outcome.as_ref());
        writer.add(&row, outcome.as_ref()).map_err(write_failure)?;
    }
    summary.rows_by_field =
        picked_fields.iter().map(|field| field.name().to_owned()).zip(rows_by_field).collect();
    let draft = writer.end().into_inner().map_err(|error| write_failure(error.into_error()))?;
    draft.sync_all().map_err(write_failure)?;
    Ok(summary)
}

/// Fetches the results for the first chunk of the `entries` that have a call. An erased call gives `None`.
async fn fetch_next_results(
    rows: &Rows<'_>,
    entries: &[Entry],
    screen: &mut Screen,
) -> Result<VecDeque<Option<CallResult>>, Failure> {
    let ids: Vec<_> = entries.iter().filter_map(|entry| entry.call).take(CHUNK_ROWS).collect();
    let results = screen.retry_while_unavailable(async || rows.first_page_of_results(&ids).await).await?;
    Ok(results.into())
}

/// Whether the row's response, or its result from an earlier run, has the field.
fn has_field(outcome: &Outcome, field: &Field) -> bool {
    field.is_in(&outcome.body) || outcome.earlier.get(field.name()).is_some()
}

/// The message of a success without any `--field`. The body may say why, as when the credits are spent.
fn no_result_message(body: &str) -> String {
    let mut message = "no result: the response has none of the fields".to_owned();
    if !body.is_empty() {
        message += ": ";
        message.extend(body.chars().filter(|letter| !letter.is_control()).take(QUOTED_CHARACTERS_MAX));
    }
    message
}

/// Builds the outcome to write beside a row, or `None` if the row has no request. `result` is the result of
/// the row's call, if the proxy still has it.
fn row_outcome(
    rows: &Rows<'_>,
    row: &Row,
    entry: &Entry,
    result: Option<CallResult>,
    wants_fields: bool,
    stage: Stage,
) -> Result<Option<Outcome>, Failure> {
    // `entry.last_known_state` dates from the survey or the submission, whereas `result.state` is current.
    let was_unfinished_in_this_run = entry.last_known_state.is_some_and(is_unfinished);
    let mut outcome = match entry.action {
        Action::Skip => return Ok(rows.unusable.get(&row.number).map(|why| why.outcome(row.number))),
        // The row may be on its way to the proxy, so it must not be listed as cancelled.
        Action::Send if stage == Stage::Partial => {
            return Ok(Some(without_response(
                "waiting",
                "the proxy has not confirmed the row; it may need another run",
            )));
        }
        Action::Send => {
            return Ok(Some(without_response("cancelled", "the run ended before the row was handed over")));
        }
        Action::LeaveOut => {
            return Ok(Some(without_response("skipped", "left out, because it may have been sent before")));
        }
        Action::Changed => changed_outcome(earlier_cells(rows, row, entry)?, result),
        Action::SentEarlier | Action::SentNow => match result {
            // The call was cancelled before this run, but is still linked to its row. That happens only if
            // its outcome was unknown and a person then discarded it.
            Some(result) if result.state == CallState::Cancelled && !was_unfinished_in_this_run => {
                without_response("unknown", "the call was cancelled, but the vendor may have performed it")
            }
            Some(result) => outcome_of(result),
            None => {
                Outcome { earlier: earlier_cells(rows, row, entry)?, ..expired_outcome(entry, wants_fields) }
            }
        },
    };
    outcome.call = entry.call.map(|id| id.to_string());
    Ok(Some(outcome))
}

/// The outcome of a row of which another version was sent. It shows that version's response fields, such as
/// the record's id, but not its status.
fn changed_outcome(earlier: ResultCells, result: Option<CallResult>) -> Outcome {
    let mut outcome = without_response("changed", "not sent, because another version of the row was");
    outcome.earlier = earlier;
    outcome.earlier.drop_status();
    if let Some(result) = result.filter(|result| result.state == CallState::Succeeded) {
        outcome.body = result.body;
    }
    outcome
}

/// The outcome of a row whose call the proxy has erased. `wants_fields` says that there is a `--field` other
/// than `id`.
fn expired_outcome(entry: &Entry, wants_fields: bool) -> Outcome {
    let is_write = entry.kind == CallKind::Create || entry.kind.is_update();
    let has_earlier_result = entry.earlier_result_source.is_some();
    match entry.last_known_state {
        // Later runs know by the id of the call that this row counts as sent.
        Some(CallState::Succeeded) if wants_fields && !entry.has_earlier_fields && entry.call.is_some() => {
            without_response("skipped", RESULT_IS_GONE)
        }
        Some(CallState::Succeeded) if has_earlier_result => without_response("succeeded", ""),
        Some(CallState::Succeeded) if is_write => {
            without_response("succeeded", "an earlier run has sent the row; the response has expired")
        }
        Some(CallState::Unknown | CallState::Cancelled) => {
            without_response("unknown", "an earlier run may have sent the row; its result has expired")
        }
        // The call was erased after the row was planned, so the plan's state may be out of date.
        _ => without_response("unknown", RESULT_HAS_JUST_EXPIRED),
    }
}

/// The result columns that an earlier run wrote for this row. They are in the input file itself, or in
/// another results file (the archive).
fn earlier_cells(rows: &Rows<'_>, row: &Row, entry: &Entry) -> Result<ResultCells, Failure> {
    match entry.earlier_result_source {
        Some(ResultSource::Input) => Ok(ResultCells::of(rows.sheet, row)),
        Some(ResultSource::Archive(index)) => rows.archive.cells(index).map_err(Failure::new),
        None => Ok(ResultCells::default()),
    }
}

fn without_response(state: &str, message: &str) -> Outcome {
    Outcome { state: state.to_owned(), message: message.to_owned(), ..Outcome::default() }
}
