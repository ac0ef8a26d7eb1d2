//! Answers the leader's waiting queue (crate `tollgate-queue`). This file has its settings, and the key by
//! which it groups requests.
//!
//! Requests with equal [`BlockingKey`]s are blocked by the same things. For example, two searches for one
//! subject use the same counters, so the second queues behind the first.

mod capacity;
pub(super) mod forecast;
pub(super) mod freed;
pub(super) mod line;
pub(super) mod obstacle;
pub(super) mod preview;
pub(super) mod request;
pub(super) mod turns;

use super::View;
use crate::{
    call::CallLabels,
    limits::{budget_of, operations},
    model::{
        Acquire, Budget, CallId, CallScope, CallShapes, CoalesceKey, DenialReason, Label, Queueing, Resource,
        ResourceName, Scope,
    },
};

/// Identifies everything that can block a request, so that the queue can group requests that are blocked by
/// the same things.
///
/// It consists of the API key that the request names, the counters of its limits, its coalesce key and call
/// id. While the vendor refuses only the calls of some operations, consumers or subjects, it also includes
/// those properties of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockingKey {
    /// The API key that the request names. Empty if it accepts any key.
    key: Label,
    /// One entry for each limit that applies: the limit's index, and the key, consumer or subject that
    /// selects its counter. The label is empty for a resource-wide limit, and for a per-key limit if the
    /// request accepts any key.
    counters: Box<[(u16, Label)]>,
    coalesce_key: Option<CoalesceKey>,
    /// Set for a retry, which may have to wait for the earlier attempts of its call.
    call_id: Option<CallId>,
    /// The groups of calls that the request belongs to, such as its operation, by the fields that current
    /// restrictions use.
    call_groups: Box<[CallScope]>,
}

/// The parts of a resource's state that determine how the queue groups waiting requests. When this value
/// changes, the queue must compute each request's [`BlockingKey`] again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grouping {
    /// The generation (version number) of the resource's definition.
    pub generation: u64,
    /// Which fields identify the groups of calls that the vendor currently refuses, for example "operation"
    /// or "key and subject".
    grouping_fields: CallShapes,
}

impl BlockingKey {
    /// Whether the request asks for one specific key of the resource.
    pub fn pins_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// The request's coalesce key, if it has one.
    pub fn coalesce_key(&self) -> Option<&CoalesceKey> {
        self.coalesce_key.as_ref()
    }
}

impl<'a> View<'a> {
    /// Computes the request's [`BlockingKey`], which identifies everything that can block it. A consumer's
    /// requests with the same blocking key queue behind one another. Returns an empty blocking key if the
    /// resource does not exist.
    ///
    /// `alternative` selects the resource: 0 is the request's own, and 1 its first alternative.
    pub fn blocking_key(&self, acquire: &Acquire, alternative: u32) -> BlockingKey {
        let Some(acquire) = acquire.choice(alternative) else { return BlockingKey::default() };
        let Some(state) = self.limiter.resources.get(&acquire.resource) else {
            return BlockingKey::default();
        };
        let counters = enforced_counters(state.definition(), &acquire);
        let coalesce_key = self.limiter.team_coalesce_key(&acquire);
        let caller = CallLabels::from_request(&acquire, &acquire.key);
        BlockingKey {
            key: acquire.key.clone(),
            counters,
            coalesce_key,
            call_id: acquire.call_id,
            call_groups: state.health.groups_of(&caller).into_boxed_slice(),
        }
    }

    /// The reason that names the request's circuit, if that circuit is not closed.
    pub fn open_circuit(&self, acquire: &Acquire) -> Option<DenialReason> {
        let state = self.limiter.resources.get(&acquire.resource)?;
        state.health.open_circuit(state.definition(), acquire, self.now.cluster)
    }

    /// The resource's queueing settings, and the state on which each request's [`BlockingKey`] depends.
    pub fn queueing(&self, name: &ResourceName) -> Option<(Queueing, Grouping)> {
        let state = self.limiter.resources.get(name)?;
        let grouping =
            Grouping { generation: state.limits.generation(), grouping_fields: state.health.grouping() };
        Some((state.definition().queueing, grouping))
    }

    /// The consumer's weight in the waiting queue, from 1 to 1,000. A consumer with a greater weight gets a
    /// greater share of the permits.
    pub fn weight(&self, name: &ResourceName, consumer: &Label) -> u32 {
        self.budget(name, consumer).map_or(1, |budget| budget.weight)
    }

    /// The budget of the resource that the consumer belongs to.
    pub fn budget(&self, name: &ResourceName, consumer: &Label) -> Option<&'a Budget> {
        self.limiter.definition(name).and_then(|resource| budget_of(resource, consumer))
    }
}

/// The counters of enforced limits that the request would use, each as the limit's index and the label that
/// selects the counter.
fn enforced_counters(resource: &Resource, acquire: &Acquire) -> Box<[(u16, Label)]> {
    let cost = operations::cost(resource, acquire);

    let mut counters = Vec::new();
    for (position, limit) in (0..).zip(&resource.limits) {
        let value = match limit.scope {
            Scope::Resource => Label::default(),
            Scope::Key => acquire.key.clone(),
            Scope::Consumer => acquire.consumer.clone(),
            Scope::Subject => acquire.subject.clone(),
        };
        let uses_some = limit.weight(cost, &acquire.amounts) > 0;
        let applies = resource.applies(limit, &acquire.operation, &acquire.amounts);
        let is_enforced = !limit.shadow;
        if uses_some && applies && is_enforced {
            counters.push((position, value));
        }
    }
    counters.into_boxed_slice()
}
