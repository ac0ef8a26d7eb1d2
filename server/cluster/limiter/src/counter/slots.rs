//! Concurrency: a number of slots, held under leases. A slot whose lease has run out is *reclaimed*: freed
//! without a release.
//!
//! **Guarantee:** nothing is granted while `slots` or more slots count against the limit. A slot counts from
//! `counts_after` after its grant until it is released or reclaimed. Usually `counts_after` is zero, so at
//! most `slots` are held at any instant. Otherwise more may be held, which models a vendor that counts only
//! long-running calls.
//!
//! A new slot gets the smallest free index. Only its holder can extend or free it: every change names the
//! permit, so a permit whose slot was reclaimed cannot affect the next holder.
//!
//! Operations take O(log n) in the number of held slots, with two exceptions: [`Slots::earliest`] iterates
//! over the slots that must end first, and the search for a free index skips over full pages of 64. A clone
//! copies all slots, which takes a few milliseconds for the maximum of 100,000.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::slab::Slab;
use crate::model::{ClusterTime, Concurrency, Nanos, PermitId};

/// The slots of one concurrency limit for one key, consumer or subject, or for the whole resource. Callers
/// must pass times that never go backwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    /// The holder of each held slot, by slot index.
    held: Slab<SlotHolder>,
    /// The indices of the held slots, sorted by the time at which they are reclaimed.
    by_reclaim: BTreeSet<(ClusterTime, u32)>,
    /// The indices of the held slots whose `counts` flag is not set, sorted by grant time. The flag is set
    /// lazily, so the oldest of them may already count against the limit.
    pending: BTreeSet<(ClusterTime, u32)>,
}

/// The holder of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotHolder {
    /// The permit that holds the slot. Its id also serves as a fencing number, which increases with each new
    /// holder of the slot.
    #[n(0)]
    pub permit: PermitId,
    /// When the slot was granted.
    #[n(1)]
    pub granted_at: ClusterTime,
    /// When the slot is reclaimed unless its lease is renewed: the end of the lease, plus the limit's `grace`
    /// and `quarantine` times.
    #[n(2)]
    pub reclaim_at: ClusterTime,
    /// Set once the slot is known to have been held for `counts_after`, so that it counts against the limit.
    #[n(3)]
    counts: bool,
}

impl SlotHolder {
    fn counts_from(&self, limit: &Concurrency) -> ClusterTime {
        if self.counts { self.granted_at } else { self.granted_at + limit.counts_after }
    }

    /// Whether the slot starts to count before it is reclaimed.
    fn ever_counts(&self, limit: &Concurrency) -> bool {
        self.counts_from(limit) < self.reclaim_at
    }

    /// Whether the slot counts against the limit at `now`.
    pub fn counts_at(&self, limit: &Concurrency, now: ClusterTime) -> bool {
        self.counts_from(limit) <= now && now < self.reclaim_at
    }
}

impl Slots {
    /// The earliest moment, not before `from`, at which another slot can be granted, assuming that no slot is
    /// released, extended or added. Returns `from` if there is room now, and `None` if the limit has no slots
    /// at all.
    pub fn earliest(&self, limit: &Concurrency, from: ClusterTime) -> Option<ClusterTime> {
        let max_slots = u64::from(limit.slots);
        let mut counting = self.counting(limit, from);
        if counting < max_slots {
            return Some(from);
        }
        // The limit is full. Step through the times at which leases expire, until the count drops below the
        // limit. The count can also rise on the way, because a slot starts to count only once it has been
        // held for `counts_after`. Both iterators start after `from`, and advance together in time order.
        let mut pending = self.pending().skip_while(|held| held.counts_from(limit) <= from).peekable();
        let mut reclaims = self.by_reclaim.range((from + Nanos(1), 0)..).peekable();
        while let Some(&&(reclaim_time, _)) = reclaims.peek() {
            while let Some(held) = pending.next_if(|held| held.counts_from(limit) <= reclaim_time) {
                if held.ever_counts(limit) {
                    counting += 1;
                }
            }
            while let Some((_, index)) = reclaims.next_if(|(at, _)| *at == reclaim_time) {
                if self.get(*index).is_some_and(|held| held.ever_counts(limit)) {
                    counting -= 1;
                }
            }
            if counting < max_slots {
                return Some(reclaim_time);
            }
        }
        None
    }

    /// Assigns the smallest free slot to `permit` until `reclaim_at`, and returns its index. Does not check
    /// for room: call [`earliest`](Self::earliest) first. An expired slot is free only once it is
    /// [reclaimed](Self::reclaim).
    pub fn hold(
        &mut self,
        limit: &Concurrency,
        permit: PermitId,
        granted_at: ClusterTime,
        reclaim_at: ClusterTime,
    ) -> u32 {
        self.mark_counting(limit, granted_at);
        let index = self.held.vacant_key();
        let counts = limit.counts_after.is_zero();
        self.insert(index, SlotHolder { permit, granted_at, reclaim_at, counts });
        index
    }

