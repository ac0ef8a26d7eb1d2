//! Checks S13 from log version 6 on. A restriction is a log command by which the leader reacts to failing
//! vendor calls, for example with a pause, a lower rate or fewer slots. It lasts at most for the current
//! epoch, which ends when an operator edits or resumes the resource.
//!
//! [`timeline`] derives from the log which restrictions are in force. [`evidence`] checks that each
//! restriction was justified, [`grants`] that grants obey it, and [`denials`] that no request was held back
//! without a reason.
//!
//! `docs/reference/guarantees.md` defines S13.

mod denials;
mod evidence;
mod grants;
#[cfg(test)]
mod tests;
mod throttling;
mod timeline;

pub(super) use self::throttling::time_since_throttling;
use self::timeline::Timeline;
use super::{Verdict, call_log::CallLog, log_steps::steps};
use crate::history::History;

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let account = history.account.as_ref().map(|(resource, _)| resource);
    // Only `account` has a simulated vendor that refuses calls. Calls of other resources fail only with
    // errors, which restrict nothing without a circuit breaker.
    for step in steps(history) {
        if step.restriction().is_some_and(|restrict| Some(&restrict.resource) != account) {
            let message = "a resource is restricted although no vendor has refused its calls".to_owned();
            verdict.add_violation("S13", message, vec![step.to_string()]);
        }
    }
    let Some(resource) = account else { return };
    let log = CallLog::from_history(history, resource);
    let timeline = Timeline::from_history(history, resource, verdict);
    evidence::check(history, &log, &timeline, verdict);
    grants::check(history, resource, &log, &timeline, verdict);
    denials::check(history, resource, &log, &timeline, verdict);
}
