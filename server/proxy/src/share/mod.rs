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
mod write;

use std::time::Duration;

use http::{Method, Response, header};

pub use self::{
    disk::Disk,
    flight::Flights,
    key::hex,
    webhook::{WEBHOOKS, accept_webhook},
};
use self::{
    flight::{Joined, Leader},
    write::Write,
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
#[derive(Default)]
pub struct Sharing {
    /// The flight that the call leads.
    leader: Option<Leader>,
    /// The key under which the cluster is asked for the answer, and gets it.
    pub cache_key: Option<String>,
    is_cached: bool,
}

impl Sharing {
    /// Whether it is worth reading the whole answer before its caller gets any of it.
    pub fn is_wanted(&self) -> bool {
        self.is_cached || self.leader.as_ref().is_some_and(Leader::has_followers)
    }
}

pub async fn answer(call: &mut Call) -> Result<Response<Body>, Refusal> {
    if !call.only_reads() {
        let write = Write::begin(call);
        let response = alone(call).await.map(|exchange| relay(call, exchange));
        write.end(!call.summary.permit_id.is_empty()).await;
        return response;
    }
    let says = |directive| lists(&call.headers, header::CACHE_CONTROL, directive);
    let wants_fresh =
        says("no-cache") || says("max-age=0") || lists(&call.headers, header::PRAGMA, "no-cache");
    let is_comparable = call.upload.data().is_some() && call.method != Method::HEAD && !says("no-store");
    let cache = call.route.cache.filter(|time| !time.is_zero() && is_comparable);
    let exchange = match cache {
        Some(time) if wants_fresh => Box::pin(cache::refresh(call, time)).await?,
        Some(_) => together(call, cache).await?,
        None if is_comparable && !wants_fresh && call.method == Method::GET => together(call, None).await?,
        None => alone(call).await?,
    };
    Ok(relay(call, exchange))
}

async fn together(call: &mut Call, cache: Option<Duration>) -> Result<Exchange, Refusal> {
    let key = key::of_flight(call);
    loop {
        match Flights::join(&call.upstream, key, call.deadline) {
            Joined::Leader(leader) => call.sharing.leader = Some(leader),
            Joined::Follower(follower) => match follower.landed().await {
                Ok(Some(response)) => {
                    call.summary.source = Source::Coalesced;
                    return Ok(Exchange::without_permit(response));
                }
                Ok(None) => {}
                // Its caller hung up, so the next one leads.
                Err(_) => continue,
            },
        }
        let exchange = match cache {
            Some(time) => Box::pin(cache::fetch(call, time)).await,
            None => alone(call).await,
        };
        if let Some(leader) = call.sharing.leader.take() {
            // Followers with other credentials may not deserve the same error.
            let suits_all = |exchange: &&Exchange| {
                call.route.shared != Some(true) || exchange.response.status().is_success()
            };
            leader.land(exchange.as_ref().ok().filter(suits_all).map(|exchange| &exchange.response));
        }
        return exchange;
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
