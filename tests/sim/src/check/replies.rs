//! Reads grants, leases and retries from the clients' operations, without the log.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandOutcome, Grant, Nanos, PermitId, RequestId};

use super::{debits::Target, drift::shortest_real_time};
use crate::history::Operation;

/// A grant that reached its client. It may repeat the grant of an earlier attempt.
pub(super) struct GrantReply<'a> {
    pub target: Target<'a>,
    pub grant: &'a Grant,
    pub received_at: Nanos,
}

pub(super) fn grant_reply<'a>(operation: &Operation<'a>) -> Option<GrantReply<'a>> {
    let Command::Acquire(acquire) = &operation.call.command else { return None };
    let (received_at, Ok(CommandOutcome::Granted(grant))) = operation.answer()? else { return None };
    Some(GrantReply { target: Target::from_grant(acquire, grant), grant, received_at })
}

/// The permit and the duration of the lease that a grant or a renewal promised to the client.
pub(super) fn promised_lease(operation: &Operation) -> Option<(PermitId, Nanos)> {
    let (_, answer) = operation.answer()?;
    match (&operation.call.command, answer) {
        (_, Ok(CommandOutcome::Granted(grant))) => Some((grant.permit, grant.lease?)),
        (Command::Renew(renew), Ok(CommandOutcome::Renewed(lease))) => Some((renew.permit, *lease)),
        _ => None,
    }
}

/// The earliest real time at which a lease can end. It began no earlier than the request, and the leader's
/// clock may run fast.
pub(super) fn earliest_lease_end(operation: &Operation, lease: Nanos, drift_ppm: u64) -> Nanos {
    operation.invoked_at + shortest_real_time(lease, drift_ppm)
}

/// Groups the permit requests that have an id by that id, in order of invocation.
pub(super) fn attempts_by_request_id<'a>(
    operations: &'a [Operation<'a>],
) -> BTreeMap<&'a RequestId, Vec<&'a Operation<'a>>> {
    let mut attempts = BTreeMap::<&RequestId, Vec<&Operation>>::new();
    for operation in operations {
        if let Command::Acquire(acquire) = &operation.call.command
            && let Some(id) = &acquire.request_id
        {
            attempts.entry(id).or_default().push(operation);
        }
    }
    attempts
}
