//! Checks S11: a token can neither read nor affect resources that it does not cover, and replies reveal
//! nothing about them.
//!
//! `docs/reference/guarantees.md` defines S11.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{Acquire, Command, CommandError, PermitId, RequestId, ResourceName};

use super::{Verdict, log_steps::steps, replies::grant_reply};
use crate::history::{Bearer, ClientId, History, Operation, Reply};

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    let resources = resources_of_permits(history, &operations);
    let mut request_ids = RequestIds::default();
    // Record all requests first, because a later request can overtake an earlier one.
    for operation in &operations {
        if let Command::Acquire(acquire) = &operation.call.command {
            request_ids.record(operation.client, acquire);
        }
    }
    for operation in operations.iter().chain(&history.foreign_permit_operations()) {
        // A bearer is a client's access token.
        let Some(bearer) = history.bearers.get(&operation.client) else { continue };
        let violation = match &operation.call.command {
            Command::Acquire(acquire) => {
                let id_has_one_body = request_ids.has_one_body(operation.client, acquire);
                check_request(bearer, acquire, id_has_one_body, operation, verdict)
            }
            Command::Renew(renew) => {
                check_renewal_or_release(bearer, resources.get(&renew.permit).copied(), operation, verdict)
            }
            Command::Release(release) => {
                check_renewal_or_release(bearer, resources.get(&release.permit).copied(), operation, verdict)
            }
            _ => None,
        };
        if let Some(message) = violation {
            verdict.add_violation(
                "S11",
                message.to_owned(),
                vec![format!("{bearer:?}"), format!("{operation:?}")],
            );
        }
    }
}

/// Tracks which request ids a client has used for different requests. `RequestIdReused` is then a fair answer
/// to any of those requests, because a returned grant frees the id.
#[derive(Default)]
struct RequestIds<'a> {
    first_requests: BTreeMap<(ClientId, &'a RequestId), &'a Acquire>,
    reused: BTreeSet<(ClientId, &'a RequestId)>,
}

impl<'a> RequestIds<'a> {
    fn record(&mut self, client: ClientId, acquire: &'a Acquire) {
        let Some(id) = &acquire.request_id else { return };
        let first = *self.first_requests.entry((client, id)).or_insert(acquire);
        if first != acquire {
            self.reused.insert((client, id));
        }
    }

    fn has_one_body(&self, client: ClientId, acquire: &'a Acquire) -> bool {
        acquire.request_id.as_ref().is_none_or(|id| !self.reused.contains(&(client, id)))
    }
}

/// Returns the resource of each permit, from the log or else from the clients' replies.
fn resources_of_permits<'a>(
    history: &'a History,
    operations: &[Operation<'a>],
) -> BTreeMap<PermitId, &'a ResourceName> {
    let logged = steps(history).filter_map(|step| {
        let (target, grant) = step.new_grant()?;
        Some((grant.permit, target.resource))
    });
    let reported =
        operations.iter().filter_map(grant_reply).map(|reply| (reply.grant.permit, reply.target.resource));
    // Later entries replace earlier entries, so the log takes precedence.
    reported.chain(logged).collect()
}

/// Checks that a request outside the token's scope is rejected, and that its id never collides with the ids
/// of another token. Returns the violation, if any.
///
/// `id_has_one_body` says that this client has never sent a different request under the same id.
fn check_request(
    bearer: &Bearer,
    acquire: &Acquire,
    id_has_one_body: bool,
    operation: &Operation,
    verdict: &mut Verdict,
) -> Option<&'static str> {
    let others = acquire.alternatives.iter().map(|alternative| &alternative.resource);
    let is_covered = others.chain([&acquire.resource]).all(|resource| bearer.covers(resource));
    // `Reply::Command` is a result from the limiter, and `Reply::NotDone` is a failure without any effect.
    match operation.end {
        Some((_, Some(Reply::Command(_)))) if !is_covered => {
            Some("a request for a resource that the token does not cover is answered")
        }
        Some((_, Some(Reply::NotDone))) if !is_covered => {
            verdict.count("S11 requests outside the token's scope", 1);
            None
        }
        Some((_, Some(Reply::Command(Err(CommandError::RequestIdReused))))) if id_has_one_body => {
            Some("a request id counts as used, although only another token has used it")
        }
        Some((_, Some(Reply::Command(_)))) => {
            verdict.count("S11 requests by tokens", 1);
            None
        }
        _ => None,
    }
}

/// Checks that renewing or releasing a foreign or unknown permit fails with `PermitEnded`. Returns the
/// violation, if any.
///
/// `resource` is the permit's resource, or `None` for an unknown permit.
fn check_renewal_or_release(
    bearer: &Bearer,
    resource: Option<&ResourceName>,
    operation: &Operation,
    verdict: &mut Verdict,
) -> Option<&'static str> {
    if resource.is_some_and(|resource| bearer.covers(resource)) {
        return None;
    }
    let (_, answer) = operation.answer()?;
    verdict.count("S11 operations on permits outside the token's scope", 1);
    (*answer != Err(CommandError::PermitEnded))
        .then_some("a permit that the token does not cover is answered")
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{ResourcePattern, TokenId};

    use super::{super::history_builder::*, *};

    /// A run whose only client has a token for the resources that match this pattern.
    fn with_token_for(pattern: &str) -> HistoryBuilder {
        let mut run = HistoryBuilder::new(resource_with_slots(9));
        let resources = vec![ResourcePattern::new(pattern).unwrap()];
        run.history.bearers.insert(ONLY_CLIENT, Bearer { token: TokenId(1), resources });
        run
    }

    #[test]
    fn a_token_may_use_the_resources_that_it_covers() {
        let mut run = with_token_for("crm/**");
        run.logged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
        run.logged_call_ms(2..3, acquire_with_cost("a", 2), Err(CommandError::RequestIdReused));
        run.logged_call_ms(4..5, release_permit(1), released());
        run.logged_call_ms(6..7, acquire("a"), Err(CommandError::RequestIdReused));
        run.passes(check);
    }

    #[test]
    fn replies_must_reveal_nothing_about_resources_outside_the_token() {
        for (command, answer, is_valid) in [
            (acquire("b"), permit_with_slot(2, 1), false),
            (acquire("b"), denied(), false),
            (release_permit(1), released(), false),
            (renew_permit(1), renewed(), false),
            (renew_permit(7), Err(CommandError::PermitNotFound), false),
            (renew_permit(1), Err(CommandError::PermitEnded), true),
            (renew_permit(7), Err(CommandError::PermitEnded), true),
        ] {
            // Permit 1 belongs to `crm/acme`, which the token does not cover. Permit 7 does not exist.
            let mut run = with_token_for("zeta/**");
            run.log_at_ms(0, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(1..2, command, answer);
            if is_valid { run.passes(check) } else { run.violates("S11", check) }
        }
    }

    #[test]
    fn request_ids_of_different_tokens_must_not_collide() {
        let mut run = with_token_for("crm/**");
        run.logged_call_ms(0..1, acquire("a"), Err(CommandError::RequestIdReused));
        run.violates("S11", check);
    }
}
