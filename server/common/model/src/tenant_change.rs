//! A change that a proxy has made to a tenant. The cluster records the
//! change only in the audit log.

use minicbor::{Decode, Encode};

/// What a proxy has done to a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TenantChange {
    /// The proxy stored the tenant's vendor credentials.
    #[n(0)]
    Connect,
    /// The tenant was removed.
    #[n(1)]
    Remove,
}
