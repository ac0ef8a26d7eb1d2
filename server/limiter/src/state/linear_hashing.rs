//! Linear hashing: buckets are added one at a time (Litwin, 1980, "Linear hashing: a new tool for file and table
//! addressing"), so no change waits until a whole table has moved.
//!
//! `resources.rs` and `hash_index.rs` use it, and state their measured gains.

/// The bucket of a hash among so many: its lowest bits, as many as it takes to number the buckets; one bit less if that
/// bucket does not exist yet. `None` if there are no buckets.
pub(super) fn bucket_of(hash: u64, buckets: usize) -> Option<usize> {
    let mask = buckets.checked_next_power_of_two().filter(|_| buckets > 0)? - 1;
    let bucket = hash as usize & mask;
    Some(if bucket < buckets { bucket } else { bucket & (mask >> 1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_split_as_they_are_added() {
        for buckets in 1..200 {
            for hash in (0..64).map(|number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
                let (before, after) =
                    (bucket_of(hash, buckets).unwrap(), bucket_of(hash, buckets + 1).unwrap());
                assert!(before < buckets);
                assert!(
                    after == before || (after, Some(before)) == (buckets, bucket_of(buckets as u64, buckets))
                );
            }
        }
    }
}
