//! The row that tracks one deferred call, without its request and its result.
//!
//! Each call waits in a queue, its *line*. It may also be part of a *chain*: writes that must reach the vendor in order.
//! A call is *blocked* while it waits for another write of its chain.

use crate::{
    CallId, CallbackState, LineId, Millis, Result, State,
    sql::{Database, Row, values},
};

/// Selects the columns of [`CallRow`], and any others, followed by the rest of the query.
macro_rules! select_calls {
    ($rest:literal) => {
        concat!(
            "SELECT seq, nonce, line, place, chain, is_repeatable, accepted_at, request_bytes, state, callback, due_at, attempt,
                sender, task, tries, finished_at, expires_at, result_bytes, callback_at, callback_tries, batch, is_cancelled ",
            $rest
        )
    };
}
pub(crate) use select_calls;

/// A row of `tollgate_calls`.
#[derive(Clone)]
pub struct CallRow {
    pub id: CallId,
    pub line: LineId,
    /// How many calls the line had accepted before this call.
    pub place: i64,
    /// The hash that identifies the call's chain, or 0 if the call is unordered.
    pub chain: i64,
    /// Whether the call may be sent again if its outcome is unknown.
    pub is_repeatable: bool,
    pub accepted_at: Millis,
    pub request_bytes: i64,
    pub state: State,
    pub callback: CallbackState,
    /// The earliest time for the next attempt. It is negative, and so always due, while the call is tried ahead of a failing
    /// earlier write: see [`is_overtaking`](CallRow::is_overtaking).
    pub due_at: Millis,
    /// The number of the last attempt.
    pub attempt: i64,
    /// While the state is `Sending`, the id of the proxy that sends the call. In other states it serves as a flag: it is 0 unless
    /// the vendor may have performed an attempt.
    pub sender: i64,
    /// The random id of the task that is making the attempt.
    pub task: i64,
    /// The failed attempts that count towards the retry limit.
    pub tries: i64,
    /// When the call finished, or 0 if it is unfinished.
    pub finished_at: Millis,
    /// When the finished call may be erased, or 0 if it is unfinished.
    pub expires_at: Millis,
    pub result_bytes: i64,
    /// When the next delivery of the result is due, or 0 if none is.
    pub callback_at: Millis,
    pub callback_tries: i64,
    /// A hash that is equal for calls that may be merged into one request, or 0.
    pub batch: i64,
    /// A person has cancelled the call during its attempt.
    pub is_cancelled: bool,
}

impl CallRow {
    /// Reads the columns of [`select_calls`].
    pub fn read(row: &mut Row) -> CallRow {
        let id = CallId::read(row);
        CallRow {
            id,
            line: row.integer(),
            place: row.integer(),
            chain: row.integer(),
            is_repeatable: row.integer() != 0,
            accepted_at: row.integer(),
            request_bytes: row.integer(),
            state: State::read(row, id),
            callback: CallbackState::read(row, id),
            due_at: row.integer(),
            attempt: row.integer(),
            sender: row.integer(),
            task: row.integer(),
            tries: row.integer(),
            finished_at: row.integer(),
            expires_at: row.integer(),
            result_bytes: row.integer(),
            callback_at: row.integer(),
            callback_tries: row.integer(),
            batch: row.integer(),
            is_cancelled: row.integer() != 0,
        }
    }
}

/// The first unfinished call of each chain: the call that is not blocked, or else the oldest.
pub fn first_calls(database: &mut dyn Database, chains: impl Iterator<Item = i64>) -> Result<Vec<CallRow>> {
    // The states 0, 1 and 2 are `Waiting`, `Sending` and `Blocked`. `chain <> 0` lets the query use the partial index on chains.
    let first = select_calls!(
        "FROM tollgate_calls WHERE chain = $1 AND chain <> 0 AND state <= 2 ORDER BY state, seq LIMIT 1"
    );
    let found = database.look_up(first, chains.map(|chain| values![chain]).collect())?;
    Ok(found.into_iter().flatten().map(|mut row| CallRow::read(&mut row)).collect())
}
