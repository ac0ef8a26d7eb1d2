//! Counts an upstream's calls and failures over the last minute, for the health check and the status reports
//! to the cluster.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use http::StatusCode;
use parking_lot::Mutex;
use tollgate_presentation::text::by_cause;
use tollgate_runtime::clock::BootInstant;
use tollgate_vendors::verdict::Cause;

use super::Source;
use crate::parts::{proxy_error::ProxyError, reason::Reason};

const WINDOW: Duration = Duration::from_secs(60);

/// An upstream is unhealthy if at least this many recent calls have failed, and they are at least
/// `1 / FAILING_ONE_IN` of all recent calls. Failures that are specific to a call, such as a 404, do not
/// count.
const FAILING_MIN: u64 = 10;
const FAILING_ONE_IN: u64 = 4;

/// The maximum number of failure causes in a report to the cluster.
const CAUSES_MAX: usize = 32;

/// How a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureClass {
    /// The caller got this status from the vendor. `Cause` says what the proxy blames, such as a limit or the
    /// credential.
    Status(StatusCode, Cause),
    /// The proxy responded with a [`ProxyError`]. `reason` is the code that the caller saw, such as
    /// `RateLimited`. `cause` is the code for operators, which can be more exact, such as `BudgetReached`.
    Refused { status: StatusCode, reason: Reason, cause: Reason },
    /// The caller disconnected before it had a response, or while the vendor's body was stalled.
    HungUp,
    /// The vendor's response failed after its headers, before the body was complete.
    BrokeOff,
}

#[derive(Default)]
pub struct RecentCalls {
    /// The number of calls since the proxy's last status report to the cluster. `cached` counts those that
    /// were served from the cache or by an identical call.
    calls: AtomicU64,
    cached: AtomicU64,
    failures: Mutex<BTreeMap<FailureClass, u64>>,
    /// The [`Period::resolved`] of the current period.
    resolved: Mutex<BTreeSet<Reason>>,
    /// The counts of recent reporting periods, oldest first. A period is the time between two status reports
    /// to the cluster.
    periods: Mutex<VecDeque<Period>>,
    /// See [`RecentCalls::awaits_success`].
    awaits_success: AtomicBool,
}

struct Period {
    end: BootInstant,
    calls: u64,
    failures: BTreeMap<FailureClass, u64>,
    /// The problems whose cause has ended since. Their failures stay in the figures, but are no sign of ill
    /// health.
    resolved: BTreeSet<Reason>,
}

impl FailureClass {
    /// `None` if the response is a success.
    pub fn of_response(source: Source, status: StatusCode, cause: Cause) -> Option<FailureClass> {
        // A vendor can also report an error with a status below 400.
        let has_vendor_error = source == Source::Vendor && cause != Cause::None;
        let has_failed = status.as_u16() >= 400 || has_vendor_error;
        has_failed.then_some(FailureClass::Status(status, cause))
    }

    /// The failure's label in metrics and reports: its status code, `hung_up` or `broke_off`.
    pub fn label(self) -> String {
        match self {
            FailureClass::Status(status, _) | FailureClass::Refused { status, .. } => {
                status.as_str().to_owned()
            }
            FailureClass::HungUp => "hung_up".to_owned(),
            FailureClass::BrokeOff => "broke_off".to_owned(),
        }
    }

    /// The reason code with which the upstream is reported as unhealthy if many calls fail in this way.
    /// `None` if the failure is specific to the call, such as a 404.
    pub fn problem(self) -> Option<Reason> {
        match self {
            FailureClass::HungUp => Some(Reason::CallersGiveUp),
            FailureClass::BrokeOff => Some(Reason::VendorFailed),
            FailureClass::Refused { reason: Reason::Unauthenticated | Reason::NotPermitted, .. } => {
                Some(Reason::TokenRejected)
            }
            // Some causes, such as one consumer's exhausted budget, have no impact on the upstream's health.
            FailureClass::Refused { reason, cause, .. } => cause.impact().map(|_| reason),
            FailureClass::Status(_, Cause::Limit) => Some(Reason::RateLimited),
            FailureClass::Status(_, Cause::Credential) => Some(Reason::CredentialRejected),
            FailureClass::Status(_, Cause::Vendor) => Some(Reason::VendorErrors),
            FailureClass::Status(_, Cause::None | Cause::Call) => None,
        }
    }
}

