//! Tries, one after the other, until one is answered or the deadline has passed.

use std::{sync::Arc, time::Duration};

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::{self, Instant, sleep};
use tonic::{Request, Response, Status};

use crate::{
    clock::SleepAwareInstant,
    duration::jitter,
    error::Error,
    transport::{
        connections::SIGN_OF_LIFE,
        fault::{Fault, Verdict},
        http1::seats::{POLL, Waiter},
        link::Link,
        nodes::{Node, Nodes},
        purpose::Purpose,
        timeouts::TRY_TIMEOUT,
    },
};

/// The longest deadline; a longer one is shortened to it.
pub const DEADLINE_MAX: Duration = Duration::from_secs(3_600);

/// Waits between tries: the first failover is quick, a long outage is not made worse. The jitter is only ever added.
pub(crate) const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(10))
    .with_max_delay(Duration::from_millis(500))
    .with_factor(2.0)
    .without_max_times()
    .with_jitter();

/// The same for what nobody waits for, once the outage is longer than a failover: those that have much to tell must not storm a cluster that
/// comes back.
const BACKOFF_IN_BACKGROUND: ExponentialBuilder =
    BACKOFF.with_min_delay(Duration::from_millis(500)).with_max_delay(Duration::from_secs(5));

/// Whether a call whose outcome is unknown may be made again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// It has a request id, or repeating it changes nothing.
    Freely,
    /// The call changes nothing, whatever its outcome.
    Reading,
    /// Only when it certainly was not carried out.
    OnlyUnsent,
}

/// How long a call may take, and whether it may be made again.
#[derive(Clone, Copy)]
pub(crate) struct RetryBudget {
    /// Since when it is asked.
    asked_at: SleepAwareInstant,
    /// How long all tries may take together, besides the wait.
    deadline: Duration,
    /// How long the server may hold the call back.
    wait: Duration,
    purpose: Purpose,
    repeat: Repeat,
    backoff: ExponentialBuilder,
}

impl RetryBudget {
    /// Of a call that is answered at once.
    pub(crate) fn at_once(deadline: Duration, repeat: Repeat) -> RetryBudget {
        let (asked_at, wait) = (SleepAwareInstant::now(), Duration::ZERO);
        RetryBudget { asked_at, deadline, wait, purpose: Purpose::Return, repeat, backoff: BACKOFF }
    }

    /// Of one that nobody waits for, and that the cluster could not take promptly.
    pub(crate) fn seldom(deadline: Duration) -> RetryBudget {
        RetryBudget { backoff: BACKOFF_IN_BACKGROUND, ..RetryBudget::at_once(deadline, Repeat::Freely) }
    }

    /// Of a request for permits that the server may hold for as long as `wait`.
    pub(crate) fn acquiring(wait: Duration, deadline: Duration) -> RetryBudget {
        let purpose = if wait.is_zero() { Purpose::Ask } else { Purpose::Wait };
        RetryBudget { wait, purpose, ..RetryBudget::at_once(deadline, Repeat::Freely) }
    }

    /// Of a question whose answer takes long to compute. That is as long as a node that hangs would be silent, so the connection is probed
    /// instead, as when a call waits.
    pub(crate) fn computing(deadline: Duration) -> RetryBudget {
        RetryBudget { repeat: Repeat::Reading, ..RetryBudget::acquiring(deadline, Duration::ZERO) }
    }

    /// Refuses a deadline that nobody can meet.
    pub(crate) fn check(self) -> Result<(), Failed> {
        match self.deadline.is_zero() && self.wait.is_zero() {
            true => {
                Err(Failed { error: Error::invalid("deadline", "must be longer than 0"), repeated: false })
            }
            false => Ok(()),
        }
    }

    /// When the last try ends.
    pub(crate) fn end(self) -> Instant {
        self.asked_at.instant() + self.deadline.saturating_add(self.wait).min(DEADLINE_MAX)
    }
}

/// One try.
pub(crate) struct Try {
    /// To whom.
    pub(crate) channel: Link,
    /// 1, 2, 3…
    pub(crate) number: u32,
    /// When the first one was made.
    pub(crate) asked_at: SleepAwareInstant,
    /// It does not leave at `asked_at`: it follows another one, or had to wait for a connection.
    pub(crate) is_delayed: bool,
    timeout: Duration,
    node: Node,
}

impl Try {
    /// The message, with the time that this try has.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        self.node.sign(&mut request);
        request
    }
}

/// An answer.
pub(crate) struct Answered<T> {
    /// What it is.
    pub(crate) message: T,
    /// When the first try was made: what the durations in the answer count from.
    pub(crate) asked_at: SleepAwareInstant,
    /// An earlier try may have taken effect, too.
    pub(crate) repeated: bool,
}

/// No answer.
pub(crate) struct Failed {
    /// Why.
    pub(crate) error: Error,
    /// An earlier try may have taken effect.
    pub(crate) repeated: bool,
}

impl Failed {
    /// The runtime that the caller has given the client ends.
    pub(crate) fn without_runtime() -> Failed {
        let (reason, message) = (String::new(), "the runtime of the connection has ended".to_owned());
        Failed { error: Error::Unavailable { reason, message }, repeated: true }
    }

