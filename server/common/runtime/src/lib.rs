//! The clock, atomic writes and owners of files, and a semaphore that is fair among access tokens. The
//! replica, the ports and the proxy's store need them, and know nothing of each other.
//!
//! This crate is separate from `tollgate-net`, so that the replica and its simulator do not depend on TLS and
//! HTTP.

pub mod atomic_file;
pub mod clock;
pub mod fair_semaphore;
pub mod ownership;