    /// Changes when a slot is reclaimed. Returns false, and changes nothing, if `permit` no longer holds the
    /// slot.
    pub fn set_reclaim_at(&mut self, index: u32, permit: PermitId, reclaim_at: ClusterTime) -> bool {
        let Some(held) = self.held.get_mut(index).filter(|held| held.permit == permit) else { return false };
        let old_reclaim_at = std::mem::replace(&mut held.reclaim_at, reclaim_at);
        self.by_reclaim.remove(&(old_reclaim_at, index));
        self.by_reclaim.insert((reclaim_at, index));
        true
    }

    /// Frees a slot. Returns false, and changes nothing, if `permit` no longer holds the slot.
    pub fn free(&mut self, index: u32, permit: PermitId) -> bool {
        let is_holder = self.is_held_by(index, permit);
        if is_holder {
            self.remove(index);
        }
        is_holder
    }

    /// Frees the slots whose `reclaim_at` has passed. Returns their number.
    pub fn reclaim(&mut self, now: ClusterTime) -> usize {
        let mut reclaimed = 0;
        while let Some(&(_, index)) = self.by_reclaim.first().filter(|(at, _)| *at <= now) {
            self.remove(index);
            reclaimed += 1;
        }
        reclaimed
    }

    /// When the next slot is due to be reclaimed.
    pub fn next_due(&self) -> Option<ClusterTime> {
        self.by_reclaim.first().map(|(at, _)| *at)
    }

    /// The holder of slot `index`, if the slot is held.
    pub fn get(&self, index: u32) -> Option<&SlotHolder> {
        self.held.get(index)
    }

    /// Whether `permit` still holds slot `index`.
    pub fn is_held_by(&self, index: u32, permit: PermitId) -> bool {
        self.get(index).is_some_and(|held| held.permit == permit)
    }

    /// Iterates over the held slots in index order.
    pub fn held(&self) -> impl Iterator<Item = (u32, &SlotHolder)> {
        self.held.iter()
    }

    /// Whether no slot is held, so that the counter is equivalent to a new one.
    pub fn is_empty(&self) -> bool {
        self.held.len() == 0
    }

    /// The number of slots that count against the limit at `now`.
    pub fn counting(&self, limit: &Concurrency, now: ClusterTime) -> u64 {
        // Start with the slots that are flagged as counting, and subtract the expired slots among them.
        let mut counting = (self.held.len() - self.pending.len()) as u64;
        for (_, index) in self.by_reclaim.range(..=(now, u32::MAX)) {
            if self.get(*index).is_some_and(|held| held.counts) {
                counting -= 1;
            }
        }

        // Add the slots that have begun to count, but are not flagged yet.
        for held in self.pending().take_while(|held| held.counts_from(limit) <= now) {
            if held.counts_at(limit, now) {
                counting += 1;
            }
        }
        counting
    }

    /// The number of slots that can still be granted. It can be negative after the limit was lowered, or
    /// after held slots reached the age `counts_after` and began to count against the limit.
    pub fn available(&self, limit: &Concurrency, now: ClusterTime) -> i64 {
        i64::from(limit.slots).saturating_sub_unsigned(self.counting(limit, now))
    }

    /// The time until all slots are free, assuming that no slot is extended or added.
    pub fn fresh_in(&self, now: ClusterTime) -> Nanos {
        self.by_reclaim.last().map_or(Nanos::ZERO, |(at, _)| at.since(now))
    }

    /// Recomputes which held slots count against the limit after the limit's parameters have changed. Reclaim
    /// times stay unchanged.
    pub fn carry_over(&mut self, limit: &Concurrency, now: ClusterTime) {
        let counts = |held: &SlotHolder| held.granted_at + limit.counts_after <= now;
        let held = self.held().map(|(index, held)| (index, SlotHolder { counts: counts(held), ..*held }));
        *self = held.collect();
    }

    fn pending(&self) -> impl Iterator<Item = &SlotHolder> {
        self.pending.iter().filter_map(|(_, index)| self.get(*index))
    }

    /// Flags the slots that have now been held for `counts_after`, and so count against the limit. Later
    /// operations then need not iterate over them.
    fn mark_counting(&mut self, limit: &Concurrency, now: ClusterTime) {
        while let Some(&(granted_at, index)) = self.pending.first()
            && granted_at + limit.counts_after <= now
        {
            self.pending.pop_first();
            if let Some(held) = self.held.get_mut(index) {
                held.counts = true;
            }
        }
    }

    fn insert(&mut self, index: u32, held: SlotHolder) {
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

impl FromIterator<(u32, SlotHolder)> for Slots {
    fn from_iter<I: IntoIterator<Item = (u32, SlotHolder)>>(held: I) -> Slots {
        let mut slots = Slots::default();
        for (index, held) in held {
            slots.insert(index, held);
        }
        slots
    }
}

/// Encodes the slots as a map from index to holder. The sorted indexes are omitted, and rebuilt on decoding.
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
