//! Says whether a queue is paused, and why.
//!
//! Waiting for a rate limit is stored as a
//! problem, but is not shown as a pause.

use tollgate_proxy::Reason;
use tollgate_proxy_api::Problem;
use tollgate_store::CallQueue;

/// The [hold](tollgate_store::CallQueue::hold) of a queue after the vendor's response to a batch has omitted
/// most of the batch's calls.
pub const UNACCOUNTED: &str = "UNACCOUNTED";

/// Whether a queue with this problem only waits for a limit.
pub fn is_limit(problem: &str) -> bool {
    problem == Reason::RateLimited.code()
}

/// A message with the cluster's reason for denying permits, if the queue is rate-limited.
pub fn waits_for(queue: &CallQueue) -> Option<String> {
    is_limit(&queue.problem).then(|| format!("the calls wait for a permit ({})", queue.detail))
}

/// A code and a sentence that say why a queue is paused.
pub fn pause(queue: &CallQueue) -> Option<Problem> {
    if queue.hold.is_empty() {
        if queue.problem.is_empty() || is_limit(&queue.problem) {
            return None;
        }
        return Some(Problem { reason: queue.problem.clone(), message: queue.detail.clone() });
    }
    let message = match queue.hold.as_str() {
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
    Some(Problem { reason: queue.hold.clone(), message: message.to_owned() })
}
