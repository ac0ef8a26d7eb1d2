//! Why a call came to nothing.

use std::{error, fmt, time::Duration};

use crate::{answer::Answer, duration::Readable, error::Error};

/// Why a call came to nothing, after so many tries.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CallError<E> {
    /// There was no permit, so the vendor was not called, or not again.
    #[non_exhaustive]
    NoPermit {
        /// Why.
        error: Error,
        /// How often the vendor was called before.
        tries: u32,
    },
    /// The call failed for good, or too often.
    #[non_exhaustive]
    Failed {
        /// With what it failed last.
        error: E,
        /// How often the vendor was called.
        tries: u32,
    },
    /// The vendor refused it for a limit each time, whatever the status: Shopify says 200. It was not carried out.
    #[non_exhaustive]
    Limited {
        /// What the vendor answered last.
        answer: Box<Answer>,
        /// How often the vendor was called.
        tries: u32,
    },
    /// The vendor took too long, and was not called again. It may have carried the call out.
    #[non_exhaustive]
    TimedOut {
        /// How long the last try was given.
        after: Duration,
        /// How often the vendor was called.
        tries: u32,
    },
    /// Another one made the [shared](crate::Limiter::share) call, and it is not idempotent: it may have been carried out, and there is no
    /// result to be had. It was not made again.
    MadeBefore,
    /// The caller stopped further tries. The call was not made, was not carried out, or may be made again.
    #[non_exhaustive]
    Stopped {
        /// How often the vendor was called.
        tries: u32,
    },
    /// The permit's lease was lost while the call was under way, so it was stopped. It may have been carried out.
    #[non_exhaustive]
    LeaseLost {
        /// How often the vendor was called.
        tries: u32,
    },
}

impl<E> CallError<E> {
    /// The same with another error of the call.
    pub(crate) fn map<F>(self, map: impl FnOnce(E) -> F) -> CallError<F> {
        match self {
            CallError::NoPermit { error, tries } => CallError::NoPermit { error, tries },
            CallError::Failed { error, tries } => CallError::Failed { error: map(error), tries },
            CallError::Limited { answer, tries } => CallError::Limited { answer, tries },
            CallError::TimedOut { after, tries } => CallError::TimedOut { after, tries },
            CallError::LeaseLost { tries } => CallError::LeaseLost { tries },
            CallError::Stopped { tries } => CallError::Stopped { tries },
            CallError::MadeBefore => CallError::MadeBefore,
        }
    }

    /// How often the vendor was called.
    pub fn tries(&self) -> u32 {
        match *self {
            CallError::NoPermit { tries, .. }
            | CallError::Failed { tries, .. }
            | CallError::Limited { tries, .. }
            | CallError::TimedOut { tries, .. }
            | CallError::Stopped { tries }
            | CallError::LeaseLost { tries } => tries,
            CallError::MadeBefore => 0,
        }
    }
}

/// Why a call failed whose errors are of many types. A `Box<dyn Error>` is no [`std::error::Error`] itself; this is.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct AnyError(pub Box<dyn error::Error + Send + Sync>);

impl<E: Into<Box<dyn error::Error + Send + Sync>>> CallError<E> {
    /// The same as an error that `?` takes, for a call that fails with a `Box<dyn Error + Send + Sync>` or an `anyhow::Error`:
    ///
    /// ```no_run
    /// # use std::error::Error;
    /// # use tollgate_client::{AnyError, CallError, Limiter};
    /// # async fn example(limiter: Limiter) -> Result<(), CallError<AnyError>> {
    /// let work = |_| async { Ok::<_, Box<dyn Error + Send + Sync>>("42".parse::<u32>()?) };
    /// let answer = limiter.call("hubspot/acme", work).await.map_err(CallError::into_std)?;
    /// # println!("{answer}");
    /// # Ok(())
    /// # }
    /// ```
    pub fn into_std(self) -> CallError<AnyError> {
        self.map(|error| AnyError(error.into()))
    }
}

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::NoPermit { error, tries } => {
                match tries {
                    0 => write!(f, "no permit: {error}")?,
                    _ => write!(f, "no permit for another try after {tries}: {error}")?,
                }
                match error {
                    Error::Denied(denial) if !denial.waited.is_zero() => {
                        let waited = Readable(denial.waited);
                        write!(f, "; it waited for {waited}, and waits for longer with `Limiter::wait_up_to`")
                    }
                    _ => Ok(()),
                }
            }
            CallError::Failed { error, tries: 1 } => error.fmt(f),
            CallError::Failed { error, tries } => write!(f, "failed in {tries} tries: {error}"),
            CallError::Limited { answer, tries } => write!(f, "refused for a limit, try {tries}: {answer}"),
            CallError::TimedOut { after, tries } => write!(f, "no answer within {after:?}, try {tries}"),
            CallError::MadeBefore => f.write_str("another worker made the call, and its outcome is unknown"),
            CallError::Stopped { tries: 0 } => f.write_str("stopped before it began"),
            CallError::Stopped { tries } => write!(f, "stopped before it was tried again, after {tries}"),
            CallError::LeaseLost { tries } => write!(f, "stopped: the permit's lease was lost, try {tries}"),
        }
    }
}

impl<E: error::Error + 'static> error::Error for CallError<E> {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            CallError::NoPermit { error, .. } => Some(error),
            CallError::Failed { error, .. } => Some(error),
            CallError::Limited { answer, .. } => Some(answer.as_ref()),
            CallError::TimedOut { .. }
            | CallError::LeaseLost { .. }
            | CallError::MadeBefore
            | CallError::Stopped { .. } => None,
        }
    }
}
