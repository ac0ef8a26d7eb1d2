//! Draws the random requests and releases that a simulated client sends.

use tollgate_limiter::*;

use super::{Actions, Client, ClientContext, PendingCommand, Purpose, release, successful_release};
use crate::{coverage::Coverage, history::Bearer, workload};

/// How far a guessed permit id may lie from the client's own newest one.
const PERMIT_GUESS_RANGE: u64 = 9;

impl Client {
    pub(super) fn draw_request(&mut self, context: ClientContext) -> PendingCommand {
        self.request_count += 1;
        let has_id = self.chance_per_mille(self.behaviour.sends_request_id);
        let id = has_id.then(|| format!("c{}-{}", self.number, self.request_count));
        let id = self.draw_request_id_in_session().or(id);

        // Each worker of the fleet repeats its job. Other clients send random requests.
        if let Some(job) = &self.job {
            let request = job.request(id.and_then(|id| RequestId::new(&id).ok()));
            let request = Acquire { call_id: self.vendor_calls.take_next_retry(), ..request };
            return PendingCommand {
                max_wait: job.max_wait,
                ..PendingCommand::new(Command::from(request), Purpose::Acquire)
            };
        }
        let mut acquire = workload::draw_request(&mut self.random, context.resource_count, id);
        if let Some(templates) = context.templates {
            templates.redirect(&mut acquire, &mut self.random, context.now);
        }
        self.apply_token(&mut acquire);

        let max_wait_ms = if self.chance_per_mille(self.behaviour.waits) {
            *self.random.pick(&[50, 500, 3_000, 10_000])
        } else {
            0
        };
        let pending = PendingCommand::new(Command::from(acquire), Purpose::Acquire);
        PendingCommand { max_wait: Nanos::from_millis(max_wait_ms), ..pending }
    }

    /// Adapts a request to the client's access token, if it has one.
    fn apply_token(&mut self, acquire: &mut Acquire) {
        let Some(Bearer { token, resources }) = &self.bearer else { return };
        // All clients with a token use the same request ids, which the cluster must keep apart.
        if acquire.request_id.is_some() {
            let id = RequestId::new(&self.request_count.to_string()).ok();
            acquire.request_id = id.map(|id| id.of_team(*token));
        }
        acquire.team = Some(*token);
        // Redirect most requests to a resource that the token covers.
        if self.random.chance_per_mille(800) {
            acquire.resource = ResourceName::new(resources[0].as_str())
                .expect("a tenant's pattern is a plain resource name");
            acquire.alternatives.clear();
        }
    }

    /// Sometimes makes a client with a token renew or release a permit that probably belongs to another
    /// client.
    pub(super) fn maybe_use_foreign_permit(&mut self, context: ClientContext, actions: &mut Actions) {
        if self.bearer.is_none() || !self.chance_per_mille(300) {
            return;
        }
        let newest_held = self.held.last_key_value().map_or(PERMIT_GUESS_RANGE, |(permit, _)| permit.0);
        let lowest = newest_held.saturating_sub(PERMIT_GUESS_RANGE).max(1);
        let permit = PermitId(self.random.between(lowest, newest_held + PERMIT_GUESS_RANGE));
        if !self.granted.contains(&permit) {
            let command = self.draw_renewal_or_release(permit);
            let pending = PendingCommand::new(command, Purpose::UseForeignPermit);
            actions.attempts.push(self.start_attempt(pending, context));
        }
    }

    pub(super) fn draw_release(&mut self, permit: PermitId, coverage: &mut Coverage) -> PendingCommand {
        let mut release = successful_release(permit);
        // Even a chance of zero draws a random number, which the test for `> 0` below avoids.
        if self.job.as_ref().is_some_and(|job| job.calls_vendor) {
            release.outcome = self.vendor_calls.outcome(permit);
        } else if self.chance_per_mille(self.behaviour.releases_as_not_sent) {
            coverage.hit("refunded as not sent");
            release.outcome = CallOutcome::NotSent;
        } else if self.behaviour.releases_as_failed > 0
            && self.chance_per_mille(self.behaviour.releases_as_failed)
        {
            coverage.hit("released as failed");
            release.outcome = *self.random.pick(&[CallOutcome::ServerError, CallOutcome::Timeout]);
            // Few ids, so that many failures are retries.
            release.call_id = Some(CallId(self.random.below(4)));
        } else if self.chance_per_mille(self.behaviour.reports_actual_cost) {
            // Report an actual cost, which may differ from the requested one.
            let requested_cost = self.held.get(&permit).map_or(1, |acquire| acquire.cost);
            release.cost = Some(*self.random.pick(&[0, requested_cost, requested_cost * 3]));
            if release.cost > Some(requested_cost) {
                coverage.hit("settled above cost");
            }
        }
        PendingCommand::new(Command::Release(release), Purpose::Release)
    }

    pub(super) fn draw_renewal_or_release(&mut self, permit: PermitId) -> Command {
        if self.chance_per_mille(500) {
            Command::Renew(Renew { permit, lease: None })
        } else {
            release(permit)
        }
    }
}
