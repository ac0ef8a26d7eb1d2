//! The routes under `/_tenants`. No type has a secret.
//!
//! The proxy suspends refreshes if its database may be a copy, such as a restored backup: reusing an old
//! refresh token can make the vendor revoke access.

use serde::{Deserialize, Serialize};

/// `GET /_tenants`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tenants {
    /// The tenants, by name.
    pub tenants: Vec<Tenant>,
    /// A sentence that says which OAuth refreshes are suspended, if any are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refreshes_held: Option<String>,
}

/// A customer of a template, or an OAuth grant that all calls share.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tenant {
    /// The tenant's instance, such as `hubspot/acme`. For a shared grant, the name of the resource.
    pub name: String,
    /// The state of the tenant's credential.
    pub state: TenantState,
    /// Why the credential fails.
    pub problem: Option<String>,
    /// Where the secrets are.
    pub source: Source,
    /// When the grant was last refreshed.
    pub refreshed_at: Option<String>,
    /// Like `Tenants::refreshes_held`, for a response about one tenant. It is omitted in a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refreshes_held: Option<String>,
}

/// The state of a tenant's credentials, ordered from best to worst. A tenant with several credentials has
/// their worst state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TenantState {
    /// The last refresh has succeeded.
    Working,
    /// The proxy has the secrets. Either they need no refresh, like an API key, or none has been tried yet.
    Ready,
    /// The proxy cannot read a secret, or cannot get an access token.
    Failing,
    /// The tenant's secrets are gone, but its grant or its calls are still stored.
    Missing,
}

/// Where a tenant's secrets are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// In the proxy's store.
    Store,
    /// In credential files.
    File,
}

/// The result of `DELETE /_tenants/RESOURCE/TENANT`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Removed {
    /// The tenant's instance.
    pub name: String,
    /// Whether the tenant had a credential or waiting calls.
    pub was_known: bool,
    /// The waiting calls that were cancelled.
    pub cancelled_calls: u64,
}

/// The result of `POST /_tenants/resume`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Resumed {
    /// False if no refreshes were suspended.
    pub resumed_refreshes: bool,
}

impl TenantState {
    /// The state's word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            TenantState::Working => "working",
            TenantState::Ready => "ready",
            TenantState::Failing => "failing",
            TenantState::Missing => "missing",
        }
    }
}

impl Source {
    /// The source's word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Source::Store => "store",
            Source::File => "file",
        }
    }
}
