//! Allows for a vendor that sleeps while it gets no calls, and counts the next calls only once it has woken
//! up.
//!
//! Its window would then end later than ours. Only a response shows that the vendor is awake, so the calls
//! that were granted before the first response count from that response. That costs one response time after
//! each quiet time.

use minicbor::{Decode, Encode};

use super::tolerance_of;
use crate::{
    limits::{Counters, Limits, limit::counter_params_of},
    model::{ClusterTime, Nanos, Stamp},
    permits::Permit,
};

/// The shortest time without responses after which a vendor may be asleep.
const QUIET_MIN: Nanos = Nanos::from_secs(60);

/// A first response that takes longer is more likely that of a slow call, such as a report. Waiting for it
/// would delay each batch.
const WAKING_MAX: Nanos = Nanos::from_secs(10);

/// The vendor's responses since the last quiet time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Responses {
    #[n(0)]
    pub awake_since: ClusterTime,
    #[n(1)]
    pub last_at: ClusterTime,
}

impl Limits {
    /// Records the response to the permit's call. Returns the time from the grant by which the vendor had
    /// counted the call, if the vendor was still waking up at the time `arrived_within`, or at the end of the
    /// tolerance.
    pub(crate) fn note_response(
        &mut self,
        permit: &Permit,
        arrived_within: Option<Nanos>,
        now: Stamp,
    ) -> Option<Nanos> {
        // A fleet that waits for its next window is not quiet.
        let period = shortest_window(self, permit)?;
        let quiet = QUIET_MIN.max(period + period);
        let recent =
            self.arrivals.responses.filter(|responses| permit.granted_at < responses.last_at + quiet);
        let awake_since = match recent {
            Some(responses) => responses.awake_since,
            None if now.cluster <= permit.granted_at + WAKING_MAX => now.cluster,
            None => ClusterTime::default(),
        };
        self.arrivals.responses = Some(Responses { awake_since, last_at: now.cluster });

        if permit.granted_at + arrived_within.unwrap_or(tolerance_of(self, permit)) >= awake_since {
            return None;
        }
        let counted_by = now.cluster.min(awake_since + self.effective.dispatch_tolerance);
        count_expired_debits_again(self, permit, counted_by, now);
        Some(counted_by.since(permit.granted_at))
    }
}

fn shortest_window(limits: &Limits, permit: &Permit) -> Option<Nanos> {
    let positions = permit.debits.iter().filter_map(|debited| limits.position(debited.limit));
    let kinds = positions.map(|position| &limits.effective.limits[position].kind);
    kinds.filter(|kind| kind.is_window()).filter_map(|kind| kind.period()).min()
}

/// Waking up can take longer than a short window.
fn count_expired_debits_again(limits: &mut Limits, permit: &Permit, counted_by: ClusterTime, now: Stamp) {
    for debited in &permit.debits {
        if let Some(position) = limits.position(debited.limit)
            && let Counters::Rate(counters) = &mut limits.states[position].counters
            && let Some(counter) = counters.get_mut(&debited.scope_value)
        {
            let params = counter_params_of(&limits.effective, &limits.effective.limits[position]);
            counter.count_again(params, &debited.debit, counted_by, now);
        }
    }
}
