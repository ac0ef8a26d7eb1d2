//! Who makes a request, for the audit log. Like the [bearer](crate::bearer), it belongs to the task that serves the request.

use std::future::Future;

use tokio::task_local;
use tollgate_history::audit::{Actor, Identity};
use tollgate_limiter::Label;
use tollgate_replica::call::Call;

use super::Principal;
use crate::accept::OtherSide;

task_local! {
    static ACTOR: Actor;
}

/// The caller as the audit log names them.
pub fn of(caller: &Principal, other_side: Option<&OtherSide>) -> Actor {
    let identity = match caller {
        Principal::Anonymous => Identity::Anonymous,
        Principal::Administrator => Identity::Administrator,
        Principal::Bearer(bearer) => Identity::Token(bearer.token.name.clone()),
    };
    let address = other_side.map(|other_side| other_side.address().ip().to_canonical().to_string());
    Actor { identity, address: address.and_then(|address| Label::new(&address).ok()).unwrap_or_default() }
}

/// Serves a request of the actor.
pub fn serve<T>(actor: Actor, served: impl Future<Output = T>) -> impl Future<Output = T> {
    ACTOR.scope(actor, served)
}

/// The call with the current request's actor, if the audit log records it.
pub fn attributed(call: Call) -> Call {
    match ACTOR.try_with(Actor::clone) {
        Ok(actor) if call.is_audited() => Call::OfActor { actor: Box::new(actor), call: Box::new(call) },
        _ => call,
    }
}
