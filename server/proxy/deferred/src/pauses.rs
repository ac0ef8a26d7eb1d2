//! Says whether a line is paused, and why.
//!
//! Waiting for a rate limit is stored as a
//! problem, but is not shown as a pause.

use tollgate_proxy::Reason;
use tollgate_proxy_api::Problem;
use tollgate_store::Line;

/// The [hold](tollgate_store::Line::hold) of a line after the vendor's response to a batch has omitted most of the batch's calls.
pub const UNACCOUNTED: &str = "UNACCOUNTED";

/// Whether a line with this problem only waits for a limit.
pub fn is_limit(problem: &str) -> bool {
    problem == Reason::RateLimited.code()
}

/// A message with the cluster's reason for denying permits, if the line is rate-limited.
pub fn waits_for(line: &Line) -> Option<String> {
    is_limit(&line.problem).then(|| format!("the calls wait for a permit ({})", line.detail))
}

/// A code and a sentence that say why a line is paused.
pub fn pause(line: &Line) -> Option<Problem> {
    if line.hold.is_empty() {
        if line.problem.is_empty() || is_limit(&line.problem) {
            return None;
        }
        return Some(Problem { reason: line.problem.clone(), message: line.detail.clone() });
    }
    let message = match line.hold.as_str() {
        "RESTORED" => {
            "the store may be a copy whose calls were already sent; check them, then run `tollgate calls resume`"
        }
        tollgate_store::NO_CREDENTIAL => {
            "the tenant's credential was missing; if it is back, run `tollgate calls resume`, and if the customer has left, \
             `tollgate tenant remove`"
        }
        UNACCOUNTED => {
            "the vendor's response to a batch did not account for its records; check the calls that are `unknown`, \
             then run `tollgate calls resume`, or cancel the calls and send them without merging"
        }
        _ => "a person has paused the calls; run `tollgate calls resume`",
    };
    Some(Problem { reason: line.hold.clone(), message: message.to_owned() })
}
