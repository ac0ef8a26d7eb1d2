//! The Tollgate node: serves the Raft-replicated limiter over gRPC and HTTP.
//!
//! [`server`] starts and stops a node. `docs/internals/architecture.md` traces one call through the other
//! modules.
//!
//! The head of the crate `tollgate-model` defines the terms, such as key, budget and template.

pub mod access;
pub mod actor;
pub mod bearer;
pub mod config;
pub mod convert;
pub mod definition_cache;
mod descriptors;
mod expiry;
pub mod grpc;
pub mod http;
pub mod memory_budget;
pub mod metrics;
pub mod monitoring;
pub mod node;
pub mod open_calls;
pub mod overview;
pub mod readiness;
pub mod router;
pub mod server;
pub mod status;
pub mod traces;
pub mod transport;
pub mod version;
