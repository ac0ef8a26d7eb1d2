//! Keeps an import's results and idempotency keys past their normal expiry, so that a second run can skip the
//! input that was already sent.
//!
//! An *import* consists of one team's calls with the same consumer, whose name begins with `import/`. It may
//! span several queues, and ends when all its calls have finished. When one of its calls is finally erased,
//! the idempotency key moves to `tollgate_keys`.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    Millis, QueueLabels, Result, Shared, State, Store,
    call_row::{CallRow, placeholder_key},
    change::Change,
    millis, queues,
    sql::{Database, values},
};

const DAY: Millis = 86_400_000;

/// While an import runs, it keeps a result for at most this long.
const RESULTS_KEPT_MAX: Millis = 30 * DAY;

/// The expiry of such a result is put off by at least this much at a time.
const POSTPONEMENT_MIN: Millis = 60_000;

/// After its end, an import keeps its keys for this long.
pub(crate) const KEYS_KEPT: Millis = 30 * DAY;
/// After its end, an import stays in `tollgate_imports` for this long, so that a second run can be warned
/// that the keys are gone.
pub(crate) const REMEMBERED: Millis = 400 * DAY;

/// Counts the erased calls of an import on one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// Its team, resource and consumer.
    pub labels: QueueLabels,
    /// The calls that the vendor may have performed, and whose keys are kept.
    pub kept: u64,
    /// The calls whose keys have expired too, or were lost in a salvage. The count falls when the import runs
    /// again.
    pub forgotten: u64,
    /// A time by which all erased calls had finished.
    pub active_at: Millis,
}

/// Whether an import has unfinished calls.
#[derive(Clone, Copy)]
enum Activity {
    Running,
    EndedAt(Millis),
}

impl Activity {
    fn last_active_at(self, now: Millis) -> Millis {
        match self {
            Activity::Running => now,
            Activity::EndedAt(time) => time,
        }
    }
}

impl Store {
    /// How long an import's results are kept after its end.
    pub fn keeps_results_for(&self) -> Duration {
        self.shared.settings.keep_results
    }

    /// The imports that have erased or lost calls. After a salvage, an import can be listed more than once.
    pub async fn imports(&self) -> Result<Vec<Import>> {
        let read = |database: &mut dyn Database, _: &Shared| {
            let rows = database.query(
                "SELECT team, resource, consumer, kept, forgotten, active_at FROM tollgate_imports",
                values![],
            )?;
            let mut imports = Vec::new();
            for row in rows {
                imports.push(Import {
                    labels: QueueLabels {
                        team: row.text("team")?,
                        resource: row.text("resource")?,
                        consumer: row.text("consumer")?,
                        ..QueueLabels::default()
                    },
                    kept: row.integer("kept")? as u64,
                    forgotten: row.integer("forgotten")? as u64,
                    active_at: row.integer("active_at")?,
                });
            }
            Ok(imports)
        };
        self.reader.read(read).await
    }
}

/// Called when a queue is created. If the queue belongs to an import, that import is running again, so this
/// resets its count of expired keys.
pub(crate) fn reset_expired_key_count(change: &mut Change<'_>, labels: &QueueLabels) -> Result<()> {
    if !labels.is_import() {
        return Ok(());
    }
    let id = id(change.shared, labels);
    change.database.execute("UPDATE tollgate_imports SET forgotten = 0 WHERE id = $1", values![id])
}

/// Each call under a new key may stand for a call that a salvage has lost. So the import's count of such
/// calls reaches 0 once their rows are sent again, but not after one corrected row.
pub(crate) fn count_new_keys(database: &mut dyn Database, labels: &QueueLabels, keys: i64) -> Result<()> {
    database.execute(
        "UPDATE tollgate_imports SET forgotten = CASE WHEN forgotten > $4 THEN forgotten - $4 ELSE 0 END
            WHERE forgotten > 0 AND team = $1 AND resource = $2 AND consumer = $3",
        values![&labels.team, &labels.resource, &labels.consumer, keys],
    )
}

/// Erases an import's idempotency keys and its rows in `tollgate_imports`.
pub(crate) fn erase(change: &mut Change<'_>, labels: &QueueLabels) -> Result<()> {
    let id = id(change.shared, labels);
    change.database.execute("DELETE FROM tollgate_keys WHERE import_id = $1", values![id])?;
    change.database.execute(
        "DELETE FROM tollgate_imports WHERE team = $1 AND resource = $2 AND consumer = $3",
        values![&labels.team, &labels.resource, &labels.consumer],
    )
}

/// Erases calls that have expired, except those that their import still needs. Returns the erased calls.
pub(crate) fn expire(change: &mut Change<'_>, calls: &[CallRow]) -> Result<Vec<CallRow>> {
    let mut import_by_queue = BTreeMap::new();
    for (id, queue) in queues::by_id(change.database, change.shared, calls.iter().map(|call| call.queue))? {
        if queue.labels.is_import() {
            import_by_queue.insert(id, (activity(change, &queue.labels)?, queue.labels));
        }
    }

    let mut erased = Vec::new();
    for call in calls {
        let Some((activity, labels)) = import_by_queue.get(&call.queue) else {
            erased.push(call.clone());
            continue;
        };
        let expires_at = postponed_expiry(change, call, *activity);
        if expires_at > change.now {
            change.save(call, CallRow { expires_at, ..call.clone() })?;
            continue;
        }
        // A second run sends a failed row again, so its key ends here. But it may have overwritten an earlier
        // row.
        let has_failed = call.state() == State::Failed;
        if has_failed && call.may_have_written() {
            let key = placeholder_key(call.id, call.chain);
            change.database.execute(
                "UPDATE tollgate_calls SET idempotency_key = $2 WHERE seq = $1",
                values![call.id.seq, key],
            )?;
        }
        if !has_failed || call.may_have_written() {
            keep_key(change, call, labels, activity.last_active_at(change.now))?;
        }
        erased.push(call.clone());
    }
    erased.iter().try_for_each(|call| change.erase(call))?;
    Ok(erased)
}

