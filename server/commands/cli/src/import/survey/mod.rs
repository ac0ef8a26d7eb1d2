//! Gathers the facts about each row, from the proxy and from files of results, and turns them into a
//! [`Plan`]. It changes nothing.

mod file;
mod key_lookup;
mod listed_calls;
mod row;
mod updates;

use std::collections::{BTreeMap, HashMap, HashSet};

use tollgate_import::Digest;
use tollgate_store::CallId;

use self::updates::Update;
use super::{
    plan::{Entry, Plan},
    rows::{CHUNK_ROWS, Rows, next_chunk},
};
use crate::Failure;

/// The working state while `tollgate import` compares its input with earlier runs, to find the rows that
/// still need to be sent.
struct Survey<'r> {
    rows: &'r Rows<'r>,
    plan: Plan,
    /// The calls at the proxy that belong to a row of the file.
    matched_calls: HashMap<CallId, MatchedCall>,
    /// The number of those calls in each import.
    calls_by_import: BTreeMap<String, u64>,
    /// The number of rows that a results file lists as sent, without a matching call at the proxy.
    rows_only_in_results: u64,
    /// The indexes of the rows of earlier results files (`Rows::archive`) that match a row of this file.
    matched_archive_rows: HashSet<usize>,
    /// The waiting calls that can be cancelled without asking, because they certainly belong to rows of this
    /// file.
    cancellable_calls: HashSet<CallId>,
    /// Whether some row proves that this file was imported before: it lists an earlier result, or equals an
    /// earlier request.
    was_file_imported_before: bool,
    /// Whether earlier results have the request of some row under another `--key`.
    has_moved_row: bool,
    /// Whether a run without `--key` has sent some row.
    had_run_without_key_column: bool,
    /// How many of the keys that other imports have sent have the same request in this file, and how many
    /// have another.
    unchanged_shared_keys: u64,
    changed_shared_keys: u64,
    /// The creates whose key another import has sent with another request: the row's index, and that call.
    taken_keys: Vec<(usize, CallId)>,
    /// The rows that update a record, in file order.
    updates: Vec<Update>,
    creates: Vec<KnownCreate>,
}

struct MatchedCall {
    /// Whether the proxy knows the call's place in a sequence of calls, such as the writes to one record.
    is_ordered: bool,
}

/// A row that creates a record, and that an earlier run has already sent.
struct KnownCreate {
    /// The row's index in the plan.
    index: usize,
    /// A hash that is equal for requests to the same record at the vendor, such as one contact.
    record: Digest,
    /// The next call for the same record, if the proxy knows of any.
    followed_by: Option<CallId>,
}

/// Surveys all rows, and returns the plan for them.
pub async fn plan_rows(rows: &Rows<'_>, row_count: usize) -> Result<Plan, Failure> {
    let plan = Plan {
        entries: vec![Entry::SKIPPED; row_count],
        imports: rows.own_imports.clone(),
        ..Plan::default()
    };
    let mut survey = Survey {
        rows,
        plan,
        matched_calls: HashMap::new(),
        calls_by_import: BTreeMap::new(),
        rows_only_in_results: 0,
        matched_archive_rows: HashSet::new(),
        cancellable_calls: HashSet::new(),
        was_file_imported_before: false,
        has_moved_row: false,
        had_run_without_key_column: false,
        unchanged_shared_keys: 0,
        changed_shared_keys: 0,
        taken_keys: Vec::new(),
        updates: Vec::new(),
        creates: Vec::new(),
    };

    // First decide each row by its own facts.
    let imports = rows.imports(&[]).await?;
    let mut keyed_rows = rows.keyed()?;
    loop {
        let mut chunk = next_chunk(&mut keyed_rows, CHUNK_ROWS)?;
        if chunk.is_empty() {
            break;
        }
        // If the input is a results file, it may name failed or waiting calls, which its rows can replace.
        let replaceable_calls = listed_calls::refresh(rows, &mut chunk).await?;
        let key_lookups = key_lookup::find(rows, &chunk, &imports).await?;
        for (keyed, found) in chunk.iter().zip(key_lookups) {
            survey.plan_row(keyed, found, replaceable_calls.get(&keyed.index).copied())?;
        }
    }

    // Then correct the decisions by facts about the whole file. Only the imports that concern this file
    // matter for that. Count their calls again, or a call that has just failed would look like a missing row.
    let mut imports = rows.imports(&[]).await?;
    imports.retain(|import| {
        survey.plan.imports.contains(&import.consumer) && survey.plan.resources.contains(&import.resource)
    });
    survey.account_for_skipped_rows()?;
    survey.resend_overwritten_updates().await?;
    survey.recognise_same_list();
    survey.distrust_renumbered_keys();
    survey.mark_overwritten_creates();
    survey.count_missing_rows(&imports);
    survey.clear_risk_of_new_rows().await?;
    survey.protect_unrelated_files();
    survey.find_superseded(&imports);
    survey.plan.erased_age_seconds = imports.iter().filter_map(|import| import.erased_age_seconds).min();
    Ok(survey.plan)
}
