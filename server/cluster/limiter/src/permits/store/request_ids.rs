//! Idempotency: remembers the ids of granted requests, so that a retry gets the same permit and is not
//! debited again.

use std::hash::{DefaultHasher, Hash, Hasher};

use minicbor::{Decode, Decoder, Encode, Encoder};
use smallvec::SmallVec;

pub(crate) use super::fingerprint::Fingerprint;
use crate::{
    collections::{CowMap, HashIndex, TeamIndex},
    model::{ClusterTime, Label, Nanos, PermitId, RequestId, Slot},
};

/// The minimum time for which the id of a granted request is kept, unless [`MAX_REQUEST_IDS`] newer ids evict
/// it. Documented in the public API.
const RETENTION: Nanos = Nanos::from_secs(10 * 60);

/// The maximum number of stored request ids. It bounds their memory to about 270 MB at any request rate.
/// Documented in the public API.
pub(crate) const MAX_REQUEST_IDS: usize = 1_000_000;

/// The maximum number of ids that one insertion evicts. It is more than one so that the table shrinks after a
/// peak, and small so that no request has to clear a whole expired table.
const EVICTED_PER_INSERTION: usize = 4;

/// The parts of a grant that are needed to answer a retry of the request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RememberedGrant {
    /// The hash of the request, which a retry must match.
    #[n(0)]
    pub body: Fingerprint,
    #[n(1)]
    pub permit: PermitId,
    #[n(2)]
    pub granted_at: ClusterTime,
    #[n(3)]
    pub key: Label,
    #[cbor(n(4), with = "crate::model::inline")]
    pub slots: SmallVec<Slot, 1>,
    #[n(5)]
    pub use_within: Option<Nanos>,
    /// The permit was released or has expired since.
    #[n(6)]
    pub ended: bool,
    /// The grant was returned to a retry of the request.
    #[n(7)]
    pub replayed: bool,
    /// Which resource granted the permit: 0 is the request's own resource, 1 its first alternative.
    #[cbor(n(8), default)]
    pub alternative: u32,
}

/// The request ids of one Raft group, across all its resources.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestIds {
    /// The entries by permit id. Permit ids increase with time, so the first entry is the oldest.
    by_permit: CowMap<PermitId, RequestEntry>,
    /// An index of `by_permit` by the [`hash`] of the request id.
    by_hash: HashIndex,
    /// An index of `by_permit` by team. `RequestId::token` gives the team.
    by_team: TeamIndex<PermitId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct RequestEntry {
    id: RequestId,
    /// The hash of the id, so that removing the entry need not read the id.
    hash: u64,
    granted: RememberedGrant,
}

impl RequestIds {
    /// Drops the ids step by step, and calls `pause` after every few.
    pub(crate) fn drop_incrementally(self, pause: &mut impl FnMut()) {
        self.by_permit.drop_incrementally(pause);
        self.by_hash.drop_incrementally(pause);
    }

