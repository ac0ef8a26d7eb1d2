//! The ports of a running node, and their TLS.

use std::{net::TcpListener, sync::Arc};

use tokio_util::task::AbortOnDropHandle;
use tollgate_net::{
    port_labels::PortLabels,
    ports::{Audience, CLIENTS, PEERS, Port, Services, WATCHERS},
    threads::Threads,
    tls::{CertificateFile, LiveTls, PortTls, TlsMetrics, ends, material::Callers},
};

use super::ServerError;
use crate::{config::Config, metrics::Metrics};

/// Each port's TLS state, and the tasks that reload its certificates.
#[derive(Default)]
pub(super) struct PortsTls {
    pub client: Option<Arc<LiveTls>>,
    pub peer: Option<Arc<LiveTls>>,
    pub http: Option<Arc<LiveTls>>,
    pub tasks: Vec<AbortOnDropHandle<()>>,
}

impl PortsTls {
    /// Loads the certificates of each port that has TLS configured.
    pub fn start(config: &Config, metrics: &TlsMetrics) -> Result<PortsTls, ServerError> {
        let nodes = Callers::Nodes { cluster: config.cluster.clone(), node: config.id };
        let mut tls = PortsTls::default();
        // The peer port comes first, because the other ports check their renewals with its authorities.
        tls.peer = tls.start_port("peer", PEERS, &config.tls.peer, nodes, metrics)?;
        tls.client = tls.start_port("client", CLIENTS, &config.tls.client, Callers::Clients, metrics)?;
        tls.http = tls.start_port("http", WATCHERS, &config.tls.http, Callers::Clients, metrics)?;
        if let Some(file) = config.traces.as_ref().and_then(|traces| traces.authorities.as_deref()) {
            let authorities = CertificateFile::read(file);
            tls.tasks.push(metrics.certificates.follow("traces", move || ends(None, authorities.as_ref())));
        }
        Ok(tls)
    }

    /// Loads a port's certificates, and starts the task that reloads them. Returns `None` for a port without
    /// TLS.
    ///
    /// `port` names the section of the configuration in errors, and `audience` names the port in metrics.
    /// `callers` says whether clients or other nodes connect to it.
    fn start_port(
        &mut self,
        port: &'static str,
        audience: Audience,
        settings: &Option<PortTls>,
        callers: Callers,
        metrics: &TlsMetrics,
    ) -> Result<Option<Arc<LiveTls>>, ServerError> {
        let Some(settings) = settings else { return Ok(None) };
        let started = LiveTls::start(audience.name, settings.clone(), callers, self.peer.clone(), metrics);
        let (live, task) = started.map_err(|error| ServerError::Tls { port, error })?;
        self.tasks.push(task);
        Ok(Some(live))
    }
}

/// Starts serving one of the node's ports.
pub(super) fn serve(
    audience: Audience,
    listener: TcpListener,
    tls: Option<Arc<LiveTls>>,
    services: impl Services,
    threads: &Threads,
    metrics: &Metrics,
) -> Port {
    let refused_connections =
        metrics.connections_refused.get_or_create(&PortLabels { port: audience.name }).clone();
    Port::serve(audience, listener, tls, services, threads, refused_connections)
}
