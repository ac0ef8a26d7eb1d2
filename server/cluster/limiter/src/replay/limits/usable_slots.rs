//! Learns from refusals (such as 429s) how many slots of a concurrency limit the vendor really accepts. Only
//! the replay of log version 5 uses this.
//!
//! This is additive increase, as in TCP and Netflix's concurrency-limits. The decrease needs no factor,
//! because each refusal shows how many calls the vendor had accepted:
//!
//! 1. After several refusals close together, refused calls are not replaced. So the usable slots fall to the
//!    accepted number.
//! 2. After a number of successes, one more slot is tried. If the vendor refuses a call, the next try comes
//!    later.
//! 3. If it does not, slots are added after each round of successes, in growing steps, up to the definition.
//!
//! While the slots are lowered, further refusals also adjust the slots, and do not reduce the rate of grants.

use minicbor::{Decode, Encode};

use crate::{
    collections::{CowMap, StaticDefault},
    model::{ClusterTime, Label, Nanos},
};

/// A refusal adds this to the evidence, and a success takes 1 away. So less than one refusal in four calls is
/// noise.
const REFUSAL_WEIGHT: u32 = 3;

/// The evidence of two refusals, and of three, with at most one success between them.
const EVIDENCE_OF_TWO: u32 = 2 * REFUSAL_WEIGHT - 1;
const EVIDENCE_OF_SEVERAL: u32 = 3 * REFUSAL_WEIGHT - 1;

/// The evidence is dropped after this time without a refusal.
const EVIDENCE_LASTS: Nanos = Nanos::from_secs(10);

/// The successes before the first try of one more slot. The number doubles with each failed try, at most
/// twice.
const SUCCESSES_BEFORE_TRY: u32 = 20;
const DOUBLINGS_MAX: u32 = 2;

/// After this time, the undoubled number is enough, so that slow calls do not wait for minutes.
const TRY_AFTER: Nanos = Nanos::from_secs(20);

/// The maximum number of keys, consumers or subjects whose slots adapt.
const COUNTERS_MAX: usize = 1_000;

/// The counters of one concurrency limit at which the vendor has recently refused calls, by scope value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct UsableSlots(#[n(0)] CowMap<Label, Adaptation>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Adaptation {
    /// A score that rises with each refusal and falls with each success. See [`REFUSAL_WEIGHT`].
    #[n(0)]
    evidence: u32,
    #[n(1)]
    refused_at: ClusterTime,
    /// The operation or endpoint of the refusals in `evidence`. While it is set, the vendor may limit only
    /// that action, so the evidence does not lower the slots. `None` if the refusals have different actions,
    /// or if most calls have this action.
    #[n(2)]
    sole_action: Option<Label>,
    #[n(3)]
    lowered: Option<Lowered>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Lowered {
    /// The slots that may be used now. Slots beyond `accepted` are on trial.
    #[n(0)]
    usable: u32,
    /// The number of calls that the vendor had accepted at its last refusal.
    #[n(1)]
    accepted: u32,
    /// The successes since `usable` last changed.
    #[n(2)]
    successes: u32,
    #[n(3)]
    failed_tries: u32,
    /// When all slots are usable again, even without successes.
    #[n(4)]
    until: ClusterTime,
    /// The vendor has refused a call although the accepted number was not exceeded, so one refusal proves
    /// nothing.
    #[n(5)]
    is_noisy: bool,
    /// The vendor has served no call since its last refusal.
    #[n(6)]
    was_refused_last: bool,
}

/// A refusal of a call that held a slot.
pub(crate) struct SlotRefusal<'a> {
    /// The other calls that count against the limit. The vendor has accepted them, or has not refused them
    /// yet.
    pub beside: u32,
    pub action: &'a Label,
    /// Most of those calls have the same operation or endpoint, so a limit on that one would be a limit on
    /// all.
    pub is_typical: bool,
    pub is_retry: bool,
    /// The longest time for which fewer slots stay usable.
    pub recovery: Nanos,
}

impl UsableSlots {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// The number of usable slots and the time at which that reduction expires. `None` if the slots are not
    /// lowered.
    pub(crate) fn lowered(&self, scope_value: &Label, now: ClusterTime) -> Option<(u32, ClusterTime)> {
        let lowered = self.0.get(scope_value)?.lowered.filter(|lowered| now < lowered.until)?;
        Some((lowered.usable, lowered.until))
    }

    /// The number of slots that can be used, of the `defined` number.
    pub(crate) fn of(&self, scope_value: &Label, defined: u32, now: ClusterTime) -> u32 {
        self.lowered(scope_value, now).map_or(defined, |(usable, _)| usable.min(defined))
    }

    pub(crate) fn are_forgotten(&self, now: ClusterTime) -> bool {
        self.0.iter().all(|(_, adaptation)| adaptation.is_over(now))
    }

    pub(crate) fn forget(&mut self, scope_value: &Label) {
        self.0.remove(scope_value);
    }

    /// Records a refusal, and returns whether lowered slots handle it, so that the rate of grants need not
    /// fall.
    pub(crate) fn record_refusal(
        &mut self,
        scope_value: &Label,
        refusal: &SlotRefusal,
        now: ClusterTime,
    ) -> bool {
        // The vendor refuses even a single call, so the number of calls at once is not the cause.
        if refusal.beside == 0 {
            self.forget(scope_value);
            return false;
        }
        if !self.0.contains_key(scope_value) && !self.make_room(now) {
            return false;
        }
        let mut adaptation = self.0.get(scope_value).cloned().unwrap_or_default();
        let is_lowered = adaptation.record_refusal(refusal, now);
        self.0.insert(scope_value.clone(), adaptation);
        is_lowered
    }

