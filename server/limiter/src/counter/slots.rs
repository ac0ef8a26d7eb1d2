//! Concurrency: a number of slots, held under leases.
//!
//! **Guarantee:** nothing is granted while as many slots count as there are. A slot counts from `counts_after` after its
//! grant until it is released or reclaimed; with `counts_after` of zero, the usual case, at most `slots` are therefore
//! held at any instant. With a longer one, more may be held, as at a vendor who counts only long calls.
//!
//! A slot is identified by the smallest index that was free. Only its holder extends or frees it: every change names the
//! permit, so a permit whose slot was reclaimed cannot touch the next holder's.
//!
//! Everything is O(log n) in the slots held, besides [`Slots::earliest`], which walks over the slots that must end first, and
//! a search for a free index behind full pages of 64.
//! A clone copies all slots: with the most there can be, 100,000, that is some milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::slab::Slab;
use crate::model::{ClusterTime, Concurrency, Nanos, PermitId};

/// The slots of one concurrency limit for one scope value. Times must not go backwards from call to call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    /// By index.
    held: Slab<HeldBy>,
    /// The same, by when they are reclaimed.
    by_reclaim: BTreeSet<(ClusterTime, u32)>,
    /// Those that do not count yet, by when they were granted.
    pending: BTreeSet<(ClusterTime, u32)>,
}

/// The holder of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeldBy {
    /// Its holder, which is also its fencing generation.
    #[n(0)]
    pub permit: PermitId,
    /// Since when.
    #[n(1)]
    pub granted_at: ClusterTime,
    /// When it is reclaimed unless it is extended: the end of the lease, and grace and quarantine.
    #[n(2)]
    pub reclaim_at: ClusterTime,
    /// It was seen to be held for `counts_after`.
    #[n(3)]
    counts: bool,
}

impl HeldBy {
    fn counts_from(&self, terms: &Concurrency) -> ClusterTime {
        if self.counts { self.granted_at } else { self.granted_at + terms.counts_after }
    }

    fn counts_at(&self, terms: &Concurrency, now: ClusterTime) -> bool {
        self.counts_from(terms) <= now && now < self.reclaim_at
    }
}

impl Slots {
    /// The first moment from `from` on at which one more may be held if none is released, extended or added: `from`
    /// itself when there is room now. `None` when there are no slots at all.
    pub fn earliest(&self, terms: &Concurrency, from: ClusterTime) -> Option<ClusterTime> {
        let most = u64::from(terms.slots);
        let mut counting = self.counting(terms, from);
        if counting < most {
            return Some(from);
        }
        // From here on the count rises as pending slots begin to count, and falls only when slots are reclaimed.
        let mut pending = self.pending().skip_while(|held| held.counts_from(terms) <= from).peekable();
        let mut reclaims = self.by_reclaim.range((from + Nanos(1), 0)..).peekable();
        while let Some(&&(moment, _)) = reclaims.peek() {
            while let Some(held) = pending.next_if(|held| held.counts_from(terms) <= moment) {
                counting += u64::from(held.counts_from(terms) < held.reclaim_at);
            }
            while let Some((_, index)) = reclaims.next_if(|(at, _)| *at == moment) {
                counting -=
                    u64::from(self.get(*index).is_some_and(|held| held.counts_from(terms) < held.reclaim_at));
            }
            if counting < most {
                return Some(moment);
            }
        }
        None
    }

    /// Holds the smallest free index from now until it is reclaimed, whether or not there is room: ask
    /// [`earliest`](Self::earliest) first. Slots that are due must have been [reclaimed](Self::reclaim) before.
    pub fn hold(
        &mut self,
        terms: &Concurrency,
        permit: PermitId,
        now: ClusterTime,
        reclaim_at: ClusterTime,
    ) -> u32 {
        self.mark_counting(terms, now);
        let index = self.held.vacant_key();
        let counts = terms.counts_after.is_zero();
        self.insert(index, HeldBy { permit, granted_at: now, reclaim_at, counts });
        index
    }

    /// Moves the end of a slot, if the permit still holds it. Returns whether it does.
    pub fn extend(&mut self, index: u32, permit: PermitId, reclaim_at: ClusterTime) -> bool {
        let Some(held) = self.held.get_mut(index).filter(|held| held.permit == permit) else { return false };
        let before = std::mem::replace(&mut held.reclaim_at, reclaim_at);
        self.by_reclaim.remove(&(before, index));
        self.by_reclaim.insert((reclaim_at, index));
        true
    }

