//! Starts one node, runs it, and shuts it down.
//!
//! The parts start in dependency order: ports, data directory, id, replica handle, transport, replica,
//! services. They shut down in reverse order (`shutdown.rs`).

mod advertised;
mod bind;
mod discovery;
mod error;
mod port;
mod reconcile;
mod shutdown;
mod standalone;

use std::{sync::Arc, time::Duration};

use axum::extract::Request;
use prometheus_client::registry::Registry;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tollgate_net::{ports::Port, signals::Signals};
use tollgate_replica::{
    driver::{self, Beginning, NodeConfig, Running},
    handle::{ReplicaHandle, replica_handle},
    handshake::Expelled,
    members::{Member, Members, NodeId},
    storage::data_dir::{DataDir, NO_ID},
};
use tollgate_vendors::preset::{self, Loaded, PresetFile, PresetFileError, Presets};
use tonic::service::Routes;
use tracing::{info, warn};

pub use self::error::ServerError;
use tollgate_net::{
    ports::{CLIENTS, PEERS, WATCHERS, misdirected},
    threads::{ThreadPool, Threads},
    traces::{Collector, Traces},
};

use self::{bind::Ports, port::PortsTls, standalone::ConflictCheck};
use crate::{
    access::{Access, AccessRules, first_contact, lockout::warn_if_locked_out, port_exposure},
    config::{Config, Listen},
    http,
    memory_budget::MemoryBudget,
    metrics::{self, Metrics},
    monitoring,
    node::{Node, UnknownVendors},
    router::Router,
    transport::{Transport, dial::Dialer, search::ConfiguredAddresses},
    version::{VERSION, Versions},
};

/// A running node. Dropping it stops the node abruptly, like a crash.
pub struct Server {
    node: Node,
    replica: ReplicaHandle,
    addresses: Listen,
    /// How long the node keeps serving after it is asked to stop, so that load balancers can notice that it
    /// is not ready.
    drain_time: Duration,
    /// The task that runs the Raft replica.
    running: Running,
    transport: Arc<Transport>,
    /// Receives the reason if the other nodes report that this node does not belong to the cluster. The node
    /// must then stop.
    expelled: mpsc::Receiver<Expelled>,
    /// A task that probes the configured peers while this node is a single-node cluster. If a peer belongs to
    /// another cluster, the task returns that peer's address, and the node must stop.
    conflict_search: AbortOnDropHandle<Option<String>>,
    ports: ServedPorts,
    pool: ThreadPool,
}

/// The ports of a running node, and the tasks that reload their certificates.
struct ServedPorts {
    client: Port,
    peer: Port,
    _http: Port,
    _tls_tasks: Vec<AbortOnDropHandle<()>>,
}

