//! The state of a resource. `limits/limit.rs` has the state of its limits. `redefine.rs` and
//! `vendor_figures/tighten.rs` change its definition.
//!
//! Besides the limits, `availability` and `conditions` can block a key or the whole resource.
//! [`ResourceState::gate`] combines these two. It leaves out `restrictions`, which concern groups of calls.

use minicbor::{Decode, Encode};
use smallvec::SmallVec;

use crate::{
    catalog::Instance,
    collections::{CowMap, LazyDefault, Shared},
    health::{Availability, Conditions, Gate, Obstruction, RefusedScopes, Restrictions},
    limits::{LateConsumers, LimitState, PastUse, WidenedTolerance},
    model::{
        CallId, CircuitChange, ClusterTime, Epoch, Label, LimitName, LogVersion, Nanos, PermitId, Resource,
        Stamp, TokenId,
    },
    permits::{Durations, ReleasedCalls},
    results::Coalesced,
};

/// The maximum number of resources, chosen so that every node can hold them and their counters in memory.
/// Documented in the public API.
pub const MAX_RESOURCES: usize = 100_000;

/// The maximum number of permits without slots that a resource keeps so that a release can correct their
/// cost. The oldest is evicted first. Documented in the public API.
pub(crate) const MAX_SETTLEABLE: usize = 100_000;

/// One resource: its definition, counters, permits and vendor health.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ResourceState {
    /// The definition by which permits are granted. It equals `written_definition()`, except for limits that
    /// are *tightened*: lowered to the amounts that the vendor reports.
    #[n(0)]
    pub effective: Shared<Resource>,
    /// The revision number of the definition.
    #[n(1)]
    pub generation: u64,
    /// The state of each limit, in definition order.
    #[cbor(n(2), with = "crate::model::inline")]
    pub limits: SmallVec<LimitState, 1>,
    /// Permits that hold slots under a lease.
    #[n(3)]
    pub leased: CowMap<PermitId, ()>,
    /// Permits without slots whose cost a release can still correct, each with the deadline for that.
    #[n(4)]
    pub settleable: CowMap<PermitId, ClusterTime>,
    /// The last id that was assigned to a limit or to a budget's share. Ids are never reused, even after a
    /// redefinition.
    #[n(5)]
    pub(crate) last_assigned_id: u64,
    /// Pauses and key states that operators and the vendor have set. They are stored outside the definition
    /// so that they survive a redefinition.
    #[cbor(n(6), default)]
    pub availability: LazyDefault<Availability>,
    /// Calls whose result identical requests share, and the cached results; they survive a change of the
    /// definition.
    #[cbor(n(10), skip_if = "Coalesced::is_empty")]
    pub coalesced: LazyDefault<Coalesced>,
    /// The health of the vendor: circuit breakers and reduced rates.
    #[cbor(n(11), default)]
    pub conditions: Conditions,
    /// The definition as its owner wrote it. `None` while it equals `effective`.
    #[n(12)]
    pub written_if_tightened: Option<Shared<Resource>>,
    /// The id of the last permit that was granted before an operator last defined or resumed the resource.
    /// For permits up to this id, the limiter ignores the limit sizes and remaining quotas in vendor
    /// responses, so that old responses cannot undo the operator's change.
    #[cbor(n(13), default)]
    pub ignore_reports_until: u64,
    /// The key, operation, consumer and subject of recently released permits. Kept only if the resource has
    /// keys.
    #[cbor(n(14), default, skip_if = "ReleasedCalls::is_empty")]
    pub released: LazyDefault<ReleasedCalls>,
    /// The team whose request most recently added a counter. The memory of all the resource's counters counts
    /// against this team's quota.
    #[n(15)]
    pub memory_charged_to: Option<TokenId>,
    /// The team of the client that created the resource.
    #[n(16)]
    pub created_by: Option<TokenId>,
    /// The paused or slowed groups of calls before log version 6, kept for replaying old entries. See
    /// `restrictions`.
    #[cbor(n(17), default, skip_if = "RefusedScopes::is_default")]
    pub legacy_refused: LazyDefault<RefusedScopes>,
    /// Before log version 8, the `Lateness::late_at` of all consumers together.
    #[n(18)]
    pub late_at: Option<ClusterTime>,
    /// Their `Lateness::score`.
    #[cbor(n(24), default, skip_if = "crate::model::is_zero")]
    pub late_calls: u32,
    /// Set if the resource is an instance of a template.
    #[n(19)]
    pub instance: Option<Instance>,
    /// Removed or shortened rate limits whose use has not expired. If a later edit restores such a limit, the
    /// use counts again.
    #[cbor(n(20), default, skip_if = "Vec::is_empty")]
    pub(crate) dropped_limits: Vec<PastUse>,
    /// How long the calls with slots take.
    #[cbor(n(21), default, skip_if = "Durations::is_empty")]
    pub durations: LazyDefault<Durations>,
    /// The permits whose call got no response and may still be running, so that their slots stay taken.
    /// Sorted by call id.
    #[cbor(n(22), default, skip_if = "has_no_unanswered")]
    pub unanswered: CowMap<(CallId, PermitId), ()>,
    /// The groups of calls that wait or are slowed.
    #[cbor(n(23), default, skip_if = "Restrictions::is_default")]
    pub restrictions: LazyDefault<Restrictions>,
    /// When the vendor has responded to calls that count in a window.
    #[n(25)]
    pub responses: Option<Responses>,
    /// A wider dispatch tolerance for all consumers.
    #[n(26)]
    pub widened: Option<WidenedTolerance>,
    #[cbor(n(27), default, skip_if = "LateConsumers::is_empty")]
    pub late_consumers: LateConsumers,
}

