//! Decides what happens to a deferred call after an attempt: its next state, its retry delay, and whether its
//! queue pauses.
//!
//! This module updates the queue's history of successes and
//! failures, lets [consequence](crate::consequence) choose the action, and computes the delays.

use std::{
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use http::uri::Authority;
use parking_lot::Mutex;
use tokio::time::Instant;
use tollgate_client::Retries;
use tollgate_client::v1::Retry;
use tollgate_proxy::{
    ProxyError, Reason,
    toolkit::{AttemptFailure, Call},
};
use tollgate_runtime::clock::BootInstant;
use tollgate_store::{CallId, FinalState, Pause, QueueId, QueueLabels, ReadyCall, State, Store};
use tollgate_vendors::verdict::{Cause, Judgement, Performed, Reach};

use crate::{
    consequence::{AttemptFacts, Consequence},
    held_calls::recheck_delay,
    history::{FailedAttempt, FailureScope, PAUSE_MAX, PAUSE_MIN, QueueHistory, UntriedCalls},
    journal::Journal,
    outage::is_outage,
    progress::Progress,
    resends::{self, Hosts, SENDS_MAX},
};

/// A queue that is paused by a rate limit resumes this long before its next permit is expected.
const RESUME_BEFORE_PERMIT: Duration = Duration::from_secs(5);

/// The longest pause while the cluster is unavailable or has paused the resource.
const CLUSTER_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The longest delay for a call that waits alone for a limit which concerns only some calls of its queue.
const OWN_DELAY_MAX: Duration = Duration::from_secs(600);

/// The cap on a vendor's `Retry-After` that delays only one call.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// The backoff of a call that uses no tries stops growing after this many attempts.
const BACKOFF_ATTEMPTS_MAX: u32 = 4;

/// If the resource's retry budget is spent, a call waits until the budget is renewed.
const BUDGET_RENEWED_WITHIN: Duration = Duration::from_secs(10);

/// One stored call, and the facts about its queue that decide whether it is retried.
pub struct RetryPolicy<'a> {
    pub store: &'a Store,
    pub call: &'a ReadyCall,
    pub queue: QueueId,
    pub labels: &'a QueueLabels,
    /// Whether the queue has calls of different subjects or operations, which may wait for different limits.
    pub is_overflow_queue: bool,
    /// The number of waiting calls when the queue was claimed. Calls behind an earlier write do not count.
    pub waiting_calls: i64,
    pub history: &'a Mutex<QueueHistory>,
    /// The histories of all queues that this proxy has recently sent.
    pub histories: &'a Mutex<HashMap<QueueId, Arc<Mutex<QueueHistory>>>>,
    pub hosts: &'a Hosts,
    /// Whether the call was sent to test if a failing queue works again.
    pub is_probe: bool,
    /// How long the queue has had its current problem.
    pub problem_age: Duration,
}

/// What to do with a call and with its queue. For a call that was sent, this is its [`Consequence`] with the
/// delays filled in.
pub struct Decision {
    pub next: NextState,
    /// Tells the queue whether to continue, to probe with other calls, or to pause.
    pub progress: Progress,
}

#[derive(Clone, Copy)]
pub enum NextState {
    Finish(FinalState),
    /// The call waits again for at least this long.
    Wait(Duration),
    /// The call is unsendable. Later calls of its chain go first, or else it waits for this long.
    SetAside(Duration),
    /// The next call of the chain goes first, if there is one. Otherwise the call waits. The next call's
    /// result shows whether only this call fails.
    StepAside {
        /// Whether the next call may only go first if it is safe to repeat.
        needs_repeatable: bool,
    },
}

/// An attempt, with the proxy's classification of its result: whether the vendor has performed the call, and
/// why it has failed.
pub struct ClassifiedAttempt<'a> {
    pub call: &'a Call,
    pub judgement: &'a Judgement,
    /// Gives the backoff. `None` after a success, or if only the end of the response has shown a failure.
    pub failure: Option<&'a AttemptFailure>,
    /// The vendor's status, or the proxy's error if there was no response.
    pub answer: Result<u16, &'a ProxyError>,
}

impl Decision {
    fn finish(state: FinalState) -> Decision {
        Decision { next: NextState::Finish(state), progress: Progress::Advanced }
    }