    /// All connections were in use until the deadline.
    fn without_connection(repeated: bool) -> Failed {
        let message = "all connections over HTTP/1.1 were in use until the deadline".to_owned();
        let error = match repeated {
            true => Error::OutcomeUnknown { request_id: None, message },
            false => Error::Unavailable { reason: String::new(), message },
        };
        Failed { error, repeated }
    }
}

impl From<Failed> for Error {
    fn from(failed: Failed) -> Error {
        failed.error
    }
}

/// Makes a call. What `ask` does with its [`Try`] must be the same each time, but for the number.
pub(crate) fn call<T, F>(
    nodes: &Arc<Nodes>,
    terms: RetryBudget,
    ask: impl FnMut(Try) -> F,
) -> impl Future<Output = Result<Answered<T>, Failed>>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    call_as(None, nodes, terms, ask)
}

/// The same for a `waiter` that asks again when its poll is over.
pub(crate) async fn call_as<'a, T, F>(
    mut waiter: Option<&mut Waiter<'a>>,
    nodes: &'a Arc<Nodes>,
    terms: RetryBudget,
    mut ask: impl FnMut(Try) -> F,
) -> Result<Answered<T>, Failed>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let RetryBudget { asked_at, wait, purpose, repeat, backoff, .. } = terms;
    let ends_at = terms.end();
    let may_wait_until = asked_at.instant() + wait.min(DEADLINE_MAX);
    let mut backoff = backoff.build();
    let mut repeated = false;
    // What a node said last. At the end it tells more than that another one could not be reached.
    let mut spoken = None;
    for number in 1.. {
        let mut node = nodes.pick();
        let (mut channel, mut seat) = (node.channel(purpose), None);
        if channel.is_http1() {
            let taking = nodes.network.seats.take(purpose, waiter.as_deref_mut(), may_wait_until);
            // Boxed, so that calls over HTTP/2 do not carry its size.
            let taken = Box::pin(time::timeout_at(ends_at, taking)).await;
            seat =
                Some(taken.map_err(|_| Failed::without_connection(repeated && repeat != Repeat::Reading))?);
            // The leader may have changed meanwhile.
            node = nodes.pick();
            channel = node.channel(purpose);
        }
        if purpose == Purpose::Wait {
            nodes.greet();
        }
        let left = ends_at.saturating_duration_since(Instant::now());
        let held = may_wait_until.saturating_duration_since(Instant::now());
        let is_poll = channel.is_http1() && waiter.is_some() && held > POLL;
        let held = if is_poll { POLL } else { held };
        let timeout = if repeat == Repeat::OnlyUnsent { left } else { left.min(TRY_TIMEOUT + held) };
        let (stated, is_delayed) = (if is_poll { POLL } else { timeout }, number > 1 || seat.is_some());
        let attempt = Try { channel, number, asked_at, is_delayed, timeout: stated, node: node.clone() };
        let began = Instant::now();
        if let Some(waiter) = &mut waiter {
            waiter.polled_at = is_poll.then_some(began);
        }
        let answer = time::timeout(timeout, ask(attempt)).await;
        drop(seat);
        let status = match answer {
            Ok(Ok(response)) => {
                nodes.answered(&node, response.metadata());
                return Ok(Answered { message: response.into_inner(), asked_at, repeated });
            }
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded(format!("no answer within {timeout:?}")),
        };
        let fault = note(nodes, &node, status, began);
        let (at_least, certain) = match fault.verdict() {
            Verdict::Final => return Err(Failed { error: fault.into_error(!repeated), repeated }),
            Verdict::Unsent(asked) => (asked.unwrap_or_default(), !repeated),
            Verdict::Unknown => (Duration::ZERO, false),
        };
        let pause = backoff.next().unwrap_or_default().max(at_least + jitter(at_least / 2));
        let over = Instant::now() + pause >= nodes.silence.bound(asked_at, ends_at);
        if over || (!certain && repeat == Repeat::OnlyUnsent) {
            let ended_with = if fault.is_spoken() { fault } else { spoken.unwrap_or(fault) };
            let changed_nothing = certain || repeat == Repeat::Reading;
            return Err(Failed { error: ended_with.into_error(changed_nothing), repeated });
        }
        repeated = !certain;
        tracing::debug!(number, ?pause, "a try failed; trying again");
        if fault.is_silence() {
            nodes.silence.go_on(fault.message(), ends_at);
        }
        if fault.is_spoken() {
            spoken = Some(fault);
        }
        sleep(pause).await;
    }
    unreachable!("tries are counted for longer than a deadline can last")
}

/// Draws from a try that began then what there is to know about the nodes.
pub(crate) fn note(nodes: &Arc<Nodes>, node: &Node, status: Status, began: Instant) -> Fault {
    let hint = status.metadata().clone();
    let mut fault = Fault::of_node(&node.address, status);
    if !fault.is_silence() || began.elapsed() > SIGN_OF_LIFE {
        nodes.silence.end();
    } else if fault.is_spoken() {
        nodes.silence.heard();
    }
    if nodes.silence.is_total() {
        fault.is_first_contact();
    }
    match fault.verdict() {
        // An overloaded leader is still the leader.
        Verdict::Final | Verdict::Unsent(Some(_)) => {}
        Verdict::Unsent(None) | Verdict::Unknown => nodes.failed(node, fault.is_mistake()),
    }
    if nodes.are_all_mistaken() {
        fault.give_up();
    }
    nodes.learn(&hint);
    fault
}

#[cfg(test)]
mod tests;
