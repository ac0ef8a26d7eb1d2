//! One attempt of a call: gets a permit, sends the request, judges the result, and releases the permit if the attempt has failed.
//!
//! Some failures can be fixed at once with a new permit, a new OAuth access token, or another key (one of the resource's vendor
//! credentials). The attempt then returns `Attempt::RetryAfter`. After any other failure, the calling loop in `direct` or `background`
//! decides whether to retry.
//!
//! A `Ticket` holds the attempt's permit. A `Refusal` is an error of the proxy itself, whereas `Verdict::REFUSED` means that the
//! vendor has rate-limited the call. Large futures are boxed, so that a waiting call holds only the memory of its current step.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, Response, StatusCode};
use tokio::time::Instant;
use tollgate_client::{
    Answer, Observation, SharedResult, Understood,
    v1::{self, Retry},
};
use tollgate_vendors::verdict::{Cause, CredentialFault, Judgement, Observed, Performed, Reach, Verdict};

use crate::{
    call::Call,
    credential::Grant,
    parts::{body::Buffered, reason::Reason, refusal::Refusal},
    phase::{
        meter::{ErrorSearch, Meter},
        send::{self, Exchange, Journal, SendOutcome, read},
        share,
        turn::{self, Acquired, Ticket, credit},
    },
};

/// After this many consecutive permits expire before use, the call pauses before each retry, or fails if its deadline is near.
const LATE_TRIES: u32 = 5;
const LATE_PAUSE: Duration = Duration::from_millis(250);

/// Makes the attempts of one call.
#[derive(Default)]
pub struct Attempts {
    /// How many consecutive permits could not be used in time.
    late_permits_in_row: u32,
    /// The resource's keys whose credentials the vendor has rejected during this call.
    rejected_keys: Vec<String>,
    /// The failure that caused a retry with another credential. It is returned as the result if that retry cannot be sent.
    fallback_result: Option<Box<Attempt>>,
}

/// How an attempt has ended.
pub enum Attempt {
    /// The response is ready to be relayed.
    Served(Exchange),
    /// The vendor has responded with an error, or not at all. The caller gets this result unless the call is retried.
    Failed(Result<Exchange, Refusal>, Box<Failure>),
    /// The call was not sent, and cannot be sent now.
    Unsent(Refusal),
    /// The vendor has not performed the call. Make the next attempt after this pause.
    RetryAfter(Duration),
}

/// A failed attempt, whose permit has been released.
pub struct Failure {
    /// The proxy's classification of the failure: its cause, and whether the vendor has performed the call.
    pub judgement: Judgement,

    /// The vendor's response, or the lack of one, as it was reported to the cluster.
    pub(super) observation: Observation,
    /// The cluster's interpretation of that report, including whether to retry. `None` if the cluster gave none.
    pub(super) cluster_advice: Option<Understood>,
}

/// The effect of a response on the OAuth access token that the request was sent with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenFate {
    /// The token stays in use, or the call had no token.
    Unchanged,
    /// The vendor has rejected the token, and a new token is available or will be requested.
    Replaced,
}

impl Failure {
    fn new(judgement: Judgement, observation: Observation) -> Box<Failure> {
        Box::new(Failure { judgement, observation, cluster_advice: None })
    }

    /// An attempt that has ended without a response.
    fn unanswered(call: &Call, observation: Observation) -> Box<Failure> {
        // Translate the client library's `Observation` into `Observed`, the input of the proxy's own classification.
        let observed =
            if observation == Observation::Unreached { Observed::Unsent } else { Observed::Unanswered };
        let mut judgement = call.judge_observed(observed);
        // Do not blame the vendor if the proxy has stopped the call, or if the caller has aborted the upload.
        if observation == Observation::Failed {
            judgement.verdict.cause = Cause::Call;
        }
        Failure::new(judgement, observation)
    }

    /// Adopts the cluster's verdict on a rate limit error, which this proxy may not recognize if it lacks the vendor's preset.
    fn adopt_cluster_limit_verdict(&mut self, call: &Call) {
        let lacks_preset = call.params.preset.is_none() && call.params.definition.vendor().is_some();
        if lacks_preset
            && let Some(cluster_advice) = &self.cluster_advice
            && let Some(verdict) = cluster_advice.verdict
            && verdict.cause() == v1::Cause::Limit
        {
            self.judgement.verdict = verdict.into();
        }
    }

    /// Whether the proxy and the cluster agree that the vendor has rejected the key's credential, and not just this call.
    fn is_key_rejected(&self) -> bool {
        let Judgement { verdict, reach, .. } = self.judgement;
        let may_concern_only_this_call = reach == Reach::Unclear;
        let cluster_blames_key =
            self.cluster_advice.as_ref().is_some_and(|advice| advice.blame == v1::Blame::Key);
        verdict == Verdict::new(Performed::No, Cause::Credential)
            && !may_concern_only_this_call
            && cluster_blames_key
    }

