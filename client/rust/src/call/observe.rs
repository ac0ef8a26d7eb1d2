//! The outcome of a call, as far as it affects limits and retries.

use std::{any::Any, convert::Infallible, error};

use tollgate_proto::v1::Outcome;

use crate::{
    answer::Answer,
    permit::slot_guard::{self, SlotGuard},
};

/// The outcome of one call to a vendor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Observation {
    /// The vendor answered, whatever it said.
    Answered(Answer),
    /// The vendor did not answer, or not in time, or the connection broke: it may have carried the call out.
    Unanswered,
    /// Nobody answered at the vendor's address: the connection was refused, the name is not known, or connecting took too long.
    /// Nothing was sent, so the call may be made again whether or not it is idempotent. The client reports it as a vendor
    /// failure, so that the circuit opens for the whole fleet. The permit is not returned: the server at that address may have
    /// counted the attempt, and an unreachable vendor must not get more calls as a result.
    Unreached,
    /// No connection could be made, to the vendor or to where it has sent the caller: most clients of HTTP follow redirects, and do not say
    /// which of the addresses nobody answers at. So the vendor may have carried out the call, and only an idempotent one is made again,
    /// [unless](crate::Limiter::follows_redirects) there are no redirects. It is at work on nothing, though, so slots are free at once.
    /// Told as [`Unreached`](Observation::Unreached) is.
    NoConnection,
    /// The caller did not make the call, as when its permit left too little time: it certainly never left, and says nothing of the
    /// vendor. Its permit goes back, and it may be made again whether or not it is idempotent.
    Unsent,
    /// The call was not needed any more when it was its turn: its permit goes back, and nothing is tried again.
    Unneeded,
    /// Something else than the vendor failed, such as this program in reading the answer: nothing is tried again.
    Failed,
}

/// A value that describes the outcome of a call: the answer of an HTTP client, or its error. Implemented for `http::Response`; with the
/// feature `reqwest` for its responses and errors; for [`Answer`] and [`Observation`], with any value beside them; and for `Result`s of
/// those.
///
/// Text, numbers, lists and `()` mean that the vendor has served the call, so return an error for all else, as `error_for_status()?` does. For a
/// value of your own, return `(Answer::new(200), value)`.
///
/// Where a vendor says in the body why it refused a call, as Salesforce, Google and Shopify do, hand back
/// `(Answer, response)` with the [body](Answer::body) in the answer: a response alone tells its status and headers only.
///
/// ```
/// use tollgate_client::{Answer, Observation, Observe};
///
/// enum CrmError {
///     Http(Answer),
///     Connect,
///     Timeout,
///     Parse(String),
/// }
///
/// impl Observe for CrmError {
///     fn observe(&self) -> Observation {
///         match self {
///             CrmError::Http(answer) => Observation::Answered(answer.clone()),
///             CrmError::Connect => Observation::Unreached,
///             CrmError::Timeout => Observation::Unanswered,
///             CrmError::Parse(_) => Observation::Failed,
///         }
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not say what came of the call",
    note = "return a value of your own as `(Answer::new(200), value)`",
    note = "for `anyhow::Error`, turn on the feature `anyhow` of `tollgate-client`, and end the call with `.await.map_err(CallError::into_std)?`",
    note = "implement `Observe` for an error of your own"
)]
pub trait Observe {
    /// Returns the outcome of the call.
    fn observe(&self) -> Observation;

    /// Takes the slots of the call if the vendor is still at work on it, as while the body of a response is read, and frees them by
    /// dropping the guard. Return the guard, as the default does, if the response is complete: the slots are then freed at once.
    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        Some(slots)
    }
}

impl Observation {
    /// The outcome of a call, from its return value and the vendor's answer. An answer that refuses nothing is no reason for what went
    /// wrong after it, such as a body that is cut.
    pub(crate) fn completed_by(self, answer: Answer) -> Observation {
        match self {
            Observation::Answered(returned) if returned.status() == answer.status() => {
                Observation::Answered(returned.completed_by(answer))
            }
            Observation::Unanswered | Observation::NoConnection | Observation::Failed
                if answer.status() >= 400 =>
            {
                Observation::Answered(answer)
            }
            other => other,
        }
    }

