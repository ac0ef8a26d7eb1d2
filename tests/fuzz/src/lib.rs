//! Compiles the checks for the fuzz targets.
//!
//! The proxy's link scanner is private, and the whole proxy takes minutes to build. So this crate compiles
//! only the scanner's files.

#![allow(dead_code, reason = "the checks use only a part of the proxy's files")]

#[path = "../checks/mod.rs"]
pub mod checks;
#[path = "../checks/links.rs"]
pub mod link_check;

#[rustfmt::skip]
#[path = "../../../server/proxy/core/src/parts/gzip.rs"]
mod gzip;
#[rustfmt::skip]
#[path = "../../../server/proxy/core/src/phase/relay/json.rs"]
mod json;
#[rustfmt::skip]
#[path = "../../../server/proxy/core/src/phase/relay/links.rs"]
mod links;

// `body` and `parts` stand in for the proxy's modules of those names, which the files above import.
mod body {
    pub const FRAME_BYTES: usize = 64 << 10;
}

mod parts {
    pub(crate) use crate::gzip;
}

// `link_check` imports these names from its parent module.
use self::{checks::input, gzip::Coding, json::Rewriter, links::Links};
