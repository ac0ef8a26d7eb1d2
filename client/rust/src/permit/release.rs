//! [`Release`], the builder of a permit's release.

use std::time::Duration;

use tollgate_proto::v1::{self, Outcome};

use crate::{
    answer::{Answer, Spent},
    client::{self, Client},
    clock::Expiry,
    duration::to_wire,
    error::Error,
    permit::{
        Permit,
        ending::{self, PendingRelease},
        grant::OnDrop,
        released::Released,
    },
};

/// The release of a permit. Await it to send it, and to learn how long the permit was held.
///
/// Releasing a [`Permit`] never fails, so an error cannot make you lose the vendor's response. If the cluster rejects a field,
/// such as an amount that no limit counts, the client logs that and omits the field. If the release times out or you drop the
/// future, the client continues in the background. Only a release [by id](Client::release) can fail.
#[derive(Debug)]
#[must_use = "a release is sent when it is awaited"]
pub struct Release {
    client: Client,
    request: v1::ReleasePermitRequest,
    deadline: Duration,
    /// The permit to release. `None` if only its id is known.
    permit: Option<Permit>,
    /// When the permit's lease ends. `None` if it holds no slots, or if that is unknown.
    held_until: Option<Expiry>,
    /// The permit was granted to this client, rather than passed to it by id.
    is_own: bool,
}

impl Client {
    /// Releases a [detached](Permit::detach) permit by its id.
    pub fn release(&self, permit_id: impl Into<String>) -> Release {
        Release::of_id(self.clone(), permit_id.into())
    }
}

impl Permit {
    /// Releases the permit and frees its slots. Set the call's outcome, then await the release. If you never await it, the permit
    /// is dropped, which also frees its slots.
    pub fn release(self) -> Release {
        self.grant.stop_renewing();
        // Free the slots even if the release is never awaited.
        *self.grant.on_drop.lock() = OnDrop::Release;
        Release::of_permit(self.grant.client.clone(), self)
    }
}

impl Release {
    pub(crate) fn of_id(client: Client, permit_id: String) -> Release {
        let request = v1::ReleasePermitRequest { permit_id, ..Default::default() };
        Release {
            deadline: client.deadline(),
            client,
            request,
            permit: None,
            held_until: None,
            is_own: false,
        }
    }

    fn of_permit(client: Client, permit: Permit) -> Release {
        let release = Release::of_id(client, permit.id().to_owned()).holding_until(permit.held_until());
        Release { permit: Some(permit), ..release }
    }

    /// Marks the permit as granted to this client. A failed release is then retried in the background until `held_until`.
    pub(crate) fn holding_until(mut self, held_until: Option<Expiry>) -> Release {
        (self.held_until, self.is_own) = (held_until, true);
        self
    }

    /// Sets the outcome of the vendor call. Default: [`Outcome::Ok`]. [`Outcome::NotSent`] refunds the whole permit, so use it
    /// only if the call was certainly not sent.
    pub fn outcome(mut self, outcome: Outcome) -> Release {
        self.request.outcome = outcome.into();
        self
    }

    /// Sets the call's actual cost, if it differs from the permit's.
    pub fn cost(mut self, cost: u64) -> Release {
        self.request.cost = Some(cost);
        self
    }

    /// Sets the call's actual amount in one dimension, such as `output_tokens`.
    pub fn amount(mut self, dimension: impl Into<String>, amount: u64) -> Release {
        self.request.amounts.insert(dimension.into(), amount);
        self
    }

    /// Tells the cluster that the call reached the vendor at most `span` after the permit was granted.
    ///
    /// Pass the permit's [`age`](Permit::age) at the moment you sent the call, plus an allowance for the network. Limits with a
    /// time window then count the call from that time instead of from its release, so a slow response does not delay later calls.
    /// `span` may exceed the resource's `dispatch_tolerance`.
    pub fn arrived_within(mut self, span: Duration) -> Release {
        self.request.arrived_within = Some(to_wire(span));
        self
    }

    /// Sets an id that is the same for all tries of a failed call, such as a hash of the HTTP request. At most 200 bytes.
    ///
    /// The cluster counts failures with the same id once, so that the retries of one bad call cannot open the circuit breaker and
    /// stop all calls.
    pub fn call_id(mut self, id: impl Into<String>) -> Release {
        self.request.call_id = id.into();
        self
    }

    /// Sets the vendor's response, and the preset that interprets it, such as `hubspot`.
    ///
    /// If the response asks for a wait, such as with `Retry-After`, the cluster makes all workers wait. If `answer` has a
    /// [cost](Answer::cost) or [amounts](Answer::amount), they replace the values that the permit was granted for.
    pub fn answer(mut self, vendor: &str, answer: Answer) -> Release {
        let Spent { cost, amounts } = answer.spent().clone();
        self.request.cost = cost.or(self.request.cost);
        self.request.amounts.extend(amounts);
        self.feedback(answer.into_feedback(vendor))
    }

    /// Sets the vendor's response as a wire message. See also [`answer`](Release::answer).
    pub fn feedback(mut self, feedback: v1::VendorFeedback) -> Release {
        self.request.feedback = Some(feedback);
        self
    }

    pub(crate) fn without_answer(mut self) -> Release {
        self.request.feedback = None;
        self
    }

    /// Publishes the call's result to callers with the same [coalesce key](crate::Acquire::coalesce). At most 16 KiB. Without a
    /// result, the next caller makes the call.
    pub fn result(mut self, result: impl Into<Vec<u8>>) -> Release {
        self.request.result = Some(result.into());
        self
    }

    /// Sets how long the result is cached for later requests: 5 s (the default) to 30 days.
    pub fn keep_result_for(mut self, ttl: Duration) -> Release {
        self.request.result_ttl = Some(to_wire(ttl));
        self
    }

    /// Sets the total time for the release, including retries. Default: the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Release {
        self.deadline = deadline;
        self
    }

    /// Releases the permit, and returns the cluster's interpretation of the vendor's response.
    ///
    /// # Errors
    /// Only a release [by id](Client::release) can fail.
    pub async fn send(self) -> Result<Released, Error> {
        let is_own = self.is_own;
        match self.end().await {
            Err(error) if is_own => {
                tracing::warn!(%error, "a permit was not released in time");
                Ok(Released::default())
            }
            ended => ended,
        }
    }

    /// Like `send`, but returns every error, for callers that handle the failure themselves.
    pub(crate) async fn end(self) -> Result<Released, Error> {
        let Release { client, request, deadline, permit, held_until, is_own } = self;
        if let Some(permit) = permit {
            permit.ended();
        }
        ending::end(&client, PendingRelease { request, held_until, is_certain: is_own }, deadline).await
    }

    /// Releases the permit in the background. [`Client::close`] waits for the release.
    pub fn detach(self) {
        self.permit.inspect(Permit::ended);
        ending::in_background(&self.client, self.request, self.held_until);
    }

    /// Like `detach`, but on the caller's runtime, which must never block. This is for the proxy: see [`crate::Acquire::inline`].
    #[doc(hidden)]
    pub fn detach_inline(self) {
        self.permit.inspect(Permit::ended);
        ending::inline(self.client, self.request, self.held_until);
    }
}

impl IntoFuture for Release {
    type Output = Result<Duration, Error>;
    type IntoFuture = client::ResponseFuture<Duration>;

    fn into_future(self) -> client::ResponseFuture<Duration> {
        Box::pin(async move { Ok(self.send().await?.held_for) })
    }
}