    fn retry(delay: Duration) -> Decision {
        Decision { next: NextState::Wait(delay), progress: Progress::Retry(delay) }
    }

    /// The call goes back to its queue without a delay of its own. `progress` says whether the queue pauses.
    fn requeue(progress: Progress) -> Decision {
        Decision { next: NextState::Wait(Duration::ZERO), progress }
    }

    /// The call ends instead of waiting. The queue still learns whether other calls may fail.
    fn ending_as(self, state: FinalState) -> Decision {
        match self.progress {
            Progress::Retry(_) => Decision::finish(state),
            progress => Decision { next: NextState::Finish(state), progress },
        }
    }

    /// Extends the call's delay to `pause`. A queue that pauses too says how long the call waits.
    fn lasting_at_least(mut self, pause: Duration) -> Decision {
        if let NextState::Wait(delay) = &mut self.next {
            *delay = pause.max(*delay);
        }
        if let Progress::NeedsProbes(Pause { detail, .. }) | Progress::Paused(Pause { detail, .. }) =
            &mut self.progress
            && pause > PAUSE_MAX
        {
            let pause = humantime::format_duration(pause);
            *detail +=
                &format!("; the last update to fail waits {pause}, or until a write to its host succeeds");
        }
        self
    }
}

impl ClassifiedAttempt<'_> {
    /// Collects the inputs for the decision.
    fn facts(&self, stored: &tollgate_store::Attempt) -> AttemptFacts {
        let report = &self.judgement.report;
        let is_ordered_update = stored.is_repeatable && self.call.only_sets_fields();
        AttemptFacts {
            verdict: self.judgement.verdict,
            reach: self.judgement.reach,
            may_repeat: self.call.may_repeat_after(self.judgement.verdict)
                || (is_ordered_update && self.judgement.verdict.retry() == Retry::IfIdempotent),
            only_reads: self.call.only_reads(),
            is_safe_to_repeat: self.call.is_safe_to_repeat() && !self.is_timed_out_update(),
            is_by_shape: self.judgement.is_by_shape,
            waits_alone: report.waits_alone,
            tries: stored.tries,
        }
    }

    /// Whether the attempt counts towards [`SENDS_MAX`].
    fn uses_a_send(&self) -> bool {
        self.judgement.verdict.performed == Performed::Unknown && resends::is_bounded(self.call)
    }

    /// Whether an update that only sets fields has got 504 or no response.
    fn is_timed_out_update(&self) -> bool {
        self.call.is_field_update() && self.is_timeout()
    }

    /// Whether the call has reached the vendor, and got 504 or no response.
    fn is_timeout(&self) -> bool {
        self.judgement.verdict.performed == Performed::Unknown && matches!(self.answer, Ok(504) | Err(_))
    }

    /// The backoff of a call that uses no tries, after this many earlier attempts.
    pub fn short_backoff(&self, earlier: u32) -> Duration {
        self.backoff(earlier.saturating_add(1).min(BACKOFF_ATTEMPTS_MAX))
    }

    /// The backoff after try `number`. A stored call accepts a longer wait than a direct call would.
    fn backoff(&self, number: u32) -> Duration {
        let Some(failure) = self.failure else { return PAUSE_MIN * number };
        let pause = failure.pause(number).unwrap_or(Retries::default().delay_max).max(self.own_wait());
        if failure.is_over_budget() { pause.max(BUDGET_RENEWED_WITHIN) } else { pause }
    }

    /// The `Retry-After`, if it concerns only this call. Otherwise the cluster withholds permits for that
    /// time.
    pub fn own_wait(&self) -> Duration {
        let report = &self.judgement.report;
        let is_refused_alone = self.judgement.verdict.cause == Cause::Limit
            && self.failure.is_some_and(|failure| failure.backs_off_alone);
        match report.retry_after {
            Some(wait) if report.waits_alone || is_refused_alone => wait.min(RETRY_AFTER_MAX),
            _ => Duration::ZERO,
        }
    }
}

