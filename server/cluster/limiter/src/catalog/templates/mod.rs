//! Tracks templates and their instances.
//!
//! A template can have too many instances to update in one Raft log entry. So its changes are queued here,
//! and the instances follow them over several entries, in name order. An index also schedules the checks that
//! remove idle instances.

pub(super) mod instance;
mod instances;

use minicbor::{Decode, Encode};

use self::instance::TemplateChange;
use crate::{
    collections::{CowMap, Shared},
    model::{ClusterTime, ResourceName},
    resource::ResourceState,
};

/// Only the pending changes are encoded. The other fields are derived from the resources.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Templates {
    /// The pending changes, oldest first.
    #[n(0)]
    changes: Vec<Shared<TemplateChange>>,
    /// The oldest pending change has reached all instances up to this name.
    #[n(1)]
    reached: Option<ResourceName>,
    /// The number of templates.
    #[cbor(skip)]
    template_count: usize,
    /// The number of instances of each template.
    #[cbor(skip)]
    instance_counts: CowMap<ResourceName, u64>,
    /// All instances, by the time of their next check for removal.
    #[cbor(skip)]
    instances_by_check: CowMap<(ClusterTime, ResourceName), ()>,
}

impl Templates {
    /// Whether there is neither a template nor an instance.
    pub(crate) fn are_unused(&self) -> bool {
        self.template_count == 0 && self.instances_by_check.is_empty()
    }

    pub(crate) fn have_no_changes(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn instances_of(&self, template: &ResourceName) -> u64 {
        self.instance_counts.get(template).copied().unwrap_or(0)
    }

    /// Adds a resource to the indexes, if it is a template or an instance.
    pub(crate) fn add(&mut self, state: &ResourceState) {
        let name = &state.definition().name;
        self.template_count += usize::from(name.is_template());
        if let Some(instance) = &state.origin.instance {
            self.instance_counts.insert(instance.template.clone(), self.instances_of(&instance.template) + 1);
            self.instances_by_check.insert((instance.check_at, name.clone()), ());
        }
    }

    /// Reverses [`add`](Self::add).
    pub(crate) fn remove(&mut self, state: &ResourceState) {
        let name = &state.definition().name;
        self.template_count -= usize::from(name.is_template());
        if let Some(instance) = &state.origin.instance {
            match self.instances_of(&instance.template) - 1 {
                0 => self.instance_counts.remove(&instance.template),
                left => self.instance_counts.insert(instance.template.clone(), left),
            };
            self.instances_by_check.remove(&(instance.check_at, name.clone()));
        }
    }

    /// The instance that is next to be checked for removal, with the time of the check.
    pub(crate) fn next_check(&self) -> Option<&(ClusterTime, ResourceName)> {
        self.instances_by_check.first().map(|(next, ())| next)
    }

    /// Records a change, unless there is no instance that could follow it.
    pub(crate) fn push(&mut self, change: TemplateChange) {
        if !self.instances_by_check.is_empty() {
            self.changes.push(Shared::new(change));
        }
    }

    /// The changes that `state` has still to follow, oldest first. There are none unless it is an instance.
    pub(crate) fn pending_for<'a>(
        &'a self,
        state: &ResourceState,
    ) -> impl Iterator<Item = &'a TemplateChange> + use<'a> {
        let first_pending = match &state.origin.instance {
            Some(instance) => self.changes.partition_point(|change| change.number <= instance.followed),
            None => self.changes.len(),
        };
        let pending = &self.changes[first_pending..];
        // The iterator must not borrow `state`, so it needs a copy of the name. Skip the copy if no change is
        // pending.
        let name = (!pending.is_empty()).then(|| state.definition().name.clone());
        let concerns = move |change: &&TemplateChange| {
            name.as_ref().is_some_and(|name| change.template.is_template_for(name))
        };
        pending.iter().map(|change| &**change).filter(concerns)
    }

    /// Where to continue applying the oldest pending change: returns its template, and the last name that was
    /// visited. At first that name is the template's own, which sorts directly before the names of its
    /// instances.
    pub(crate) fn progress(&self) -> Option<(&ResourceName, &ResourceName)> {
        let template = &self.changes.first()?.template;
        Some((template, self.reached.as_ref().unwrap_or(template)))
    }

    /// Records that the oldest pending change was applied up to the resource `name`.
    pub(crate) fn advance_to(&mut self, name: ResourceName) {
        self.reached = Some(name);
    }

    /// Dequeues the oldest pending change, after it has reached all instances.
    pub(crate) fn finish_oldest_change(&mut self) {
        self.changes.remove(0);
        self.reached = None;
    }
}
