//! How the limiter inferred a vendor's limits from failed calls before log version 6. Nodes need this only to
//! apply older log entries, so its behaviour must not change.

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
