//! Building blocks that know nothing about upstreams or calls.

pub mod body;
pub mod capacity;
pub mod gzip;
pub mod headers;
pub mod leaks;
pub mod linger;
pub mod proxy_error;
pub mod signature;

use std::{fmt::Write, time::SystemTime};

pub use tollgate_presentation::reason;

#[expect(clippy::disallowed_methods, reason = "files and vendors' signatures carry wall time")]
pub fn wall_time() -> SystemTime {
    SystemTime::now()
}

/// Encodes bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
