//! Hooks for crates that build on the proxy, for example to store calls and send them later. An extension can
//! add routes, take over calls, and contribute to health checks and reports.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tollgate_client::v1::{ProxyUpstream, ReportProxyResponse};

use crate::{
    call::{AdmittedRequest, Call},
    config::UpstreamConfig,
    credential::GrantTable,
    parts::{body::Body, proxy_error::ProxyError},
    state::{context::Context, upstreams::Upstreams},
};

/// The future of a response.
pub type ResponseFuture<'a> = BoxFuture<'a, Result<Response<Body>, ProxyError>>;

/// Produces the response to a call that the extension has taken over, instead of the proxy sending it to the
/// vendor.
pub type Handler = Box<dyn for<'c> FnOnce(&'c mut Call) -> ResponseFuture<'c> + Send>;

/// Whether an extension or an upstream gets a path that both serve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Precedence {
    /// The extension gets it.
    BeforeUpstreams,
    /// The upstream gets it.
    AfterUpstreams,
}

/// The hooks of a crate above the proxy.
pub trait Extension: Send + Sync {
    /// Checks an upstream's configuration. The error is a message for the operator.
    fn check(&self, config: &UpstreamConfig) -> Result<(), String>;

    /// The extension's database, if it has one, as a place for the tokens of OAuth authorizations (grants).
    fn grant_table(&self) -> Option<Arc<dyn GrantTable>>;

    /// If the extension serves this path, says whether it goes before an upstream with the same path.
    /// Otherwise `None`.
    fn claim(&self, path: &str) -> Option<Precedence>;

    /// Serves a request whose path the extension has claimed. `is_dedicated` says that the caller came
    /// through an upstream's own port or host name, and so must not reach other upstreams.
    fn serve(
        &self,
        context: Arc<Context>,
        upstreams: Arc<Upstreams>,
        is_dedicated: bool,
        request: Request<Body>,
    ) -> ResponseFuture<'static>;

    /// Returns a handler to take over a call, or `None` to let the proxy send it now.
    fn intercept(&self, request: &mut AdmittedRequest) -> Result<Option<Handler>, ProxyError>;

    /// A problem that makes all upstreams unhealthy.
    fn problem(&self) -> Option<ProxyError>;

    /// Updates the extension's gauges before a scrape.
    fn update_metrics(&self);

    /// Adds to the proxy's report to the cluster.
    fn complete_report(&self, upstreams: &mut [ProxyUpstream]);

    /// Receives the cluster's response to each status report of the proxy.
    fn follow_response(&self, response: ReportProxyResponse);
}
