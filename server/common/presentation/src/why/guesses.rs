//! Tells a known end of a stop from a guess.
//!
//! Tollgate does not know when a quota returns that other programs have spent. It lets a call through now and
//! then to find out, and a denial names the time of that call.

use std::time::Duration;

use tollgate_proto::v1::{CounterFigures, Limit};

use super::{
    SOON,
    limits::{QUOTA_PERIOD, period, time_to_recover},
};
use crate::text::duration::{from_wire, human};

/// The limiter checks the use by programs outside Tollgate this often, so a longer wait has another cause.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The counter's wait, if it only lasts until Tollgate checks whether the vendor has room again.
pub fn guessed_wait(limit: &Limit, counter: &CounterFigures) -> Option<Duration> {
    let wait = from_wire(counter.room_in.or(counter.held_for)?);
    let is_held = counter.held_for.is_some();
    let awaits_probe = counter.used_by_others > 0 && wait <= PROBE_INTERVAL;
    // A shorter limit refills by itself within minutes, unless the vendor has refused a call.
    let is_unknown =
        if period(limit) >= QUOTA_PERIOD { is_held || awaits_probe } else { is_held && awaits_probe };
    let ends_with_window = counter.full_in.is_none_or(|full_in| from_wire(full_in) <= wait + SOON);
    let ends_with_refill = !is_held && time_to_recover(limit, counter) <= wait + SOON;
    (is_unknown && !ends_with_window && !ends_with_refill).then_some(wait)
}

/// The words with which all screens and alerts name a guessed wait.
pub fn next_check(wait: Duration) -> String {
    format!("{}, and the stop may last longer", checks_again(wait))
}

pub(super) fn checks_again(wait: Duration) -> String {
    if wait.is_zero() {
        "Tollgate checks again with the next call".to_owned()
    } else {
        format!("Tollgate checks again in {}", human(wait))
    }
}
