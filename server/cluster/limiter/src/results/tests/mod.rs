//! Property tests of shared results. [`crate::tests`] has their generators and helpers.

mod coalescing;
