//! Finds the process that listens on a port, in Linux's `/proc`.

use std::{fs, path::Path};

/// The columns of `/proc/net/tcp`, counted from 0.
const LOCAL_ADDRESS_COLUMN: usize = 1;
const STATE_COLUMN: usize = 3;
const INODE_COLUMN: usize = 9;

/// The state of a socket that listens, in `/proc/net/tcp`.
const LISTENS: &str = "0A";

/// The id of the process that listens on `port`. Returns `None` on a system without `/proc`, for another
/// user's process, and if several processes have the port at different addresses.
pub fn listening_process(port: u16) -> Option<u32> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let lines = tables.iter().flat_map(|table| table.lines());
    let mut owners = lines.filter_map(|line| listening_socket(line, port)).map(socket_owner);
    let owner = owners.next().flatten()?;
    owners.all(|other| other == Some(owner)).then_some(owner)
}

/// Returns the socket's inode if this line of `/proc/net/tcp` describes a listener on `port`.
fn listening_socket(line: &str, port: u16) -> Option<&str> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (_, local_port) = fields.get(LOCAL_ADDRESS_COLUMN)?.rsplit_once(':')?;
    let is_listener =
        u16::from_str_radix(local_port, 16) == Ok(port) && *fields.get(STATE_COLUMN)? == LISTENS;
    is_listener.then_some(*fields.get(INODE_COLUMN)?)
}

fn socket_owner(inode: &str) -> Option<u32> {
    // The owner of the socket has a link with this target in `/proc/PID/fd`.
    let socket = format!("socket:[{inode}]");
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    processes.find(|process| has_open(*process, Path::new(&socket)))
}

fn has_open(process: u32, file: &Path) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    descriptors.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listening_socket_of_the_port_matches() {
        // The port is hexadecimal: 1DB0 is 7600.
        let line = "   1: 0100007F:1DB0 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 41521 1 0000 100 0 0 10 0";
        assert_eq!(listening_socket(line, 7600), Some("41521"));
        assert_eq!(listening_socket(line, 7601), None);
        assert_eq!(listening_socket(&line.replace(" 0A ", " 01 "), 7600), None);
    }
}