impl Server {
    /// Starts a node. It listens when this returns, and responds to calls as soon as the cluster has a
    /// leader. A node without an id first waits until it has founded or joined a cluster.
    ///
    /// # Errors
    ///
    /// Fails if a preset is invalid, a port is in use, the data directory is unusable, or the log or a
    /// snapshot cannot be read.
    pub async fn start(config: Config) -> Result<Server, ServerError> {
        // Check the configured files and ports before touching the data directory.
        let presets = load_presets(&config)?;
        let mut ports = Ports::bind(config.listen)?;
        let addresses = ports.addresses()?;
        let mut registry = Registry::default();
        let metrics = Metrics::new(&mut registry);
        let tls = PortsTls::start(&config, &metrics.tls)?;
        let admin_token_file = config.administrator_token_file.as_deref();
        let access_rules =
            AccessRules::read(config.require_tokens, admin_token_file).map_err(ServerError::Administrator)?;
        let dialer = Dialer {
            cluster: config.cluster.clone(),
            tls: tls.peer.clone(),
            election_timeout: config.election_timeout.0,
            access: access_rules.clone(),
        };
        let collector = config.traces.clone().map(Collector::new).transpose().map_err(ServerError::Traces)?;

        // Find this node's identity. A new node waits here until it has founded or joined a cluster.
        let (mut data_dir, mut conflict_check) = standalone::open_data_dir(&config)?;
        // A node that has only run alone must not serve while its peers form another cluster, because both
        // would grant the full limits. While it waits, it uses the ports to report the reason.
        if let ConflictCheck::Needed(conflicts) = &mut conflict_check {
            ports = standalone::wait_while_conflicting(&config, conflicts, &dialer, ports, &tls, &metrics)
                .await?;
        }
        let mut this_member = advertised::member(&config, addresses, data_dir.identity()).await;
        if this_member.id == NO_ID {
            let admission;
            (admission, ports) =
                discovery::wait_for_id(&config, this_member.clone(), &dialer, ports, &tls, &metrics).await?;
            data_dir.admit(&admission)?;
            this_member.id = admission.id;
        }
        let id = this_member.id;
        let traces = match collector {
            Some(collector) => Traces::start(collector, id, &config.cluster)?,
            None => Traces::default(),
        };

        // Start the transport and the replica.
        let pool = ThreadPool::start(config.connection_threads)?;
        let threads = pool.threads();
        let versions = Versions::default();
        let (replica, inbox) = replica_handle();
        metrics::register_gauges(&mut registry, replica.clone());
        let (expelled, transport) =
            start_transport(&config, &this_member, &data_dir, &replica, &versions, dialer);
        let recorder = Box::new(tollgate_metrics::Recorder::new(metrics.replica.clone()));
        let node_config = node_config(&config, &presets, data_dir.founders()?);
        let memory = MemoryBudget::new(&metrics);
        let lag = memory.add_refusals_to(threads.watch_lag());
        let running = driver::start(node_config, data_dir, inbox, transport.clone(), recorder, lag)?;

        // In the background, compare the configuration with the recorded members, and keep looking for a
        // second cluster.
        tokio::spawn(reconcile::reconcile(config.clone(), this_member, replica.clone(), transport.dialer()));
        let conflict_search =
            standalone::spawn_conflict_search(&config, conflict_check, transport.dialer(), replica.status());

        // Build the state that the services share, and open the ports.
        let router = Router::new(id, replica.clone(), transport.clone());
        let refused = metrics.unauthenticated.clone();
        let expiry = transport.expiry();
        expiry.watch_certificates(metrics.tls.certificates.clone());
        tokio::spawn(warn_if_locked_out(access_rules.clone(), replica.status()));
        let is_informed = first_contact::ask_leader(replica.status(), router.clone());
        let access =
            Access::new(access_rules, replica.status(), is_informed, router.clone(), refused, expiry);
        let stopping = CancellationToken::new();
        let node = Node {
            cluster: config.cluster.as_str().into(),
            id,
            router,
            access: Arc::new(access),
            status: replica.status(),
            memory,
            metrics,
            versions,
            connectivity: transport.connectivity(),
            presets: Arc::new(presets),
            allowed_hosts: config.allowed_hosts.clone().into(),
            client_scheme: if tls.client.is_some() { "https" } else { "http" },
            redirect_clients: config.redirect_clients,
            traces,
            unknown_vendors: UnknownVendors::default(),
            definitions: Default::default(),
            name_suggestion_slot: Arc::new(Semaphore::new(1)),
            draining: stopping.child_token(),
            stopping,
        };
        let ports = serve_ports(ports, tls, &node, &transport, registry, threads);

        warn_about_access(&config, addresses);
        log_serving(&config, id, addresses);
        Ok(Server {
            node,
            replica,
            addresses,
            drain_time: config.drain.0,
            running,
            transport,
            expelled,
            conflict_search: AbortOnDropHandle::new(conflict_search),
            ports,
            pool,
        })
    }

    /// The addresses that the node listens on.
    pub fn addresses(&self) -> Listen {
        self.addresses
    }

    /// The state that the node's services share.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The threads that serve client connections.
    pub fn threads(&self) -> &Threads {
        self.pool.threads()
    }
}

/// Starts the network between the nodes. The receiver gets the reason if the other nodes expel this node.
fn start_transport(
    config: &Config,
    this_member: &Member,
    data_dir: &DataDir,
    replica: &ReplicaHandle,
    versions: &Versions,
    dialer: Dialer,
) -> (mpsc::Receiver<Expelled>, Arc<Transport>) {
    let (expel, expelled) = mpsc::channel(1);
    let own_address = own_peer_address(config, this_member);
    let identity = data_dir.identity().clone();
    let transport =
        Transport::start(identity, &own_address, replica.clone(), versions.clone(), dialer, expel);
    transport.search_at(ConfiguredAddresses {
        peers: config.peers.iter().filter(|peer| **peer != own_address).cloned().collect(),
        by_id: config.members.iter().map(|member| (member.id, member.peer_address.clone())).collect(),
    });
    (expelled, transport)
}

