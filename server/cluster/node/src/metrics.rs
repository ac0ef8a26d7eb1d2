//! The node's Prometheus metrics. Names begin with `tollgate_`, and durations are in seconds.

mod token_refusals;

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Registry, Unit},
};
use tollgate_metrics::{Gauges, declare_metrics, latency_histogram};
use tollgate_net::{port_labels::PortLabels, tls::TlsMetrics};
use tollgate_replica::handle::ReplicaHandle;

use self::token_refusals::TokenRefusals;

/// The prefix of all metric names.
const PREFIX: &str = "tollgate";

/// Labels of the call counter: the gRPC method and the status code.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct CallLabels {
    /// The gRPC method, such as `AcquirePermit`.
    pub method: &'static str,
    /// The gRPC status code, such as `OK`.
    pub code: &'static str,
}

/// Labels of the counter of vendor responses that clients report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct FeedbackLabels {
    /// The HTTP status, 100 to 599, or 0 for any other value.
    pub status: u32,
}

/// Labels of the metrics of the memory budget.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RoomLabels {
    /// `permits` or `others`.
    pub room: &'static str,
}

declare_metrics! {
    /// All metrics of a node.
    pub struct Metrics {
        /// The metrics of the node's replica.
        replica: tollgate_metrics::Metrics => tollgate_metrics::Metrics::register,
        /// Vendor responses that clients reported to this node, by HTTP status.
        feedback: Family<FeedbackLabels, Counter>,
        /// API calls that this node responded to, by method and gRPC status code.
        calls: Family<CallLabels, Counter>,
        /// Memory reserved for calls in progress, by room: permits for permit requests, and others.
        call_memory_bytes: Family<RoomLabels, Gauge>,
        /// Calls and batches refused because the memory for calls in progress was used up, by room.
        call_memory_refusals: Family<RoomLabels, Counter>,
        /// Connections closed because a connection limit was reached, by port.
        connections_refused: Family<PortLabels, Counter>,
        /// Time from the arrival of a permit request to its response, including any wait in the queue.
        acquire_seconds: Histogram = latency_histogram(),
        /// Requests refused because they had no valid token.
        unauthenticated: Counter,
        /// Refusals by token.
        token_quota_exceeded: TokenRefusals => register_token_refusals,
        /// Metrics of certificates and TLS handshakes.
        tls: TlsMetrics => register_net_metrics,
        /// 1 if this node is ready to serve calls, as reported by /readyz, otherwise 0.
        ready: Gauge,
        /// 1 if this node requires tokens, by its own settings or because the cluster does, otherwise 0.
        tokens_required: Gauge,
    }
}

impl Metrics {
    /// Creates the metrics and registers them with the node's prefix.
    pub fn new(registry: &mut Registry) -> Metrics {
        Metrics::register(registry.sub_registry_with_prefix(PREFIX))
    }
}

fn register_token_refusals(registry: &mut Registry) -> TokenRefusals {
    let refusals = TokenRefusals::default();
    registry.register(
        "token_quota_exceeded",
        "Permit requests refused because their token exceeded its quota, by token",
        refusals.series.clone(),
    );
    refusals
}

/// Registers the metrics that the crate `tollgate-net` updates.
fn register_net_metrics(registry: &mut Registry) -> TlsMetrics {
    let tls = TlsMetrics::default();
    registry.register_with_unit(
        "certificate_ends_at",
        "Expiry time of the port's TLS certificate, as a Unix timestamp",
        Unit::Seconds,
        tls.certificates.certificate_ends.clone(),
    );
    registry.register_with_unit(
        "authority_ends_at",
        "Expiry time of the certificate authority that a port or an outgoing connection trusts, as a Unix timestamp",
        Unit::Seconds,
        tls.certificates.authority_ends.clone(),
    );
    registry.register(
        "log_lines_dropped",
        "Log lines that were dropped because standard error was stalled or full",
        tollgate_net::logging::dropped_lines(),
    );
    registry.register(
        "certificate_reloads",
        "Attempts to reload changed TLS certificate files, by port and result",
        tls.reloads.clone(),
    );
    registry.register(
        "certificate_renewal_refused",
        "1 while the port keeps its certificate, because callers would refuse the changed one, otherwise 0",
        tls.certificates.renewal_refused.clone(),
    );
    registry.register(
        "tls_handshakes_failed",
        "Failed TLS handshakes, by port",
        tls.handshakes_failed.clone(),
    );
    tls
}

/// Registers the gauges that are read from the state of a replica.
pub fn register_gauges(registry: &mut Registry, replica: ReplicaHandle) {
    registry.sub_registry_with_prefix(PREFIX).register_collector(Box::new(Gauges::new(replica)));
}
