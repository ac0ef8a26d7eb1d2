//! Hosts the proxy: reads its flags, opens its ports and its store, reloads its configuration, and shuts it
//! down.

mod callers;
mod certificates;
mod closed_cluster;
mod flags;
mod open_ports;
mod reload;
mod services;
mod settings;
mod store;
mod store_move;
mod traces;
mod web_pages;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use futures_util::future::OptionFuture;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use tokio::time::{sleep, timeout};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use tollgate_client::Client;
use tollgate_deferred::{DeferralExtension, Deferred};
use tollgate_proxy::{ListenPort, Proxy, UpstreamConfig};
use tollgate_vendors::preset::Presets;
use tonic::service::Routes;
use tracing::{info, warn};

use self::{
    callers::{CallerPorts, bind},
    services::Calls,
};
pub use self::{
    certificates::ClusterCertificates,
    flags::{Flags, TlsFlags},
    reload::{DefineResources, Loading, in_file},
    store::StoreFlags,
    store_move::{MovedStore, StoreMove},
};
use tollgate_net::{
    ports::{CALLERS, Port, WATCHERS as MONITORING},
    threads::{self, ThreadPool},
    tls::{LiveTls, PortTls, TlsMetrics, material::Callers},
    traces::{Collector, Traces},
};

/// The port on which the proxy accepts calls by default.
pub const DEFAULT_PORT: u16 = 7680;

/// How long the proxy by default keeps serving after SIGTERM, while it reports that it is not ready. It
/// applies if the proxy does not listen on loopback, and so may be behind a load balancer.
const DEFAULT_DRAIN: Duration = Duration::from_secs(5);

/// At shutdown, how long calls may keep waiting for a permit after the proxy has stopped accepting new calls.
const WAITS_END_AFTER: Duration = Duration::from_secs(5);

/// The most ready tasks that a thread runs between two polls for I/O. The permit requests and releases of
/// such a round share messages and log entries, so long rounds make a busy proxy and its cluster more
/// efficient. A round ends early if no task is ready.
const TASKS_PER_ROUND: u32 = 1_024;

/// The configuration with which a command, such as `tollgate proxy` or `tollgate up`, starts a proxy.
pub struct Setup {
    /// The proxy's flags.
    pub flags: Flags,
    /// The TLS settings of its ports.
    pub tls: TlsFlags,
    /// The certificates of its client, of whose end it warns.
    pub cluster_certificates: ClusterCertificates,
    /// The upstreams from the command line.
    pub upstreams: Vec<UpstreamConfig>,
    /// Set if the proxy defines its upstreams' resources in the cluster.
    pub resources: Option<Box<dyn DefineResources>>,
    /// The built-in presets and the user's.
    pub presets: Presets,
}

/// Where callers find an upstream.
pub struct BaseUrls {
    /// The upstream's resource.
    pub resource: String,
    /// The vendor's address.
    pub origin: String,
    /// The URL on the main port, followed by those of the upstream's own host name and port.
    pub urls: Vec<String>,
}

/// A running proxy. Dropping it aborts its calls.
pub struct ProxyServer {
    /// The address on which the proxy accepts calls.
    pub address: SocketAddr,
    /// The address for metrics and health checks.
    pub http_address: SocketAddr,
    setup: Setup,
    /// The text of the configuration file that is in use.
    config_text: String,
    /// 1 unless the last reload has failed.
    is_config_current: Gauge,
    proxy: Arc<Proxy>,
    /// `None` if the proxy has no store.
    deferred: Option<Arc<Deferred>>,
    client: Client,
    /// Cancelled when the shutdown begins, which makes `/readyz` fail.
    draining: CancellationToken,
    /// Cancelled if the cluster answers only after the start, and then requires tokens.
    found_closed: CancellationToken,
    callers: CallerPorts,
    /// The port for metrics and health checks.
    monitoring_port: Option<Port>,
    tasks: Vec<AbortOnDropHandle<()>>,
    _threads: ThreadPool,
}

