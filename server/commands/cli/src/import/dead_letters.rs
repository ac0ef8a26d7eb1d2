//! Finds the dead letters of earlier runs whose rows have now succeeded, and says how to cancel them.
//!
//! A corrected row has another request, so its old call stays a dead letter and keeps its alert. The advice
//! names ids, because a filter would also discard the failed rows that nobody has corrected.

use std::collections::{BTreeSet, HashMap};

use tollgate_import::{FailedRow, ListedState};
use tollgate_proxy_api::calls::CallState;
use tollgate_store::CallId;

use super::{
    decision::Action,
    plan::{Entry, Plan, ResultSource},
    rows::{Rows, parse_call_id},
};
use crate::{Failure, calls::watch::Screen};

const IDS_PER_COMMAND: usize = 100;

/// `None` if there are no such dead letters.
pub async fn advice(rows: &Rows<'_>, plan: &Plan, screen: &mut Screen) -> Result<Option<String>, Failure> {
    let (old_calls, new_calls): (Vec<_>, Vec<_>) = replaced_calls(rows, plan)?.into_iter().unzip();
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
    let commands = cancel_commands(&ids);
    Ok(Some(format!(
        "Rows that had failed have now succeeded. To end the alert about their old dead letters:{commands}"
    )))
}

/// The commands that cancel these calls, each on a new line.
pub fn cancel_commands(ids: &[String]) -> String {
    ids.chunks(IDS_PER_COMMAND)
        .map(|chunk| format!("\n  tollgate calls cancel {}", chunk.join(" ")))
        .collect()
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
