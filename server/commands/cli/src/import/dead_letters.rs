//! Finds the dead letters of earlier runs whose rows have now succeeded, and says how to cancel them.
//!
//! A corrected row has another request, so its old call stays a dead letter and keeps its alert. The advice
//! names ids, because a filter would also discard the failed rows that nobody has corrected.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;
use tollgate_import::{FailedRow, ListedState, Row};
use tollgate_proxy_api::calls::{CallState, Details, StoredBody, Summary};
use tollgate_store::CallId;

use super::{
    decision::Action,
    plan::{Entry, Plan, ResultSource},
    rows::{Rows, next_chunk, parse_call_id},
    send::TRIAL_ROWS,
};
use crate::{Failure, calls::watch::Screen};

const IDS_PER_COMMAND: usize = 100;

/// The dead letters of this many failed trials are looked at.
const TRIALS_MAX: usize = 5;

/// `None` if there are no such dead letters.
pub async fn advice(rows: &Rows<'_>, plan: &Plan, screen: &mut Screen) -> Result<Option<String>, Failure> {
    let mut pairs = replaced_calls(rows, plan)?;
    // The advice is no reason to fail an import whose token may not list calls.
    pairs.extend(calls_of_failed_trials(rows, plan).await.unwrap_or_default());
    let (old_calls, new_calls): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
    let old_results =
        screen.retry_while_unavailable(async || rows.results_without_bodies(&old_calls).await).await?;
    let new_results =
        screen.retry_while_unavailable(async || rows.results_without_bodies(&new_calls).await).await?;
    let mut ids = Vec::new();
    for (id, results) in old_calls.iter().zip(old_results.into_iter().zip(new_results)) {
        if let (Some(old), Some(new)) = results
            && old.state == CallState::Failed
            && new.state == CallState::Succeeded
        {
            ids.push(id.to_string());
        }
    }
    ids.dedup();
    if ids.is_empty() {
        return Ok(None);
    }
    let mut text =
        "Rows that had failed have now succeeded. To end the alert about their old dead letters:".to_owned();
    for chunk in ids.chunks(IDS_PER_COMMAND) {
        text += &format!("\n  tollgate calls cancel {}", chunk.join(" "));
    }
    Ok(Some(text))
}

/// Pairs each call that earlier results list as failed with the present call of its row.
fn replaced_calls(rows: &Rows<'_>, plan: &Plan) -> Result<BTreeSet<(CallId, CallId)>, Failure> {
    let mut calls_by_request = HashMap::<_, Vec<CallId>>::new();
    let mut rows_by_number = HashMap::<_, Vec<&FailedRow>>::new();
    for row in rows.archive.failed_rows() {
        calls_by_request.entry(row.request).or_default().extend(row.call.parse::<CallId>().ok());
        rows_by_number.entry(row.number).or_default().push(row);
    }
    let mut pairs = BTreeSet::new();
    if rows_by_number.is_empty() && !rows.listed_results.exist() {
        return Ok(pairs);
    }

    // An edited row is known only by its number and its resemblance, and only if the other rows have not
    // moved.
    let has_moved = |entry: &Entry| matches!(entry.earlier_result_source, Some(ResultSource::Archive(index)) if rows.archive.rows()[index].number != entry.number);
    let is_same_list = !rows.listed_results.exist()
        && plan.count(Action::SentEarlier) > 0
        && plan.missing_sent_rows == 0
        && !plan.entries.iter().any(has_moved);
    let mut edited_pairs = Vec::new();
    let mut unedited_calls = BTreeSet::new();
    for keyed in rows.keyed()? {
        let keyed = keyed?;
        let entry = &plan.entries[keyed.index];
        let (Action::SentNow | Action::SentEarlier, Some(new)) = (entry.action, entry.call) else { continue };
        let mut old_calls = calls_by_request.remove(&Some(keyed.request.digest())).unwrap_or_default();
        if let Some(listed) = keyed
            .listed_result
            .filter(|listed| listed.state == ListedState::NotPerformed && !listed.is_other_variant)
        {
            old_calls.extend(parse_call_id(&listed.call));
        }
        if old_calls.is_empty() && is_same_list && entry.action == Action::SentNow {
            let old_rows = rows_by_number.remove(&keyed.row.number).unwrap_or_default();
            let similar = old_rows.iter().filter(|old| old.resembles(rows.sheet, &keyed.row));
            edited_pairs.extend(similar.filter_map(|old| Some((old.call.parse().ok()?, new))));
        }
        unedited_calls.extend(old_calls.iter().copied());
        pairs.extend(old_calls.into_iter().map(|old| (old, new)));
    }
    pairs.extend(edited_pairs.into_iter().filter(|(old, _)| !unedited_calls.contains(old)));
    pairs.retain(|(old, new)| old != new);
    Ok(pairs)
}