/// The vendor's responses since the last quiet time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Responses {
    #[n(0)]
    pub awake_since: ClusterTime,
    #[n(1)]
    pub last_at: ClusterTime,
}

fn has_no_unanswered(unanswered: &CowMap<(CallId, PermitId), ()>) -> bool {
    unanswered.len() == 0
}

impl ResourceState {
    pub(crate) fn new(definition: Resource, generation: u64, now: Stamp) -> ResourceState {
        let mut state = ResourceState {
            effective: Shared::new(definition),
            generation,
            limits: SmallVec::new(),
            leased: CowMap::default(),
            settleable: CowMap::default(),
            last_assigned_id: 0,
            availability: LazyDefault::default(),
            coalesced: LazyDefault::default(),
            conditions: Conditions::default(),
            written_if_tightened: None,
            ignore_reports_until: 0,
            released: LazyDefault::default(),
            memory_charged_to: None,
            created_by: None,
            legacy_refused: LazyDefault::default(),
            late_at: None,
            late_calls: 0,
            instance: None,
            dropped_limits: Vec::new(),
            durations: LazyDefault::default(),
            restrictions: LazyDefault::default(),
            responses: None,
            widened: None,
            late_consumers: LateConsumers::default(),
            unanswered: CowMap::default(),
        };
        let definition = state.effective.clone();
        state.limits =
            definition.limits.iter().map(|limit| state.fresh_limit(&definition, limit, now)).collect();
        state
    }

    /// The definition as its owner wrote it.
    pub(crate) fn written_definition(&self) -> &Resource {
        self.written_if_tightened.as_ref().unwrap_or(&self.effective)
    }

    /// Whether any limit is tightened, that is, enforced with a lower amount than its owner defined.
    pub(crate) fn has_tightened_limits(&self) -> bool {
        self.written_if_tightened.is_some()
    }

    /// A copy without permits: the definition, the counters, pauses and key states, coalesced calls and the
    /// vendor's health.
    pub(crate) fn without_permits(&self) -> ResourceState {
        ResourceState {
            effective: self.effective.clone(),
            generation: self.generation,
            limits: self.limits.clone(),
            leased: CowMap::default(),
            settleable: CowMap::default(),
            last_assigned_id: self.last_assigned_id,
            availability: self.availability.clone(),
            coalesced: self.coalesced.clone(),
            conditions: self.conditions.clone(),
            written_if_tightened: self.written_if_tightened.clone(),
            ignore_reports_until: self.ignore_reports_until,
            released: LazyDefault::default(),
            memory_charged_to: None,
            created_by: None,
            legacy_refused: self.legacy_refused.clone(),
            late_at: self.late_at,
            late_calls: self.late_calls,
            instance: self.instance.clone(),
            dropped_limits: self.dropped_limits.clone(),
            durations: self.durations.clone(),
            restrictions: self.restrictions.clone(),
            responses: self.responses,
            widened: self.widened,
            late_consumers: self.late_consumers.clone(),
            unanswered: CowMap::default(),
        }
    }

    /// The widest tolerance that is in force for `consumer`, or for any consumer if that is `None`.
    pub(crate) fn widest_tolerance(&self, consumer: Option<&Label>, now: ClusterTime) -> Option<Nanos> {
        let own = self
            .late_consumers
            .widened_at(now)
            .filter(|(name, _)| consumer.is_none_or(|consumer| consumer == *name));
        own.map(|(_, widened)| widened).chain(self.widened_at(now)).map(|widened| widened.tolerance).max()
    }

    /// The wider dispatch tolerance that is in force for all consumers.
    pub(crate) fn widened_at(&self, now: ClusterTime) -> Option<WidenedTolerance> {
        self.widened.filter(|widened| now < widened.until)
    }