    /// Records a success at a limit with `defined` slots.
    pub(crate) fn record_success(&mut self, scope_value: &Label, defined: u32, now: ClusterTime) {
        let Some(adaptation) = self.0.get_mut(scope_value) else { return };
        adaptation.evidence = adaptation.evidence.saturating_sub(1);
        let has_waited_long = now.since(adaptation.refused_at) >= TRY_AFTER;
        adaptation.lowered.iter_mut().for_each(|lowered| lowered.record_success(has_waited_long));
        // End the reduction once all defined slots are usable.
        adaptation.lowered.take_if(|lowered| lowered.usable >= defined);
        if adaptation.is_over(now) {
            self.forget(scope_value);
        }
    }

    /// Drops the expired entries if the map is full. Returns whether another entry fits.
    fn make_room(&mut self, now: ClusterTime) -> bool {
        if self.0.len() >= COUNTERS_MAX {
            let lasting = self.0.iter().filter(|(_, adaptation)| !adaptation.is_over(now));
            self.0 =
                lasting.map(|(scope_value, adaptation)| (scope_value.clone(), adaptation.clone())).collect();
        }
        self.0.len() < COUNTERS_MAX
    }
}

impl Adaptation {
    fn is_over(&self, now: ClusterTime) -> bool {
        (self.evidence == 0 || now.since(self.refused_at) > EVIDENCE_LASTS)
            && self.lowered.is_none_or(|lowered| lowered.until <= now)
    }

    /// Updates the evidence, and then the slots. Returns whether lowered slots handle the refusal.
    fn record_refusal(&mut self, refusal: &SlotRefusal, now: ClusterTime) -> bool {
        // Forget an expired reduction and expired evidence.
        self.lowered.take_if(|lowered| lowered.until <= now);
        if self.evidence == 0 || now.since(self.refused_at) > EVIDENCE_LASTS {
            (self.evidence, self.sole_action) = (0, Some(refusal.action.clone()));
        }
        // Stop blaming a single action if another action is refused too, or if most calls have this action.
        self.sole_action.take_if(|action| action != refusal.action || refusal.is_typical);
        self.refused_at = now;
        if !refusal.is_retry || self.lowered.is_some() {
            self.evidence = (self.evidence + REFUSAL_WEIGHT).min(EVIDENCE_OF_SEVERAL + REFUSAL_WEIGHT);
        }
        let is_several = self.evidence >= EVIDENCE_OF_SEVERAL && self.sole_action.is_none();
        let (before, until) = (self.lowered, now + refusal.recovery);
        self.lowered.iter_mut().for_each(|lowered| lowered.was_refused_last = true);
        // A trial of more slots is under way while `usable` exceeds `accepted`.
        let (accepted, failed_tries) = match before {
            // This vendor also refuses calls at random, so one refusal does not end a trial.
            Some(tried)
                if tried.usable > tried.accepted && tried.is_noisy && self.evidence < EVIDENCE_OF_TWO =>
            {
                return true;
            }
            // Slots that were added on trial go back at the first refusal.
            Some(tried) if tried.usable > tried.accepted => {
                let accepted = refusal.beside.clamp(tried.accepted, tried.usable - 1);
                (accepted, if accepted == tried.accepted { tried.failed_tries + 1 } else { 0 })
            }
            // A vendor that is full also refuses the call that replaces a refused one. Random refusals seldom
            // follow each other.
            Some(lowered) if is_several || lowered.was_refused_last && self.sole_action.is_none() => {
                (refusal.beside.min(lowered.usable), lowered.failed_tries)
            }
            None if is_several => (refusal.beside, 0),
            // There is too little evidence to change the slots.
            _ => {
                self.lowered.iter_mut().for_each(|lowered| lowered.is_noisy = true);
                return self.lowered.is_some() && self.sole_action.is_none();
            }
        };
        let is_noisy = before.is_some_and(|before| before.is_noisy);
        self.lowered = Some(Lowered {
            usable: accepted,
            accepted,
            successes: 0,
            failed_tries,
            until,
            is_noisy,
            was_refused_last: true,
        });
        true
    }
}

impl Lowered {
    /// Counts a success, and adds slots on trial after enough successes.
    fn record_success(&mut self, has_waited_long: bool) {
        (self.successes, self.was_refused_last) = (self.successes + 1, false);
        let added = self.usable - self.accepted;
        let needed = match added {
            0 if has_waited_long => self.usable.max(SUCCESSES_BEFORE_TRY),
            0 => self.usable.max(SUCCESSES_BEFORE_TRY) << self.failed_tries.min(DOUBLINGS_MAX),
            _ if self.is_noisy => 2 * self.usable,
            _ => self.usable,
        };
        if self.successes >= needed {
            (self.usable, self.successes) = (self.usable + 1 + added / 2, 0);
        }
    }
}

impl StaticDefault for UsableSlots {
    fn static_default() -> &'static UsableSlots {
        static DEFAULT: std::sync::LazyLock<UsableSlots> = std::sync::LazyLock::new(UsableSlots::default);
        &DEFAULT
    }
}
