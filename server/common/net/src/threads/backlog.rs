//! Tracks the connections of a thread that leave requests unread in their sockets.
//!
//! Connections take turns at reading, so a thread can be far behind while its queue of tasks is short. A
//! heartbeat then waits behind the other calls of its own connection, and the probe for lag must wait too.

use std::cell::RefCell;

use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

/// Roughly the most bytes that a socket holds. A connection that has read this much has read all that waited
/// when its backlog began. So a client that merely keeps its connection busy causes no lag.
const SOCKET_BYTES: usize = 2 << 20;

thread_local! {
    /// The backlogs that have begun since the last probe.
    static RECENT: RefCell<TaskTracker> = RefCell::default();
}

/// Whether one connection is behind.
#[derive(Default)]
pub struct Backlog {
    token: Option<TaskTrackerToken>,
    bytes_read: usize,
}

impl Backlog {
    /// Records a turn that ended after `bytes`, with more left to read.
    pub fn extend(&mut self, bytes: usize) {
        self.bytes_read += bytes;
        if self.token.is_none() || self.bytes_read > SOCKET_BYTES {
            *self = Backlog { token: Some(RECENT.with_borrow(TaskTracker::token)), bytes_read: 0 };
        }
    }

    /// Records a turn that read all that had arrived.
    pub fn end(&mut self) {
        self.token = None;
    }
}

/// Waits until the connections of this thread have read what waits in their sockets now.
pub(super) async fn until_read() {
    let backlogs = RECENT.take();
    backlogs.close();
    backlogs.wait().await;
}
