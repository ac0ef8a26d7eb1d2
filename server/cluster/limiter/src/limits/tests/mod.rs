//! Property tests of limits and budgets. [`crate::tests`] has their generators and helpers.

mod budgets;
mod debits;
mod guarantees;
mod use_by_others;
