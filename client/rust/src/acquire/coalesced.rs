//! The outcome of a request.

use std::time::Duration;

use tollgate_proto::v1;

use crate::{
    duration::from_wire,
    error::Error,
    permit::{Permit, kept_result::OUTCOME_UNKNOWN},
};

/// The outcome of a request whose call others may make.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "programs take the permit out as it is")]
#[must_use = "dropping a permit lets the next one make the call"]
pub enum Coalesced {
    /// It is to make the call. Release the permit with a [result](crate::Release::result): the others wait for it.
    Permit(Permit),
    /// Another has made the call.
    Result(SharedResult),
}

/// What a call came to that another made.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedResult {
    /// As the other gave it; may be empty.
    pub bytes: Vec<u8>,
    /// How long ago it was given.
    pub age: Duration,
    /// How long the request waited for it; 0 when it was there.
    pub waited: Duration,
}

impl SharedResult {
    /// Whether there is no result, and the call must not be made all the same: it is not idempotent, and may have been carried out.
    /// [`Limiter::share`](crate::Limiter::share) leaves that behind when a call breaks off.
    pub fn is_outcome_unknown(&self) -> bool {
        self.bytes == OUTCOME_UNKNOWN
    }
}

impl Coalesced {
    /// The permit of a request that no other answers for.
    pub(crate) fn into_permit(self) -> Result<Permit, Error> {
        match self {
            Coalesced::Permit(permit) => Ok(permit),
            Coalesced::Result(_) => Err(Error::incomplete("permit")),
        }
    }
}

impl From<v1::SharedResult> for SharedResult {
    fn from(shared: v1::SharedResult) -> SharedResult {
        SharedResult {
            bytes: shared.result,
            age: shared.age.map(from_wire).unwrap_or_default(),
            waited: shared.waited.map(from_wire).unwrap_or_default(),
        }
    }
}
