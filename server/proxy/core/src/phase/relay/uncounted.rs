//! Warns about a likely configuration mistake: a limit counts a dimension, such as LLM `tokens`, but no route
//! says how much of it a call uses. Such calls are never limited by it.

use tracing::warn;

use crate::{call::Call, state::definition::counts};

/// The warning is logged for this many endpoints of an upstream.
const ENDPOINTS_MAX: usize = 16;

/// Logs a warning for the first served call to each endpoint that counted nothing on such a limit. Calls that
/// only read are left out, because most of them cost nothing.
pub fn warn_once(call: &Call) {
    let params = &call.params;
    let is_counted = !params.amounts.is_empty() || params.batch.is_some();
    if is_counted || call.only_reads() {
        return;
    }
    // Find a limit that applies to the call's operation, and counts a dimension instead of calls.
    let mut limits = params.definition.0.limits.iter();
    let Some(limit) =
        limits.find(|limit| !limit.dimension.is_empty() && counts(limit, &params.labels.operation))
    else {
        return;
    };
    let mut warned_endpoints = call.upstream.uncounted.lock();
    if warned_endpoints.len() < ENDPOINTS_MAX && warned_endpoints.insert(params.endpoint.clone()) {
        warn!(
            resource = call.upstream.resource(),
            endpoint = params.endpoint,
            limit = limit.name,
            dimension = limit.dimension,
            "calls to this endpoint count nothing on a limit; if they use its dimension, add a route with `usage` or `dimension`"
        );
    }
}
