//! Calls that need not be made.
//!
//! Equal `GET`s that are under way in this proxy become one call ([`flight`]). A route with a `cache` goes further: the cluster lets
//! one proxy make the call, and keeps the answer for all of them ([`cache`]).

mod cache;
mod disk;
mod flight;
mod key;
mod stored;
mod webhook;

use http::{Method, Response, header};

use self::flight::{Joined, Leader};
pub use self::{
    disk::Disk,
    flight::Flights,
    key::hex,
    webhook::{WEBHOOKS, accept_webhook},
};
use crate::{
    body::Body,
    call::{Call, headers::lists},
    refusal::Refusal,
    relay::relay,
    vendor::{self, Exchange, Fetched},
    watch::Source,
};

/// Who else wants the answer to a call.
pub enum Sharing {
    Alone,
    /// The callers that have joined its flight.
    Flight(Leader),
    /// The cluster, under this key.
    Cluster(String),
    /// This proxy's disk.
    Disk,
}

impl Sharing {
    pub fn cache_key(&self) -> Option<&str> {
        if let Sharing::Cluster(key) = self { Some(key) } else { None }
    }

    /// Whether it is worth reading the whole answer before its caller gets any of it.
    pub fn is_wanted(&self) -> bool {
        match self {
            Sharing::Alone => false,
            Sharing::Flight(leader) => leader.has_followers(),
            Sharing::Cluster(_) | Sharing::Disk => true,
        }
    }
}

pub async fn answer(call: &mut Call) -> Result<Response<Body>, Refusal> {
    if !call.only_reads() {
        let exchange = alone(call).await;
        // From here on, no caller gets an answer from before the write. Even one that failed may have taken effect.
        call.upstream.flights.note_write();
        let response = exchange.map(|exchange| relay(call, exchange, None));
        cache::forget_written(call).await;
        return response;
    }
    let says = |directive| lists(&call.headers, header::CACHE_CONTROL, directive);
    let wants_fresh =
        says("no-cache") || says("max-age=0") || lists(&call.headers, header::PRAGMA, "no-cache");
    let is_comparable = call.upload.data().is_some() && !says("no-store");
    let exchange = match call.route.cache.filter(|time| !time.is_zero()) {
        Some(time) if is_comparable && call.method != Method::HEAD => {
            return Box::pin(cache::answer(call, time, wants_fresh)).await;
        }
        _ if is_comparable && !wants_fresh && call.method == Method::GET => together(call).await?,
        _ => alone(call).await?,
    };
    Ok(relay(call, exchange, None))
}

async fn together(call: &mut Call) -> Result<Exchange, Refusal> {
    let key = key::of_flight(call);
    loop {
        match Flights::join(&call.upstream, key, call.deadline) {
            Joined::Leader(leader) => {
                call.sharing = Sharing::Flight(leader);
                let exchange = alone(call).await;
                if let Sharing::Flight(leader) = std::mem::replace(&mut call.sharing, Sharing::Alone) {
                    leader.land(exchange.as_ref().ok().map(|exchange| &exchange.response));
                }
                return exchange;
            }
            Joined::Follower(follower) => match follower.landed().await {
                Ok(Some(response)) => {
                    call.summary.source = Source::Coalesced;
                    return Ok(Exchange { response, ticket: None });
                }
                Ok(None) => return alone(call).await,
                // Its caller hung up, so the next one leads.
                Err(_) => {}
            },
        }
    }
}

async fn alone(call: &mut Call) -> Result<Exchange, Refusal> {
    match Box::pin(vendor::fetch(call)).await? {
        Fetched::Vendor(exchange) => Ok(*exchange),
        Fetched::Cache(_) => {
            Err(Refusal::unavailable("CLUSTER_UNAVAILABLE", "the cluster sent a result for no key"))
        }
    }
}
