//! The forward proxy of `tollgate run`. It serves one program on loopback.
//!
//! ```text
//! program ──CONNECT api.vendor.com──▶ forwarder ──base URL──▶ Tollgate proxy ──▶ vendor
//!         ──CONNECT other host──────▶ forwarder ─────────────untouched─────────▶ other host
//! ```
//!
//! The forwarder decrypts the calls to vendors, and sends them to the Tollgate proxy as ordinary requests. So
//! that proxy, which many programs share, needs no certificate authority, and never connects to a host that a
//! caller has chosen.

mod access_control;
mod calls;
mod environment;
mod error;
mod hosts;
mod java;
mod open_files;
mod other_hosts;
mod owners;
mod proxy;
mod report;
mod trust;
mod vendors;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    process::Command,
    sync::Arc,
    time::Duration,
};

use http::{Method, Request, Response, StatusCode};
use hyper::{
    body::Incoming,
    rt::{Read, Write},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tollgate_net::root_cause;
use tollgate_proxy::{Body, ProxyError};
use tollgate_vendors::route::Origin;

use self::{access_control::AccessControl, other_hosts::OtherHosts, report::Report, trust::Trust};
pub use self::{
    error::StartError,
    hosts::{Hosts, Upstream},
    proxy::TollgateProxy,
};

/// After this time, the forwarder warns about resources that have had no calls. The final summary would be
/// too late for a program that runs for weeks.
const FIRST_CALL_WITHIN: Duration = Duration::from_secs(300);

/// How long the processes that a program leaves behind are served.
pub const LINGER_TIME: Duration = Duration::from_secs(30);

/// How long the forwarder waits for open connections after the program has ended.
///
/// On Linux, it only needs a moment to see how they close, for its warnings. Other systems cannot track the
/// processes that the program has left behind, so an open connection may belong to one of them, and gets the
/// whole `LINGER_TIME`.
const CLOSING_TIME: Duration =
    if cfg!(target_os = "linux") { Duration::from_millis(250) } else { LINGER_TIME };

/// A program may open all its connections at once. The system lowers this number to its own maximum.
const BACKLOG: u32 = 4096;

/// The pause after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts a program's connections.
pub struct Forwarder {
    /// Keeps the machine's other users out.
    access_control: AccessControl,
    /// The vendors' hosts.
    hosts: Hosts,
    /// Issues certificates for those hosts.
    trust: Trust,
    proxy: TollgateProxy,
    other_hosts: OtherHosts,
    report: Report,
    connections: TaskTracker,
    shutdown: CancellationToken,
}

impl Forwarder {
    /// Opens a port, and accepts connections in the background.
    pub async fn start(hosts: Hosts, proxy: TollgateProxy) -> Result<Arc<Forwarder>, StartError> {
        let listener = listen().map_err(StartError::Listen)?;
        let access_control = AccessControl::new(&listener).await.map_err(StartError::Listen)?;
        let trust = Trust::new(&hosts)?;
        let other_hosts = OtherHosts::new(&trust)?;
        let report = Report::new(&hosts);
        for warning in &trust.warnings {
            report.warn_once(warning.clone());
        }
        let forwarder = Arc::new(Forwarder {
            access_control,
            hosts,
            trust,
            proxy,
            other_hosts,
            report,
            connections: TaskTracker::new(),
            shutdown: CancellationToken::new(),
        });
        tokio::spawn(forwarder.clone().accept(listener));
        Ok(forwarder)
    }

    /// Sets the environment that leads a program to the forwarder.
    pub fn configure(&self, program: &mut Command) {
        program.envs(environment::variables(&self.access_control, &self.hosts, &self.trust));
        program.envs(environment::git_variables(&self.hosts, &self.trust));
        // With this variable, curl 7 ignores SSL_CERT_FILE. That file includes the directory's certificates.
        program.env_remove("SSL_CERT_DIR");
    }

    /// Prints a warning on standard error, unless it has been printed before.
    pub fn warn(&self, warning: String) {
        self.report.warn_once(warning);
    }

    /// Serves the program until `end`, and then prints a summary of its calls. The program must have started
    /// already, or it would inherit the forwarder's limit of open files.
    pub async fn serve<T>(&self, end: impl Future<Output = T>) -> T {
        // Each HTTP/1.1 connection to the proxy takes a file, so calls beyond the spare files must share an
        // HTTP/2 connection.
        if let Some(spare_files) = open_files::raise_limit() {
            self.proxy.multiplex_beyond(spare_files);
        }
        let mut end = std::pin::pin!(end);
        let result = match timeout(FIRST_CALL_WITHIN, &mut end).await {
            Ok(result) => result,
            Err(_) => {
                self.report.print_missing_calls();
                end.await
            }
        };
        self.close_connections().await;
        self.report.print_summary();
        self.trust.remove_files();
        result
    }

    /// Gives the open connections `CLOSING_TIME` to end, and then cancels them.
    async fn close_connections(&self) {
        self.connections.close();
        let _ = timeout(CLOSING_TIME, self.connections.wait()).await;
        // Cancel the calls that are still open, and wait until they are dropped, so that the summary counts
        // them.
        self.report.begin_shutdown();
        self.shutdown.cancel();
        self.connections.wait().await;
    }

    fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.connections.spawn(self.shutdown.clone().run_until_cancelled_owned(connection));
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => self.spawn(self.clone().serve_connection(stream, peer)),
                Err(error) => {
                    self.report.warn_once(format!(
                        "cannot accept a connection: {error}{}",
                        open_files::hint(&error)
                    ));
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        let _ = stream.set_nodelay(true);
        let is_own_user = self.access_control.is_own_user(peer);
        let failed_stream =
            serve_http(TokioIo::new(stream), |request| self.clone().forward(request, is_own_user)).await;
        // If forwarding has failed, reset the connection by closing it with a linger time of zero. That
        // resembles a refused connection, whereas an HTTP error would seem to come from the host.
        if let Some(stream) = failed_stream {
            let _ = SockRef::from(stream.inner()).set_linger(Some(Duration::ZERO));
        }
    }

    /// Serves CONNECT, and requests with a whole URL. Old versions of axios send a whole URL even for HTTPS.
    async fn forward(
        self: Arc<Self>,
        request: Request<Incoming>,
        is_own_user: bool,
    ) -> io::Result<Response<Body>> {
        if !is_own_user && !self.access_control.has_password(request.headers()) {
            return Ok(self.access_control.refusal(&self.report));
        }
        let Some(target) = target_of(&request) else {
            return Ok(bad_request(
                "this port is the HTTPS_PROXY of `tollgate run`: send CONNECT, or a request with a whole URL",
            ));
        };
        // `hosts` knows a scheme only for the vendors' hosts.
        let Some(scheme) = self.hosts.scheme_of(&target).cloned() else {
            return self.pass_through(&target, request).await;
        };
        if request.method() == Method::CONNECT {
            self.spawn(self.clone().serve_tunnel(request, target, scheme));
            // An empty 200 response opens the tunnel.
            return Ok(Response::default());
        }
        Ok(self.call_vendor(&target, request).await)
    }

    /// Forwards a request to a host that is not a vendor's, without rate limiting.
    async fn pass_through(&self, target: &Origin, request: Request<Incoming>) -> io::Result<Response<Body>> {
        self.report.record_pass_through(target, self.hosts.resembles_vendor(target));
        let result = self.other_hosts.pass(target, request).await;
        if let Err(error) = &result {
            self.report.warn_of_failed_host(target, &root_cause(&**error));
        }
        result.map_err(io::Error::other)
    }
}

fn listen() -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    socket.listen(BACKLOG)
}

