//! The state that outlives a call. The [`context`] belongs to the whole proxy, an [`upstream`] to one
//! resource or template, and an [`instance`] to one tenant or LLM model. The other modules are their parts.

pub mod access;
pub mod cache;
pub mod context;
pub mod cost;
pub mod definition;
pub mod health;
mod ignored_headers;
pub mod instance;
pub mod instances;
pub mod labels;
mod token_checks;
pub mod upstream;
pub mod upstreams;
pub mod waiting;
