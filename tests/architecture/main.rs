//! Checks that dependencies point one way: between the crates of the workspace, and between the modules of a
//! crate.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod crates;
mod features;
mod imports;
mod modules;

use std::path::PathBuf;

fn repository_root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}
