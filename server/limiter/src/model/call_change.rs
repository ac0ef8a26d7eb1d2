//! What is counted of calls to vendors over time.

use super::{CallOutcome, ClusterTime, Label, ResourceName};

/// What a command changes about a call to a vendor: the call is permitted, turns out to weigh more or less, was never sent, or has
/// failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallChange {
    /// What is called.
    pub resource: ResourceName,
    /// The consumer that calls; may be empty.
    pub consumer: Label,
    /// When the call was permitted.
    pub granted_at: ClusterTime,
    /// 1 for a call that is permitted, -1 for one that was never sent, else 0.
    pub calls: i64,
    /// How much more the call weighs than was known before.
    pub cost: i64,
    /// How it has failed, if that was not known before.
    pub failure: Option<CallOutcome>,
}
