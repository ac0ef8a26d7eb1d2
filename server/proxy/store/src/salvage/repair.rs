//! Makes the tables agree with each other again, after some of their rows were lost.

use super::Salvage;
use crate::{
    Millis, Result,
    sql::{Database, values},
    wall_time,
};

/// The default of `--keep-dead-letters`.
const KEEP_DEAD_LETTERS: Millis = 30 * 86_400_000;

const COUNTS: &str = "SELECT (SELECT COUNT(*) FROM tollgate_calls) AS saved,
    (SELECT COUNT(*) FROM tollgate_calls WHERE state <= {blocked}
        AND (line NOT IN (SELECT id FROM tollgate_lines) OR seq NOT IN (SELECT seq FROM tollgate_requests))) AS damaged,
    (SELECT COALESCE(SUM(waiting + sending + blocked + succeeded + cancelled + failed + unknown), 0) FROM tollgate_lines)
        - (SELECT COUNT(*) FROM tollgate_calls WHERE line IN (SELECT id FROM tollgate_lines)) AS lost";

/// A call cannot be sent without its queue, which names its upstream and team.
const END_CALLS_WITHOUT_QUEUE: &str = "UPDATE tollgate_calls
    SET state = iif({may_have_written}, {unknown}, {failed}), finished_at = $1, expires_at = $2
    WHERE state <= {blocked} AND line NOT IN (SELECT id FROM tollgate_lines)";

const REPAIRS: [&str; 11] = [
    // An import's lost calls count as expired keys, so that its next run asks before it sends unknown rows.
    // The import's own id needs the store's key, so the count gets a second row, with the id of the queue.
    "INSERT INTO tollgate_imports (id, team, resource, consumer, active_at, kept, forgotten)
        SELECT id, team, resource, consumer, active_at, 0, waiting + sending + blocked + succeeded + unknown
            - (SELECT COUNT(*) FROM tollgate_calls WHERE line = tollgate_lines.id AND state NOT IN ({failed}, {cancelled})) AS lost
        FROM tollgate_lines WHERE consumer GLOB 'import/*' AND lost > 0
        ON CONFLICT (id) DO UPDATE SET forgotten = forgotten + excluded.forgotten",
    // Calls without a queue get a stand-in, so that an operator can export them. No token has its team.
    "UPDATE tollgate_calls SET line = 1 WHERE line NOT IN (SELECT id FROM tollgate_lines)",
    "INSERT OR IGNORE INTO tollgate_lines (id, family, team, upstream, resource, consumer, priority, demand)
        VALUES (1, 1, '(salvaged)', 'salvaged', 'salvaged', 'salvaged', 'low', '')",
    "DELETE FROM tollgate_lines WHERE id NOT IN (SELECT line FROM tollgate_calls)",
    "DELETE FROM tollgate_requests WHERE seq NOT IN (SELECT seq FROM tollgate_calls)",
    "DELETE FROM tollgate_results WHERE seq NOT IN (SELECT seq FROM tollgate_calls)",
    // Unblock the chains that have lost their first call.
    "UPDATE tollgate_calls SET state = {waiting}, due_at = 0 WHERE seq IN (SELECT MIN(seq) FROM tollgate_calls
        WHERE chain <> 0 AND state <= {blocked} GROUP BY chain HAVING MIN(state) = {blocked})",
    "UPDATE tollgate_lines SET due_at = 0, paused_until = 0, problem = '',
        (waiting, sending, blocked, succeeded, cancelled, failed, unknown) = (
            SELECT SUM(state = {waiting}), SUM(state = {sending}), SUM(state = {blocked}), SUM(state = {succeeded}),
                SUM(state = {cancelled}), SUM(state = {failed}), SUM(state = {unknown})
            FROM tollgate_calls WHERE line = tollgate_lines.id)",
    "INSERT INTO tollgate_teams SELECT team, SUM(state <= {blocked}), SUM(request_bytes + result_bytes)
        FROM tollgate_calls JOIN tollgate_lines ON id = line GROUP BY team",
    // Lost keys count as expired, so that a rerun of their import warns of them.
    "UPDATE tollgate_imports SET (kept, forgotten) = (
        SELECT COUNT(*), forgotten + MAX(kept - COUNT(*), 0) FROM tollgate_keys WHERE import_id = tollgate_imports.id)",
    // The damaged file may itself have been a copy. No file has this identity, so the proxy pauses the calls.
    "INSERT INTO tollgate_identity (identity) VALUES ('salvaged')",
];

/// Returns the counts of calls.
pub fn repair(database: &mut dyn Database) -> Result<Salvage> {
    // Fail if the store's own row was not copied. A proxy would create it again, without its earlier keys.
    database.query_one("SELECT id FROM tollgate_store", values![])?;
    let counts = database.query_one(COUNTS, values![])?;
    let now = wall_time();
    database.execute(END_CALLS_WITHOUT_QUEUE, values![now, now + KEEP_DEAD_LETTERS])?;
    for statement in REPAIRS {
        database.execute(statement, values![])?;
    }
    Ok(Salvage {
        saved_calls: counts.integer("saved")?.cast_unsigned(),
        damaged_calls: counts.integer("damaged")?.cast_unsigned(),
        lost_calls: counts.integer("lost")?.max(0).cast_unsigned(),
        ..Salvage::default()
    })
}
