//! Finds the way to one node: HTTP/2 if it works, else HTTP/1.1, else a proxy.
//!
//! Calls go over HTTP/2 until one fails before the node has ever answered. Then probes look for another way, and the call's next try takes
//! it. No call is sent twice here, so one whose outcome is unknown stays unknown.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::{Request, Response, uri::Scheme};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tonic::{
    ConnectError,
    body::Body,
    codegen::StdError,
    transport::{Channel, Endpoint},
};

use crate::transport::{
    first_call,
    http1::is_from_node,
    network::{Network, Reach},
    probe::{self, Http2Outcome, root_cause},
    purpose::Purpose,
    timeouts::CONNECT_TIMEOUT,
};

/// How long a failed call waits for the probes when the node may just be down. It has other nodes to try. One that took longer to
/// find no connection waits as long again, since its next direct try may fare no better, and later requests would overtake it.
const PROBES_AWAITED_FOR: Duration = Duration::from_millis(100);

/// What is known about the way to a node.
pub(crate) struct Route {
    endpoint: Endpoint,
    network: Arc<Network>,
    /// What the direct way speaks.
    version: OnceLock<Version>,
    /// Held while probes are under way.
    searching: Arc<tokio::sync::Mutex<()>>,
    /// A connection has timed out.
    unreachable: Notify,
    /// Why the proxy did not reach the node, either.
    proxy_failure: Mutex<Option<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    Http1,
    Http2,
}

impl Route {
    pub(super) fn new(endpoint: Endpoint, network: Arc<Network>) -> Route {
        let (version, searching, unreachable, proxy_failure) = Default::default();
        Route { endpoint, network, version, searching, unreachable, proxy_failure }
    }

    pub(super) async fn call_over_http1(
        &self,
        purpose: Purpose,
        request: Request<Body>,
    ) -> Result<Response<Body>, StdError> {
        let (network, node) = (&self.network, self.endpoint.uri());
        let http1 = if network.uses_proxy(node) { &network.proxied } else { &network.direct };
        http1.call(node, purpose, request).await
    }

    /// Makes a call over HTTP/2 to a node that has not answered yet.
    pub(super) async fn try_http2(
        self: Arc<Route>,
        channel: Channel,
        request: Request<Body>,
    ) -> Result<Response<Body>, StdError> {
        let began = Instant::now();
        let result = first_call::call(channel, request, &self.unreachable).await;
        let patience = began.elapsed().clamp(PROBES_AWAITED_FOR, CONNECT_TIMEOUT);
        let outcome = Http2Outcome::of(&result);
        if outcome == Http2Outcome::Unconnected && began.elapsed() >= CONNECT_TIMEOUT {
            self.unreachable.notify_waiters();
        }
        match outcome {
            Http2Outcome::Grpc => self.speaks_http2(),
            Http2Outcome::Unsupported | Http2Outcome::Rejected => {
                self.search(outcome).await;
                if self.is_http1() {
                    return Err(ConnectError("HTTP/2 does not reach it".into()).into());
                }
            }
            Http2Outcome::Unconnected if !self.network.may_need_proxy(self.endpoint.uri()) => {}
            Http2Outcome::Unconnected => drop(timeout(patience, self.search(outcome)).await),
            _ => drop(timeout(PROBES_AWAITED_FOR, self.search(outcome)).await),
        }
        result.map_err(|error| match &*self.proxy_failure.lock() {
            Some(also)
                if outcome == Http2Outcome::Unconnected
                    && self.network.may_need_proxy(self.endpoint.uri()) =>
            {
                ConnectError(format!("{}; {also}", root_cause(&*error)).into()).into()
            }
            _ => error,
        })
    }

    pub(super) fn is_http2(&self) -> bool {
        self.version.get() == Some(&Version::Http2)
    }

    pub(super) fn is_http1(&self) -> bool {
        self.version.get() == Some(&Version::Http1) || self.network.uses_proxy(self.endpoint.uri())
    }

    fn is_encrypted(&self) -> bool {
        self.endpoint.uri().scheme() == Some(&Scheme::HTTPS)
    }

    fn speaks_http2(&self) {
        self.version.get_or_init(|| Version::Http2);
        self.network.reached(Reach::Direct);
    }

    /// Waits for the probes, and starts them unless another call has. They go on when the call is given up.
    async fn search(self: &Arc<Route>, after: Http2Outcome) {
        if let Ok(searching) = self.searching.clone().try_lock_owned() {
            let route = self.clone();
            self.network.runtimes.returning.spawn(async move {
                if after != Http2Outcome::Unconnected && route.version.get().is_none() {
                    route.probe_directly(after).await;
                }
                if route.network.may_need_proxy(route.endpoint.uri()) {
                    route.probe_proxy().await;
                }
                drop(searching);
            });
        }
        drop(self.searching.lock().await);
    }

    /// Nodes speak both versions, so an answer over HTTP/1.1 only shows that one is up. HTTP/2 must fail after that.
    async fn probe_directly(&self, after: Http2Outcome) {
        let Ok(response) = probe::over_http1(&self.network.direct, self.endpoint.uri()).await else {
            // Over TLS, HTTP/2 is refused before the certificate is shown. A call over HTTP/1.1 says what else is wrong.
            if after == Http2Outcome::Unsupported && self.is_encrypted() {
                self.version.get_or_init(|| Version::Http1);
            }
            return;
        };
        let is_node = is_from_node(&response);
        if is_node {
            self.network.reached(Reach::Direct);
        }
        // Twice, since a load balancer may pick a node that has just died.
        for _ in 0..2 {
            match probe::over_http2(&self.endpoint).await {
                Http2Outcome::Grpc => return self.speaks_http2(),
                Http2Outcome::Unsupported => break,
                Http2Outcome::Rejected | Http2Outcome::Broken if is_node => {}
                _ => return,
            }
        }
        tracing::debug!(node = %self.endpoint.uri(), "HTTP/2 does not reach the node; using HTTP/1.1");
        self.version.get_or_init(|| Version::Http1);
    }

    async fn probe_proxy(&self) {
        let node = self.endpoint.uri();
        let failure = match probe::over_http1(&self.network.proxied, node).await {
            Ok(response) if is_from_node(&response) => return self.network.reached(Reach::Proxy),
            Ok(response) => response.status().to_string(),
            Err(error) => root_cause(&*error),
        };
        let variable = if self.is_encrypted() { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        *self.proxy_failure.lock() = Some(format!("through the proxy of {variable}: {failure}"));
    }
}
