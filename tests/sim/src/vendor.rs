//! A simulated vendor's rate limit: a sliding window or a token bucket.

use std::collections::VecDeque;

use tollgate_limiter::Nanos;

/// The rate limit that a vendor enforces on one account.
#[derive(Clone, Debug)]
pub struct VendorLimit {
    amount: u64,
    period: Nanos,
    /// The number of calls that other programs make on the account in each period.
    external_calls: u64,
    /// The time of the next external call.
    next_external_at: Nanos,
    reports_remaining: bool,
    reports_retry_after: bool,
    /// The arrival times of the calls in the window, oldest first. A token bucket does not update them, so a
    /// response's `remaining` and `retry_after` are meaningful only for a sliding window.
    served: VecDeque<Nanos>,
    algorithm: Algorithm,
}

/// How the vendor counts calls.
#[derive(Clone, Copy, Debug)]
enum Algorithm {
    SlidingWindow,
    TokenBucket { full_at: Nanos },
}

/// A vendor's response to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VendorResponse {
    /// The vendor served the call. Otherwise it refused the call, or rejected the key.
    pub is_served: bool,
    /// The remaining quota.
    pub remaining: Option<u64>,
    /// How long to wait before a retry.
    pub retry_after: Option<Nanos>,
    /// The refusal concerns only the operation of the call.
    pub is_for_operation: bool,
    /// The vendor rejected the credential.
    pub rejects_key: bool,
}

impl VendorLimit {
    /// Creates a vendor that serves `amount` calls in any `period`.
    pub fn new(amount: u64, period: Nanos) -> VendorLimit {
        VendorLimit {
            amount,
            period,
            external_calls: 0,
            next_external_at: Nanos::ZERO,
            reports_remaining: false,
            reports_retry_after: false,
            served: VecDeque::new(),
            algorithm: Algorithm::SlidingWindow,
        }
    }

    /// Replaces the window with a token bucket of the same amount and period.
    pub fn with_token_bucket(self) -> VendorLimit {
        VendorLimit { algorithm: Algorithm::TokenBucket { full_at: Nanos::ZERO }, ..self }
    }

    /// Makes responses report the remaining quota.
    pub fn with_remaining_header(self) -> VendorLimit {
        VendorLimit { reports_remaining: true, ..self }
    }

    /// Makes refusals state when to retry.
    pub fn with_retry_after(self) -> VendorLimit {
        VendorLimit { reports_retry_after: true, ..self }
    }

    /// Adds this many calls by other programs per period: all at once in the first period, and evenly spaced
    /// after it.
    pub fn with_external_calls(self, external_calls: u64) -> VendorLimit {
        let served = (0..external_calls).map(|_| Nanos::ZERO).collect();
        VendorLimit { external_calls, served, next_external_at: self.period, ..self }
    }

    /// Counts the external calls up to `now`, and then serves or refuses this call.
    pub fn call(&mut self, now: Nanos) -> VendorResponse {
        while self.external_calls > 0 && self.next_external_at <= now {
            self.try_serve(self.next_external_at);
            self.next_external_at = self.next_external_at + Nanos(self.period.0 / self.external_calls);
        }
        let is_served = self.try_serve(now);
        let frees_in = self.served.front().map(|oldest| Nanos(oldest.0 + self.period.0 - now.0));
        VendorResponse {
            is_served,
            remaining: self.reports_remaining.then(|| self.amount - self.served.len() as u64),
            retry_after: if !is_served && self.reports_retry_after { frees_in } else { None },
            is_for_operation: false,
            rejects_key: false,
        }
    }

    /// Counts a call if the limit has room, and returns whether it had room.
    fn try_serve(&mut self, now: Nanos) -> bool {
        match self.algorithm {
            Algorithm::SlidingWindow => self.try_add_to_window(now),
            Algorithm::TokenBucket { full_at } => self.try_take_token(full_at, now),
        }
    }

    fn try_take_token(&mut self, full_at: Nanos, now: Nanos) -> bool {
        // Each call postpones the full bucket by the refill time of one token. An empty bucket needs one
        // period.
        let full_after_this_call = full_at.max(now) + Nanos(self.period.0 / self.amount);
        let has_room = full_after_this_call <= now + self.period;
        if has_room {
            self.algorithm = Algorithm::TokenBucket { full_at: full_after_this_call };
        }
        has_room
    }

    fn try_add_to_window(&mut self, now: Nanos) -> bool {
        while self.served.front().is_some_and(|then| *then + self.period <= now) {
            self.served.pop_front();
        }
        let has_room = (self.served.len() as u64) < self.amount;
        if has_room {
            self.served.push_back(now);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_counts_against_the_window_for_one_period() {
        let mut vendor = VendorLimit::new(2, Nanos(10)).with_remaining_header().with_retry_after();
        let responses = [0, 3, 4, 10, 12, 13].map(|at| {
            let response = vendor.call(Nanos(at));
            (response.is_served, response.remaining, response.retry_after)
        });
        let refused = |retry_after| (false, Some(0), Some(Nanos(retry_after)));
        let served = |remaining| (true, Some(remaining), None);
        // The calls at 0 and 3 leave the window at 10 and 13, so the calls at 4 and 12 must wait for 6 and 1.
        assert_eq!(responses, [served(1), served(0), refused(6), served(0), refused(1), served(0)]);
    }

    #[test]
    fn a_bucket_allows_a_burst_and_then_its_refill_rate() {
        let mut vendor = VendorLimit::new(2, Nanos(10)).with_token_bucket();
        // The bucket holds two tokens, and gains one every 5 ns.
        let served = [0, 0, 4, 5, 9, 40, 40, 40].map(|at| vendor.call(Nanos(at)).is_served);
        assert_eq!(served, [true, true, false, true, false, true, true, false]);
    }

    #[test]
    fn external_calls_reduce_the_remaining_quota() {
        let mut vendor = VendorLimit::new(10, Nanos(12)).with_remaining_header().with_external_calls(4);
        // Four external calls arrive at time 0, and then one each at 12 and 15.
        let remaining = [0, 7, 13, 16].map(|at| vendor.call(Nanos(at)).remaining);
        assert_eq!(remaining, [Some(5), Some(4), Some(7), Some(5)]);
    }
}
