//! Describes a deliberate bug, and searches for a run that catches it.

use tollgate_limiter::seeded_bugs;

use crate::{failure::Failure, run::run_seed};

/// A bug, and the checks that must catch it.
#[derive(Clone, Copy, Debug)]
pub struct SeededBug {
    /// The name at the `seeded_bug!` site.
    pub name: &'static str,
    /// A description of the bug.
    pub description: &'static str,
    /// At least one of these guarantees or checkers must fail. Other failures do not count. `check/mod.rs`
    /// lists the guarantees, such as `S1`, and the checkers of the history. `failure.rs` lists the
    /// simulator's own checks, such as `membership`.
    pub checks: &'static [&'static str],
    /// The seed that last caught the bug. If it no longer does, `just seeded-bugs` prints the seed to record
    /// here.
    pub seed: u64,
}

impl SeededBug {
    /// Returns the first of these seeds that catches the bug, and its failure.
    pub fn find_catching_seed(&self, seeds: impl IntoIterator<Item = u64>) -> Option<(u64, Failure)> {
        seeds.into_iter().find_map(|seed| {
            let outcome = seeded_bugs::with(self.name, || run_seed(seed));
            let is_expected = |failure: &Failure| self.checks.iter().any(|check| failure.has_name(check));
            outcome.failures.into_iter().find(is_expected).map(|failure| (seed, failure))
        })
    }
}
