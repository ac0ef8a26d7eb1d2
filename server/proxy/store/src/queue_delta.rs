//! Sums up how a transaction changes the counts of one queue, and writes the sums.
//!
//! This also maintains the queue's *pace*, or throughput: `paced` calls have finished since `pace_since`.

use crate::{
    Counts, Millis, QueueId, Result, State,
    call_row::CallRow,
    sql::{Database, Value, values},
};

/// If a queue gets new calls after being empty for this long, its count of finished calls and its pace are
/// reset.
const IDLE_AFTER: Millis = 60_000;

/// The pace of a queue is measured over one to two of these periods.
const PACE_PERIOD: Millis = 60_000;

/// The `due_at` of a queue without waiting calls. It is later than every other due time.
pub(crate) const NEVER_DUE: Millis = Millis::MAX;

/// The changes to one queue that are not written yet.
#[derive(Default)]
pub struct QueueDelta {
    pub counts: Counts,
    pub bytes: i64,
    /// The number of new calls.
    pub accepted: i64,
    /// The number of requests to the vendor.
    pub requests: i64,
    /// The number of calls that have finished.
    finished: i64,
    /// The finished calls that count towards the pace, which excludes cancelled calls.
    paced: i64,
    /// The earliest time at which a call that has become `waiting` is due.
    pub due_at: Option<Millis>,
}

impl QueueDelta {
    /// Counts that a call's row has changed from `before` to `after`.
    pub fn count_update(&mut self, before: &CallRow, after: &CallRow, now: Millis) {
        self.counts[before.state()] -= 1;
        self.counts[after.state()] += 1;
        self.bytes += after.result_bytes - before.result_bytes;
        if after.state() == State::Waiting {
            let due_at = after.due().encode().max(now);
            self.due_at = Some(self.due_at.map_or(due_at, |other| other.min(due_at)));
        }
        let has_just_finished = before.state().is_open() && !after.state().is_open();
        if has_just_finished {
            self.finished += 1;
            self.paced += i64::from(after.state() != State::Cancelled);
        }
    }

    /// Applies the changes to the rows of the queue and of its team.
    pub fn write(&self, database: &mut dyn Database, queue: QueueId, now: Millis) -> Result<()> {
        let unfinished_delta: i64 =
            State::ALL.into_iter().filter(|state| state.is_open()).map(|state| self.counts[state]).sum();
        self.write_progress(database, queue, now, unfinished_delta)?;

        // Update the counts of the queue and of its team.
        let mut values = values![queue, self.accepted, self.due_at.unwrap_or(NEVER_DUE)];
        values.extend(State::ALL.map(|state| Value::from(self.counts[state])));
        values.push(Value::from(self.requests));
        database.execute(
            "UPDATE tollgate_lines SET accepted = accepted + $2, due_at = CASE WHEN $3 < due_at THEN $3 ELSE due_at END,
                waiting = waiting + $4, sending = sending + $5, blocked = blocked + $6, succeeded = succeeded + $7,
                cancelled = cancelled + $8, failed = failed + $9, unknown = unknown + $10, requests = requests + $11 WHERE id = $1",
            values,
        )?;
        if unfinished_delta != 0 || self.bytes != 0 {
            database.execute(
                "INSERT INTO tollgate_teams SELECT team, $2, $3 FROM tollgate_lines WHERE id = $1 ON CONFLICT (team)
                    DO UPDATE SET calls = tollgate_teams.calls + $2, bytes = tollgate_teams.bytes + $3",
                values![queue, unfinished_delta, self.bytes],
            )?;
        }

        // If the queue's last call has finished, clear its problem, its pause and the time of its next permit
        // (`turn_at`). `hold` says why an operator must resume the queue. Clear it only if the reason is a
        // restore or a missing credential.
        if unfinished_delta < 0 {
            database.execute(
                "UPDATE tollgate_lines SET hold = CASE WHEN hold IN ('RESTORED', 'NO_CREDENTIAL') THEN '' ELSE hold END, problem = '', paused_until = 0,
                    turn_at = 0 WHERE id = $1 AND waiting + sending + blocked = 0",
                values![queue],
            )?;
        }

        // Delete the queue if its last call was erased.
        let stored_calls_delta: i64 = self.counts.0.iter().sum();
        if stored_calls_delta < 0 {
            database.execute(
                "DELETE FROM tollgate_lines
                    WHERE id = $1 AND waiting + sending + blocked + succeeded + cancelled + failed + unknown = 0",
                values![queue],
            )?;
        }
        Ok(())
    }

    /// Updates a queue's count of finished calls, and the pace at which they finish.
    fn write_progress(
        &self,
        database: &mut dyn Database,
        queue: QueueId,
        now: Millis,
        unfinished_delta: i64,
    ) -> Result<()> {
        // An idle queue that gets new calls starts its progress and its pace again.
        if unfinished_delta > 0 {
            database.execute(
                "UPDATE tollgate_lines SET finished = 0, paced = 0, pace_since = $2
                    WHERE id = $1 AND waiting + sending + blocked = 0 AND active_at < $3",
                values![queue, now, now - IDLE_AFTER],
            )?;
        }

        // Count the finished calls. If the pace spans more than two periods, scale it down to one period, so
        // that old calls fade out. For example, 300 calls in three minutes become 100 calls in one minute.
        if self.finished > 0 {
            database.execute(
                "UPDATE tollgate_lines SET finished = finished + $4, active_at = $2,
                    paced = $5 + CASE WHEN pace_since < $2 - 2 * $3 THEN paced * $3 / ($2 - pace_since) ELSE paced END,
                    pace_since = CASE WHEN pace_since < $2 - 2 * $3 THEN $2 - $3 ELSE pace_since END WHERE id = $1",
                values![queue, now, PACE_PERIOD, self.finished, self.paced],
            )?;
        }
        Ok(())
    }
}
