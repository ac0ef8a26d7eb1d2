//! Property tests of pauses and key states. [`crate::tests`] has their generators and helpers.

mod pauses;
