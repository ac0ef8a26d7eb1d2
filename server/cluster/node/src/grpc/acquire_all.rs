//! `AcquirePermits`: many requests in one message, and all decisions in one response.
//!
//! Because the client gets a single response, a granted permit could expire while other requests still wait
//! in the queue. So the node cancels the waiting requests once any permit has used half of its lifetime.

use std::{iter, mem, sync::Arc, time::Duration};

use futures_util::StreamExt;
use tokio::time::{Instant, timeout_at};
use tollgate_proto::v1::{self, acquire_permit_response::Decision, stream_answer::Answer};
use tollgate_replica::call::{Call, ReplicaError};
use tollgate_runtime::clock::Deadline;
use tonic::metadata::MetadataMap;

use super::{
    batch::{Batch, BatchResponse},
    permit::{check_count, is_counted, reserve_for_requests},
    routes::RouteFinder,
    rpc::previous_attempts,
};
use crate::{
    convert::{acquire::AcquireParser, coalesce, permit::parse_id, session::session},
    memory_budget::{CALL_BYTES, Reservation},
    node::Node,
    router::RoutedCall,
    status::ApiError,
    traces::TracedCalls,
};

/// Asks the leader to decide a batch of requests. They are sent in order, and may wait in the queue at the
/// same time.
pub(super) async fn acquire_all(
    node: &Arc<Node>,
    requests: Vec<v1::AcquirePermitRequest>,
    metadata: &MetadataMap,
    timeout: Duration,
) -> Result<v1::AcquirePermitsResponse, ApiError> {
    check_count("requests", requests.len())?;
    let (mut reservation, has_room) = reserve_for_requests(node, requests.iter());
    let is_admitted = |request: &v1::AcquirePermitRequest| has_room || !is_counted(request);
    let earlier_attempts = previous_attempts(metadata);
    let mut traced = TracedCalls::new(&node.traces, metadata.as_ref());
    let mut unsent =
        UnsentDecisions { node, decisions: iter::repeat_with(|| None).take(requests.len()).collect() };
    let mut valid_calls = Vec::with_capacity(requests.len());
    let mut parser = AcquireParser::new(session(metadata)?);
    let arrived = Deadline::now();
    // Fetch the definitions that are needed to derive a request's operation and cost from its URL path.
    let route_finder = RouteFinder::load(node, requests.iter().filter(|request| is_admitted(request))).await;
    // Parse the requests, using each index as the call's id. An invalid request gets its own error, and does
    // not fail the batch.
    for (index, request) in requests.into_iter().enumerate() {
        // Start the request's trace span.
        traced.acquire(index as u64, &request);
        let call = if is_admitted(&request) {
            parse_request(node, &route_finder, &mut parser, request, timeout)
        } else {
            Err(ApiError::no_memory_for_call())
        };
        match call {
            Ok(mut call) => {
                call.count_automatic_retries(earlier_attempts);
                call.mark_as_in_batch();
                valid_calls.push(RoutedCall::new(index as u64, call, arrived, timeout));
            }
            Err(failure) => {
                let answer = Err(failure);
                traced.end(index as u64, &answer);
                unsent.decisions[index] = Some(answer);
            }
        }
    }

    reservation.resize(CALL_BYTES * valid_calls.iter().filter(|call| !call.may_wait()).count());
    let mut batch = Batch::send(node, valid_calls);
    collect_decisions(&mut batch, &mut traced, &mut unsent, reservation).await;
    // Empty `unsent`, so that dropping it does not give back the permits that the client is about to receive.
    build_response(mem::take(&mut unsent.decisions))
}