    /// Identifies the latest edit and resume, so that a restriction which was proposed before either can be
    /// ignored.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch { generation: self.generation, resumes: self.restrictions.resumes() }
    }

    /// Ends the pauses of the key, or of the whole resource if `key` is empty, and forgets the vendor's
    /// responses to permits up to `last_granted`. With `all_keys`, the vendor's pauses and reduced rates end
    /// for every key. Returns the closed circuits.
    pub(crate) fn resume(
        &mut self,
        key: &Label,
        all_keys: bool,
        last_granted: PermitId,
        version: LogVersion,
        now: Stamp,
    ) -> Vec<CircuitChange> {
        let is_affected = |other: &Label| all_keys || other == key;
        let closed = self.conditions.forget(&self.effective.name, is_affected, last_granted, now.cluster);
        self.resume_call_groups(key, is_affected, last_granted, version);
        // Discard what the vendor has reported about the limits. `restore_written_limits` also restores their
        // defined sizes.
        if key.is_empty() {
            self.restore_written_limits(last_granted, version, now);
        } else {
            self.forget_reported(key, last_granted, now.cluster);
        }
        self.availability.resume(key);
        if all_keys {
            self.availability.end_vendor_pauses_of_keys();
        }
        closed
    }

    /// Forgets the vendor's responses, and the use of these limits. They get new ids, so that earlier permits
    /// refund nothing. Operators' pauses stay. Returns the closed circuits.
    pub(crate) fn reset(
        &mut self,
        names: &[LimitName],
        last_granted: PermitId,
        version: LogVersion,
        now: Stamp,
    ) -> Vec<CircuitChange> {
        let availability = self.availability.clone();
        let all_keys = true;
        let closed = self.resume(&Label::default(), all_keys, last_granted, version, now);
        self.availability = availability;
        self.availability.end_vendor_pauses();

        let definition = self.effective.clone();
        for (index, limit) in
            definition.limits.iter().enumerate().filter(|(_, limit)| names.contains(&limit.name))
        {
            self.limits[index] = self.fresh_limit(&definition, limit, now);
        }
        // A later edit must not bring back the use from before a full reset.
        if definition
            .limits
            .iter()
            .all(|limit| names.contains(&limit.name) || limit.kind.concurrency().is_some())
        {
            self.dropped_limits.clear();
        }
        closed
    }

    /// Clears the paused or slowed groups of calls of the affected keys, in each table that exists under this
    /// log version.
    fn resume_call_groups(
        &mut self,
        key: &Label,
        is_affected: impl Fn(&Label) -> bool + Copy,
        last_granted: PermitId,
        version: LogVersion,
    ) {
        if version >= LogVersion::REFUSALS_DELAY_ONLY_SIMILAR_CALLS {
            self.legacy_refused.forget(key, is_affected, last_granted);
        }
        if version >= LogVersion::CONTROLLER_RESTRICTS {
            self.restrictions.resume(is_affected);
            self.widened = None;
            self.late_consumers.end_widenings();
            for restricted in self.limits.iter_mut().filter_map(|limit| limit.restricted_slots.get_mut()) {
                restricted.retain(|counter| !is_affected(&counter.calls.key));
            }
        }
    }

    /// Whether permits can be granted for the key now, given its state, pauses, circuit breakers and reduced
    /// rates. If several of these block the key, returns the block that ends last, and prefers a pause on a
    /// tie. Pass an empty key for a resource without keys.
    pub(crate) fn gate(&self, key: &Label, now: ClusterTime) -> Gate {
        let by_state_and_pauses = self.availability.gate(key, now);
        match self.conditions.obstruction(&self.effective, key, now) {
            Some(Obstruction { reason, opens_in }) => {
                by_state_and_pauses.and(Gate::Shut { reason, opens_in: Some(opens_in) })
            }
            None => by_state_and_pauses,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::{CoalesceKey, ResourceName};

    pub(crate) fn unlimited(name: ResourceName) -> ResourceState {
        let definition = Resource { settle_within: Nanos::ZERO, ..Resource::new(name, vec![]) };
        ResourceState::new(definition, 1, Stamp::default())
    }

    #[test]
    fn an_old_encoding_of_a_resource_without_pauses_is_decoded() {
        let state = unlimited(ResourceName::new("acme").unwrap());
        let ResourceState {
            effective: definition,
            generation,
            limits,
            leased,
            settleable,
            last_assigned_id,
            ..
        } = &state;
        let old_fields = (definition, generation, limits.as_slice(), leased, settleable, last_assigned_id);
        let bytes = minicbor::to_vec(old_fields).unwrap();
        assert_eq!(minicbor::decode::<ResourceState>(&bytes).unwrap(), state);
    }

    #[test]
    fn an_old_encoding_of_a_resource_without_feedback_is_decoded() {
        let mut state = unlimited(ResourceName::new("acme").unwrap());
        state.coalesced.begin(CoalesceKey::new("k").unwrap(), PermitId(1), ClusterTime(5));
        let ResourceState {
            effective: definition,
            generation,
            limits,
            leased,
            settleable,
            last_assigned_id,
            ..
        } = &state;
        let first_six_fields =
            (definition, generation, limits.as_slice(), leased, settleable, last_assigned_id);
        // The field numbers 7 to 9 are unused.
        let next_five_fields = (&state.availability, (), (), (), &state.coalesced);
        let mut bytes = minicbor::to_vec(first_six_fields).unwrap();
        assert_eq!(bytes[0], 0x86, "an array of six");
        // Change the CBOR header to an array of eleven, and append the five other fields without their own
        // header.
        bytes[0] = 0x8b;
        bytes.extend_from_slice(&minicbor::to_vec(next_five_fields).unwrap()[1..]);
        assert_eq!(minicbor::decode::<ResourceState>(&bytes).unwrap(), state);
    }
}
