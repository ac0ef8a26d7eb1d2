//! The state of one resource, in which each topic has its private part.

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::{
    call::CallLabels,
    catalog::Origin,
    collections::LazyDefault,
    encoding::{Fields, array_length, stored_fields},
    health::{Gate, Health},
    limits::Limits,
    model::{Acquire, ClusterTime, Label, Resource},
    permits::ResourcePermits,
    results::Coalesced,
};

/// One resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResourceState {
    pub limits: Limits,
    pub permits: ResourcePermits,
    pub health: Health,
    /// Calls whose result identical requests share, and the cached results.
    pub coalesced: LazyDefault<Coalesced>,
    pub origin: Origin,
}

stored_fields!(ResourceState {
    10 => coalesced unless Coalesced::is_empty;
} parts {
    limits: Limits,
    permits: ResourcePermits,
    health: Health,
    origin: Origin,
});

/// The number of fields that the snapshots of every release have.
const REQUIRED_FIELDS: u64 = 6;

impl ResourceState {
    pub(crate) fn new(limits: Limits) -> ResourceState {
        ResourceState {
            limits,
            permits: ResourcePermits::default(),
            health: Health::default(),
            coalesced: LazyDefault::default(),
            origin: Origin::default(),
        }
    }

    /// The definition by which permits are granted.
    pub(crate) fn definition(&self) -> &Resource {
        self.limits.definition()
    }

    /// Whether anything but a lack of room in its limits blocks the request, if it uses `key`.
    pub(crate) fn gate(&self, acquire: &Acquire, key: &Label, now: ClusterTime) -> Gate {
        let caller = CallLabels::from_request(acquire, key);
        let is_retry = acquire.call_id.is_some();
        let of_health = self.health.gate(self.definition(), &caller, is_retry, now);
        of_health.and(self.limits.gate_for_unknown_amounts(acquire, &caller, now))
    }

    /// A copy that has no permits, and counts against no team.
    pub(crate) fn without_permits(&self) -> ResourceState {
        ResourceState {
            limits: self.limits.without_team(),
            permits: self.permits.only_durations(),
            health: self.health.clone(),
            coalesced: self.coalesced.clone(),
            origin: self.origin.without_team(),
        }
    }
}

impl<C> Encode<C> for ResourceState {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        self.encode_fields(e)
    }
}

impl<'b, C> Decode<'b, C> for ResourceState {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        let length = array_length(d, REQUIRED_FIELDS)?;
        // The definition is the first field, and the only one without a default.
        let mut state = ResourceState::new(Limits::to_decode(d.decode()?));
        state.decode_fields(1..length, d)?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{CoalesceKey, Nanos, PermitId, ResourceName, Stamp};

    fn unlimited(name: ResourceName) -> ResourceState {
        let definition = Resource { settle_within: Nanos::ZERO, ..Resource::new(name, vec![]) };
        ResourceState::new(Limits::new(definition, 1, Stamp::default()))
    }

    /// The encoding of a release that had only the first `length` fields.
    fn first_fields(state: &ResourceState, length: u64) -> Vec<u8> {
        let mut encoder = Encoder::new(Vec::new());
        encoder.array(length).unwrap();
        for position in 0..length {
            state.encode_field(position, &mut encoder).unwrap();
        }
        encoder.into_writer()
    }

    #[test]
    fn an_old_encoding_of_a_resource_without_pauses_is_decoded() {
        let state = unlimited(ResourceName::new("acme").unwrap());
        assert_eq!(decode::<ResourceState>(&first_fields(&state, 6)).unwrap(), state);
    }

    #[test]
    fn an_old_encoding_of_a_resource_without_feedback_is_decoded() {
        let mut state = unlimited(ResourceName::new("acme").unwrap());
        state.coalesced.begin(CoalesceKey::new("k").unwrap(), PermitId(1), ClusterTime(5));
        assert_eq!(decode::<ResourceState>(&first_fields(&state, 11)).unwrap(), state);
    }

    #[test]
    fn a_resource_that_lacks_a_required_field_is_refused() {
        let state = unlimited(ResourceName::new("acme").unwrap());
        assert!(decode::<ResourceState>(&first_fields(&state, 5)).is_err());
    }

    #[test]
    fn the_fields_of_a_newer_release_are_skipped() {
        let state = unlimited(ResourceName::new("acme").unwrap());
        assert_eq!(decode::<ResourceState>(&first_fields(&state, 70)).unwrap(), state);
    }
}
