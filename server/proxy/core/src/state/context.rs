//! The state that all upstreams of a proxy share.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use tollgate_client::Client;
use tollgate_vendors::preset::Presets;

use super::{
    access::Access,
    cache::Disk,
    health::{Metrics, TenantFailure},
    waiting::QueueTransport,
};
use crate::{
    config::Settings,
    credential::{GrantTable, Grants, Tenants},
    parts::capacity::Capacities,
};

/// The state that all upstreams share.
pub struct Context {
    /// The proxy's flags.
    pub settings: Settings,
    /// The client of the cluster.
    pub client: Client,
    /// Carries the permit requests that wait in the cluster's queue.
    pub(crate) queued: QueueTransport,
    /// The presets, by vendor name.
    pub presets: Presets,
    /// Checks callers' tokens.
    pub access: Access,
    /// The OAuth authorizations, with their tokens.
    pub(crate) grants: Grants,
    /// The tenants that were given credentials or removed at run time.
    pub tenants: Arc<Tenants>,
    /// The errors of tenants whose stored OAuth grants fail, by template name and then by instance name.
    pub(crate) failing_grants: Mutex<BTreeMap<String, BTreeMap<String, TenantFailure>>>,
    /// The response cache. It is opened when a route first enables caching.
    pub disk: OnceLock<Disk>,
    /// The limits on memory and disk space for bodies.
    pub(crate) capacities: Capacities,
    /// Cancelled at shutdown, which ends all waits.
    pub closing: CancellationToken,
    pub(crate) metrics: Metrics,
}

impl Context {
    /// `grant_table` is the database for OAuth authorizations. Without it, they are kept in files.
    pub(crate) fn new(
        settings: Settings,
        client: Client,
        presets: &Presets,
        grant_table: Option<Arc<dyn GrantTable>>,
        registry: &mut Registry,
    ) -> Context {
        let tenants = Arc::<Tenants>::default();
        Context {
            access: Access::new(client.clone(), settings.require_tokens),
            grants: Grants::new(&settings, client.clone(), grant_table, tenants.clone()),
            tenants,
            failing_grants: Mutex::default(),
            disk: OnceLock::new(),
            capacities: Capacities::default(),
            closing: CancellationToken::new(),
            metrics: Metrics::register(registry),
            queued: QueueTransport::new(&client),
            settings,
            client,
            presets: presets.clone(),
        }
    }
}
