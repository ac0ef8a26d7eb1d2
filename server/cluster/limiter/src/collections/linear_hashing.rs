//! Linear hashing (Litwin, 1980, "Linear hashing: a new tool for file and table addressing"). A table grows
//! by one bucket at a time, so no insertion has to rehash the whole table.
//!
//! `catalog/table.rs` and `hash_index.rs` use it.

/// Maps a hash to one of `buckets` buckets. It takes as many low bits as are needed to number the buckets, or
/// one bit less if that bucket does not exist yet. Returns `None` if there are no buckets.
///
/// For example, with 6 buckets, a hash that ends in binary 101 goes to bucket 5, and one that ends in 110
/// goes to bucket 2.
pub(crate) fn bucket_of(hash: u64, buckets: usize) -> Option<usize> {
    if buckets == 0 {
        return None;
    }
    let mask = buckets.checked_next_power_of_two()? - 1;
    let bucket = hash as usize & mask;
    Some(if bucket < buckets { bucket } else { bucket & (mask >> 1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_a_bucket_moves_hashes_only_from_the_split_bucket_to_the_new_bucket() {
        for buckets in 1..200 {
            let new_bucket = buckets;
            let split_bucket = bucket_of(new_bucket as u64, buckets).unwrap();
            // Multiply by a large odd constant to spread the numbers over all 64 bits.
            for hash in (0..64).map(|number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
                let before = bucket_of(hash, buckets).unwrap();
                let after = bucket_of(hash, buckets + 1).unwrap();
                assert!(before < buckets);
                if after != before {
                    assert_eq!(before, split_bucket);
                    assert_eq!(after, new_bucket);
                }
            }
        }
    }
}