/// Pairs the calls of earlier trials with the present calls of their rows. A failed trial writes no results,
/// and its mapping was wrong. So its call is recognised by its method and path, and by having exactly the
/// cells that the row now sends.
async fn calls_of_failed_trials(rows: &Rows<'_>, plan: &Plan) -> Result<Vec<(CallId, CallId)>, Failure> {
    let mut pairs = Vec::new();
    if plan.count(Action::SentEarlier) > 0 {
        return Ok(pairs);
    }
    let mut first_rows = Vec::new();
    for keyed in next_chunk(&mut rows.keyed()?, TRIAL_ROWS)? {
        let sent_cells = cells_among(&keyed.row, &values_of(&keyed.request.path, &keyed.request.body));
        if let Some(new) = plan.entries[keyed.index].call
            && !sent_cells.is_empty()
        {
            first_rows.push((keyed.row, sent_cells, new));
        }
    }

    let oldest_new_call = plan.entries.iter().filter_map(|entry| entry.call).min();
    let query = [("consumer", rows.label.import.clone()), ("state", "failed".to_owned())];
    for listed in rows.proxy.page::<Summary>(&query, TRIALS_MAX * TRIAL_ROWS, None).await?.calls {
        let call = listed.typed.call;
        let Some(old) = call.id.parse().ok().filter(|old| Some(*old) < oldest_new_call) else { continue };
        if !plan.resources.contains(&call.resource) || !rows.is_own_team(call.team.as_deref().unwrap_or("")) {
            continue;
        }
        let details: Details = rows.proxy.get(&format!("/{old}/details"), &[]).await?;
        let StoredBody::Text(body) = &details.request.body else { continue };
        let values = values_of(&call.path, body);
        let Some((_, _, new)) = first_rows.iter().find(|(row, cells, _)| cells_among(row, &values) == *cells)
        else {
            continue;
        };
        let Summary { call: new_call, .. } = rows.proxy.get(&format!("/{new}/details"), &[]).await?;
        if new_call.method == call.method && without_query(&new_call.path) == without_query(&call.path) {
            pairs.push((old, *new));
        }
    }
    Ok(pairs)
}

fn cells_among(row: &Row, values: &BTreeSet<String>) -> BTreeSet<String> {
    row.texts().filter(|cell| values.contains(*cell)).map(str::to_owned).collect()
}

fn without_query(path: &str) -> &str {
    path.split_once('?').map_or(path, |(path, _)| path)
}

/// The texts and numbers in a request's path, query and body. The body is JSON or a form.
fn values_of(path: &str, body: &str) -> BTreeSet<String> {
    let mut unread: Vec<Value> = serde_json::from_str(body).into_iter().collect();
    let form = format!("{}&{}", path.replace(['/', '?'], "&"), if unread.is_empty() { body } else { "" });
    let mut values = BTreeSet::new();
    for (name, value) in form_urlencoded::parse(form.as_bytes()) {
        values.insert(if value.is_empty() { name } else { value }.into_owned());
    }
    while let Some(value) = unread.pop() {
        match value {
            Value::Object(fields) => unread.extend(fields.into_values()),
            Value::Array(items) => unread.extend(items),
            Value::String(text) => drop(values.insert(text)),
            other => drop(values.insert(other.to_string())),
        }
    }
    values.remove("");
    values
}
