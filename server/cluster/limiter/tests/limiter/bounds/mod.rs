//! Tests of the limiter's allocations, and of its behaviour when tables are full.

mod allocations;
mod coalescing;
mod tables;
