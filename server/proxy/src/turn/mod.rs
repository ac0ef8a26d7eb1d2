//! Waits for a call's turn.
//!
//! The proxy first asks without waiting. If the denial shows that the turn cannot come in time, the caller learns that at once.
//! Otherwise the request enters the cluster's queue.

mod lanes;
mod outlook;
mod ticket;
mod waiters;

use std::time::Duration;

use tokio::time::Instant;
use tollgate_client::{Acquire, Coalesced, Denial, Error, SharedResult};

pub use self::{lanes::Lanes, ticket::Ticket, waiters::Waiters};
use crate::{call::Call, refusal::Refusal};

/// The least time that the cluster gets for a decision, also from a caller that will not wait: longer than a failover.
const DECISION_TIME: Duration = Duration::from_secs(2);

pub enum Turn {
    /// Call the vendor.
    Granted(Box<Ticket>),
    /// The cache has the answer.
    Cached(SharedResult),
}

pub async fn wait(call: &mut Call) -> Result<Turn, Refusal> {
    let began = Instant::now();
    let turn = ask(call).await;
    call.summary.waited += began.elapsed();
    turn
}

async fn ask(call: &mut Call) -> Result<Turn, Refusal> {
    if let Some(prefetch) = Lanes::find(call) {
        let taken = match prefetch.try_take() {
            Some(permit) => Ok(permit),
            None => Box::pin(prefetch.take()).await,
        };
        match taken {
            Ok(permit) => {
                call.upstream.waiters.served();
                return Ok(Turn::Granted(Ticket::prefetched(call, permit)));
            }
            Err(_) => call.upstream.lanes.close(&call.labels),
        }
    }
    // Every call pays for the size of its future, so the longer ways are boxed.
    Box::pin(ask_cluster(call)).await
}

async fn ask_cluster(call: &mut Call) -> Result<Turn, Refusal> {
    let at_once = request(call).deadline(call.wait_left().max(DECISION_TIME));
    let decision = match decide(call, at_once).await {
        Err(Error::Denied(denial)) => queue(call, &denial).await?,
        decision => decision?,
    };
    call.upstream.waiters.served();
    Ok(match decision {
        Coalesced::Permit(permit) => {
            Lanes::note(call, &permit, |call| request(call).deadline(DECISION_TIME));
            Turn::Granted(Ticket::single(call, permit))
        }
        Coalesced::Result(result) => Turn::Cached(result),
    })
}

async fn queue(call: &mut Call, denial: &Denial) -> Result<Coalesced, Refusal> {
    let upstream = call.upstream.clone();
    let place = upstream.waiters.enter(&call.labels);
    let earliest = outlook::earliest_turn(&call.definition, denial, place.ahead);
    if earliest.is_none_or(|earliest| earliest >= call.wait_left()) {
        upstream.waiters.refused(earliest.unwrap_or(Duration::MAX));
        return Err(refuse(denial.clone(), earliest, "that is longer than this call may wait"));
    }
    let waiting = decide(call, request(call).wait_up_to(call.wait_left()).deadline(DECISION_TIME));
    match upstream.context.closing.run_until_cancelled(waiting).await {
        Some(Err(Error::Denied(denial))) => {
            let earliest = outlook::earliest_turn(&call.definition, &denial, 0);
            Err(refuse(*denial, earliest, "this call has waited as long as it may"))
        }
        Some(decision) => Ok(decision?),
        None => Err(Refusal::unavailable("SHUTTING_DOWN", "this proxy is stopping; call again")),
    }
}

/// The time to retry includes that of the calls that wait.
fn refuse(mut denial: Denial, earliest: Option<Duration>, why: &str) -> Refusal {
    let Some(retry_after) = earliest.max(denial.retry_after) else {
        return Error::Denied(Box::new(denial)).into();
    };
    denial.retry_after = Some(retry_after);
    Refusal::limited(format!("{denial}; {why}"), retry_after)
}

fn decide(call: &Call, request: Acquire) -> impl Future<Output = Result<Coalesced, Error>> + use<> {
    let key = call.sharing.cache_key.clone();
    async move {
        match key {
            Some(key) => request.coalesce(key).await,
            None => request.await.map(Coalesced::Permit),
        }
    }
}

fn request(call: &Call) -> Acquire {
    let labels = &call.labels;
    let mut request = call.upstream.context.client.acquire(call.upstream.resource());
    request = request.operation(&labels.operation).consumer(&labels.consumer).subject(&labels.subject);
    request = request.key(&labels.key).priority(labels.priority).give_back_if_unknown();
    if let Some(cost) = labels.cost {
        request = request.cost(cost);
    }
    call.amounts.iter().fold(request, |request, (dimension, amount)| request.amount(dimension, *amount))
}