/// Starts serving the three bound ports.
fn serve_ports(
    ports: Ports,
    tls: PortsTls,
    node: &Node,
    transport: &Transport,
    registry: Registry,
    threads: &Threads,
) -> ServedPorts {
    let metrics = &node.metrics;
    let client_port =
        port::serve(CLIENTS, ports.client, tls.client, http::services(node.clone()), threads, metrics);
    let peer_routes = peer_routes(transport, threads);
    // Serve the peer port on the replica's own thread, so that client traffic on the other threads cannot
    // delay Raft messages.
    let peer_port = port::serve(PEERS, ports.peer, tls.peer, peer_routes, &Threads::current(), metrics);
    // `WATCHERS` are the callers of the HTTP port: metrics scrapers and health probes.
    let mut http_routes = monitoring::routes(node.clone(), Arc::new(registry));
    if ports.http.local_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback()) {
        http_routes = monitoring::refusing_web_pages(http_routes, node.clone());
    }
    let http_port = port::serve(WATCHERS, ports.http, tls.http, Routes::from(http_routes), threads, metrics);

    ServedPorts { client: client_port, peer: peer_port, _http: http_port, _tls_tasks: tls.tasks }
}

/// Warns if the configuration leaves a port unprotected.
fn warn_about_access(config: &Config, addresses: Listen) {
    for warning in port_exposure::open_ports(config, addresses) {
        warn!("{warning}");
    }
}

/// This node's peer address. An address in the configured member list takes precedence over the advertised
/// address.
fn own_peer_address(config: &Config, this_member: &Member) -> String {
    let configured = config.members.iter().find(|member| member.id == this_member.id);
    configured.unwrap_or(this_member).peer_address.clone()
}

/// The routes of the peer port: the service for other nodes, and a hint for any other caller.
fn peer_routes(transport: &Transport, threads: &Threads) -> Routes {
    let wrong_port = async |request: Request| misdirected("this port is for the other nodes", &request);
    let router = Routes::new(transport.service(threads.clone())).into_axum_router();
    Routes::from(router.fallback(wrong_port))
}

fn log_serving(config: &Config, id: NodeId, addresses: Listen) {
    info!(
        node = id,
        cluster = config.cluster,
        version = VERSION,
        client = %addresses.client,
        peer = %addresses.peer,
        http = %addresses.http,
        data_dir = %config.data_dir.display(),
        connection_threads = config.connection_threads,
        "serving"
    );
}

/// Loads the built-in and the configured presets, and logs which files are used.
fn load_presets(config: &Config) -> Result<Presets, PresetFileError> {
    let Loaded { presets, files } = preset::load(&config.presets)?;
    // Call this only for its side effect: it parses all presets now, so that no request has to wait for the
    // parsing.
    presets.unusual_headers();
    for PresetFile { path, vendor, replaces_embedded } in files {
        let suffix = if replaces_embedded { ", replacing the built-in preset" } else { "" };
        info!(file = %path.display(), vendor, "a preset is read from a file{suffix}");
    }
    Ok(presets)
}

/// Builds the replica's configuration. `founders` are the cluster's initial members, as stored in the data
/// directory. They are used only if the configuration lists no members.
fn node_config(config: &Config, presets: &Presets, founders: Option<Members>) -> NodeConfig {
    // A node that knows the initial members founds the cluster with them. Any other node joins an existing
    // cluster.
    let beginning = if config.members.is_empty() {
        founders.map_or(Beginning::Join, Beginning::Found)
    } else {
        let by_id = config.members.iter().map(|member: &Member| (member.id, member.clone())).collect();
        Beginning::Found(Members { by_id, ..Members::default() })
    };
    NodeConfig {
        beginning,
        election_timeout: config.election_timeout.0,
        snapshot_log_bytes: config.snapshot_log.0,
        disk_reserve_bytes: config.disk_reserve.0,
        requires_tokens: config.require_tokens,
        default_labels: presets.default_labels(),
    }
}

/// Starts a node and serves until the process receives SIGTERM or SIGINT.
///
/// # Errors
///
/// As [`Server::start`] and [`Server::run`].
pub async fn serve(config: Config) -> Result<(), ServerError> {
    let signals = Signals::listen(|| {
        info!(
            "SIGHUP is ignored: certificates and credentials reload by themselves, and other settings need a restart"
        );
    })?;
    loop {
        let server = tokio::select! {
            biased;
            () = signals.first.cancelled() => return Ok(()),
            started = Server::start(config.clone()) => started?,
        };
        let stop = signals.first.cancelled();
        let skip_drain = signals.second.cancelled();
        match server.run_until(stop, skip_drain).await {
            // Restart the node instead of exiting. `Server::start` then waits until the other cluster is
            // gone.
            Err(error @ ServerError::SecondCluster(_)) => warn!("{error}, so this node has stopped serving"),
            ended => return ended,
        }
    }
}