    /// Whether the cluster's retry budget forbids retrying a failure that is otherwise retryable. The budget protects the vendor
    /// from load, so it does not apply to an attempt that never reached the vendor.
    pub fn is_over_budget(&self) -> bool {
        if self.observation == Observation::Unreached {
            return false;
        }
        let Some(cluster_advice) = &self.cluster_advice else { return false };
        let cluster_forbids_retry = cluster_advice.retry == Retry::No;
        let is_final_anyway =
            cluster_advice.verdict.is_some_and(|verdict| Verdict::from(verdict).retry() == Retry::No);
        cluster_forbids_retry && !is_final_anyway
    }
}

impl Attempts {
    /// Makes the next attempt. Only a stored call has a `journal`, which records durably that the request may have been sent.
    pub async fn next(&mut self, call: &mut Call, journal: Option<&mut (dyn Journal + '_)>) -> Attempt {
        let acquired = match send::warm_up(call).await {
            Ok(connection_demand) => turn::wait(call, connection_demand).await,
            Err(refusal) => Err(refusal),
        };
        Box::pin(self.send_or_serve_cached(call, acquired, journal)).await
    }

    /// Continues after the wait for a permit, whose result is `acquired`: serves a cached response, or sends the request.
    async fn send_or_serve_cached(
        &mut self,
        call: &mut Call,
        acquired: Result<Acquired, Refusal>,
        mut journal: Option<&mut (dyn Journal + '_)>,
    ) -> Attempt {
        let mut ticket = match acquired {
            Ok(Acquired::Granted(ticket)) => ticket,
            Ok(Acquired::Cached(result)) => return serve_cached(call, result).await,
            Err(refusal) => return self.give_up(call, refusal),
        };

        // Check what the cluster supports. From version 0.5.0, it can keep the concurrency slots of a call without a response,
        // and accepts the call's id in the permit request of a retry.
        let keeps_unanswered_slots = ticket.can_be_unanswered();
        let takes_named_retries = ticket.takes_named_retries();
        let sent = send::send(call, &mut ticket, journal.as_deref_mut()).await;
        let sent_at = call.wait.sent_at.take();
        call.sends_call_id |= takes_named_retries && sent_at.is_some();

        let (failure, refusal) = match sent {
            SendOutcome::Answered(response) => {
                // For a stored call, a `Retry-After` may delay just this call instead of all calls.
                call.backs_off_alone = !response.status().is_success()
                    && journal.is_some_and(|journal| journal.backs_off_alone());
                if let Some((failure, token_fate)) = judge_and_record(call, &response) {
                    return Box::pin(self.handle_error_response(call, ticket, response, failure, token_fate))
                        .await;
                }
                if let Some(sent_at) = sent_at {
                    record_success(call, sent_at);
                }
                return Attempt::Served(Exchange { response, ticket: Some(ticket), shared_result: None });
            }
            SendOutcome::Failed(observation, refusal) => {
                call.has_unanswered_attempt |=
                    keeps_unanswered_slots && observation == Observation::Unanswered;
                (Failure::unanswered(call, observation), record_refusal(call, refusal))
            }
            // The vendor's TLS certificate is not trusted, which a retry would not change.
            SendOutcome::Untrusted(refusal) => {
                Box::pin(ticket.fail(&Observation::Unreached, call.id())).await;
                return Attempt::Unsent(record_refusal(call, refusal));
            }
            SendOutcome::NotSent(refusal) => {
                Box::pin(ticket.give_back()).await;
                return self.give_up(call, refusal);
            }
            SendOutcome::NoAccessToken(grant) => {
                return Box::pin(self.wait_for_token(call, ticket, grant)).await;
            }
            SendOutcome::NeedsNewPermit => {
                Box::pin(ticket.give_back()).await;
                return self.handle_late_permit(call);
            }
        };
        Box::pin(self.report_failure(call, ticket, Err(refusal), failure)).await
    }

    /// Handles an error response of the vendor. Retries at once if a new OAuth access token or another key may help.
    async fn handle_error_response(
        &mut self,
        call: &mut Call,
        ticket: Box<Ticket>,
        response: Response<Buffered>,
        failure: Box<Failure>,
        token_fate: TokenFate,
    ) -> Attempt {
        if let Some(mut meter) = meter_refused_batch(call, &response, &failure.judgement) {
            Box::pin(ticket.report_findings(meter.take_final_findings())).await;
        }
        let result = Ok(Exchange::without_permit(response));
        if token_fate == TokenFate::Unchanged {
            return Box::pin(self.report_failure(call, ticket, result, failure)).await;
        }
        // Release the permit without reporting the error, because an expired access token must not open the key's circuit
        // breaker.
        Box::pin(ticket.end_unreported()).await;
        let can_repeat =
            failure.judgement.verdict.performed == Performed::No && call.upload.can_be_repeated();
        if !can_repeat {
            return Attempt::Failed(result, failure);
        }
        // Keep the vendor's response if the error may be specific to this call (`Reach::Unclear`), as a 403 often is. If the
        // token refresh then fails, that response is more useful to the caller than the refresh error.
        self.fallback_result =
            (failure.judgement.reach == Reach::Unclear).then(|| Box::new(Attempt::Failed(result, failure)));
        Attempt::RetryAfter(Duration::ZERO)
    }

    /// Ends an attempt that cannot be sent. Returns the previous attempt's failure if one was kept, and otherwise `refusal`.
    fn give_up(&mut self, call: &Call, refusal: Refusal) -> Attempt {
        let refusal = record_refusal(call, refusal);
        self.fallback_result.take().map_or(Attempt::Unsent(refusal), |failed| *failed)
    }

    /// Releases the permit of a call that has no access token, and waits for the refresh.
    async fn wait_for_token(&mut self, call: &mut Call, ticket: Box<Ticket>, grant: Arc<Grant>) -> Attempt {
        let has_other_keys = cluster_chooses_key(call) && key_count(call) > 1;
        if has_other_keys && let Some(refusal) = grant.problem() {
            // Report the key as rejected. Otherwise the cluster would keep choosing it, because it has the most room.
            let mut judgement = call.judge(StatusCode::UNAUTHORIZED, &HeaderMap::new(), None);
            judgement.reach = Reach::All;
            let failure = Failure::new(judgement, Observation::Answered(Answer::new(401)));
            return self.report_failure(call, ticket, Err(refusal), failure).await;
        }
        ticket.give_back().await;
        let began = Instant::now();
        let deadline = call.wait.cluster_deadline();
        let rejected = call.rejected_token.as_ref().map(|used| &*used.token);
        let ready = call.wait.unless_shutdown(grant.ready(rejected, deadline)).await;
        call.summary.waited += began.elapsed();
        match ready.flatten() {
            Ok(()) => Attempt::RetryAfter(Duration::ZERO),
            // The refresh has failed. The next attempt gets another key, or reports this one as above.
            Err(_) if has_other_keys && !call.wait.remaining().is_zero() && grant.problem().is_some() => {
                Attempt::RetryAfter(Duration::ZERO)
            }
            Err(refusal) => self.give_up(call, refusal),
        }
    }

    /// Decides whether to try again after a permit could not be used in time.
    fn handle_late_permit(&mut self, call: &Call) -> Attempt {
        self.late_permits_in_row += 1;
        // Two permits in a row expired before the call could be sent. Stop using prefetched permits, because a permit that is
        // requested for this call alone stays usable for longer.
        if self.late_permits_in_row > 1 {
            call.instance.prefetch_pool.close(&call.params.labels);
        }
        if self.late_permits_in_row < LATE_TRIES {
            return Attempt::RetryAfter(Duration::ZERO);
        }
        // Several permits in a row expired before use. A busy machine or a slow disk can cause that for a few seconds, so pause
        // and try again as long as the call's deadline allows.
        if LATE_PAUSE < call.wait.remaining() {
            return Attempt::RetryAfter(LATE_PAUSE);
        }
        let message = "permits are too old by the time that the call can be sent; raise `dispatch_tolerance`";
        self.give_up(call, Refusal::unavailable(Reason::TooLate, message))
    }

    /// Reports a failed attempt to the cluster, and decides whether to try another key.
    async fn report_failure(
        &mut self,
        call: &mut Call,
        ticket: Box<Ticket>,
        result: Result<Exchange, Refusal>,
        mut failure: Box<Failure>,
    ) -> Attempt {
        self.late_permits_in_row = 0;
        self.fallback_result = None;
        let key = ticket.key.clone();
        let is_out_of_credit = failure.judgement.credential == Some(CredentialFault::Credit);
        if is_out_of_credit && call.knows_its_key() {
            credit::pause(&call.instance, &key).await;
        }
        failure.cluster_advice = ticket.fail(&failure.observation, call.id()).await;
        failure.adopt_cluster_limit_verdict(call);

        if failure.is_key_rejected() && !self.rejected_keys.contains(&key) && cluster_chooses_key(call) {
            self.rejected_keys.push(key);
            let has_untried_key = self.rejected_keys.len() < key_count(call);
            if has_untried_key && call.upload.can_be_repeated() {
                self.fallback_result = Some(Box::new(Attempt::Failed(result, failure)));
                return Attempt::RetryAfter(Duration::ZERO);
            }
        }
        Attempt::Failed(result, failure)
    }
}

/// Serves the cached response that the cluster has returned instead of a permit.
async fn serve_cached(call: &mut Call, result: SharedResult) -> Attempt {
    let Some(response) = Box::pin(share::serve_from_cluster(call, result)).await else {
        // The cached response could not be loaded.
        return Attempt::RetryAfter(Duration::ZERO);
    };
    // The caller's token may have been revoked during the wait.
    match call.check_token().await {
        Ok(()) => Attempt::Served(Exchange::without_permit(response)),
        Err(refusal) => Attempt::Unsent(refusal),
    }
}

/// If the vendor has rate-limited a batch, returns a meter that has read the refused parts from the body. The parts can have
/// separate permits, and each must be reported under its own.
fn meter_refused_batch(
    call: &Call,
    response: &Response<Buffered>,
    judgement: &Judgement,
) -> Option<Box<Meter>> {
    let is_refused_batch = judgement.records.is_some() && judgement.verdict == Verdict::REFUSED;
    if !is_refused_batch {
        return None;
    }
    let mut meter = Meter::of(call, response.status(), response.headers(), ErrorSearch::Unneeded)?;
    if let Some(data) = response.body().whole() {
        meter.feed(data);
    }
    Some(meter)
}

/// Whether the call names no key, and so leaves the choice to the cluster.
fn cluster_chooses_key(call: &Call) -> bool {
    call.params.labels.key.is_empty()
}

/// The number of keys of the call's resource.
fn key_count(call: &Call) -> usize {
    call.params.definition.0.keys.len()
}

/// Classifies a response, and records the result in the call's summary, the metrics and the OAuth grant. Returns `None` if the
/// attempt has not failed.
fn judge_and_record(call: &mut Call, response: &Response<Buffered>) -> Option<(Box<Failure>, TokenFate)> {
    let (judgement, failed_answer) = read::judge(call, response);
    // A batch write that only has some rejected records does not count as an error, because such records have their own metric.
    let has_only_rejected_records = judgement.records.is_some() && failed_answer.is_none();
    call.summary.cause = if has_only_rejected_records { Cause::None } else { judgement.verdict.cause };
    call.summary.refused += u32::from(judgement.verdict.cause == Cause::Limit);
    count_records(call, &judgement);
    let token_fate = report_to_grant(call, &judgement);
    let answer = failed_answer?;
    Some((Failure::new(judgement, Observation::Answered(answer)), token_fate))
}

/// Tells the OAuth grant whether the vendor has accepted or rejected its access token.
///
/// A call normally gets only one replacement. It gets another if the rejected token was not fresh, but read from storage.
fn report_to_grant(call: &mut Call, judgement: &Judgement) -> TokenFate {
    let Judgement { verdict, reach, credential, .. } = judgement;
    let Some(used) = call.used_token.take() else { return TokenFate::Unchanged };
    let was_rejected_before = call.rejected_token.is_some();
    let may_get_replacement = !was_rejected_before || used.is_stored;
    let may_concern_only_this_call = *reach == Reach::Unclear;
    // A new token does not help if the account lacks credit or a permission, or if the vendor rejects it just for this call.
    let is_refresh_useless =
        matches!(credential, Some(CredentialFault::Credit | CredentialFault::Permission))
            || (*credential == Some(CredentialFault::Rejected) && may_concern_only_this_call);
    match verdict.cause {
        Cause::None | Cause::Call => used.grant.accept(&call.params.endpoint, was_rejected_before),
        Cause::Credential if may_get_replacement && !is_refresh_useless => {
            let is_replaced =
                used.grant.reject(&used.token, &call.params.endpoint, may_concern_only_this_call);
            call.rejected_token = is_replaced.then_some(used);
            if is_replaced {
                return TokenFate::Replaced;
            }
        }
        // A new token would not help, or the call has already had its replacement.
        Cause::Credential | Cause::Limit | Cause::Vendor => {}
    }
    TokenFate::Unchanged
}

/// Counts the records of a batch write in the proxy's metrics, and in the cluster's, on which the alerts rely.
fn count_records(call: &Call, judgement: &Judgement) {
    let accepted = judgement.accepted_records;
    let rejected = judgement.records.as_ref().map_or(0, |records| records.rejected);
    if (accepted > 0 || rejected > 0) && judgement.verdict != Verdict::REFUSED {
        call.upstream.counts.count_rejected_records(rejected);
        call.upstream
            .context
            .client
            .report_work(&*call.instance.name)
            .batch_records(accepted, rejected)
            .detach();
    }
}

/// Records that the vendor has served a request to the call's endpoint and subject.
fn record_success(call: &Call, sent_at: Instant) {
    call.instance.successes.record(&call.params.endpoint, &call.params.labels.subject, sent_at);
}

/// Records an error for the upstream's health check, and returns it unchanged.
fn record_refusal(call: &Call, refusal: Refusal) -> Refusal {
    call.upstream.last_failure.record(&call.instance.name, &refusal);
    refusal
}
