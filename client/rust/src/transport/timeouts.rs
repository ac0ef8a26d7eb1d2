//! How long the client waits for one node, over any protocol.

use std::time::Duration;

/// How long it may take to connect.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long one of several tries may take, not counting its wait in the queue. A node without a leader says so within 2 s, so one that
/// is silent for longer hangs, and the client tries another. While a call waits in the queue, keep-alive pings detect a dead node.
pub(crate) const TRY_TIMEOUT: Duration = Duration::from_secs(3);
