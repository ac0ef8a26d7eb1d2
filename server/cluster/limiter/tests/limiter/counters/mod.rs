//! Property tests of the counters. A counter tracks the usage of one limit, such as a token bucket or a
//! sliding window.
//!
//! The tests compare the counters with reference models that share no code with them. A model keeps every
//! granted call in a list, and adds up by brute force the amounts that the vendor would see.

mod calendar;
mod extremes;
mod guarantees;
mod harness;
mod limit_changes;
mod refunds;
mod remaining_quota;
mod slots;
mod timing;
