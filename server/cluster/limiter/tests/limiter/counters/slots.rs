//! Checks the slots of a concurrency limit against a model that is a plain list of holders.

use std::collections::BTreeMap;

use proptest::prelude::*;
use tollgate_limiter::counter::Slots;
use tollgate_limiter::*;

const NO_COUNTING_DELAY: u64 = 0;

/// Creates a concurrency limit. A slot counts against the limit only after it has been held for
/// `counts_after` nanoseconds.
fn concurrency(slots: u32, counts_after: u64) -> Concurrency {
    Concurrency {
        lease_max: Nanos(100),
        counts_after: Nanos(counts_after),
        ..Concurrency::new(slots, Nanos(10))
    }
}

#[derive(Clone, Debug)]
enum Action {
    Acquire {
        lease: u64,
    },
    Free {
        holder_index: prop::sample::Index,
    },
    Extend {
        holder_index: prop::sample::Index,
        lease: u64,
    },
    /// A permit that does not hold the slot tries to free and to extend it.
    UseByNonHolder {
        index: u32,
    },
    ChangeLimit {
        slots: u32,
        counts_after: u64,
    },
}

/// Generates actions, each with the nanoseconds that pass before it.
fn actions() -> impl Strategy<Value = Vec<(u64, Action)>> {
    let action = prop_oneof![
        6 => (1..60u64).prop_map(|lease| Action::Acquire { lease }),
        3 => any::<prop::sample::Index>().prop_map(|holder_index| Action::Free { holder_index }),
        2 => (any::<prop::sample::Index>(), 1..60u64).prop_map(|(holder_index, lease)| Action::Extend { holder_index, lease }),
        1 => (0..8u32).prop_map(|index| Action::UseByNonHolder { index }),
    ];
    prop::collection::vec((prop_oneof![2 => Just(0), 3 => 1..6u64, 1 => 6..40u64], action), 1..80)
}

/// Generates actions, with changes of the limit's settings mixed in.
fn actions_with_limit_changes() -> impl Strategy<Value = Vec<(u64, Action)>> {
    let change =
        (1..8u32, 0..20u64).prop_map(|(slots, counts_after)| Action::ChangeLimit { slots, counts_after });
    (actions(), prop::collection::vec((0..10u64, change), 0..6), any::<prop::sample::Index>()).prop_map(
        |(mut actions, limit_changes, at)| {
            for change in limit_changes {
                actions.insert(at.index(actions.len()), change);
            }
            actions
        },
    )
}

/// The permit that holds a slot, and the start and the end of its hold.
#[derive(Clone, Copy, Debug)]
struct Holder {
    permit: PermitId,
    granted_at: u64,
    reclaim_at: u64,
}

/// The implementation under test (`slots`), and the reference model (`holders`, by slot index) that it must
/// agree with.
struct Model {
    limit: Concurrency,
    slots: Slots,
    now: u64,
    holders: BTreeMap<u32, Holder>,
    next_permit: u64,
}

impl Model {
    fn new(limit: Concurrency) -> Model {
        Model { limit, slots: Slots::default(), now: 1_000, holders: BTreeMap::new(), next_permit: 0 }
    }

    /// Returns how many held slots count against the limit at `now`, according to the model.
    fn slots_in_use(&self, now: u64) -> u64 {
        let counts_after = self.limit.counts_after.0;
        let counts = |holder: &&Holder| holder.granted_at + counts_after <= now && now < holder.reclaim_at;
        self.holders.values().filter(counts).count() as u64
    }

    /// The first time at which the model has a free slot.
    fn next_free_at(&self) -> u64 {
        (self.now..).find(|at| self.slots_in_use(*at) < u64::from(self.limit.slots)).unwrap()
    }

    /// Advances the time, frees expired slots, and applies `action` to both the implementation and the model.
    fn step(&mut self, elapsed: u64, action: &Action) {
        self.now += elapsed;
        self.assert_agreement();
        let held_before = self.holders.len();
        self.holders.retain(|_, holder| holder.reclaim_at > self.now);
        assert_eq!(self.slots.reclaim(ClusterTime(self.now)), held_before - self.holders.len());
        match *action {
            Action::Acquire { lease } => self.acquire(lease),
            Action::Free { holder_index } => {
                if let Some((index, holder)) = self.pick_holder(&holder_index) {
                    assert!(self.slots.free(index, holder.permit));
                    self.holders.remove(&index);
                }
            }
            Action::Extend { holder_index, lease } => {
                if let Some((index, holder)) = self.pick_holder(&holder_index) {
                    let reclaim_at = holder.reclaim_at.max(self.now + lease);
                    assert!(self.slots.set_reclaim_at(index, holder.permit, ClusterTime(reclaim_at)));
                    self.holders.insert(index, Holder { reclaim_at, ..holder });
                }
            }
            Action::UseByNonHolder { index } => {
                let non_holder = PermitId(u64::MAX);
                assert!(!self.slots.free(index, non_holder));
                assert!(!self.slots.set_reclaim_at(index, non_holder, ClusterTime(u64::MAX)));
            }
            Action::ChangeLimit { slots, counts_after } => {
                self.limit = concurrency(slots, counts_after);
                self.slots.carry_over(&self.limit, ClusterTime(self.now));
            }
        }
        self.assert_agreement();
    }

