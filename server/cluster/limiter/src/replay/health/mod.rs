//! State in which the limiter inferred a vendor's limits from failed calls, before
//! [`LogVersion::CONTROLLER_RESTRICTS`](crate::LogVersion::CONTROLLER_RESTRICTS). Nodes need it only to apply
//! older log entries, so its behaviour must not change.

pub(super) mod backoff;
mod conditions;
pub(super) mod failing_actions;
pub(super) mod feedback;
pub(super) mod load;
pub(super) mod load_shedding;
mod pace;
pub(super) mod pacer;
pub(super) mod refused_calls;
mod upgrade;
