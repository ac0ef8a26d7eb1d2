//! Builders for the tests' calls, and accessors for the replies.

use std::sync::Arc;

use tollgate_limiter::*;
use tollgate_replica::call::{Call, Query, Reply, Wait};

pub const LEASE: Nanos = Nanos::from_secs(60);

/// The seed of tests that run only once.
pub const FIXED_SEED: u64 = 1;

/// The target of a leadership transfer in which the leader chooses its successor.
pub const ANY_VOTER: NodeId = 0;

/// The call that creates a resource with only a concurrency limit.
pub fn create_resource_with_slots(slots: u32) -> Call {
    create_resource(resource_with_slots(slots))
}

pub fn create_resource(resource: Resource) -> Call {
    command(Command::from(resource))
}

pub fn resource_with_slots(slots: u32) -> Resource {
    resource_with_limit("slots", LimitKind::Concurrency(Concurrency::new(slots, LEASE)))
}

/// A resource with one limit.
pub fn resource_with_limit(name: &str, kind: LimitKind) -> Resource {
    let limit = Limit::new(LimitName::new(name).unwrap(), kind);
    Resource::new(resource_name(), vec![limit])
}

/// The first attempt of a permit request that does not wait.
pub fn acquire(request_id: Option<&str>) -> Call {
    Call::Command { command: Command::from(request(request_id)), attempt: 1, wait: None, session: None }
}

/// The second attempt of a permit request that does not wait.
pub fn retry_acquire(request_id: Option<&str>) -> Call {
    as_retry(acquire(request_id))
}

/// A permit request that may wait in the queue for up to `max_wait_ms`.
pub fn acquire_waiting(request_id: Option<&str>, max_wait_ms: u64) -> Call {
    let wait = Wait::new(Nanos::from_millis(max_wait_ms), Nanos::ZERO);
    let command = Command::from(request(request_id));
    Call::Command { command, attempt: 1, wait: Some(wait), session: None }
}

/// Marks a command as its second attempt.
pub fn as_retry(mut call: Call) -> Call {
    let Call::Command { attempt, .. } = &mut call else { panic!("not a command: {call:?}") };
    *attempt = 2;
    call
}

/// Sets how long a request has already waited, for example at a previous leader.
pub fn already_waited_ms(waited_ms: u64, mut call: Call) -> Call {
    let Call::Command { wait: Some(wait), .. } = &mut call else { panic!("not a waiting request: {call:?}") };
    wait.waited_for = Nanos::from_millis(waited_ms);
    call
}

fn request(request_id: Option<&str>) -> Acquire {
    let request_id = request_id.map(|id| RequestId::new(id).unwrap());
    Acquire { request_id, ..Acquire::new(resource_name()) }
}

/// Changes the call's permit request, for example its priority, consumer or cost.
pub fn modify_request(mut call: Call, change: impl FnOnce(&mut Acquire)) -> Call {
    if let Call::Command { command: Command::Acquire(acquire), .. } = &mut call {
        change(Arc::make_mut(acquire));
    }
    call
}

pub fn release(permit: PermitId) -> Call {
    command(Command::Release(Release::with_outcome(permit, Default::default())))
}

pub fn command(command: Command) -> Call {
    command.into()
}

pub fn resource_name() -> ResourceName {
    ResourceName::new("salesforce/acme").unwrap()
}

pub fn usage_query() -> Call {
    Call::Query(Query::Usage { name: resource_name(), scope_value: None, max_scope_values: 10 })
}

pub fn expect_grant(reply: &Reply) -> &Grant {
    match reply.answer() {
        Some(Ok(CommandOutcome::Granted(grant))) => grant,
        other => panic!("not granted: {other:?}"),
    }
}

pub fn is_denied(reply: &Reply) -> bool {
    matches!(reply.answer(), Some(Ok(CommandOutcome::Denied(_))))
}

/// The permits that hold slots.
pub fn slot_holders(reply: &Reply) -> Vec<PermitId> {
    match reply {
        Reply::Usage(Some(usage), _) => usage.held.iter().map(|slot| slot.permit).collect(),
        other => panic!("no usage: {other:?}"),
    }
}
