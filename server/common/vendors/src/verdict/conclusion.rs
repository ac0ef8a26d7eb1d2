//! The verdict on a call, whether it allows a retry, and its form in the API.

use tollgate_proto::v1::{self, Retry};

/// Whether the vendor performed a call, and why the call did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the vendor performed the call.
    pub performed: Performed,
    /// Why the call did not succeed.
    pub cause: Cause,
}

/// Whether the vendor performed a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Performed {
    /// The call had no effect.
    No,
    /// The vendor performed all of the call.
    Yes,
    /// The vendor performed a part of the call, such as some records of a batch.
    Partly,
    /// The vendor may have performed the call.
    Unknown,
}

/// Why a call did not succeed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The response shows no failure.
    #[default]
    None,
    /// A limit of the vendor.
    Limit,
    /// The credential has expired, lacks a permission, or its account has no credit.
    Credential,
    /// The call itself is wrong.
    Call,
    /// The vendor or the network has failed.
    Vendor,
}

impl Verdict {
    /// The verdict on a call that has succeeded.
    pub const SUCCESS: Verdict = Verdict::new(Performed::Yes, Cause::None);
    /// The verdict on a call that a limit has kept from having any effect.
    pub const REFUSED: Verdict = Verdict::new(Performed::No, Cause::Limit);

    /// A verdict from its two parts.
    pub const fn new(performed: Performed, cause: Cause) -> Verdict {
        Verdict { performed, cause }
    }

    /// Whether a later attempt with the same credential is safe, and can succeed.
    pub fn retry(self) -> Retry {
        match (self.performed, self.cause) {
            (Performed::No, Cause::Limit | Cause::Vendor) => Retry::Yes,
            (Performed::Unknown, Cause::Limit | Cause::Vendor) => Retry::IfIdempotent,
            _ => Retry::No,
        }
    }

    /// The names of `performed` and `cause`, as in the docs and in output.
    pub fn names(self) -> (String, String) {
        (format!("{:?}", self.performed).to_lowercase(), format!("{:?}", self.cause).to_lowercase())
    }
}

impl From<Verdict> for v1::Verdict {
    fn from(Verdict { performed, cause }: Verdict) -> v1::Verdict {
        let performed = match performed {
            Performed::No => v1::Performed::No,
            Performed::Yes => v1::Performed::Yes,
            Performed::Partly => v1::Performed::Partly,
            Performed::Unknown => v1::Performed::Unknown,
        };
        let cause = match cause {
            Cause::None => v1::Cause::None,
            Cause::Limit => v1::Cause::Limit,
            Cause::Credential => v1::Cause::Credential,
            Cause::Call => v1::Cause::Call,
            Cause::Vendor => v1::Cause::Vendor,
        };
        v1::Verdict { performed: performed.into(), cause: cause.into() }
    }
}

impl From<v1::Verdict> for Verdict {
    fn from(verdict: v1::Verdict) -> Verdict {
        let performed = match verdict.performed() {
            v1::Performed::No => Performed::No,
            v1::Performed::Yes => Performed::Yes,
            v1::Performed::Partly => Performed::Partly,
            v1::Performed::Unspecified | v1::Performed::Unknown => Performed::Unknown,
        };
        let cause = match verdict.cause() {
            v1::Cause::Unspecified | v1::Cause::None => Cause::None,
            v1::Cause::Limit => Cause::Limit,
            v1::Cause::Credential => Cause::Credential,
            v1::Cause::Call => Cause::Call,
            v1::Cause::Vendor => Cause::Vendor,
        };
        Verdict { performed, cause }
    }
}
