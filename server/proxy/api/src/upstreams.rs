//! `GET /_upstreams/NAME`: the addresses whose calls `tollgate run` sends through the proxy.

use serde::{Deserialize, Serialize};

/// The upstreams that serve a resource.
#[derive(Debug, Serialize, Deserialize)]
pub struct Described {
    /// The addresses of each upstream.
    pub upstreams: Vec<Addresses>,
}

/// Where an upstream is at the proxy and at the vendor.
#[derive(Debug, Serialize, Deserialize)]
pub struct Addresses {
    /// The start of its paths at the proxy, such as `/hubspot`.
    pub base_path: String,
    /// Whether the proxy adds the vendor's credential.
    pub has_credential: bool,
    /// The vendor's origins. They can have a placeholder for a customer, as in
    /// `https://{tenant}.example.com`.
    pub origins: Vec<String>,
}
