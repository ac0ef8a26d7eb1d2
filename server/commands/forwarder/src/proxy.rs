//! The connections to the Tollgate proxy.
//!
//! A call normally has an HTTP/1.1 connection of its own. If open files are scarce, further calls share an
//! HTTP/2 connection.

use std::{sync::OnceLock, time::Duration};

use http::{HeaderMap, Request, Response, header::UPGRADE};
use hyper::body::{Body as _, Incoming};
use hyper_util::client::legacy::Error;
use tokio::{
    sync::{OnceCell, Semaphore},
    time::timeout,
};
use tollgate_net::http_client::{Body, HttpClient};
use tollgate_vendors::route::Origin;

/// The proxy leaves a larger body unread while its call waits, which would block the other calls of a shared
/// connection.
const SHARED_BODY_BYTES_MAX: u64 = 1 << 30;

/// The proxy accepts only 16 KiB of headers with HTTP/2, including an overhead for each header.
const SHARED_HEAD_BYTES_MAX: usize = 12 << 10;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client of the Tollgate proxy. It ignores `HTTPS_PROXY`.
pub struct TollgateProxy {
    pub(super) url: Origin,
    /// The `Tollgate-*` headers of all calls.
    pub(super) headers: HeaderMap,
    http1: HttpClient,
    /// Counts the file descriptors that are left for HTTP/1.1 connections. Unset if there is no limit.
    spare_files: OnceLock<Semaphore>,
    /// Holds `None` if HTTP/2 does not work, as behind some load balancers.
    http2: OnceCell<Option<HttpClient>>,
}

impl TollgateProxy {
    /// A client that adds `headers` to all calls.
    pub fn new(url: Origin, http1: HttpClient, headers: HeaderMap) -> TollgateProxy {
        TollgateProxy { url, headers, http1, spare_files: OnceLock::new(), http2: OnceCell::new() }
    }

    /// Sets how many calls may wait on their own HTTP/1.1 connections before further calls share an HTTP/2
    /// connection.
    pub(super) fn multiplex_beyond(&self, connections: u64) {
        let permits = connections.min(Semaphore::MAX_PERMITS as u64) as usize;
        self.spare_files.get_or_init(|| Semaphore::new(permits));
    }

    pub(super) async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, Error> {
        // The reservation is held until the response begins.
        let file_reservation = self.spare_files.get().map(Semaphore::try_acquire);
        let is_out_of_files = matches!(file_reservation, Some(Err(_)));
        if is_out_of_files
            && can_share_connection(&request)
            && let Some(http2) = self.http2.get_or_try_init(|| self.probe_http2()).await?
        {
            return http2.request(request).await;
        }
        self.http1.request(request).await
    }

    /// Tries HTTP/2 with a request that reaches no vendor. Returns `None` if HTTP/2 does not work. Fails if
    /// the proxy is down, so that a later call tries again.
    async fn probe_http2(&self) -> Result<Option<HttpClient>, Error> {
        let http2 = self.http1.with_http2();
        let Ok(mut request) = Request::get(format!("{}/_upstreams/", self.url)).body(Body::default()) else {
            return Ok(None);
        };
        *request.headers_mut() = self.headers.clone();
        match timeout(PROBE_TIMEOUT, http2.request(request)).await {
            Ok(Ok(_)) => Ok(Some(http2)),
            Ok(Err(error)) if error.is_connect() => Err(error),
            _ => Ok(None),
        }
    }
}

fn can_share_connection(request: &Request<Body>) -> bool {
    let mut head_bytes = request.uri().to_string().len();
    for (name, value) in request.headers() {
        head_bytes += name.as_str().len() + value.len();
    }
    request.body().size_hint().lower() <= SHARED_BODY_BYTES_MAX
        && head_bytes <= SHARED_HEAD_BYTES_MAX
        && !request.headers().contains_key(UPGRADE)
}
