//! Whole clusters under load and faults. Each module needs much of a small machine, so run one at a time:
//! `cargo test --workspace --test stress wire::`.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod enforcement;
mod fleet;
mod isolation;
mod prefetch;

// These modules need `/proc` or `LD_PRELOAD`.
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod overload;
#[cfg(target_os = "linux")]
mod slow_disk;
#[cfg(target_os = "linux")]
mod torture;
#[cfg(target_os = "linux")]
mod wire;