    /// Prefetches the hash buckets of these ids, and of the ids that inserting them will evict.
    pub(crate) fn prefetch<'a>(&self, ids: impl Iterator<Item = &'a RequestId>) {
        let count = self.by_hash.prefetch(ids.map(hash));
        if self.by_permit.len() >= MAX_REQUEST_IDS {
            self.by_hash.prefetch(self.by_permit.iter().take(count).map(|(_, entry)| entry.hash));
        }
    }

    /// The grant that was made for this request id, unless its retention has passed.
    pub(crate) fn get(&self, id: &RequestId, now: ClusterTime) -> Option<&RememberedGrant> {
        self.find(id, hash(id)).filter(|granted| !is_past_retention(granted, now))
    }

    /// Stores the grant for a request id. If the id's team then has more than `quota` ids, its oldest ids are
    /// evicted.
    pub(crate) fn insert(&mut self, id: RequestId, granted: RememberedGrant, quota: u64, now: ClusterTime) {
        let hash = hash(&id);
        // Remove any expired entry with the same id that has not been evicted yet.
        let stale = self.find(&id, hash).map(|stale| stale.permit);
        if let Some(stale) = stale {
            self.forget(stale);
        }
        let team = id.token();
        self.add(RequestEntry { id, hash, granted });
        while let Some(oldest) = team.and_then(|team| self.by_team.next_to_evict(team, quota).copied()) {
            self.forget(oldest);
        }
        self.evict_oldest(MAX_REQUEST_IDS, now);
    }

    /// Records that the grant was returned to a retry of the request.
    pub(crate) fn note_replay(&mut self, id: &RequestId) {
        // Check before mutating, so that a repeated retry does not copy a part of the map that it shares with
        // a snapshot.
        let permit =
            self.find(id, hash(id)).filter(|granted| !granted.replayed).map(|granted| granted.permit);
        if let Some(entry) = permit.and_then(|permit| self.by_permit.get_mut(&permit)) {
            entry.granted.replayed = true;
        }
    }

    /// Whether a retry was answered with the permit.
    pub(crate) fn was_replayed(&self, permit: PermitId) -> bool {
        self.by_permit.get(&permit).is_some_and(|entry| entry.granted.replayed)
    }

    /// Marks the permit as ended, so that a retry of its request does not receive a usable grant.
    pub(crate) fn end(&mut self, permit: PermitId) {
        if let Some(entry) = self.by_permit.get_mut(&permit) {
            entry.granted.ended = true;
        }
    }

    /// Forgets the id of the permit, as if it had never been granted.
    pub(crate) fn forget(&mut self, permit: PermitId) {
        if let Some(entry) = self.by_permit.remove(&permit) {
            self.by_hash.remove(entry.hash, permit);
            self.by_team.remove(entry.id.token(), &permit);
        }
    }

    fn find(&self, id: &RequestId, hash: u64) -> Option<&RememberedGrant> {
        self.by_hash.find_map(hash, |permit| {
            let entry = self.by_permit.get(&permit)?;
            (entry.id == *id).then_some(&entry.granted)
        })
    }

    fn add(&mut self, entry: RequestEntry) {
        let permit = entry.granted.permit;
        self.by_hash.insert(entry.hash, permit);
        let weight = 1;
        self.by_team.add(entry.id.token(), permit, weight);
        self.by_permit.insert(permit, entry);
    }

    /// Evicts the oldest ids while they are past their retention or there are more than `max`, a few at a
    /// time.
    fn evict_oldest(&mut self, max: usize, now: ClusterTime) {
        for _ in 0..EVICTED_PER_INSERTION {
            let Some((&permit, entry)) = self.by_permit.first() else { return };
            let must_evict = is_past_retention(&entry.granted, now) || self.by_permit.len() > max;
            if !must_evict {
                return;
            }
            self.forget(permit);
        }
    }
}

/// Hashes a request id with SipHash, because clients choose their ids, and colliding ids are searched
/// linearly. The hash is the same in every process, but is never encoded, so nothing relies on that.
fn hash(id: &RequestId) -> u64 {
    let mut hasher = DefaultHasher::new();
    id.hash(&mut hasher);
    hasher.finish()
}

/// Compares only `by_permit`, from which the indexes are derived.
impl PartialEq for RequestIds {
    fn eq(&self, other: &Self) -> bool {
        self.by_permit == other.by_permit
    }
}

impl Eq for RequestIds {}

/// Keeps the snapshot format of earlier versions, which has two maps: grants by request id, and request ids
/// by permit.
impl<C> Encode<C> for RequestIds {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(2)?.map(self.by_permit.len() as u64)?;
        for (_, RequestEntry { id, granted, .. }) in self.by_permit.iter() {
            id.encode(e, ctx)?;
            granted.encode(e, ctx)?;
        }
        e.map(self.by_permit.len() as u64)?;
        for (permit, entry) in self.by_permit.iter() {
            permit.encode(e, ctx)?;
            entry.id.encode(e, ctx)?;
        }
        Ok(())
    }
}

impl<'b, C> Decode<'b, C> for RequestIds {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        let malformed = || minicbor::decode::Error::message("request ids are two maps");
        if d.array()? != Some(2) {
            return Err(malformed());
        }
        let mut ids = RequestIds::default();
        for _ in 0..d.map()?.ok_or_else(malformed)? {
            let id = RequestId::decode(d, ctx)?;
            let hash = hash(&id);
            ids.add(RequestEntry { id, hash, granted: RememberedGrant::decode(d, ctx)? });
        }
        // The second map holds no further information.
        d.skip()?;
        Ok(ids)
    }
}

