//! Flows: requests of one consumer and priority that draw on the same counters, and therefore always wait
//! behind one another.
//!
//! Only the head of a flow stands in a line, so a hundred thousand requests of one consumer cost no more to
//! check, and to move from line to line, than one.

use std::{collections::BTreeSet, sync::Arc};

use tollgate_limiter::{Acquire, BlockingKey, Label, Line, Nanos, Priority, ResourceName};

use super::arrival::Arrival;

/// Identifies a flow in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FlowId(pub u64);

/// What the requests of one flow have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FlowKey {
    pub priority: Priority,
    pub consumer: Label,
    pub signature: BlockingKey,
}

/// One flow. It is never without a member.
#[derive(Debug)]
pub(crate) struct Flow {
    pub key: Arc<FlowKey>,
    pub members: BTreeSet<Arrival>,
    /// The line in which its head stands; absent for a new flow that has not been checked yet.
    pub stands: Option<Line>,
    /// Since when its head stands there, by the leader's clock.
    pub since: Nanos,
    /// It was its head's turn at one limit when another one blocked it.
    pub lost_turn: bool,
    pub strings: SharedStrings,
}

/// Interned strings of a flow. Each request from the wire brings its own copies of mostly the same strings;
/// requests that wait share them.
#[derive(Debug)]
pub(crate) struct SharedStrings {
    resource: ResourceName,
    labels: [Label; 4],
}

impl Flow {
    /// The first request of the flow.
    pub fn head(&self) -> Option<Arrival> {
        self.members.first().copied()
    }
}

impl SharedStrings {
    pub fn of(acquire: &Acquire) -> SharedStrings {
        let Acquire { operation, consumer, subject, key, .. } = acquire;
        let labels = [operation, consumer, subject, key].map(Label::clone);
        SharedStrings { resource: acquire.resource.clone(), labels }
    }

    /// Replaces the strings of the request by the shared ones where they are equal. A request that has
    /// another owner as well keeps its own: they would stay in memory in any case.
    pub fn intern(&self, acquire: &mut Arc<Acquire>) {
        let Some(acquire) = Arc::get_mut(acquire) else { return };
        if acquire.resource == self.resource {
            acquire.resource = self.resource.clone();
        }
        let Acquire { operation, consumer, subject, key, .. } = acquire;
        for (own, shared) in [operation, consumer, subject, key].into_iter().zip(&self.labels) {
            if own == shared {
                *own = shared.clone();
            }
        }
    }
}
