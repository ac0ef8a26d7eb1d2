//! Watches the ends of a process's certificates, for its log, metrics and alerts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::metrics::{family::Family, gauge::Gauge};
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use tollgate_model::WallTime;
use tollgate_runtime::clock;
use tracing::warn;

use super::{
    ends::{End, Role},
    renewal::{self, DAY_NS},
};
use crate::port_labels::PortLabels;

const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The certificates of a process. Clones share their state. A `port` here can also name the destination of
/// outgoing connections, such as `cluster`.
#[derive(Clone, Debug, Default)]
pub struct CertificateWatch {
    /// When each port's certificate expires, in seconds since the Unix epoch.
    pub certificate_ends: Family<PortLabels, Gauge>,
    /// When each port's authority expires.
    pub authority_ends: Family<PortLabels, Gauge>,
    /// 1 for each port that refuses a renewed certificate, which a restart would load, and otherwise 0.
    pub renewal_refused: Family<PortLabels, Gauge>,
    refusing_ports: Arc<Mutex<BTreeSet<&'static str>>>,
    watched: Arc<Mutex<BTreeMap<(&'static str, Role), Watched>>>,
}

#[derive(Debug)]
struct Watched {
    ends_at: WallTime,
    /// The time of the first check, unless the certificate was renewed since.
    unchanged_since: Option<WallTime>,
    /// The time of the last warning, while the certificate is due for renewal.
    warned_at: Option<WallTime>,
}

impl CertificateWatch {
    /// Checks the result of `read`, which may block, every few seconds until the handle is dropped.
    pub fn follow(
        &self,
        port: &'static str,
        read: impl Fn() -> Vec<End> + Send + Sync + 'static,
    ) -> AbortOnDropHandle<()> {
        let watch = self.clone();
        let read = Arc::new(read);
        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                let read = read.clone();
                if let Ok(ends) = spawn_blocking(move || read()).await {
                    watch.check(port, &ends);
                }
                sleep(CHECK_EVERY).await;
            }
        }))
    }

    /// The first end among the certificates in this role that are due for renewal.
    pub fn first_due(&self, role: Role) -> Option<WallTime> {
        let all = self.watched.lock();
        let due =
            all.iter().filter(|((_, its_role), watched)| *its_role == role && watched.warned_at.is_some());
        due.map(|(_, watched)| watched.ends_at).min()
    }

    /// Whether any port refuses a renewed certificate, which a restart would load.
    pub fn refuses_renewal(&self) -> bool {
        !self.refusing_ports.lock().is_empty()
    }

    /// Records whether a port has refused its files when it last read them.
    pub(super) fn record_reload(&self, port: &'static str, is_refused: bool) {
        self.renewal_refused.get_or_create(&PortLabels { port }).set(is_refused.into());
        let mut ports = self.refusing_ports.lock();
        if is_refused {
            ports.insert(port);
        } else {
            ports.remove(port);
        }
    }

    /// Records a port's current certificates.
    pub(super) fn check(&self, port: &'static str, ends: &[End]) {
        let now = clock::wall();
        let labels = PortLabels { port };
        let mut all = self.watched.lock();
        for (role, gauges) in [(Role::Own, &self.certificate_ends), (Role::Authority, &self.authority_ends)] {
            let Some(first) = ends.iter().filter(|end| end.role == role).min_by_key(|end| end.validity.until)
            else {
                gauges.remove(&labels);
                all.remove(&(port, role));
                continue;
            };
            let ends_at = first.validity.until;
            gauges.get_or_create(&labels).set(ends_at.0 / 1_000_000_000);
            let new = Watched { ends_at, unchanged_since: Some(now), warned_at: None };
            all.entry((port, role)).or_insert(new).warn_daily_if_due(port, first, now);
        }
    }
}

impl Watched {
    fn warn_daily_if_due(&mut self, port: &str, end: &End, now: WallTime) {
        if self.ends_at != end.validity.until {
            *self = Watched { ends_at: end.validity.until, unchanged_since: None, warned_at: None };
        }
        if !renewal::is_due(end.validity, self.unchanged_since, now) {
            self.warned_at = None;
            return;
        }
        if self.warned_at.is_some_and(|warned| now.0 - warned.0 < DAY_NS) {
            return;
        }
        self.warned_at = Some(now);
        let subject = match end.role {
            Role::Own => "the certificate",
            Role::Authority => "the certificate authority",
        };
        let file = end.file.display();
        // The whole days left, rounded down, so that an expired certificate has a negative number.
        let days = self.ends_at.0.saturating_sub(now.0).div_euclid(DAY_NS);
        if days >= 0 {
            warn!(port, %file, days, "{subject} expires soon: replace it");
        } else {
            warn!(port, %file, "{subject} has expired, so new connections can fail: replace it");
        }
    }
}