fn is_past_retention(granted: &RememberedGrant, now: ClusterTime) -> bool {
    now >= granted.granted_at + RETENTION
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::model::{Acquire, Alternative, Priority, ResourceName, TokenId};

    const NO_QUOTA: u64 = u64::MAX;

    fn id(number: u64) -> RequestId {
        RequestId::new(&format!("request-{number}")).unwrap()
    }

    fn granted(number: u64, now: ClusterTime) -> RememberedGrant {
        RememberedGrant {
            body: Fingerprint(u128::from(number)),
            permit: PermitId(number),
            granted_at: now,
            key: Label::default(),
            slots: SmallVec::new(),
            use_within: None,
            ended: false,
            replayed: false,
            alternative: 0,
        }
    }

    /// A newer node must recognise the retry of a request that an older node granted.
    #[test]
    fn a_request_without_alternatives_keeps_its_old_encoding() {
        let label = |text: &str| Label::new(text).unwrap();
        let mut acquire = Acquire {
            operation: label("search"),
            cost: 3,
            consumer: label("sync"),
            key: label("blue"),
            priority: Priority::High,
            lease: Some(Nanos::from_secs(5)),
            request_id: Some(id(1)),
            ..Acquire::new(ResourceName::new("acme").unwrap())
        };
        let before = Fingerprint::of(&acquire);
        // The CBOR that older nodes write: an array of ten fields, which ends with the request id.
        let bytes = b"\x8a\x64acme\x66search\x03\xa0\x64sync\x60\x64blue\x82\x02\x80\x1b\0\0\0\x01\x2a\x05\xf2\x00\x69request-1";
        assert_eq!(minicbor::to_vec(&acquire).unwrap(), bytes);
        acquire.alternatives.push(Alternative {
            resource: ResourceName::new("zeta").unwrap(),
            operation: label(""),
            cost: 1,
            amounts: Default::default(),
            key: label(""),
            from_route: None,
            stated_operation: None,
        });
        assert_ne!(Fingerprint::of(&acquire), before);
        let decoded: Acquire = minicbor::decode(&minicbor::to_vec(&acquire).unwrap()).unwrap();
        assert_eq!(decoded, acquire);
    }

    #[test]
    fn a_full_table_of_request_ids_evicts_the_oldest() {
        let mut ids = RequestIds::default();
        let now = ClusterTime(5);
        for number in 1..=10 {
            ids.insert(id(number), granted(number, now), NO_QUOTA, now);
        }
        ids.evict_oldest(8, now);
        let oldest_kept = (1..=10).find(|number| ids.get(&id(*number), now).is_some());
        assert_eq!(oldest_kept, Some(3));
    }

    #[test]
    fn an_access_token_over_its_quota_evicts_only_its_own_request_ids() {
        let mut ids = RequestIds::default();
        let now = ClusterTime(5);
        let quota = 3;
        let id_of_team = |token, number| id(number).of_team(TokenId(token));
        ids.insert(id_of_team(1, 1), granted(1, now), quota, now);
        for number in 2..=10 {
            ids.insert(id_of_team(2, number), granted(number, now), quota, now);
        }
        let kept_of_token = |token| {
            (1..=10).filter(|number| ids.get(&id_of_team(token, *number), now).is_some()).collect::<Vec<_>>()
        };
        assert_eq!(kept_of_token(1), vec![1]);
        assert_eq!(kept_of_token(2), vec![8, 9, 10]);
        assert_eq!(
            minicbor::decode::<RequestIds>(&minicbor::to_vec(&ids).unwrap()).unwrap().by_team,
            ids.by_team
        );
    }

    #[test]
    fn inserting_a_request_id_evicts_expired_request_ids() {
        let mut ids = RequestIds::default();
        for number in 1..=6 {
            ids.insert(id(number), granted(number, ClusterTime(0)), NO_QUOTA, ClusterTime(0));
        }
        let later = ClusterTime(0) + RETENTION;
        assert!((1..=6).all(|number| ids.get(&id(number), later).is_none()));
        ids.insert(id(6), granted(7, later), NO_QUOTA, later);
        ids.insert(id(8), granted(8, later), NO_QUOTA, later);
        assert_eq!((ids.by_permit.len(), ids.by_hash.len()), (2, 2));
        assert_eq!(ids.get(&id(6), later).map(|granted| granted.permit), Some(PermitId(7)));
    }

    #[test]
    fn an_old_encoding_of_request_ids_is_decoded() {
        let mut ids = RequestIds::default();
        let now = ClusterTime(5);
        let mut by_id = BTreeMap::new();
        let mut by_age = BTreeMap::new();
        // With `4 - number`, the request ids sort in the opposite order to their permits.
        for number in [3, 1, 2] {
            ids.insert(id(4 - number), granted(number, now), NO_QUOTA, now);
            by_id.insert(id(4 - number), granted(number, now));
            by_age.insert(PermitId(number), id(4 - number));
        }
        let before = minicbor::to_vec((by_id, by_age)).unwrap();
        assert_eq!(minicbor::decode::<RequestIds>(&before).unwrap(), ids);
        assert_eq!(minicbor::decode::<RequestIds>(&minicbor::to_vec(&ids).unwrap()).unwrap(), ids);
    }
}
