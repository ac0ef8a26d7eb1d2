//! The limit of open files. A call takes one file in the program that `tollgate run` has started, but up to
//! two in the forwarder: the connection from the program, and that to the Tollgate proxy.

use std::io;

use rustix::io::Errno;
use tollgate_net::open_files;

/// An upper bound of the files that the forwarder needs without any call.
const OWN_FILES: u64 = 32;

/// Connections to the proxy may always use 1/64 of the limit, even if no file descriptors are spare.
const MINIMUM_SHARE_DIVISOR: u64 = 64;

/// Raises this process's limit as far as possible. Returns how many files are left for connections to the
/// Tollgate proxy when the program uses all of its own, or `None` if there is no limit.
pub fn raise_limit() -> Option<u64> {
    let program_limit = open_files::limit()?;
    let limit = open_files::raise_limit()?;
    // Each of the program's files may be a connection to the forwarder, which takes a file here too.
    let spare = limit.saturating_sub(program_limit + OWN_FILES);
    Some(spare.max(limit / MINIMUM_SHARE_DIVISOR))
}

/// Advice to append to an error's message, if this limit has caused the error.
pub fn hint(error: &io::Error) -> &'static str {
    if Errno::from_io_error(error) == Some(Errno::MFILE) {
        "; raise the hard limit of open files (ulimit -Hn)"
    } else {
        ""
    }
}