    /// Frees a slot, if the permit still holds it. Returns whether it did.
    pub fn free(&mut self, index: u32, permit: PermitId) -> bool {
        let held = self.get(index).is_some_and(|held| held.permit == permit);
        if held {
            self.remove(index);
        }
        held
    }

    /// Frees the slots that are due by now. Returns how many.
    pub fn reclaim(&mut self, now: ClusterTime) -> usize {
        let mut reclaimed = 0;
        while let Some(&(_, index)) = self.by_reclaim.first().filter(|(at, _)| *at <= now) {
            self.remove(index);
            reclaimed += 1;
        }
        reclaimed
    }

    /// When the next slot is due.
    pub fn next_due(&self) -> Option<ClusterTime> {
        self.by_reclaim.first().map(|(at, _)| *at)
    }

    /// The slot of this index.
    pub fn get(&self, index: u32) -> Option<&HeldBy> {
        self.held.get(index)
    }

    /// All that are held, by index.
    pub fn held(&self) -> impl Iterator<Item = (u32, &HeldBy)> {
        self.held.iter()
    }

    /// Whether none is held: as good as fresh.
    pub fn is_empty(&self) -> bool {
        self.held.len() == 0
    }

    /// How many count now.
    pub fn counting(&self, terms: &Concurrency, now: ClusterTime) -> u64 {
        let seen_to_count = self.held.len() - self.pending.len();
        let due = self.by_reclaim.range(..=(now, u32::MAX));
        let due = due.filter(|(_, index)| self.get(*index).is_some_and(|held| held.counts)).count();
        let count_by_now = self.pending().take_while(|held| held.counts_from(terms) <= now);
        (seen_to_count - due + count_by_now.filter(|held| held.counts_at(terms, now)).count()) as u64
    }

    /// How many more may be held now; negative after the number of slots was lowered, or when pending ones began to count.
    pub fn available(&self, terms: &Concurrency, now: ClusterTime) -> i64 {
        i64::from(terms.slots).saturating_sub_unsigned(self.counting(terms, now))
    }

    /// How long until none is held, provided that none is extended or added.
    pub fn fresh_in(&self, now: ClusterTime) -> Nanos {
        self.by_reclaim.last().map_or(Nanos::ZERO, |(at, _)| at.since(now))
    }

    /// The terms changed: determines again which slots count. The ends of the slots stay as they are.
    pub fn carry(&mut self, terms: &Concurrency, now: ClusterTime) {
        let counts = |held: &HeldBy| held.granted_at + terms.counts_after <= now;
        let held = self.held().map(|(index, held)| (index, HeldBy { counts: counts(held), ..*held }));
        *self = held.collect();
    }

    fn pending(&self) -> impl Iterator<Item = &HeldBy> {
        self.pending.iter().filter_map(|(_, index)| self.get(*index))
    }

    /// Marks the pending slots that count by now, so that no later call has to walk over them.
    fn mark_counting(&mut self, terms: &Concurrency, now: ClusterTime) {
        while let Some(&(granted_at, index)) = self.pending.first()
            && granted_at + terms.counts_after <= now
        {
            self.pending.pop_first();
            if let Some(held) = self.held.get_mut(index) {
                held.counts = true;
            }
        }
    }

    fn insert(&mut self, index: u32, held: HeldBy) {
        self.by_reclaim.insert((held.reclaim_at, index));
        if !held.counts {
            self.pending.insert((held.granted_at, index));
        }
        self.held.insert(index, held);
    }

    fn remove(&mut self, index: u32) {
        let Some(held) = self.held.remove(index) else { return };
        self.by_reclaim.remove(&(held.reclaim_at, index));
        self.pending.remove(&(held.granted_at, index));
    }
}

impl FromIterator<(u32, HeldBy)> for Slots {
    fn from_iter<I: IntoIterator<Item = (u32, HeldBy)>>(held: I) -> Slots {
        let mut slots = Slots::default();
        held.into_iter().for_each(|(index, held)| slots.insert(index, held));
        slots
    }
}

/// A map from indices to holders; what follows from it is left out.
impl<C> Encode<C> for Slots {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.map(self.held.len() as u64)?;
        for (index, held) in self.held() {
            index.encode(e, ctx)?;
            held.encode(e, ctx)?;
        }
        Ok(())
    }
}

impl<'b, C> Decode<'b, C> for Slots {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        Ok(BTreeMap::decode(d, ctx)?.into_iter().collect())
    }
}
