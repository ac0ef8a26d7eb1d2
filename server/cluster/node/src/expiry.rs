//! The certificates and tokens that expire soon.
//!
//! Only a node itself sees its certificates, and the tokens that callers present to it. It sends those facts
//! to its peers with each beat, so that any node can list the alerts of the whole cluster.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tollgate_limiter::{TokenId, WallTime};
use tollgate_net::tls::{CertificateWatch, Role};
use tollgate_presentation::alerts::TOKEN_WARNING_PERIOD;
use tollgate_proto::peer::v1::Expiring;
use tollgate_replica::members::NodeId;
use tollgate_runtime::clock;

/// The most tokens that a node remembers. It keeps the oldest, which were made to last longest.
const TOKENS_MAX: usize = 200;

/// A token counts as in use for this long after a request, which covers nightly jobs.
const IN_USE_FOR_NS: i64 = 25 * 3_600 * 1_000_000_000;

/// What this node and its peers have seen. Clones share their state.
#[derive(Clone, Default)]
pub struct ExpiryWatch(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    certificates: CertificateWatch,
    tokens_used_at: BTreeMap<u64, i64>,
    by_peer: BTreeMap<NodeId, Expiring>,
}

impl ExpiryWatch {
    /// Watches this node's certificates.
    pub fn watch_certificates(&self, certificates: CertificateWatch) {
        self.0.lock().certificates = certificates;
    }

    /// Records that a caller has presented a token, if that has ended or ends soon.
    pub fn record_use(&self, token: TokenId, ends_at: WallTime, now: WallTime) {
        if i128::from(ends_at.0.saturating_sub(now.0)) > TOKEN_WARNING_PERIOD.as_nanos().cast_signed() {
            return;
        }
        let used_at = &mut self.0.lock().tokens_used_at;
        used_at.insert(token.0, now.0);
        if used_at.len() > TOKENS_MAX {
            used_at.pop_last();
        }
    }

    /// Replaces the facts of a peer.
    pub fn record_beat(&self, peer: NodeId, expiring: Expiring) {
        self.0.lock().by_peer.insert(peer, expiring);
    }

    /// The facts of this node.
    pub fn own(&self) -> Expiring {
        let now = clock::wall();
        let mut seen = self.0.lock();
        seen.tokens_used_at.retain(|_, used_at| now.0 - *used_at < IN_USE_FOR_NS);
        Expiring {
            certificate_ends_at: seen.certificates.first_due(Role::Own).map(|end| end.0),
            authority_ends_at: seen.certificates.first_due(Role::Authority).map(|end| end.0),
            refuses_renewal: seen.certificates.refuses_renewal(),
            tokens_used_at: seen.tokens_used_at.clone().into_iter().collect(),
        }
    }

    /// The latest facts of each node, including nodes that have left the cluster.
    pub fn of_all_nodes(&self, own_id: NodeId) -> BTreeMap<NodeId, Expiring> {
        let mut all = self.0.lock().by_peer.clone();
        all.insert(own_id, self.own());
        all
    }
}
