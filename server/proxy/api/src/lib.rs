//! The JSON of the proxy's routes under `/_calls`, `/_tenants` and `/_upstreams`. The proxy and the commands
//! share these types.
//!
//! A command may talk to an older or a newer proxy. So fields are never renamed, and a command ignores
//! unknown fields. A field has a default only if a proxy may omit it. Times are strings in the form of
//! RFC 3339.
//!
//! The heads of the crates `tollgate-store` and `tollgate-proxy` define the terms, such as *dead letter*,
//! *chain* and *tenant*.

pub mod backlogs;
pub mod calls;
pub mod imports;
pub mod tenants;
pub mod upstreams;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

/// Why a call has failed, why calls are paused, or why the proxy has refused a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A human-readable message.
    pub message: String,
    /// A machine-readable code.
    pub reason: String,
}

/// The body of the proxy's error responses. It has the message twice, because SDKs look for it in different
/// fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct ErrorResponse {
    /// The code and the message.
    pub error: Problem,
    /// The message again.
    pub message: String,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// How the reason begins with which the proxy pauses a key that has no credit. The cluster keeps a pause's
/// reason only as text.
pub const SPENT_BALANCE: &str = "the balance is spent";

impl Problem {
    /// Whether calls are paused because a credential or a token is missing or rejected, or has no credit.
    pub fn needs_credential(&self) -> bool {
        matches!(
            &*self.reason,
            "CREDENTIAL_REJECTED" | "NO_CREDENTIAL" | "NO_ACCESS_TOKEN" | "UNAUTHENTICATED"
        ) || (self.reason == "PAUSED" && self.message.contains(SPENT_BALANCE))
    }
}
