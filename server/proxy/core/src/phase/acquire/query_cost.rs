//! Finds out how much a GraphQL call should reserve, before it requests its permit.

use tokio::time::Instant;

use crate::{call::Call, parts::proxy_error::ProxyError, state::cost::QueryShape};

/// Makes a GraphQL call reserve the cost of earlier queries with the same `shape` (fields and page sizes).
///
/// Only one query of unknown cost, the *probe*, runs at a time. If the cost is unknown, the call waits until
/// another call has learned it or this call becomes the probe, but for at most half of its remaining time.
pub async fn reserve(call: &mut Call, shape: QueryShape) -> Result<(), ProxyError> {
    let queries = call.instance.queries.clone();
    let began = Instant::now();
    if call.probe.is_none() && queries.cost(shape).is_none() {
        let deadline = began + call.wait.remaining() / 2;
        call.probe = call.wait.until(deadline, queries.wait_to_probe(shape)).await?.flatten();
        call.summary.waited += began.elapsed();
    }
    if let Some(cost) = queries.cost(shape) {
        call.probe = None;
        call.params.reserve_estimate(cost.max(1));
    }
    Ok(())
}
