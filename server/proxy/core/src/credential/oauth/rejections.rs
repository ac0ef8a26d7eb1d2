//! Decides whether a rejected call justifies a new access token.
//!
//! A call may be rejected for another reason than an expired token, such as a missing scope, and Zoho issues
//! only ten tokens in ten minutes. So refreshes that do not help have a budget.
//!
//! The budget is a token bucket of refreshes. Weak evidence of expiry triggers a refresh only if the bucket
//! is full. Two signs make the evidence stronger: the endpoint has accepted calls before, and several calls
//! in a row were rejected.

use std::{collections::HashSet, time::Duration};

use tollgate_runtime::clock::BootInstant;

/// The budget holds this many refreshes, and gains one in each interval.
const CAPACITY: u32 = 4;
const REFILL_INTERVAL: Duration = Duration::from_secs(120);

/// This many rejections in a row of a token that has worked are evidence that it has expired.
const STREAK: u32 = 3;

const ENDPOINTS_MAX: usize = 256;

#[derive(Default)]
pub struct Rejections {
    /// When the budget is full again.
    full_at: Option<BootInstant>,
    /// The endpoints that have accepted a token of the grant.
    working_endpoints: HashSet<String>,
    /// The rejections since the current token was last accepted. `None` if it has not been accepted yet.
    in_a_row: Option<u32>,
}

impl Rejections {
    pub fn record_accepted(&mut self, endpoint: &str) {
        self.in_a_row = Some(0);
        if self.working_endpoints.len() < ENDPOINTS_MAX && !self.working_endpoints.contains(endpoint) {
            self.working_endpoints.insert(endpoint.to_owned());
        }
    }

    /// Records a rejection of the current token, and returns whether to refresh it. `is_doubtful` means that
    /// the response may be about the call rather than the token, as a 403 often is.
    pub fn record_rejected(&mut self, endpoint: &str, is_doubtful: bool, now: BootInstant) -> bool {
        self.in_a_row = self.in_a_row.map(|count| count + 1);
        let is_streak = self.in_a_row.is_some_and(|count| count >= STREAK);
        // A rejection by an endpoint that used to work suggests expiry. A doubtful one does so only as part
        // of a streak.
        let has_stopped_working = self.working_endpoints.contains(endpoint) && (is_streak || !is_doubtful);

        // The stronger the evidence, the more of the budget may already be spent.
        let spent_max = match (has_stopped_working, is_streak) {
            (true, true) => CAPACITY - 1,
            (true, false) | (false, true) => CAPACITY - 2,
            (false, false) => 0,
        };
        let full_at = self.full_at.unwrap_or(now).max(now);
        // Each spent refresh adds one interval to the time until the budget is full.
        let time_until_full = full_at - now;
        let may_refresh = time_until_full <= REFILL_INTERVAL * spent_max;
        if may_refresh {
            self.full_at = Some(full_at + REFILL_INTERVAL);
            self.in_a_row = None;
        }
        may_refresh
    }

    /// Refills the budget, because the vendor has accepted a call that it had rejected with the previous
    /// token.
    pub fn record_refresh_helped(&mut self) {
        self.full_at = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOUBTFUL: bool = true;
    const CERTAIN: bool = false;

    #[test]
    fn rejections_for_a_missing_scope_do_not_exhaust_the_refresh_budget() {
        let mut rejections = Rejections::default();
        let now = BootInstant::now();
        let mut wasted = 0;
        for _ in 0..20 {
            rejections.record_accepted("GET /contacts");
            wasted += (0..5).filter(|_| rejections.record_rejected("GET /admin", CERTAIN, now)).count();
        }
        // An endpoint that has never accepted a call can use only 3 of the 4 refreshes.
        assert_eq!(wasted, 3);
        rejections.record_accepted("GET /contacts");
        assert!((0..STREAK).any(|_| rejections.record_rejected("GET /contacts", DOUBTFUL, now)));
    }

    #[test]
    fn constant_rejections_cause_fewer_than_ten_token_refreshes_in_ten_minutes() {
        let mut rejections = Rejections::default();
        let start = BootInstant::now();
        let refreshes = (0..600).filter(|second| {
            if second % 4 == 0 {
                rejections.record_accepted("POST /graphql");
            }
            rejections.record_rejected("POST /graphql", CERTAIN, start + Duration::from_secs(*second))
        });
        // The budget starts with 4 refreshes, and gains 4 more before the ten minutes end.
        assert_eq!(refreshes.count(), 8);
    }
}
