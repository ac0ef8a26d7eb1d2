//! Deliberate bugs, and the checkers that must catch them. They show that the checkers work.
//!
//! Each bug is enabled at a `seeded_bug!` site ([`tollgate_limiter::seeded_bugs`]), in builds with debug
//! assertions only. Some bugs are listed again for a checker that needs no log, because only such checkers
//! can verify real processes.

mod bug;
mod cluster;
mod limits;
mod vendor_responses;

pub use self::bug::SeededBug;

/// Returns all seeded bugs. A bug appears several times if several checks must each catch it.
pub fn all() -> impl Iterator<Item = &'static SeededBug> {
    cluster::BUGS.iter().chain(limits::BUGS).chain(vendor_responses::BUGS)
}
