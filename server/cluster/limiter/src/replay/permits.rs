//! How log versions before [`LogVersion::UNANSWERED_CALLS_KEEP_THEIR_LEASE`] guess the end of every call
//! without a response. A guess of `None` stands for the end of the lease.

use super::{
    Permit, PermitTable,
    unanswered::{end_by_recent_calls, end_of_longest_call, record_unanswered, shorten_keep_times},
};
use crate::{
    call::CallLabels,
    catalog::Resources,
    limits::replay::adapt_slots,
    model::{ClusterTime, LogVersion, Nanos, PermitId, Release, Stamp, session},
    resource::ResourceState,
};

/// The state of the worker whose call has no response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Worker {
    Alive,
    Silent,
}

impl PermitTable {
    /// Gives a cancelled call the shorter guess, because its worker has turned out to be alive. Returns
    /// whether the permit is that of such a call.
    pub(crate) fn confirm_cancellation(
        &mut self,
        id: PermitId,
        resources: &mut Resources,
        now: ClusterTime,
    ) -> bool {
        let Some(call_end) = self.take_end_if_alive(id) else { return false };
        let Some(state) = self.get(id).and_then(|permit| resources.get_mut(&permit.resource)) else {
            return false;
        };
        shorten_keep_times(state, self, id, call_end.max(now));
        true
    }
}

/// Guesses the end of a call that is released as unanswered.
pub(crate) fn guess_end_of_released_call(
    state: &mut ResourceState,
    permit: &mut Permit,
    release: &Release,
    log_version: LogVersion,
    now: ClusterTime,
) -> Option<ClusterTime> {
    let probable_end = guess_end(state, permit, Worker::Alive, log_version, now);
    if !release.worker_may_be_gone {
        return probable_end;
    }
    permit.ends_if_alive = Some(probable_end.unwrap_or(permit.reclaimed_at()));
    end_without_worker(state, permit, probable_end?, now, now)
}

/// Guesses the end of a call whose worker is marked as silent.
pub(crate) fn guess_end_of_silent_call(
    state: &mut ResourceState,
    permit: &Permit,
    log_version: LogVersion,
    now: ClusterTime,
) -> Option<ClusterTime> {
    let mut running_at = now;
    if log_version >= LogVersion::SLOTS_OUTLAST_THEIR_WORKER {
        // The call is known to have run only until the worker's last heartbeat.
        running_at = permit.granted_at + now.since(permit.granted_at).saturating_sub(session::FREE_AFTER);
    }
    let probable_end = guess_end(state, permit, Worker::Silent, log_version, running_at)?;
    end_without_worker(state, permit, probable_end, running_at, now)
}

fn guess_end(
    state: &mut ResourceState,
    permit: &Permit,
    worker: Worker,
    log_version: LogVersion,
    running_at: ClusterTime,
) -> Option<ClusterTime> {
    if log_version < LogVersion::SLOTS_OUTLAST_THEIR_WORKER {
        return record_unanswered(state, permit, Nanos::ZERO, running_at);
    }
    let action = CallLabels::from_permit(permit).operation_or_endpoint();
    let granted_at = permit.granted_at;
    let may_be_longest = worker == Worker::Silent || log_version < LogVersion::TIMEOUTS_FOLLOW_RECENT_CALLS;
    if may_be_longest
        && state.permits.durations.has_outlived_recent_calls(action, running_at.since(granted_at))
    {
        let longest_end = end_of_longest_call(state, permit, running_at).unwrap_or(granted_at);
        return record_unanswered(state, permit, longest_end.since(granted_at), running_at);
    }
    end_by_recent_calls(state, permit, running_at)
}

/// Raises `probable_end` for a call whose worker is gone, and which was last known to run at
/// `running_at`. If the call had outlived the longest call by then, its length is unknown.
fn end_without_worker(
    state: &ResourceState,
    permit: &Permit,
    probable_end: ClusterTime,
    running_at: ClusterTime,
    now: ClusterTime,
) -> Option<ClusterTime> {
    let Some(longest_end) = end_of_longest_call(state, permit, now) else { return Some(probable_end) };
    (running_at <= longest_end).then(|| longest_end.max(probable_end))
}

/// Learns from a call with slots that the vendor has served, before log version 6.
pub(crate) fn record_served(state: &mut ResourceState, permit: &Permit, log_version: LogVersion, now: Stamp) {
    if log_version >= LogVersion::REFUSALS_REDUCE_SLOTS && !permit.slots.is_empty() {
        let action = CallLabels::from_permit(permit).operation_or_endpoint();
        state.permits.durations.record_success(action, now.cluster.since(permit.granted_at));
        adapt_slots::record_served(&mut state.limits, permit, now);
    }
}