impl RecentCalls {
    pub fn count(&self, is_cached: bool) {
        self.calls.fetch_add(1, Relaxed);
        self.cached.fetch_add(is_cached.into(), Relaxed);
    }

    /// Records a failure, for a call that is already included in the count of calls.
    pub fn count_failure(&self, failure: FailureClass) {
        *self.failures.lock().entry(failure).or_default() += 1;
    }

    /// Starts a new period for the proxy's status reports. Returns the number of calls in the period that
    /// ended, and how many of them were served from the cache or by an identical call.
    pub fn end_period(&self) -> (u64, u64) {
        let failures = std::mem::take(&mut *self.failures.lock());
        let cached = self.cached.swap(0, Relaxed);
        let calls = self.calls.swap(0, Relaxed);
        let failed: u64 = failures.values().sum();
        let has_vendor_success = calls > cached + failed;
        if has_vendor_success {
            self.awaits_success.store(false, Relaxed);
        } else if failures.keys().any(|failure| failure.problem().is_some()) {
            self.awaits_success.store(true, Relaxed);
        }
        let mut periods = self.periods.lock();
        let resolved = std::mem::take(&mut *self.resolved.lock());
        periods.retain(|period| period.end.elapsed() < WINDOW);
        periods.push_back(Period { end: BootInstant::now(), calls, failures, resolved });
        // The two counters are not read in one step, so they may disagree.
        (calls, cached.min(calls))
    }

    /// Records that the cause of the failures with this reason has ended.
    pub fn resolve(&self, reason: Reason) {
        let mut periods = self.periods.lock();
        self.resolved.lock().insert(reason);
        for period in periods.iter_mut() {
            period.resolved.insert(reason);
        }
    }

    /// The number of recent failures for each label, such as `503` or `hung_up`.
    pub fn failures(&self) -> BTreeMap<String, u64> {
        // The screens show these jobs as waiting.
        let (_calls, failures) = self
            .totals(|_, failure| !matches!(failure, FailureClass::Refused { cause: Reason::JobInLine, .. }));
        by_label(failures.into_iter()).into_iter().take(CAUSES_MAX).collect()
    }

    /// If enough recent calls have failed to make the upstream unhealthy, returns an error that names the
    /// most frequent cause.
    pub fn problem(&self) -> Option<ProxyError> {
        let (calls, failures) = self.totals(|period, failure| {
            failure.problem().is_some_and(|reason| !period.resolved.contains(&reason))
        });
        let failed: u64 = failures.values().sum();
        let (most_frequent, _) = failures.iter().max_by_key(|(_, count)| **count)?;
        if failed < FAILING_MIN || failed * FAILING_ONE_IN < calls {
            return None;
        }

        let reason = most_frequent.problem()?;
        let cause = if let FailureClass::Refused { cause, .. } = most_frequent { *cause } else { reason };
        let is_proxy_error = matches!(most_frequent, FailureClass::Refused { .. });
        let statuses = by_cause(&by_label(failures.into_iter()));
        let mut message =
            format!("{failed} of {} calls in the last minute failed: {statuses}", calls.max(failed));
        if is_proxy_error {
            message = format!("{message}. {}", cause.explanation().trim_end_matches('.'));
        }
        Some(ProxyError { cause, ..ProxyError::unavailable(reason, message) })
    }

    /// Whether calls have failed and no vendor call has succeeded since. Unlike `problem`, this does not
    /// expire after a minute.
    pub fn awaits_success(&self) -> bool {
        self.awaits_success.load(Relaxed)
    }