    /// In the words of the server.
    pub fn outcome(&self) -> Outcome {
        match self {
            Observation::Answered(answer) => match answer.status() {
                429 => Outcome::Throttled,
                400..=499 => Outcome::ClientError,
                500.. => Outcome::ServerError,
                _ => Outcome::Ok,
            },
            Observation::Unanswered => Outcome::Timeout,
            Observation::Unreached | Observation::NoConnection => Outcome::ServerError,
            Observation::Unsent | Observation::Unneeded => Outcome::NotSent,
            // It says nothing of the vendor, neither good nor bad.
            Observation::Failed => Outcome::Unknown,
        }
    }
}

impl Observe for Observation {
    fn observe(&self) -> Observation {
        self.clone()
    }
}

impl Observe for Answer {
    fn observe(&self) -> Observation {
        Observation::Answered(self.clone())
    }
}

/// If the value is a response of reqwest, it holds the slots of its call until its body has ended.
impl<T: 'static> Observe for (Answer, T) {
    fn observe(&self) -> Observation {
        self.0.observe()
    }

    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        hold_by_any(&mut self.1, slots)
    }
}

/// The same.
impl<T: 'static> Observe for (Observation, T) {
    fn observe(&self) -> Observation {
        self.0.clone()
    }

    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        hold_by_any(&mut self.1, slots)
    }
}

fn hold_by_any(value: &mut dyn Any, slots: SlotGuard) -> Option<SlotGuard> {
    #[cfg(feature = "reqwest")]
    if let Some(response) = value.downcast_mut::<reqwest::Response>() {
        return response.hold(slots);
    }
    let _ = value;
    Some(slots)
}

/// What a call makes of an answer that served it.
macro_rules! served {
    ($($type:ty $(where $of:ident)?),+) => {
        $(impl$(<$of>)? Observe for $type {
            fn observe(&self) -> Observation {
                Observation::Answered(Answer::new(200))
            }
        })+
    };
}

served!((), bool, i32, i64, u32, u64, usize, f64, String, Vec<T> where T, Option<T> where T);
#[cfg(feature = "reqwest")]
served!(bytes::Bytes, serde_json::Value);

/// The status and the headers. To report the error code in the body, read the body yourself and pass it to [`Answer::body`].
impl<T> Observe for http::Response<T> {
    fn observe(&self) -> Observation {
        Observation::Answered(Answer::of(self.status(), self.headers()))
    }

    /// With a [`HeldBody`](crate::HeldBody). Any other body is taken for one that has come.
    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        slot_guard::give_to(self, slots)
    }
}

impl<T: Observe, E: Observe> Observe for Result<T, E> {
    fn observe(&self) -> Observation {
        match self {
            Ok(value) => value.observe(),
            Err(error) => error.observe(),
        }
    }

    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        match self {
            Ok(value) => value.hold(slots),
            Err(error) => error.hold(slots),
        }
    }
}

/// Of an error that nobody knows anything about it is not known whether the vendor carried the call out: a connection that was refused may
/// have been one to the worker's own database, after the call. One of reqwest's says what that says.
impl Observe for Box<dyn error::Error + Send + Sync> {
    fn observe(&self) -> Observation {
        #[cfg(feature = "reqwest")]
        if let Some(error) = self.downcast_ref::<reqwest::Error>() {
            return error.observe();
        }
        Observation::Unanswered
    }
}

/// What the error of reqwest says that it was made of, if it was.
#[cfg(feature = "anyhow")]
impl Observe for anyhow::Error {
    fn observe(&self) -> Observation {
        #[cfg(feature = "reqwest")]
        if let Some(error) = self.downcast_ref::<reqwest::Error>() {
            return error.observe();
        }
        match self.downcast_ref::<Answer>() {
            Some(answer) => answer.observe(),
            None => Observation::Unanswered,
        }
    }
}

/// Whether an error comes of a connection that was refused. Others of the system may come in the middle of a call.
#[cfg(feature = "tower")]
pub(crate) fn is_refused_connection(error: &(dyn error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused)
}

impl Observe for Infallible {
    fn observe(&self) -> Observation {
        match *self {}
    }
}
