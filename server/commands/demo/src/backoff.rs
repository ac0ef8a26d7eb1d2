//! Exponential backoff with full jitter (Marc Brooker, "Exponential Backoff And Jitter", AWS Architecture
//! Blog, 2015).

use std::time::Duration;

/// When to try again, and how often.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The longest wait before the first retry; it doubles with each further retry.
    pub base: Duration,
    /// The maximum wait.
    pub cap: Duration,
    /// The maximum number of tries.
    pub tries: u32,
}

impl Backoff {
    /// The wait before the nth retry, counted from 0. `random`, from 0 to 1, picks a fraction of the longest
    /// wait.
    pub fn delay(&self, retry: u32, random: f64) -> Duration {
        let doubled = self.base.saturating_mul(2u32.saturating_pow(retry));
        doubled.min(self.cap).mul_f64(random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_cap_and_is_scaled_by_the_random_factor() {
        let backoff = Backoff { base: Duration::from_secs(1), cap: Duration::from_secs(60), tries: 6 };
        let longest: Vec<_> = [0, 1, 5, 6, 40].map(|retry| backoff.delay(retry, 1.0).as_secs()).to_vec();
        assert_eq!(longest, [1, 2, 32, 60, 60]);
        assert_eq!(backoff.delay(5, 0.25), Duration::from_secs(8));
    }
}
