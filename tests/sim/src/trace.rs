//! The trace of a run: a digest for checking determinism, and optional log lines for replays.

use std::fmt::Display;

use tollgate_limiter::Nanos;

/// The trace of one run.
#[derive(Debug, Default)]
pub struct Trace {
    digest: u64,
    prints_trace: bool,
}

impl Trace {
    /// Creates an empty trace. The digest is computed whether or not the trace is printed.
    pub fn new(prints_trace: bool) -> Trace {
        Trace { digest: 0, prints_trace }
    }

    /// Mixes numbers into the digest.
    pub fn add_to_digest(&mut self, numbers: &[u64]) {
        for number in numbers {
            // The finalizer of SplitMix64 (Steele, Lea, Flood 2014).
            let mut z = (self.digest ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            self.digest = z ^ (z >> 31);
        }
    }

    /// Mixes encoded data into the digest.
    pub fn add_bytes_to_digest(&mut self, bytes: &[u8]) {
        self.add_to_digest(&[bytes.len() as u64, crc32fast::hash(bytes).into()]);
    }

    /// Prints a line if printing is enabled. Otherwise the line is not built.
    pub fn log<D: Display>(&self, now: Nanos, line: impl FnOnce() -> D) {
        if self.prints_trace {
            println!("{:>10.4} s  {}", now.0 as f64 / 1e9, line());
        }
    }

    /// The digest of all events so far.
    pub fn digest(&self) -> u64 {
        self.digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trace_digest_changes_if_events_are_reordered() {
        let digest = |numbers: &[u64]| {
            let mut trace = Trace::new(false);
            trace.add_to_digest(numbers);
            trace.digest()
        };
        assert_eq!(digest(&[1, 2]), digest(&[1, 2]));
        assert_ne!(digest(&[1, 2]), digest(&[2, 1]));
    }
}
