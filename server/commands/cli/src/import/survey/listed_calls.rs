//! Compares the input with the proxy's current state, if the input is the results file of an earlier run.
//!
//! Such a file lists each row's call with the state that it had then. The call may have finished or been
//! retried since.

use std::collections::HashMap;

use tollgate_import::ListedState;
use tollgate_proxy_api::calls::CallState;

use crate::{
    Failure,
    import::rows::{KeyedRow, Rows, parse_call_id},
};

/// Checks what has become of the calls that the input lists as not succeeded.
///
/// Returns the calls that their rows may replace, because they have failed or are unfinished: the state of
/// each, by row index.
///
/// A call that is listed as not performed may have been performed since, for example after
/// `tollgate calls retry`. Its listed result in `chunk` is then set to `Changed`, so that the row counts as
/// sent.
pub async fn refresh(rows: &Rows<'_>, chunk: &mut [KeyedRow]) -> Result<HashMap<usize, CallState>, Failure> {
    let mut listed_results = Vec::new();
    let mut ids = Vec::new();
    for keyed in chunk {
        if let Some(listed_result) = &mut keyed.listed_result
            && listed_result.state != ListedState::Succeeded
            && let Some(id) = parse_call_id(&listed_result.call)
        {
            listed_results.push((keyed.index, listed_result));
            ids.push(id);
        }
    }
    let mut replaceable = HashMap::new();
    for ((index, listed_result), result) in
        listed_results.into_iter().zip(rows.results_without_bodies(&ids).await?)
    {
        let Some(result) = result else { continue };
        match (listed_result.state, result.state) {
            (ListedState::NotPerformed, CallState::Succeeded | CallState::Unknown) => {
                listed_result.state = ListedState::Changed
            }
            (ListedState::NotPerformed, CallState::Waiting | CallState::Sending) | (_, CallState::Failed)
                if !result.superseded =>
            {
                replaceable.insert(index, result.state);
            }
            _ => {}
        }
    }
    Ok(replaceable)
}
