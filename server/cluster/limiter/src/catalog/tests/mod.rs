//! Property tests of templates and teams. [`crate::tests`] has their generators and helpers.

mod isolation;
mod templates;
