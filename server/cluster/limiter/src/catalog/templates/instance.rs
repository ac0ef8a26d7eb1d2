//! An instance of a template: how it begins, and how it follows the changes of its template.
//!
//! A template has counters and pauses like any resource, and a new instance is a copy of them. So whatever a
//! restore debits from the template, and any pause of the template, also covers instances that are created
//! later.
//!
//! A template can have
//! many instances, so its changes are queued, and each instance follows them later.

use minicbor::{Decode, Encode};

use crate::{
    apply::{Events, LogPoint},
    catalog::Origin,
    collections::Shared,
    health::OperatorAction,
    model::{ClusterTime, InstanceRules, Label, LogVersion, Nanos, Resource, ResourceName, Stamp},
    permits::Permits,
    resource::ResourceState,
};

/// The longest time by which an instance's known use postpones its check for removal. A refund can end the
/// use early.
const KNOWN_USE_MAX: Nanos = Nanos::from_secs(3600);

/// The state that only an instance has: its template, and the times that decide its removal.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Instance {
    #[n(0)]
    pub template: ResourceName,
    /// The instance has followed all changes of templates up to this [`TemplateChange::number`].
    #[n(1)]
    pub followed: u64,
    /// When the instance was created, or last granted a permit.
    #[n(2)]
    pub used_at: ClusterTime,
    /// When to check next whether the instance can be removed.
    #[n(3)]
    pub check_at: ClusterTime,
}

impl Instance {
    /// A record for a resource that becomes an instance of `template` now.
    pub(crate) fn of(template: &Resource, followed: u64, now: ClusterTime) -> Instance {
        let check_at = next_check(now, template.instances.unwrap_or_default().idle_timeout);
        Instance { template: template.name.clone(), followed, used_at: now, check_at }
    }

    /// Schedules the next check for removal. `in_use_for` is a time for which the instance is known to stay
    /// in use.
    pub(crate) fn postpone_check(&mut self, rules: InstanceRules, in_use_for: Nanos, now: ClusterTime) {
        let in_use_for = in_use_for.min(KNOWN_USE_MAX);
        let idle_in = (self.used_at + rules.idle_timeout).since(now);
        let mut wait = in_use_for.max(idle_in);
        if wait.is_zero() {
            // Something with an unknown end keeps the instance, such as a pause.
            wait = rules.idle_timeout;
        }
        self.check_at = next_check(now, wait);
    }
}

/// Rounds `now + wait` up to a whole second, so that one log entry checks many instances.
fn next_check(now: ClusterTime, wait: Nanos) -> ClusterTime {
    ClusterTime((now + wait).0.next_multiple_of(Nanos::from_secs(1).0))
}

/// A change of a template that not all instances have followed yet.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct TemplateChange {
    /// Increases with each change.
    #[n(0)]
    pub number: u64,
    #[n(1)]
    pub template: ResourceName,
    #[n(2)]
    pub at: Stamp,
    #[n(3)]
    pub event: TemplateEvent,
}

/// What has happened to a template.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum TemplateEvent {
    /// The template was created or updated, and now has this state.
    #[n(0)]
    Defined(#[n(0)] Shared<ResourceState>),
    /// The template was deleted. Its instances move to this template with a shorter prefix, or else are
    /// deleted.
    #[n(1)]
    Deleted(#[n(0)] Option<Shared<ResourceState>>),
    /// An operator took this action for the API key, or for the whole template if the key is empty.
    #[n(2)]
    OperatorAction(#[n(0)] Label, #[n(1)] OperatorAction),
}

impl ResourceState {
    /// A new instance of this template. `followed` is the number of the latest change of any template.
    pub(super) fn instantiate(&self, name: &ResourceName, followed: u64, now: ClusterTime) -> ResourceState {
        ResourceState {
            limits: self.limits.of_instance(name),
            health: self.health.of_instance(),
            permits: self.permits.only_durations(),
            coalesced: self.coalesced.clone(),
            origin: Origin {
                created_by: None,
                instance: Some(Instance::of(self.definition(), followed, now)),
            },
        }
    }

    /// Whether a new instance of `template` would behave like this one, which can then be removed.
    ///
    /// The template's counters must be unused too. Restoring a backup can debit them, and a new instance
    /// would copy that debit.
    pub(super) fn equals_new_instance(&self, template: &ResourceState, now: Stamp) -> bool {
        self.limits.are_idle(now)
            && self.permits.are_idle(now.cluster)
            && self.coalesced.is_empty()
            && template.limits.in_use_for(now).is_zero()
            && self.health.is_idle(self.definition(), &template.health, now.cluster)
    }

    /// Turns this instance into a standalone resource.
    pub(in crate::catalog) fn leave_template(&mut self) {
        self.origin.instance = None;
        self.health.leave_template();
    }

    /// Makes this resource an instance of `template`, and keeps its use, its permits and its pauses.
    pub(crate) fn join(&mut self, template: &ResourceState, followed: u64, permits: &Permits, at: LogPoint) {
        let definition = template.limits.definition_of_instance(&self.definition().name);
        // Replace the definition without refilling any limit.
        self.take_over(definition, template.limits.generation(), permits, at);
        let is_new_to_template = self.origin.template() != Some(&template.definition().name);
        if is_new_to_template {
            self.health.join_template(&template.health);
        }
        self.origin.instance = Some(Instance::of(template.definition(), followed, at.now.cluster));
    }

    /// Applies a template's change to this instance, if the change concerns it. Returns `None` if the
    /// instance has lost its template and must be deleted.
    pub(super) fn apply_template_change(
        &mut self,
        change: &TemplateChange,
        permits: &Permits,
        log_version: LogVersion,
        events: &mut Events,
    ) -> Option<()> {
        // The change counts from its own time. Otherwise a bucket would refill at its old rate until the
        // change reaches it.
        let at = LogPoint { now: change.at, log_version, last_granted: permits.last_granted() };
        let own_template = self.origin.template()?;
        let is_own_template = *own_template == change.template;
        // A new template with a longer prefix takes the instance over, as `hubspot/eu/*` does from
        // `hubspot/*`.
        let is_more_specific = own_template.is_template_for(&change.template);

        match &change.event {
            TemplateEvent::Defined(template) if is_own_template || is_more_specific => {
                self.join(template, change.number, permits, at);
            }
            TemplateEvent::Deleted(successor) if is_own_template => {
                // Without a successor, the instance must be deleted.
                let successor = successor.as_ref()?;
                self.join(successor, change.number, permits, at);
            }
            TemplateEvent::OperatorAction(key, action) if is_own_template => {
                self.health.follow_template(&mut self.limits, key, action, at, events);
            }
            // The change concerns another template. It is only marked as followed, below.
            _ => {}
        }
        self.origin.instance.as_mut()?.followed = change.number;
        Some(())
    }
}
