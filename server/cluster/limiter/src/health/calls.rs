//! Checks whether something other than a limit blocks a call, such as a pause, a disabled key or an open
//! circuit breaker.
//!
//! A call must pass two gates: that of its API key, and that of the groups of calls that it belongs to. For
//! example, a 429 for a search may shut the gate for all searches, while the key's gate stays open.

use super::gate::Gate;
use crate::{
    limits::{CallLabels, unknown_amounts},
    model::{Acquire, ClusterTime, Label},
    resource::ResourceState,
};

/// Whether the first try of a call may be made now, regardless of limits. Its API key must be usable, and
/// neither a vendor's `Retry-After` nor a restriction may delay the call.
pub(crate) fn for_first_try(state: &ResourceState, caller: &CallLabels, now: ClusterTime) -> Gate {
    let is_retry = false;
    state.gate(caller.key, now).and(of_groups(state, caller, is_retry, now))
}

/// Like [`for_first_try`], for a request that may be a retry.
pub(crate) fn for_request(state: &ResourceState, acquire: &Acquire, key: &Label, now: ClusterTime) -> Gate {
    let is_retry = acquire.call_id.is_some();
    let caller = CallLabels::from_request(acquire, key);
    let gate = state.gate(key, now).and(of_groups(state, &caller, is_retry, now));
    gate.and(unknown_amounts::gate(state, acquire, &caller, now))
}

/// Whether a `Retry-After` or a restriction delays the call because it belongs to a group, such as all calls
/// to one endpoint. They are stored in `restrictions`, or in `legacy_refused` before log version 6.
pub(crate) fn of_groups(
    state: &ResourceState,
    caller: &CallLabels,
    is_retry: bool,
    now: ClusterTime,
) -> Gate {
    if !state.restrictions.is_empty() {
        state.restrictions.gate(&caller.scope_with_endpoint(), is_retry, now)
    } else if !state.legacy_refused.is_empty() {
        state.legacy_refused.gate(&caller.scope(), now)
    } else {
        Gate::Open
    }
}
