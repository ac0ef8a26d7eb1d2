//! Tracks the tenants that have no vendor credential or get no OAuth access token, for the proxy's status
//! reports.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tollgate_runtime::clock::BootInstant;

use crate::{config::Tenant, parts::reason::Reason};

/// A tenant is reported only after this many refused calls, because fewer calls may just have a mistyped
/// tenant name.
const REFUSED_CALLS_MIN: u64 = 3;

/// A tenant is forgotten this long after its last refused call.
const FORGET_AFTER: Duration = Duration::from_secs(300);

/// The maximum number of tracked tenants. It bounds memory use, because callers can send any tenant name.
const REFUSED_TENANTS_MAX: usize = 500;

/// Why a tenant's calls cannot be authenticated at the vendor.
#[derive(Clone)]
pub struct TenantFailure {
    /// The tenant as it was at the failure. If it has been connected again or removed since, the failure is
    /// outdated.
    pub tenant: Arc<Tenant>,
    pub cause: Reason,
    pub message: String,
}

/// The tenants whose calls the proxy has refused because they have no credential, by resource name, such as
/// `hubspot/4711`.
#[derive(Default)]
pub struct RefusedTenants(Mutex<BTreeMap<String, RefusedCalls>>);

struct RefusedCalls {
    failure: TenantFailure,
    count: u64,
    last_at: BootInstant,
}

impl RefusedTenants {
    /// Counts one refused call to the resource `instance`. If the table is full, new tenants are ignored.
    pub fn record(&self, instance: String, failure: TenantFailure) {
        let mut by_instance = self.0.lock();
        // Removing a known tenant first makes room for it, even in a full table.
        let earlier_count = by_instance.remove(&instance).map_or(0, |calls| calls.count);
        if by_instance.len() < REFUSED_TENANTS_MAX {
            by_instance.insert(
                instance,
                RefusedCalls { failure, count: earlier_count + 1, last_at: BootInstant::now() },
            );
        }
    }

    /// Forgets the tenants without recent calls, and returns the tenants that were refused repeatedly.
    pub fn sweep(&self) -> BTreeMap<String, TenantFailure> {
        let mut by_instance = self.0.lock();
        by_instance.retain(|_, calls| calls.last_at.elapsed() < FORGET_AFTER);
        let repeated = by_instance.iter().filter(|(_, calls)| calls.count >= REFUSED_CALLS_MIN);
        repeated.map(|(instance, calls)| (instance.clone(), calls.failure.clone())).collect()
    }
}
