//! The right to make one call, and how it ends.

use std::{future::pending, sync::Arc, time::Duration};

use tollgate_client::{Observation, Outcome, Permit, Prefetched, Release, Report, Understood};
use tracing::debug;

use crate::{
    call::{Call, Labels},
    upstream::Upstream,
};

/// How long a failure is held back until the fleet knows of it: longer than a failover.
const REPORT_DEADLINE: Duration = Duration::from_secs(2);

pub struct Ticket {
    upstream: Arc<Upstream>,
    labels: Labels,
    /// The preset that reads the answer; empty for the resource's own.
    vendor: String,
    id: String,
    is_for_cache: bool,
    /// The dimensions in which the permit has an amount.
    reserved: Vec<String>,
    has_tokens: bool,
    pub key: String,
    /// One of the two is there until the ticket ends.
    permit: Option<Permit>,
    prefetched: Option<Prefetched>,
    /// The vendor has the call, and has not answered.
    pub is_unanswered: bool,
    /// How long after the grant the call has reached the vendor, if that is known.
    arrived_within: Option<Duration>,
}

impl Ticket {
    pub(super) fn single(call: &mut Call, permit: Permit) -> Box<Ticket> {
        call.summary.granted(permit.id(), permit.usage());
        let mut ticket = Ticket::new(call, permit.id(), permit.key());
        ticket.permit = Some(permit);
        ticket
    }

    pub(super) fn prefetched(call: &mut Call, permit: Prefetched) -> Box<Ticket> {
        call.summary.granted(permit.permit_id(), permit.usage());
        let mut ticket = Ticket::new(call, permit.permit_id(), permit.key());
        ticket.prefetched = Some(permit);
        ticket
    }

    fn new(call: &Call, id: &str, key: &str) -> Box<Ticket> {
        let preset = call.preset.as_ref().filter(|_| call.definition.vendor().is_none());
        Box::new(Ticket {
            upstream: call.upstream.clone(),
            labels: call.labels.clone(),
            vendor: preset.map(|preset| preset.vendor.clone()).unwrap_or_default(),
            id: id.to_owned(),
            reserved: call.amounts.iter().map(|(dimension, _)| dimension.clone()).collect(),
            has_tokens: call.route.usage.is_some(),
            is_for_cache: call.sharing.cache_key.is_some(),
            key: key.to_owned(),
            permit: None,
            prefetched: None,
            is_unanswered: false,
            arrived_within: None,
        })
    }

    pub fn is_usable(&self) -> bool {
        self.permit.as_ref().is_some_and(Permit::is_usable)
            || self.prefetched.as_ref().is_some_and(|permit| permit.ensure_usable().is_ok())
    }

    /// The call leaves now. Nobody knows when the vendor counts one whose upload takes time.
    pub fn sent(&mut self, call: &Call) {
        self.is_unanswered = true;
        let age = self.permit.as_ref().filter(|_| call.upload.is_small()).map(Permit::age);
        self.arrived_within = age.map(|age| age + self.upstream.context.settings.dispatch_tolerance);
    }

    pub fn holds_slots(&self) -> bool {
        self.permit.as_ref().is_some_and(|permit| !permit.slots().is_empty())
    }

    /// The vendor may still be at work on an unanswered call, so its slots stay held. A read for the cache is the exception,
    /// because all proxies would wait for its answer until its lease ends.
    fn is_left_to_its_lease(&self) -> bool {
        self.is_unanswered && self.holds_slots() && !self.is_for_cache
    }

    /// Waits until its slots may belong to somebody else.
    pub async fn lost(&self) {
        match &self.permit {
            Some(permit) => permit.lost().await,
            None => pending().await,
        }
    }

    /// The call was not sent. `NotSent` would tell the cluster that callers send late, and it would lower the rate for a minute.
    pub fn give_back(mut self) {
        if let Some(permit) = self.permit.take() {
            self.without_amounts(permit.release().outcome(Outcome::Unknown).cost(0)).detach();
        } else {
            debug!(permit = self.id, "a share of a permit was not used, and stays spent");
        }
    }

    fn release(&self, permit: Permit, outcome: Outcome) -> Release {
        self.arrived_within.into_iter().fold(permit.release().outcome(outcome), Release::arrived_within)
    }

    fn without_amounts(&self, release: Release) -> Release {
        self.reserved.iter().fold(release, |release, dimension| release.amount(dimension, 0))
    }

    /// Releases the permit in the background. `complete` adds what only the caller knows.
    pub fn end(mut self, outcome: Outcome, complete: impl FnOnce(Release) -> Release) {
        if let Some(permit) = self.permit.take() {
            complete(self.release(permit, outcome)).detach();
        }
    }

    /// The same, with the vendor's answer.
    pub fn end_with(self, observation: Observation, complete: impl FnOnce(Release) -> Release) {
        if self.prefetched.is_some() && self.upstream.lanes.is_first_answer(&self.labels, &self.id) {
            self.tell(&observation);
        }
        let (outcome, vendor) = (observation.outcome(), self.vendor.clone());
        self.end(outcome, |release| match observation {
            Observation::Answered(answer) => complete(release.answer(&vendor, answer)),
            _ => complete(release),
        });
    }

    /// Tells the fleet about an answer, and keeps the permit.
    pub fn tell(&self, observation: &Observation) {
        let report = self.report(observation);
        tokio::spawn(async { report.await.map_err(|error| debug!(%error, "an answer was not reported")) });
    }

    /// Ends a call that has failed, and waits until the fleet knows. Returns what the cluster read in the answer.
    pub async fn fail(mut self, observation: &Observation) -> Option<Understood> {
        let report = self.report(observation);
        let is_left_to_its_lease = self.is_left_to_its_lease();
        if let Some(permit) = self.permit.take_if(|_| !is_left_to_its_lease) {
            let release = self.release(permit, observation.outcome()).deadline(REPORT_DEADLINE);
            let Observation::Answered(answer) = observation else {
                return release.send().await.ok()?.understood;
            };
            // A model that answers with an error has used no tokens.
            let release = if self.has_tokens { self.without_amounts(release) } else { release };
            // A permit that the cluster has forgotten cannot carry the answer.
            if let Some(understood) =
                release.answer(&self.vendor, answer.clone()).send().await.ok()?.understood
            {
                return Some(understood);
            }
        }
        let understood = report.await.ok();
        if observation.outcome() != Outcome::ClientError
            || understood.as_ref().is_none_or(|read| read.limited)
        {
            self.upstream.lanes.close(&self.labels);
        }
        understood
    }

    fn report(&self, observation: &Observation) -> Report {
        let Labels { operation, consumer, subject, .. } = &self.labels;
        let report =
            self.upstream.context.client.report(self.upstream.resource()).permit(&self.id).key(&self.key);
        let report =
            report.operation(operation).consumer(consumer).subject(subject).deadline(REPORT_DEADLINE);
        match observation {
            Observation::Answered(answer) => report.answer(&self.vendor, answer.clone()),
            other => report.outcome(other.outcome()),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.is_left_to_its_lease() {
            self.permit.take().map(Permit::detach);
        }
    }
}