impl RetryPolicy<'_> {
    /// Decides the next state of a call that the proxy has not sent.
    pub fn decide_unsent(&self, error: &ProxyError) -> Decision {
        let was_stored_with_token = !self.labels.team.is_empty();
        let own_delay = error.retry_after.unwrap_or(OWN_DELAY_MAX).min(OWN_DELAY_MAX);
        match error.reason {
            // In the first three cases, other calls of the queue can still get permits, so the queue does not
            // pause.
            _ if error.concerns_only_this_call => {
                Decision::retry(error.retry_after.unwrap_or(PAUSE_MAX).min(PAUSE_MAX))
            }
            _ if self.is_overflow_queue && error.concerns_some_calls => Decision::retry(own_delay),
            _ if error.is_endpoint_held => Decision {
                next: NextState::Wait(own_delay.min(recheck_delay(self.waiting_calls))),
                progress: Progress::Skipped(self.pause_after_error(error)),
            },
            // Pause instead of failing the call, because the team can resume the queue with another Tollgate
            // token.
            Reason::Unauthenticated if was_stored_with_token => {
                let detail = "their token was revoked or has expired; run `tollgate calls resume` with a valid token of the team";
                Decision::requeue(Progress::Paused(Pause {
                    detail: detail.to_owned(),
                    ..self.pause_after_error(error)
                }))
            }
            // These errors are in the stored call itself, so every further attempt would fail too.
            Reason::MisplacedToken | Reason::Damaged => Decision::finish(FinalState::Failed),
            Reason::InvalidRequest if error.is_too_costly => Decision::finish(FinalState::Failed),
            // The proxy has accepted the call, so a route or a definition is wrong, and can be repaired.
            Reason::InvalidRequest => {
                let fault =
                    ProxyError::misconfigured(format!("{} cannot be sent: {}", self.call.id, error.message));
                let pause = self.pause_after_error(&fault);
                let delay = self.history.lock().unsendable_calls.record(self.call.id, Instant::now());
                Decision { next: NextState::SetAside(delay), progress: Progress::Skipped(pause) }
            }
            // `WrongState` means that the call was cancelled, paused or taken by another proxy while it
            // waited.
            Reason::ShuttingDown | Reason::WrongState => Decision::requeue(Progress::Inconclusive),
            // Any other cause, such as a limit or an unavailable cluster, also stops the queue's other calls.
            _ => Decision::requeue(Progress::Paused(self.pause_after_error(error))),
        }
    }

    /// Decides the next state of a call that was sent. A failure that affects only this call counts towards
    /// its retry limit. `journal` holds the call's count of tries, and the time at which the attempt began.
    pub async fn decide(&self, classified: &ClassifiedAttempt<'_>, journal: &mut Journal) -> Decision {
        let facts = classified.facts(&journal.attempt);
        if facts.has_worked()
            && let Some(sent_at) = journal.sent_at
        {
            self.record_success(classified.call, sent_at);
        }
        let host = classified.call.instance.origin.authority();
        // Only a failure that other calls may share has a scope, which says whether they do.
        let mut scope = None;
        if facts.may_affect_all_calls() {
            scope = Some(self.record_failure(classified, &facts, journal).await);
        }
        if facts.uses_a_try(scope) {
            journal.attempt.tries += 1;
        }

        let decision = self.add_delays(facts.consequence(scope), classified, journal);
        if !classified.uses_a_send() {
            return decision;
        }
        let may_be_outage =
            scope.is_some_and(|scope| scope != FailureScope::ThisCall) && !self.call.is_overtaking;
        let outage_host = may_be_outage.then_some(host);
        let pause = self.hosts.count_send(&mut journal.attempt, outage_host, self.store.now());
        if journal.attempt.unknown_outcomes.count >= SENDS_MAX {
            decision.ending_as(facts.final_state())
        } else {
            decision.lasting_at_least(pause)
        }
    }

    /// Records that the vendor has performed a request that was sent at `sent_at`.
    pub fn record_success(&self, call: &Call, sent_at: Instant) {
        let now = self.store.now();
        self.history.lock().record_success(sent_at, now);
        self.hosts.record_success(call, sent_at, now);
    }

    fn add_delays(
        &self,
        consequence: Consequence,
        classified: &ClassifiedAttempt<'_>,
        journal: &Journal,
    ) -> Decision {
        match consequence {
            Consequence::Finish(state) => Decision::finish(state),
            Consequence::FinishAndPauseQueue(state) => {
                let pause = self.pause_after_attempt(classified);
                self.history.lock().keep_pause(&pause, BootInstant::now());
                Decision { next: NextState::Finish(state), progress: Progress::Paused(pause) }
            }
            Consequence::WaitForLimit => self.record_throttling_and_retry(classified, journal),
            Consequence::RetrySoon => {
                Decision::retry(classified.short_backoff(journal.attempt.earlier_attempts()))
            }
            Consequence::RetryAfterBackoff => Decision::retry(classified.backoff(journal.attempt.tries)),
            Consequence::PauseQueue => {
                Decision::requeue(Progress::Paused(self.pause_after_attempt(classified)))
            }
            Consequence::ProbeWithOtherCalls => {
                Decision::requeue(Progress::NeedsProbes(self.pause_after_attempt(classified)))
            }
            Consequence::StepAside { needs_repeatable } => Decision {
                next: NextState::StepAside { needs_repeatable },
                progress: Progress::NeedsProbes(self.pause_after_attempt(classified)),
            },
        }
    }

    /// Adds a rate limit response to the queue's history, and decides how long the call waits.
    fn record_throttling_and_retry(&self, classified: &ClassifiedAttempt<'_>, journal: &Journal) -> Decision {
        let retry_after = classified.judgement.report.retry_after.unwrap_or(Duration::ZERO);
        // If the vendor names an exhausted limit, later writes would wait anyway, so this call is not what
        // blocks them.
        let names_exhausted_limit = !classified.judgement.report.exhausted.is_empty();
        let blocks_later_writes = journal.attempt.has_successor() && !names_exhausted_limit;
        self.history.lock().throttled_calls.record(
            self.call.id,
            retry_after,
            blocks_later_writes,
            Instant::now(),
        );
        Decision::retry(classified.short_backoff(journal.attempt.earlier_attempts()))
    }

    /// Adds a failed attempt to the queue's history, and returns which calls the failure affects.
    async fn record_failure(
        &self,
        classified: &ClassifiedAttempt<'_>,
        facts: &AttemptFacts,
        journal: &Journal,
    ) -> FailureScope {
        let earlier_sends = journal.attempt.unknown_outcomes;
        let host = classified.call.instance.origin.authority();
        if classified.is_timeout() {
            self.history.lock().record_timeout(Instant::now());
        }
        let is_lone_timeout = classified.is_timed_out_update()
            && !journal.sent_at.is_some_and(|sent_at| self.is_in_outage(host, sent_at));
        let mut attempt = FailedAttempt {
            id: self.call.id,
            cause: classified.judgement.verdict.cause,
            reach: classified.judgement.reach,
            is_by_error_rule: classified.judgement.report.is_by_error_rule,
            can_wait: facts.can_wait(),
            has_used_tries: facts.tries > 0,
            accepted_at: self.call.accepted_at,
            // An error in a 2xx confirms no earlier problem. Only a run of them pauses the queue.
            is_probe: self.is_probe && !facts.is_by_shape,
            is_overtaking: self.call.is_overtaking && !facts.is_by_shape,
            sends: classified.uses_a_send().then_some(earlier_sends.count + 1),
            untried: UntriedCalls::Some,
            times_out_alone: None,
        };
        // The other calls matter only for a call that can wait. If the store fails, no call is blamed.
        if facts.can_wait()
            && let Some(others) = self.other_open_calls().await
        {
            let history = self.history.lock();
            // Blocked calls come last, so if the first untried call is blocked, all are.
            attempt.untried = match others.iter().find(|(id, _)| !history.has_failed(*id)) {
                None => UntriedCalls::None,
                Some((_, State::Blocked)) => UntriedCalls::Blocked,
                Some(_) => UntriedCalls::Some,
            };
            if is_lone_timeout && !others.iter().any(|(id, _)| history.has_failed(*id)) {
                let hasher = BuildHasherDefault::<DefaultHasher>::default();
                attempt.times_out_alone = Some(hasher.hash_one(classified.call.head.target.path()));
            }
        }
        let scope = self.history.lock().record_failure(attempt, Instant::now());
        // The pauses of an outage outlast the histories, after which each call would seem to fail alone.
        let is_outage_lasting =
            attempt.reach != Reach::Unclear && self.hosts.is_outage_lasting(host, earlier_sends);
        if scope == FailureScope::ThisCall && is_outage_lasting { FailureScope::AllCalls } else { scope }
    }

    /// Whether the other queues at this host show an outage for a call that was sent at `sent_at`.
    fn is_in_outage(&self, host: &Authority, sent_at: Instant) -> bool {
        if self.hosts.has_paused_calls(host) {
            return true;
        }
        let last_direct_write = self.hosts.last_direct_write(host);
        let histories = self.histories.lock();
        let others =
            histories.iter().filter(|(queue, _)| **queue != self.queue).map(|(_, history)| history.lock());
        is_outage(
            others.filter(|other| other.host.as_ref() == Some(host)).map(|other| other.evidence(sent_at)),
            last_direct_write,
        )
    }

    /// Enough of the queue's other unfinished calls to get past all that have failed.
    async fn other_open_calls(&self) -> Option<Vec<(CallId, State)>> {
        let failed_or_throttled = self.history.lock().failed_or_throttled_count();
        let mut open = self.store.open_calls(self.queue, failed_or_throttled + 2).await.ok()?;
        open.retain(|(id, _)| *id != self.call.id);
        Some(open)
    }

    /// The pause of the queue after a failed attempt.
    pub fn pause_after_attempt(&self, classified: &ClassifiedAttempt<'_>) -> Pause {
        let status = match classified.answer {
            Ok(status) => status,
            Err(error) => return self.pause_after_error(error),
        };
        let (reason, problem, hint) = match classified.judgement.verdict.cause {
            _ if classified.judgement.is_by_shape => (
                Reason::WritesUnknown,
                "has put an error into its response to",
                "several deferred writes in a row are `unknown`, so their queue pauses until a probe succeeds; \
                 `tollgate calls show` prints the error",
            ),
            Cause::Credential if matches!(status, 302 | 303) => (
                Reason::CredentialRejected,
                "has redirected",
                "check the credential, or give the route `success_status` if the redirect leads to the result",
            ),
            Cause::Credential => (
                Reason::CredentialRejected,
                "rejects the credential of",
                "check the credential, its permissions and the account's credit",
            ),
            _ => (Reason::VendorErrors, "has failed", "the calls continue when the vendor has recovered"),
        };
        let detail = format!("the vendor {problem} {} (status {status}); {hint}", self.call.id);
        Pause {
            problem: reason.code(),
            detail,
            lasts: self.pause_length_after(classified),
            next_permit_in: None,
        }
    }

    /// The pause of the queue after the proxy has refused to send a call.
    pub fn pause_after_error(&self, error: &ProxyError) -> Pause {
        let next_permit_in = if error.reason == Reason::RateLimited { error.retry_after } else { None };
        let lasts = match next_permit_in {
            Some(wait) => wait.saturating_sub(RESUME_BEFORE_PERMIT).clamp(PAUSE_MIN, PAUSE_MAX),
            // Asking the cluster or the store costs the vendor nothing, so the queue notices soon when these
            // causes end.
            None if matches!(
                error.reason,
                Reason::Paused | Reason::ClusterUnavailable | Reason::StoreUnavailable
            ) =>
            {
                self.pause_length().min(CLUSTER_PAUSE_MAX)
            }
            None => self.pause_length(),
        };
        Pause { problem: error.reason.code(), detail: error.message.clone(), lasts, next_permit_in }
    }

    /// A failed read loses nothing, so it probes an outage four times as often.
    fn pause_length_after(&self, classified: &ClassifiedAttempt<'_>) -> Duration {
        let is_cheap = classified.judgement.verdict.cause == Cause::Vendor
            && classified.call.only_reads()
            && classified.call.is_idempotent();
        if is_cheap { (self.pause_length() / 4).max(PAUSE_MIN) } else { self.pause_length() }
    }

    /// Pauses for as long as the problem has lasted, which gives an exponential backoff up to `PAUSE_MAX`.
    fn pause_length(&self) -> Duration {
        self.problem_age.max(self.history.lock().failing_for(Instant::now())).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}
