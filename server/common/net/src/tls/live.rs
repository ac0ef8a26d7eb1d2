//! Reloads a port's TLS files while the port is served. The files are read every few seconds. Changes apply
//! to new connections, and invalid changes are ignored.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family},
};
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use tollgate_runtime::clock;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};
use tracing::{info, warn};

use super::{
    expiry::CertificateWatch,
    material::{Callers, Files, Material, TlsError},
    settings::PortTls,
};
use crate::port_labels::PortLabels;

/// How often the files are read. They are small, and comparing their contents is more reliable than comparing
/// modification times.
const READ_EVERY: Duration = Duration::from_secs(5);

/// Labels of the certificate reload counter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ReloadLabels {
    /// The name of the port.
    pub port: &'static str,
    /// The result of the reload: `ok` or `failed`.
    pub result: &'static str,
}

/// Metrics of certificates and TLS handshakes.
#[derive(Clone, Debug, Default)]
pub struct TlsMetrics {
    /// When the certificates end.
    pub certificates: CertificateWatch,
    /// Attempts to reload changed TLS files, by port and result.
    pub reloads: Family<ReloadLabels, Counter>,
    /// Failed TLS handshakes, by port.
    pub handshakes_failed: Family<PortLabels, Counter>,
}

/// Why a port keeps its configuration although its files have changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReloadError {
    /// A restart would fail with these files.
    #[error(transparent)]
    Unusable(#[from] TlsError),
    /// A restart would load these files, but callers would refuse their certificate.
    #[error(transparent)]
    Refused(TlsError),
}

/// A port's reloadable TLS configuration. Each new connection uses the configuration that is current when it
/// starts.
pub struct LiveTls {
    port: &'static str,
    settings: PortTls,
    callers: Callers,
    /// The peer port of the same node. Clients usually trust the same authorities.
    peer_port: Option<Arc<LiveTls>>,
    metrics: TlsMetrics,
    current: Mutex<Arc<Material>>,
}

impl LiveTls {
    /// Loads the TLS files, and starts a task that reloads them until the returned handle is dropped. A
    /// certificate that the authorities of `peer_port` verify is only replaced by another that they verify.
    ///
    /// # Errors
    ///
    /// Fails if the files are unreadable or invalid.
    pub fn start(
        port: &'static str,
        settings: PortTls,
        callers: Callers,
        peer_port: Option<Arc<LiveTls>>,
        metrics: &TlsMetrics,
    ) -> Result<(Arc<LiveTls>, AbortOnDropHandle<()>), TlsError> {
        let material = Material::new(&settings, &callers, Files::read(&settings)?)?;
        let current = Mutex::new(Arc::new(material));
        let live =
            Arc::new(LiveTls { port, settings, callers, peer_port, metrics: metrics.clone(), current });
        let task = AbortOnDropHandle::new(tokio::spawn(live.clone().reload_periodically()));
        Ok((live, task))
    }

    /// Returns the TLS configuration that is currently in use.
    pub fn current(&self) -> Arc<Material> {
        self.current.lock().clone()
    }

    /// Whether connections in plain text are accepted, too.
    pub fn accepts_plaintext(&self) -> bool {
        self.settings.plaintext
    }

    /// Returns the TLS configuration for connecting to the node with this certificate name. It presents this
    /// node's own certificate.
    pub fn client_config(&self, name: &str) -> ClientTlsConfig {
        let Files { certificate, key, authorities } = &self.current().files;
        ClientTlsConfig::new()
            .domain_name(name)
            .identity(Identity::from_pem(certificate, key))
            .ca_certificates(authorities.iter().map(Certificate::from_pem))
    }

    /// Counts a failed handshake in the metrics.
    pub(super) fn count_failure(&self) {
        self.metrics.handshakes_failed.get_or_create(&PortLabels { port: self.port }).inc();
    }

    /// Periodically reloads the files if they have changed, and checks the certificate's expiry. Never
    /// returns.
    async fn reload_periodically(self: Arc<Self>) {
        let mut last_error = None;
        loop {
            self.metrics.certificates.check(self.port, &self.current().ends);
            sleep(READ_EVERY).await;
            let live = self.clone();
            let Ok(read) = spawn_blocking(move || live.read_again()).await else { continue };
            self.metrics.certificates.record_reload(self.port, matches!(read, Err(ReloadError::Refused(_))));
            match read {
                // The files are unchanged.
                Ok(None) => last_error = None,
                Ok(Some(material)) => {
                    *self.current.lock() = Arc::new(material);
                    last_error = None;
                    self.count_reload("ok");
                    info!(port = self.port, "reloaded the changed certificate, key or authorities");
                }
                // This error has been logged already.
                Err(error) if last_error.as_ref() == Some(&error) => {}
                // Keep retrying. Files are replaced one at a time, so they may briefly not match.
                Err(error) => {
                    self.count_reload("failed");
                    let restart = match error {
                        ReloadError::Unusable(_) => "",
                        ReloadError::Refused(_) => ", but a restart would load the new files",
                    };
                    warn!(port = self.port, %error, "cannot use the changed files; the port keeps its current certificate{restart}");
                    last_error = Some(error);
                }
            }
        }
    }

    /// Rereads the files. Returns the new configuration, or `None` if the files are unchanged.
    pub fn read_again(&self) -> Result<Option<Material>, ReloadError> {
        let files = Files::read(&self.settings)?;
        let current = self.current();
        if files == current.files {
            return Ok(None);
        }
        let material = Material::new(&self.settings, &self.callers, files)?;
        match self.harm_of(&material, &current) {
            Some(problem) => Err(ReloadError::Refused(TlsError::new(&self.settings.certificate, problem))),
            None => Ok(Some(material)),
        }
    }

    /// Says why callers that accept the `current` certificate would refuse the `new` one.
    fn harm_of(&self, new: &Material, current: &Material) -> Option<&'static str> {
        let now = clock::wall();
        if new.ends_at <= now && current.ends_at > now {
            return Some("has already expired");
        }
        if current.is_trusted_peer && !new.is_trusted_peer {
            return Some("is not accepted by the port's `authorities`, so other nodes would refuse it");
        }
        let authorities = self.peer_port.as_ref()?.next_authorities()?;
        if current.is_verified_by(&authorities) && !new.is_verified_by(&authorities) {
            return Some(
                "is not accepted by the peer port's `authorities`, so clients that trust them would refuse it",
            );
        }
        None
    }

    /// The port's authorities after its next reload, so that it does not matter which port first notices a
    /// change of all files.
    fn next_authorities(&self) -> Option<Vec<u8>> {
        match self.read_again() {
            Ok(Some(material)) => material.files.authorities,
            Ok(None) | Err(_) => self.current().files.authorities.clone(),
        }
    }

    fn count_reload(&self, result: &'static str) {
        self.metrics.reloads.get_or_create(&ReloadLabels { port: self.port, result }).inc();
    }
}
