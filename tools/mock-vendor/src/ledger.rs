//! The vendor's record of calls, which tests use as evidence.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// Every call and its outcome. All times are relative to the vendor's start.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The calls in order of arrival.
    pub calls: Vec<Call>,
    /// The most calls that ran at the same time.
    pub highest_concurrency: usize,
    /// The interval of each outage, including an outage in progress.
    pub outages: Vec<Range<Duration>>,
}

/// One call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// When it arrived.
    pub at: Duration,
    /// When it ended; none while it runs.
    pub ended: Option<Duration>,
    /// The label from the request's header.
    pub label: String,
    /// How long after its deadline the call arrived. Zero if it was punctual or had no deadline.
    pub late: Duration,
    /// The call's cost.
    pub cost: u64,
    /// The outcome of the call.
    pub answer: Verdict,
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The call was accepted.
    Accepted,
    /// The named limit refused the call.
    Refused(&'static str),
    /// The call arrived during an outage.
    Down,
}

impl Ledger {
    /// The accepted calls.
    pub fn accepted(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| call.answer == Verdict::Accepted)
    }

    /// The calls that a limit refused.
    pub fn refused(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| matches!(call.answer, Verdict::Refused(_)))
    }

    /// The labels that were accepted more than once, which shows duplicate work.
    pub fn made_twice(&self) -> BTreeSet<&str> {
        let mut seen = BTreeSet::new();
        let labels = self.accepted().map(|call| call.label.as_str()).filter(|label| !label.is_empty());
        labels.filter(|label| !seen.insert(*label)).collect()
    }

    /// The calls that arrived after their deadline.
    pub fn late(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| !call.late.is_zero())
    }

    /// The refused calls that late arrivals do not explain.
    ///
    /// A refusal is explained if, during the `lookback` before it, the refused cost is at most `factor` times
    /// the cost of the late calls. With a factor of 2, one late call excuses two refusals of the same cost.
    pub fn unexplained_refusals(&self, lookback: Duration, factor: u64) -> impl Iterator<Item = &Call> {
        self.refused().filter(move |call| !self.is_explained_by_late_calls(call, lookback, factor))
    }

    fn is_explained_by_late_calls(&self, refusal: &Call, lookback: Duration, factor: u64) -> bool {
        let recent =
            self.calls.iter().filter(|call| call.at <= refusal.at && refusal.at - call.at <= lookback);
        let mut late_cost = 0;
        let mut refused_cost = 0;
        for call in recent {
            if !call.late.is_zero() {
                late_cost += call.cost;
            }
            if matches!(call.answer, Verdict::Refused(_)) {
                refused_cost += call.cost;
            }
        }
        refused_cost <= late_cost * factor
    }

    /// The calls that arrived during an outage.
    pub fn calls_during_outages(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| call.answer == Verdict::Down)
    }

    /// How many calls each limit refused.
    pub fn refused_by_limit(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        for call in &self.calls {
            if let Verdict::Refused(limit) = call.answer {
                *counts.entry(limit).or_default() += 1;
            }
        }
        counts
    }

    /// How many calls arrived in each second.
    pub fn by_second(&self) -> Vec<usize> {
        let mut seconds = Vec::new();
        for call in &self.calls {
            let second = call.at.as_secs() as usize;
            seconds.resize(seconds.len().max(second + 1), 0);
            seconds[second] += 1;
        }
        seconds
    }

    /// For each outage, the number of calls that arrived in the time `within` after its end.
    pub fn after_outages(&self, within: Duration) -> Vec<usize> {
        let arrived =
            |span: Range<Duration>| self.calls.iter().filter(|call| span.contains(&call.at)).count();
        self.outages.iter().map(|outage| arrived(outage.end..outage.end + within)).collect()
    }

    /// Trims `span` to whole windows, each opened by the first accepted call after the previous window. This
    /// makes measurements independent of where bursts fall. Returns `None` if no whole window fits.
    pub fn whole_windows(&self, window: Duration, span: &Range<Duration>) -> Option<Range<Duration>> {
        let mut accepted = self.accepted().map(|call| call.at).filter(|at| span.contains(at));
        let first_opened_at = accepted.next()?;
        let mut last_opened_at = first_opened_at;
        for at in accepted {
            if at >= last_opened_at + window {
                last_opened_at = at;
            }
        }
        // The last window may be incomplete, so the result ends where that window opens.
        (first_opened_at < last_opened_at).then_some(first_opened_at..last_opened_at)
    }

    /// The most calls, whatever their outcome, that arrived in any interval of this length.
    pub fn max_calls_in_any(&self, length: Duration) -> usize {
        let mut first = 0;
        let mut most = 0;
        for (last, call) in self.calls.iter().enumerate() {
            while self.calls[first].at + length < call.at {
                first += 1;
            }
            most = most.max(last + 1 - first);
        }
        most
    }

    /// The total cost of the calls accepted within a span.
    pub fn cost_in(&self, span: &Range<Duration>) -> u64 {
        self.accepted().filter(|call| span.contains(&call.at)).map(|call| call.cost).sum()
    }

    /// The total running time of accepted calls within a span, in seconds.
    pub fn call_seconds_in(&self, span: &Range<Duration>) -> f64 {
        let within = |call: &Call| {
            let end = call.ended.unwrap_or(Duration::MAX).min(span.end);
            end.saturating_sub(call.at.max(span.start)).as_secs_f64()
        };
        self.accepted().map(within).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(at: u64, ended: Option<u64>, answer: Verdict) -> Call {
        let seconds = Duration::from_secs;
        Call {
            at: seconds(at),
            ended: ended.map(seconds),
            label: String::new(),
            late: Duration::ZERO,
            cost: 3,
            answer,
        }
    }

    fn ledger() -> Ledger {
        let calls = vec![
            call(0, Some(4), Verdict::Accepted),
            call(2, None, Verdict::Accepted),
            call(2, Some(2), Verdict::Refused("daily")),
            call(5, Some(5), Verdict::Down),
            call(7, Some(8), Verdict::Accepted),
        ];
        let outages = vec![Duration::from_secs(5)..Duration::from_secs(7)];
        Ledger { calls, highest_concurrency: 2, outages }
    }

    #[test]
    fn the_ledger_sums_the_cost_and_duration_of_accepted_calls_within_a_time_range() {
        let span = Duration::from_secs(1)..Duration::from_secs(6);
        assert_eq!(ledger().cost_in(&span), 3);
        // The first from 1 to 4, the second from 2 to the end of the span.
        assert_eq!(ledger().call_seconds_in(&span), 3.0 + 4.0);
    }

    #[test]
    fn calls_are_counted_by_outcome_and_by_second() {
        let ledger = ledger();
        assert_eq!(ledger.accepted().count(), 3);
        assert_eq!(ledger.refused_by_limit(), BTreeMap::from([("daily", 1)]));
        assert_eq!(ledger.calls_during_outages().count(), 1);
        assert_eq!(ledger.by_second(), [1, 0, 2, 0, 0, 1, 0, 1]);
        assert_eq!(ledger.after_outages(Duration::from_secs(1)), [1]);
    }

    #[test]
    fn two_accepted_calls_with_the_same_label_are_reported_as_duplicates() {
        let mut ledger = ledger();
        assert!(ledger.made_twice().is_empty(), "calls without a label are never duplicates");
        for (call, label) in ledger.calls.iter_mut().zip(["a", "b", "c", "a", "b"]) {
            call.label = label.to_owned();
        }
        // The second "a" arrived during the outage, so it was not accepted.
        assert_eq!(ledger.made_twice(), BTreeSet::from(["b"]));
    }

    #[test]
    fn the_refusal_count_excludes_refusals_caused_by_calls_that_arrived_late() {
        // The only refused call has index 2, arrives at 2 s and costs 3. Call 0 arrives at 0 s, and call 3 at
        // 5 s.
        assert_eq!(ledger().unexplained_refusals(Duration::from_secs(9), 1).count(), 1, "no call is late");
        for (case, late_index, late_cost, lookback_s, factor, unexplained) in [
            ("the late call is too long ago", 0_usize, 3, 1, 1, 1),
            ("the late call is recent", 0, 3, 2, 1, 0),
            ("the refused call itself is late", 2, 3, 0, 1, 0),
            ("the late call follows the refusal", 3, 3, 9, 1, 1),
            ("the late call costs too little", 0, 2, 2, 1, 1),
            ("the factor makes up for a low cost", 0, 2, 2, 2, 0),
            ("a factor of 0 excuses nothing", 0, 3, 2, 0, 1),
        ] {
            let mut ledger = ledger();
            ledger.calls[late_index].late = Duration::from_millis(1);
            ledger.calls[late_index].cost = late_cost;
            let lookback = Duration::from_secs(lookback_s);
            assert_eq!(ledger.unexplained_refusals(lookback, factor).count(), unexplained, "{case}");
        }
    }

    fn accepted_at(at_millis: &[u64]) -> Ledger {
        let accepted = |at: &u64| Call { at: Duration::from_millis(*at), ..call(0, None, Verdict::Accepted) };
        Ledger { calls: at_millis.iter().map(accepted).collect(), ..Ledger::default() }
    }

    #[test]
    fn the_busiest_interval_may_cross_a_second_boundary() {
        let second = Duration::from_secs(1);
        assert_eq!(Ledger::default().max_calls_in_any(second), 0);
        assert_eq!(accepted_at(&[0, 900, 1_000, 1_800, 1_900, 1_901]).max_calls_in_any(second), 4);
    }

    #[test]
    fn a_measurement_period_is_trimmed_to_whole_rate_limit_windows() {
        let ledger = accepted_at(&[0, 100, 300, 1_250, 1_300, 2_400, 2_500, 9_000]);
        let millis = |span: Range<u64>| Duration::from_millis(span.start)..Duration::from_millis(span.end);
        let windows = |span| ledger.whole_windows(Duration::from_secs(1), &millis(span));
        assert_eq!(windows(50..3_000), Some(millis(100..2_400)));
        assert_eq!(windows(2_000..3_000), None);
    }
}