/// Waits until every call of `batch` is decided or cancelled, and stores the decisions in `unsent`. A
/// decided request leaves `reservation`, because the others may wait for an hour.
async fn collect_decisions(
    batch: &mut Batch,
    traced: &mut TracedCalls,
    unsent: &mut UnsentDecisions<'_>,
    mut reservation: Reservation,
) {
    // The earliest time at which a granted permit will have used half of its lifetime.
    let mut cancel_waiting_at: Option<Instant> = None;
    loop {
        // Wait for more answers. At the deadline, cancel the waiting requests once, and keep collecting the
        // other answers.
        let answers = match cancel_waiting_at {
            Some(deadline) => match timeout_at(deadline, batch.next()).await {
                Ok(answers) => answers,
                Err(_elapsed) => {
                    cancel_waiting_at = None;
                    Some(batch.cancel_waiting(|_| ApiError::others_were_granted()))
                }
            },
            None => batch.next().await,
        };
        let Some(answers) = answers else { break };
        reservation.shrink_by(CALL_BYTES * answers.iter().filter(|answer| !answer.may_wait).count());
        for BatchResponse { id, answer, .. } in answers {
            if let Ok(answer) = &answer
                && let Some(lifetime) = usable_for(answer)
            {
                let deadline = Instant::now() + lifetime / 2;
                cancel_waiting_at = Some(cancel_waiting_at.map_or(deadline, |earlier| earlier.min(deadline)));
            }
            traced.end(id, &answer);
            unsent.decisions[id as usize] = Some(answer);
        }
    }
}

/// Builds the response once every request has a decision.
fn build_response(
    decisions: Vec<Option<Result<Answer, ApiError>>>,
) -> Result<v1::AcquirePermitsResponse, ApiError> {
    let decisions: Vec<_> =
        decisions.into_iter().map(|decision| decision.expect("a batch answers all of its calls")).collect();
    if decisions.iter().all(|decision| decision.as_ref().is_err_and(ApiError::is_no_leader)) {
        // Every request of the batch failed because there is no leader, so fail the whole RPC, as
        // `AcquirePermit` would.
        return Err(ReplicaError::NoLeader.into());
    }
    Ok(v1::AcquirePermitsResponse { results: decisions.into_iter().map(decision_to_wire).collect() })
}

/// Parses one request of a batch. If it states a URL path, derives missing fields, such as the cost, from
/// that path.
fn parse_request(
    node: &Node,
    route_finder: &RouteFinder,
    parser: &mut AcquireParser,
    request: v1::AcquirePermitRequest,
    timeout: Duration,
) -> Result<Call, ApiError> {
    coalesce::check_in_batch(&request)?;
    route_finder.parse_request(node, parser, request, timeout)
}

/// Holds a batch's decisions until the response is built. If the client cancels the batch before that,
/// dropping this value gives back the permits that were already granted.
struct UnsentDecisions<'a> {
    node: &'a Node,
    /// One entry for each request, in order. `None` until the request is decided.
    decisions: Vec<Option<Result<Answer, ApiError>>>,
}

impl Drop for UnsentDecisions<'_> {
    fn drop(&mut self) {
        for decision in &self.decisions {
            // Give back only new permits. A replayed permit was granted to an earlier attempt of the request,
            // and may be in use.
            if let Some(Ok(answer)) = decision
                && let Some(grant) = granted_permit(answer)
                && !grant.replayed
                && let Ok(permit) = parse_id(&grant.permit_id)
            {
                self.node.router.give_back(permit);
            }
        }
    }
}

fn granted_permit(answer: &Answer) -> Option<&v1::GrantedPermit> {
    match answer {
        Answer::Acquired(v1::AcquirePermitResponse { decision: Some(Decision::Granted(grant)) }) => {
            Some(grant)
        }
        _ => None,
    }
}

/// Returns how long a granted permit stays usable: until the vendor call must start (`use_within`) or the
/// lease ends, whichever is sooner. Returns `None` if the response grants no permit.
fn usable_for(answer: &Answer) -> Option<Duration> {
    let granted = granted_permit(answer)?;
    let spans = [granted.use_within, granted.lease].into_iter().flatten();
    spans.filter_map(|span| Duration::try_from(span).ok()).min()
}

fn decision_to_wire(decision: Result<Answer, ApiError>) -> v1::AcquirePermitResult {
    use v1::acquire_permit_result::Result::{Error, Response};
    let result = match decision {
        Ok(Answer::Acquired(response)) => Response(response),
        Ok(other) => Error(ApiError::mismatch(&other).into_call_error()),
        Err(failure) => Error(failure.into_call_error()),
    };
    v1::AcquirePermitResult { result: Some(result) }
}
