//! Manages tenants.
//!
//! [`change`] connects and removes tenants, [`snapshot`] finds the state of their credentials, and [`upkeep`]
//! refreshes the OAuth tokens of idle tenants so that they do not expire.

mod change;
mod list;
mod snapshot;
mod upkeep;

pub use self::{
    change::{NamedTenant, WEBHOOK_SECRET, apply_change},
    list::{TenantStatus, list_tenants},
    snapshot::{has_refresh_token, has_refresh_tokens},
    upkeep::{FormerGrants, cache_saved_grant, maintain_grants_once},
};