    fn acquire(&mut self, lease: u64) {
        let now = ClusterTime(self.now);
        if self.slots.earliest(&self.limit, now) != Some(now) {
            return;
        }
        assert!(self.slots_in_use(self.now) < u64::from(self.limit.slots));
        let smallest_free = (0..).find(|index| !self.holders.contains_key(index)).unwrap();
        let holder =
            Holder { permit: PermitId(self.next_permit), granted_at: self.now, reclaim_at: self.now + lease };
        let index = self.slots.hold(&self.limit, holder.permit, now, ClusterTime(holder.reclaim_at));
        assert_eq!(index, smallest_free);
        self.next_permit += 1;
        self.holders.insert(index, holder);
    }

    fn pick_holder(&self, holder_index: &prop::sample::Index) -> Option<(u32, Holder)> {
        let held: Vec<_> = self.holders.iter().map(|(index, holder)| (*index, *holder)).collect();
        (!held.is_empty()).then(|| held[holder_index.index(held.len())])
    }

    fn assert_agreement(&self) {
        let now = ClusterTime(self.now);
        assert_eq!(self.slots.counting(&self.limit, now), self.slots_in_use(self.now));
        assert_eq!(self.slots.earliest(&self.limit, now), Some(ClusterTime(self.next_free_at())));
        let held: Vec<_> = self.slots.held().map(|(index, held)| (index, held.permit)).collect();
        let expected: Vec<_> = self.holders.iter().map(|(index, holder)| (*index, holder.permit)).collect();
        assert_eq!(held, expected);
        let next_due = self.holders.values().map(|holder| holder.reclaim_at).min();
        assert_eq!(self.slots.next_due(), next_due.map(ClusterTime));
        let bytes = minicbor::to_vec(&self.slots).unwrap();
        assert_eq!(minicbor::decode::<Slots>(&bytes).unwrap(), self.slots);
    }
}

proptest! {
    #[test]
    fn held_slots_never_exceed_the_limit(slots in 1..8u32, actions in actions()) {
        let mut model = Model::new(concurrency(slots, NO_COUNTING_DELAY));
        for (elapsed, action) in &actions {
            model.step(*elapsed, action);
            prop_assert!(model.holders.len() <= slots as usize);
        }
    }

    #[test]
    fn a_held_slot_counts_against_the_concurrency_limit_only_after_the_configured_delay(
        slots in 1..8u32,
        counts_after in 0..30u64,
        actions in actions_with_limit_changes(),
    ) {
        let mut model = Model::new(concurrency(slots, counts_after));
        for (elapsed, action) in &actions {
            model.step(*elapsed, action);
        }
    }
}

#[test]
fn a_limit_works_with_the_maximum_of_100_000_slots() {
    let limit = concurrency(100_000, NO_COUNTING_DELAY);
    let mut slots = Slots::default();
    let now = ClusterTime(5);

    // Take every slot. The lease of slot n ends at time 1,000 + n.
    for permit in 0..100_000 {
        assert_eq!(slots.earliest(&limit, now), Some(now));
        let reclaim_at = ClusterTime(1_000 + permit);
        let index = slots.hold(&limit, PermitId(permit), now, reclaim_at);
        assert_eq!(u64::from(index), permit);
    }
    assert_eq!(slots.earliest(&limit, now), Some(ClusterTime(1_000)));
    assert_eq!(slots.available(&limit, now), 0);
    // All slots are free again when the last lease ends.
    assert_eq!(slots.fresh_in(now), Nanos(1_000 + 99_999 - 5));

    // A slot can be freed only once, and the next permit reuses it.
    assert!(slots.free(70_000, PermitId(70_000)));
    assert!(!slots.free(70_000, PermitId(70_000)));
    assert_eq!(slots.hold(&limit, PermitId(100_000), now, ClusterTime(9)), 70_000);

    // Reclaim slots 0 to 50,000, and slot 70,000, whose new lease ended at time 9.
    assert_eq!(slots.reclaim(ClusterTime(51_000)), 50_002);
    assert_eq!(slots.hold(&limit, PermitId(100_001), ClusterTime(51_000), ClusterTime(60_000)), 0);
}
