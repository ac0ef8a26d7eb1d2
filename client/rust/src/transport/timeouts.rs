//! How long the client waits for one node, over any protocol.

use std::time::Duration;

/// The timeout for connecting to a node.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of one try of a retryable request, not counting its wait in the queue. A node without a leader
/// responds within 2 s, so a node that is silent for longer is hanging, and the client tries another. While a
/// request waits in the queue, keep-alive pings detect a dead node.
pub(crate) const TRY_TIMEOUT: Duration = Duration::from_secs(3);