/// When a call of an import expires.
fn postponed_expiry(change: &Change<'_>, call: &CallRow, activity: Activity) -> Millis {
    let settings = &change.shared.settings;
    let now = change.now;
    let retention =
        millis(if call.state().is_dead() { settings.keep_dead_letters } else { settings.keep_results });
    let postponement_ends_at = call.finished_at + RESULTS_KEPT_MAX;
    match activity {
        Activity::Running => (now + retention.max(POSTPONEMENT_MIN)).min(postponement_ends_at),
        // Count the retention from the end of the import instead of the end of the call.
        Activity::EndedAt(time) => time.min(postponement_ends_at) + retention,
    }
}

/// Deletes up to `max` keys of an import that has ended long ago. Returns whether more may be left.
/// Also deletes the rows of imports that have no keys left and have ended more than `REMEMBERED` ago.
pub(crate) fn forget_keys(change: &mut Change<'_>, max: i64) -> Result<bool> {
    let now = change.now;
    change.database.execute(
        "DELETE FROM tollgate_imports WHERE kept = 0 AND active_at < $1",
        values![now - REMEMBERED],
    )?;

    let due = "SELECT id, team, consumer FROM tollgate_imports WHERE kept > 0 AND active_at < $1 LIMIT 1";
    let Some(row) = change.database.query(due, values![now - KEYS_KEPT])?.pop() else { return Ok(false) };
    let id = row.integer("id")?;
    let labels =
        QueueLabels { team: row.text("team")?, consumer: row.text("consumer")?, ..QueueLabels::default() };

    // The import may have run again since its row was written.
    let active_at = activity(change, &labels)?.last_active_at(now);
    if active_at >= now - KEYS_KEPT {
        change
            .database
            .execute("UPDATE tollgate_imports SET active_at = $2 WHERE id = $1", values![id, active_at])?;
        return Ok(true);
    }

    delete_keys(change, id, max)?;
    Ok(true)
}

/// Deletes up to `max` keys of the import with this id, and moves them from its count `kept` to `forgotten`.
fn delete_keys(change: &mut Change<'_>, id: i64, max: i64) -> Result<()> {
    let delete = "DELETE FROM tollgate_keys WHERE idempotency_key IN
        (SELECT idempotency_key FROM tollgate_keys WHERE import_id = $1 LIMIT $2) RETURNING seq";
    let deleted = change.database.query(delete, values![id, max])?.len() as i64;
    // If fewer than `max` keys were deleted, none is left.
    change.database.execute(
        "UPDATE tollgate_imports SET forgotten = forgotten + $2, kept = CASE WHEN $2 < $3 THEN 0 ELSE kept - $2 END WHERE id = $1",
        values![id, deleted, max],
    )
}

/// Reads an import's activity from its queues. An import without a queue counts as having ended long ago.
fn activity(change: &mut Change<'_>, labels: &QueueLabels) -> Result<Activity> {
    let select = "SELECT COUNT(CASE WHEN waiting + sending + blocked > 0 THEN 1 END) AS busy_queues,
        COALESCE(MAX(active_at), 0) AS ended_at FROM tollgate_lines WHERE consumer = $1 AND team = $2";
    let row = change.database.query_one(select, values![&labels.consumer, &labels.team])?;
    if row.integer("busy_queues")? > 0 {
        return Ok(Activity::Running);
    }
    Ok(Activity::EndedAt(row.integer("ended_at")?))
}

/// Copies the idempotency key of a call that is about to be erased to `tollgate_keys`, and counts it in the
/// import's row. Does nothing for a call without a key, whose `idempotency_key` is 0.
fn keep_key(change: &mut Change<'_>, call: &CallRow, labels: &QueueLabels, active_at: Millis) -> Result<()> {
    let id = id(change.shared, labels);
    change.database.execute(
        "INSERT INTO tollgate_imports (id, team, resource, consumer, active_at, kept)
            SELECT $2, $3, $4, $5, $6, 1 FROM tollgate_calls WHERE seq = $1 AND idempotency_key <> 0
            ON CONFLICT (id) DO UPDATE SET kept = tollgate_imports.kept + 1, active_at = $6",
        values![call.id.seq, id, &labels.team, &labels.resource, &labels.consumer, active_at],
    )?;
    change.database.execute(
        "INSERT INTO tollgate_keys SELECT idempotency_key, request_hash, credential, seq, nonce, state, $2, chain FROM tollgate_calls
            WHERE seq = $1 AND idempotency_key <> 0 ON CONFLICT (idempotency_key) DO NOTHING",
        values![call.id.seq, id],
    )
}

/// The id of the import's row in `tollgate_imports`.
pub(crate) fn id(shared: &Shared, QueueLabels { team, resource, consumer, .. }: &QueueLabels) -> i64 {
    shared.key().hash(&[team, resource, consumer].map(String::as_bytes))
}
