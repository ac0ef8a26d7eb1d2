//! Property tests of permits. [`crate::tests`] has their generators and helpers.

mod alternatives;
mod denials;
mod key_selection;
mod slots;
