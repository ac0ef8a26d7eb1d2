//! Describes why a run failed.

use std::fmt;

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Which check failed: a guarantee, or one of the simulator's own ([`SIMULATOR_CHECKS`]).
    pub check: String,
    /// The checker that found the failure, if a guarantee was violated.
    pub checker: Option<&'static str>,
    /// A description of the failure.
    pub message: String,
}

/// The checks that the simulator makes itself, besides the checkers. `docs/internals/testing.md` explains
/// them.
pub const SIMULATOR_CHECKS: &[&str] = &[
    "convergence",
    "determinism",
    "exits",
    "harness",
    "membership",
    "messages",
    "panic",
    "service",
    "start",
    "survival",
];

impl Failure {
    /// Whether `name` is the name of the failed check or of its checker.
    pub fn has_name(&self, name: &str) -> bool {
        self.check == name || self.checker == Some(name)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.checker {
            Some(checker) => write!(f, "{} by {checker}: {}", self.check, self.message),
            None => write!(f, "{}: {}", self.check, self.message),
        }
    }
}
