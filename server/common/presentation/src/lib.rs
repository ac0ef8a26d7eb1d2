//! Turns a cluster's responses into sentences, table rows and JSON. The command line, the `/v1` routes and
//! the dashboard all use this crate, so they show the same figures and words.
//!
//! The head of the crate `tollgate-model` defines the terms, such as key, budget and template.

pub mod alerts;
pub mod health;
pub mod json;
pub mod overview;
pub mod reason;
pub mod text;
pub mod why;