    /// Sums the calls of all recent periods, and the failures that `counts` selects.
    fn totals(&self, counts: impl Fn(&Period, FailureClass) -> bool) -> (u64, BTreeMap<FailureClass, u64>) {
        let mut calls = 0;
        let mut failures = BTreeMap::new();
        for period in self.periods.lock().iter() {
            calls += period.calls;
            for (failure, count) in period.failures.iter().filter(|(failure, _)| counts(period, **failure)) {
                *failures.entry(*failure).or_default() += count;
            }
        }
        (calls, failures)
    }
}

fn by_label(failures: impl Iterator<Item = (FailureClass, u64)>) -> BTreeMap<String, u64> {
    let mut by_label = BTreeMap::new();
    for (failure, count) in failures {
        *by_label.entry(failure.label()).or_default() += count;
    }
    by_label
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNCACHED: bool = false;

    #[tokio::test(start_paused = true)]
    async fn failures_whose_cause_has_ended_stay_in_the_figures_but_are_no_problem() {
        let recent = RecentCalls::default();
        let reason = Reason::StoreUnavailable;
        let fail = || {
            for _ in 0..FAILING_MIN {
                recent.count(UNCACHED);
                let status = StatusCode::SERVICE_UNAVAILABLE;
                recent.count_failure(FailureClass::Refused { status, reason, cause: reason });
            }
        };
        fail();
        recent.end_period();
        fail();
        recent.resolve(Reason::ClusterUnavailable);
        assert!(recent.problem().is_some());

        recent.resolve(reason);
        recent.end_period();
        assert!(recent.problem().is_none());
        assert_eq!(recent.failures()["503"], 2 * FAILING_MIN);

        fail();
        recent.end_period();
        assert!(recent.problem().is_some(), "a new outage counts");
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_refusals_make_an_upstream_unhealthy_unless_a_budget_caused_them() {
        for (reason, cause, is_unhealthy) in [
            (Reason::RateLimited, Reason::BudgetReached, false),
            (Reason::RateLimited, Reason::LimitReached, true),
            (Reason::StoreFull, Reason::StoreFull, true),
        ] {
            let recent = RecentCalls::default();
            for _ in 0..FAILING_MIN {
                recent.count(UNCACHED);
                recent.count_failure(FailureClass::Refused {
                    status: StatusCode::TOO_MANY_REQUESTS,
                    reason,
                    cause,
                });
            }
            recent.end_period();
            assert_eq!(
                recent.problem().map(|problem| (problem.reason, problem.cause)),
                is_unhealthy.then_some((reason, cause))
            );

            // `awaits_success` outlasts the window, and ends with the first successful call.
            tokio::time::advance(WINDOW).await;
            recent.end_period();
            assert_eq!(recent.awaits_success(), is_unhealthy);
            recent.count(UNCACHED);
            recent.end_period();
            assert!(!recent.awaits_success());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upstream_becomes_unhealthy_when_ten_of_forty_calls_fail() {
        let recent = RecentCalls::default();
        let problem_after = |calls, status: u16| {
            let cause = match status {
                401 => Cause::Credential,
                503 => Cause::Vendor,
                _ => Cause::Call,
            };
            let failure = FailureClass::Status(status.try_into().unwrap(), cause);
            for _ in 0..calls {
                recent.count(UNCACHED);
                if status >= 400 {
                    recent.count_failure(failure);
                }
            }
            recent.end_period();
            recent.problem().map(|problem| problem.reason)
        };
        // The counts accumulate. 9 failures are too few, and 404s do not count.
        assert_eq!(problem_after(9, 503), None);
        assert_eq!(problem_after(30, 404), None);
        // The 401 makes it 10 of 40 calls, which meets both thresholds. The most frequent failure gives the
        // reason.
        assert_eq!(problem_after(1, 401), Some(Reason::VendorErrors));
        // One more success brings the share below a quarter.
        assert_eq!(problem_after(1, 200), None);
        assert_eq!(problem_after(20, 401), Some(Reason::CredentialRejected));
        assert_eq!(by_cause(&recent.failures()), "30 with 404, 21 with 401, 9 with 503");
        tokio::time::advance(WINDOW).await;
        assert_eq!(problem_after(0, 200), None);
        assert!(recent.failures().is_empty());
    }
}
