//! Records which instances of templates each node has, because the log does not show when an instance is
//! created or removed.

use std::sync::LazyLock;

use tollgate_limiter::{Acquire, Nanos};
use tollgate_replica::{machine::Machine, members::NodeId};

use super::{history::InstanceList, simulation::Simulation, templates::instance_names};

impl Simulation {
    /// Records the instances of a node whose state has changed.
    pub(super) fn record_instances(&mut self, node: NodeId) {
        if self.scenario.templates.is_some()
            && let Some(running) = self.running(node)
        {
            let instance_list = instance_list(self.now, node, running.replica.machine());
            self.history.instance_lists.push(instance_list);
        }
    }

    /// Counts `event` as covered if the node is in the middle of passing a change of a template on to its
    /// instances.
    pub(super) fn hit_if_template_is_changing(&mut self, node: NodeId, event: &'static str) {
        let running = self.running(node);
        if running
            .is_some_and(|running| running.replica.machine().limiter().view().has_pending_template_changes())
        {
            self.coverage.hit(event);
        }
    }
}

/// A request for each instance. A run lists the instances thousands of times, so it builds the requests only
/// once.
static REQUESTS: LazyLock<Vec<Acquire>> = LazyLock::new(|| instance_names().map(Acquire::new).collect());

fn instance_list(at: Nanos, node: NodeId, machine: &Machine) -> InstanceList {
    let limiter = machine.limiter();
    // `has_resource` is also true if a template would create the instance, so rule out those names first.
    let existing = REQUESTS.iter().filter(|request| limiter.view().missing_instance(request).is_none());
    let existing = existing.map(|request| &request.resource).filter(|name| limiter.view().has_resource(name));
    InstanceList {
        at,
        node,
        index: machine.index(),
        resources: existing.map(|name| (name.clone(), limiter.view().template_of(name).cloned())).collect(),
        has_pending_template_changes: limiter.view().has_pending_template_changes(),
        next_due: limiter.next_due(),
    }
}
