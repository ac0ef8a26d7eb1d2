//! Tracks the actor: who made the current request, as the audit log records it. Like the caller's
//! [token](crate::bearer), the actor is stored in a task-local.

use std::future::Future;

use tokio::task_local;
use tollgate_history::audit::Actor;
use tollgate_replica::call::Call;

task_local! {
    static ACTOR: Actor;
}

/// Runs the future `handler`. The audit log attributes the changes that it makes to `actor`.
pub fn serve<T>(actor: Actor, handler: impl Future<Output = T>) -> impl Future<Output = T> {
    ACTOR.scope(actor, handler)
}

/// Adds the identity and address of the current request's sender to `call`, if the audit log records this
/// kind of call.
pub fn attach_actor(call: Call) -> Call {
    match ACTOR.try_with(Actor::clone) {
        Ok(actor) if call.is_audited() => Call::OfActor { actor: Box::new(actor), call: Box::new(call) },
        _ => call,
    }
}
