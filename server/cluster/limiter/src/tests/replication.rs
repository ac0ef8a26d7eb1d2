//! Checks the properties that replication relies on: snapshots preserve the state, and time never runs
//! backwards.

use proptest::prelude::*;

use super::{
    START, apply_to_copy,
    generate::{any_command, random_log},
    limiter_after,
};
use crate::{Limiter, model::*};

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_limiter_restored_from_a_snapshot_reaches_the_same_state(log in random_log(any_command(), 40), snapshot_at in 0usize..40) {
        let mut stamp = START;
        let mut limiter = Limiter::new(LogVersion::LATEST);
        let mut results = Vec::new();
        let mut restored = Limiter::new(LogVersion::LATEST);
        let mut restored_results = Vec::new();
        for (index, entry) in log.iter().enumerate() {
            stamp = stamp.after(entry.elapsed);
            results.extend(limiter.apply(stamp, &entry.commands).results);
            restored_results.extend(restored.apply(stamp, &entry.commands).results);
            prop_assert_eq!(&results, &restored_results);
            prop_assert_eq!(limiter.digest(), restored.digest());
            if index == snapshot_at {
                restored = Limiter::decode(&limiter.encode()).unwrap();
                prop_assert_eq!(&restored, &limiter);
            }
        }
        prop_assert_eq!(limiter.encode(), restored.encode());
    }

    #[test]
    fn decoding_a_damaged_snapshot_never_panics(
        log in random_log(any_command(), 20),
        position in any::<prop::sample::Index>(),
        byte: u8,
    ) {
        let mut bytes = limiter_after(&log)?.encode();
        let position = position.index(bytes.len());
        bytes[position] = byte;
        if let Ok(limiter) = Limiter::decode(&bytes) {
            prop_assert_eq!(Limiter::decode(&limiter.encode()), Ok(limiter));
        }
    }

    #[test]
    fn a_log_entry_with_an_earlier_timestamp_does_not_turn_the_clock_back(
        log in random_log(any_command(), 20),
        rewind_ns in 1u64..5_000_000_000,
    ) {
        let limiter = limiter_after(&log)?;
        let now = limiter.now();
        let earlier = Stamp { cluster: now.cluster - Nanos(rewind_ns), wall: WallTime(now.wall.0 - 1) };
        let (at_earlier, _) = apply_to_copy(&limiter, earlier, &[]);
        let (at_now, _) = apply_to_copy(&limiter, now, &[]);
        prop_assert_eq!(at_earlier, at_now);
    }
}
