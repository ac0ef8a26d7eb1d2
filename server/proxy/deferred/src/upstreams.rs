//! Finds the upstream to which a queue's calls are sent.

use std::sync::Arc;

use tollgate_proxy::{
    Upstreams,
    toolkit::{Definition, Instances},
};
use tollgate_store::QueueLabels;

pub trait QueueUpstreams {
    /// The upstream of a queue. It must have the queue's path and resource, or the calls could reach another
    /// vendor.
    fn of_queue(&self, queue: &QueueLabels) -> Option<&Arc<Instances>>;

    /// The last known definition of a queue's resource, or else of its template.
    fn definition_of(&self, queue: &QueueLabels) -> Option<Arc<Definition>> {
        let instances = self.of_queue(queue)?;
        let own = instances.find(&queue.resource).and_then(|instance| instance.definition.cached());
        own.or_else(|| instances.upstream.definition.cached())
    }
}

impl QueueUpstreams for Upstreams {
    fn of_queue(&self, queue: &QueueLabels) -> Option<&Arc<Instances>> {
        self.serving(&queue.upstream, &queue.resource)
    }
}