/// The routes and the certificate of the port for metrics and health checks, before that port is served.
struct MonitoringService {
    routes: axum::Router,
    tls: Option<Arc<LiveTls>>,
}

impl Setup {
    fn listen(&self) -> SocketAddr {
        self.flags.listen.unwrap_or((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into())
    }

    /// Where to serve metrics: by default two ports above `main_address`. If the system chooses the main port
    /// (0), it chooses this port too.
    fn listen_http(&self, main_address: SocketAddr) -> SocketAddr {
        let default_port = if self.listen().port() == 0 { 0 } else { main_address.port().saturating_add(2) };
        self.flags.listen_http.unwrap_or((main_address.ip(), default_port).into())
    }
}

/// Waits for the cluster, and warns if it gives a token to anyone who asks.
async fn warn_if_nodes_are_open(proxy: Arc<Proxy>) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(3_600);
    if proxy.context.access.check_without_token(deadline).await.is_ok_and(|check| check.is_node_open) {
        warn!(
            "anyone who reaches a node can create a token for this proxy; start the nodes with --require-tokens"
        );
    }
}

impl ProxyServer {
    /// Binds the ports, loads the configuration and starts serving. The error is a message for the operator.
    pub async fn start(setup: Setup, client: Client) -> Result<ProxyServer, String> {
        setup.ensure_port_is_protected(setup.listen())?;
        let config_text = setup.read_file()?;
        let (main_listener, address) = bind("--listen", setup.listen())?;
        let (monitoring_listener, http_address) = bind("--listen-http", setup.listen_http(address))?;
        let is_undecided = closed_cluster::check_at_start(&setup, &client).await?;
        let (mut server, monitoring) = ProxyServer::build(setup, client, address, http_address).await?;

        server.keep_asking_if_cluster_is_closed(is_undecided);
        if server.requires_tokens() {
            server
                .tasks
                .push(AbortOnDropHandle::new(tokio::spawn(warn_if_nodes_are_open(server.proxy.clone()))));
        }

        // Read the upstreams and tenants before the first call is accepted.
        server.load(config_text).await?;
        if let Some(deferred) = &server.deferred {
            deferred.load_and_verify_tenants(&server.proxy.context).await;
        }

        server.callers.serve(ListenPort::Shared, main_listener);
        server.serve_monitoring(monitoring, monitoring_listener);
        server.spawn_background_tasks();
        server.watch_outgoing_certificates();
        server.warn_if_open_to_anyone();
        Ok(server)
    }

    /// Opens the store, loads the certificates and starts the threads. The server has no upstreams and serves
    /// no port yet.
    async fn build(
        setup: Setup,
        client: Client,
        address: SocketAddr,
        http_address: SocketAddr,
    ) -> Result<(ProxyServer, MonitoringService), String> {
        let flags = &setup.flags;
        let mut registry = Registry::default();
        let name = format!("{}:{}", host_name(address), address.port());
        let settings = flags.settings(&name, address.port(), setup.tls.tls.is_some())?;
        let store = flags.store.open(&name).await?;
        let deferred =
            store.map(|(store, callbacks)| Arc::new(Deferred::new(store, callbacks, &mut registry)));
        let extension = Arc::new(DeferralExtension(deferred.clone()));
        let proxy = Arc::new(Proxy::new(settings, client.clone(), &setup.presets, extension, &mut registry));
        let HostMetrics { refused, tls_metrics, is_config_current } = register_metrics(&mut registry, &proxy);

        let mut tasks = Vec::new();
        let tls = start_tls("--tls", CALLERS.name, setup.tls.tls.clone(), &tls_metrics, &mut tasks)?;
        let tls_http =
            start_tls("--tls-http", MONITORING.name, setup.tls.tls_http.clone(), &tls_metrics, &mut tasks)?;
        let traces = start_traces(flags, &name)?;

        let pool = ThreadPool::with_tasks_per_round(threads::default_count(), TASKS_PER_ROUND)
            .map_err(|error| error.to_string())?;
        let draining = CancellationToken::new();
        let calls = Arc::new(Calls::new(proxy.clone(), flags, traces));
        let mut routes =
            services::monitoring(proxy.clone(), registry, flags.requires_tokens(), draining.clone());
        if http_address.ip().to_canonical().is_loopback() {
            routes = services::refusing_unknown_hosts(routes, calls.clone());
        }
        let server = ProxyServer {
            callers: CallerPorts {
                calls,
                tls,
                threads: pool.threads().clone(),
                refused,
                close_within: WAITS_END_AFTER + flags.vendor_timeout.0,
                open: BTreeMap::new(),
                closing: TaskTracker::new(),
            },
            monitoring_port: None,
            config_text: String::new(),
            proxy,
            deferred,
            address,
            http_address,
            setup,
            is_config_current,
            client,
            draining,
            found_closed: CancellationToken::new(),
            tasks,
            _threads: pool,
        };
        Ok((server, MonitoringService { routes, tls: tls_http }))
    }

