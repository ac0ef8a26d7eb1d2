//! The labels by which the proxy groups permit requests.

use tollgate_client::Priority;

/// The *labels* of a permit request: its operation, consumer, subject, key, priority and cost. Calls with
/// equal labels get their permits in the order of their arrival.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Labels {
    pub operation: String,
    pub consumer: String,
    pub subject: String,
    /// The vendor key to use. If it is empty, the cluster chooses a key.
    pub key: String,
    pub priority: Priority,
    pub cost: Option<u64>,
}
