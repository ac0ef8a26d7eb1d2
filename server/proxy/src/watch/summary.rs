//! What happened to one call. It holds no path, query or header, because any of them can hold a secret.

use std::{fmt::Write, time::Duration};

use http::{HeaderValue, Response};
use tokio::time::Instant;
use tollgate_client::v1::LimitUsage;
use tracing::debug;

use super::Counts;
use crate::{body::Body, refusal::Refusal};

/// Where an answer comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    #[default]
    Vendor,
    /// An equal call that was under way.
    Coalesced,
    Cache,
    /// A [`Refusal`].
    Proxy,
}

/// What happened to one call.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Its resource.
    pub resource: String,
    /// Its consumer.
    pub consumer: String,
    /// Its last permit; empty if it had none.
    pub permit_id: String,
    /// How long it waited for turns, and between tries.
    pub waited: Duration,
    /// How long it took until its answer began.
    pub took: Duration,
    /// Why the proxy refused it, if it did.
    pub error: Option<&'static str>,
    pub(crate) source: Source,
    /// Such as `ten-seconds=189, daily=624999`.
    pub(crate) remaining: String,
}

impl Summary {
    pub(crate) fn of(resource: &str) -> Summary {
        Summary { resource: resource.to_owned(), ..Summary::default() }
    }

    /// Where the answer came from: `vendor`, `coalesced`, `cache` or `proxy`.
    pub fn source(&self) -> &'static str {
        match self.source {
            Source::Vendor => "vendor",
            Source::Coalesced => "coalesced",
            Source::Cache => "cache",
            Source::Proxy => "proxy",
        }
    }

    pub(crate) fn granted(&mut self, permit_id: &str, usage: &[LimitUsage]) {
        permit_id.clone_into(&mut self.permit_id);
        self.remaining.clear();
        for limit in usage.iter().filter(|limit| !limit.shadow) {
            let comma = if self.remaining.is_empty() { "" } else { ", " };
            let _ = write!(self.remaining, "{comma}{}={}", limit.limit, limit.available.max(0));
        }
    }

    /// Counts the call, and adds the proxy's headers to its answer.
    pub(crate) fn close(
        mut self,
        answer: Result<Response<Body>, Refusal>,
        counts: &Counts,
        arrived: Instant,
    ) -> Response<Body> {
        let mut response = answer.unwrap_or_else(|refusal| {
            (self.source, self.error) = (Source::Proxy, Some(refusal.reason));
            refusal.into_response()
        });
        self.took = arrived.elapsed();
        let status = match response.status().as_u16() {
            ..300 => "2xx",
            300..400 => "3xx",
            429 => "429",
            400..500 => "4xx",
            500.. => "5xx",
        };
        counts.count(self.source(), status, matches!(self.source, Source::Cache | Source::Coalesced));
        counts.wait_seconds.observe(self.waited.as_secs_f64());
        debug!(summary = ?self, status = response.status().as_u16(), "a call is answered");

        let headers = response.headers_mut();
        headers.insert("tollgate-source", HeaderValue::from_static(self.source()));
        let waited = format!("{}.{:03}", self.waited.as_secs(), self.waited.subsec_millis());
        for (name, text) in [("tollgate-waited", &waited), ("tollgate-remaining", &self.remaining)] {
            if let Some(value) = HeaderValue::from_str(text).ok().filter(|value| !value.is_empty()) {
                headers.insert(name, value);
            }
        }
        response.extensions_mut().insert(self);
        response
    }
}