/// The origin that a request is for. CONNECT names no scheme, and counts as HTTPS.
fn target_of(request: &Request<Incoming>) -> Option<Origin> {
    let uri = request.uri();
    let scheme = match uri.scheme_str() {
        None | Some("wss") => "https",
        Some("ws") => "http",
        Some(scheme) => scheme,
    };
    let host = uri.host()?.trim_end_matches('.');
    let origin = match uri.port_u16() {
        Some(port) => format!("{scheme}://{host}:{port}"),
        None => format!("{scheme}://{host}"),
    };
    origin.parse().ok()
}

/// Serves the requests of a connection. Returns the stream if `respond` has failed.
async fn serve_http<S, F>(stream: S, respond: impl Fn(Request<Incoming>) -> F) -> Option<S>
where
    S: Read + Write + Unpin + Send + 'static,
    F: Future<Output = io::Result<Response<Body>>>,
{
    let mut builder = http1::Builder::new();
    builder.preserve_header_case(true).auto_date_header(false);
    let mut connection = builder.serve_connection(stream, service_fn(respond)).with_upgrades();
    match (&mut connection).await {
        // To hyper, the "user" is our own code.
        Err(error) if error.is_user() => Some(connection.into_parts()?.io),
        // The program sees a broken connection itself.
        _ => None,
    }
}

fn bad_request(message: &str) -> Response<Body> {
    ProxyError::response(StatusCode::BAD_REQUEST, "INVALID_REQUEST", message)
}
