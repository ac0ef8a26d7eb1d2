//! The limiter, tested through its public API.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod bounds;
mod call_changes;
mod counters;
mod language;
mod restore;
mod scripts;
mod wider_tolerances;
