//! What the tests of whole nodes share.

pub mod cluster;
pub mod crews;
pub mod fleet;
pub mod http;
pub mod http2;
pub mod machine;
pub mod ports;
pub mod processes;
pub mod samples;
pub mod single;
pub mod torture;