    /// Serves metrics and health checks, on the same threads as the calls.
    fn serve_monitoring(&mut self, service: MonitoringService, listener: TcpListener) {
        let routes = Routes::from(service.routes);
        let refused = self.callers.refused.clone();
        let port = Port::serve(MONITORING, listener, service.tls, routes, &self.callers.threads, refused);
        self.monitoring_port = Some(port);
    }

    fn warn_if_open_to_anyone(&self) {
        let address = self.address;
        if !address.ip().is_loopback() && !self.requires_tokens() {
            warn!("anyone who reaches {address} can use up your limits; see --require-tokens");
        }
    }

    fn spawn_background_tasks(&mut self) {
        let proxy = self.proxy.clone();
        if let Some(deferred) = self.deferred.clone() {
            self.tasks
                .push(AbortOnDropHandle::new(tokio::spawn(deferred.run_background_work(proxy.clone()))));
        }
        self.tasks.push(AbortOnDropHandle::new(tokio::spawn(async move { proxy.maintain().await })));
    }

    /// The proxy's URL, for callers that reach its main port at `address`.
    pub fn url(&self, address: SocketAddr) -> String {
        format!("{}://{address}", self.scheme())
    }

    fn scheme(&self) -> &'static str {
        if self.setup.tls.tls.is_some() { "https" } else { "http" }
    }

    /// The URLs of each upstream, for callers that reach the main port at `address`.
    pub fn base_urls(&self, address: SocketAddr) -> Vec<BaseUrls> {
        let upstreams = self.proxy.upstreams();
        let all = upstreams.base_urls(self.scheme(), address);
        all.map(|(resource, origin, urls)| BaseUrls {
            resource: resource.to_owned(),
            origin: origin.to_string(),
            urls,
        })
        .collect()
    }

    /// Whether callers must present a token.
    pub fn requires_tokens(&self) -> bool {
        self.setup.flags.requires_tokens()
    }

    /// Shuts down gracefully: keeps serving for the `drain` period while it reports that it is not ready,
    /// closes the ports, and waits for the calls and OAuth refreshes in flight.
    pub async fn shut_down(mut self) {
        let default = if self.address.ip().is_loopback() { Duration::ZERO } else { DEFAULT_DRAIN };
        let drain = self.setup.flags.drain.map_or(default, |drain| drain.0);
        info!(?drain, "shutting down");
        self.draining.cancel();
        // Signing off keeps the cluster from taking this shutdown for a crash.
        tokio::join!(sleep(drain), self.proxy.sign_off());

        // Let the calls in flight finish. Calls that still wait for a permit are refused after
        // `WAITS_END_AFTER`. The shutdown continues even if the deferred calls time out.
        let proxy = self.proxy.clone();
        let _end_waits_task = AbortOnDropHandle::new(tokio::spawn(async move {
            sleep(WAITS_END_AFTER).await;
            proxy.end_waits();
        }));
        let deferred_stopped = timeout(
            self.callers.close_within,
            OptionFuture::from(self.deferred.as_deref().map(Deferred::stop)),
        );
        let _ = tokio::join!(self.callers.close(), deferred_stopped);

        // Finish the OAuth refreshes before leaving the store, because they save their new tokens there.
        self.proxy.finish_refreshes().await;
        if let Some(deferred) = &self.deferred {
            // Let other proxies take over the deferred calls at once.
            let _ = timeout(WAITS_END_AFTER, deferred.leave(&self.proxy)).await;
        }
    }
}

/// Loads a port's certificate if the port has TLS, and adds the task that reloads the certificate to `tasks`.
fn start_tls(
    flag: &str,
    port: &'static str,
    settings: Option<PortTls>,
    metrics: &TlsMetrics,
    tasks: &mut Vec<AbortOnDropHandle<()>>,
) -> Result<Option<Arc<LiveTls>>, String> {
    let Some(settings) = settings else { return Ok(None) };
    let (tls, task) = LiveTls::start(port, settings, Callers::Clients, None, metrics)
        .map_err(|error| format!("{flag}: {error}"))?;
    tasks.push(task);
    Ok(Some(tls))
}

/// Starts exporting traces, if the flags name a collector.
fn start_traces(flags: &Flags, proxy_name: &str) -> Result<Traces, String> {
    let Some(settings) = flags.traces()? else { return Ok(Traces::default()) };
    let collector = Collector::new(settings).map_err(|problem| format!("traces: {problem}"))?;
    Traces::of_proxy(collector, proxy_name).map_err(|error| error.to_string())
}

struct HostMetrics {
    /// The connections that were closed because of a connection limit.
    refused: Counter,
    tls_metrics: TlsMetrics,
    is_config_current: Gauge,
}

fn register_metrics(registry: &mut Registry, proxy: &Proxy) -> HostMetrics {
    let refused = Counter::default();
    let tls = TlsMetrics { certificates: proxy.certificates.clone(), ..TlsMetrics::default() };
    let is_config_current = Gauge::default();
    registry.register(
        "tollgate_proxy_connections_refused",
        "Connections to the proxy that were closed because a connection limit was reached",
        refused.clone(),
    );
    registry.register(
        "tollgate_proxy_certificate_ends_at_seconds",
        "Expiry time of the TLS certificate of a port or an outgoing connection, as a Unix timestamp",
        tls.certificates.certificate_ends.clone(),
    );
    registry.register(
        "tollgate_proxy_authority_ends_at_seconds",
        "Expiry time of the certificate authority that a port or an outgoing connection trusts, as a Unix timestamp",
        tls.certificates.authority_ends.clone(),
    );
    registry.register(
        "tollgate_proxy_log_lines_dropped",
        "Log lines that were dropped because standard error was stalled or full",
        tollgate_net::logging::dropped_lines(),
    );
    is_config_current.set(1);
    registry.register(
        "tollgate_proxy_config_last_reload_successful",
        "0 if the proxy could not reload its configuration file and still uses the previous version, otherwise 1",
        is_config_current.clone(),
    );
    HostMetrics { refused, tls_metrics: tls, is_config_current }
}

/// Returns the proxy's host name for `tollgate top` and for traces.
fn host_name(address: SocketAddr) -> String {
    // Every host has 0.0.0.0 and 127.0.0.1, so these do not tell proxies apart.
    let is_ambiguous = address.ip().is_unspecified() || address.ip().is_loopback();
    match whoami::hostname() {
        Ok(name) if is_ambiguous => name,
        _ => address.ip().to_string(),
    }
}
