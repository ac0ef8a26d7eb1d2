//! The validated settings of a benchmark.

use std::time::Duration;

/// How long each side of a comparison is loaded in its turn.
pub const SLICE: Duration = Duration::from_secs(1);

/// The minimum number of rounds in a comparison. With fewer, one disturbance would decide the result.
pub const ROUNDS_MIN: u64 = 6;

/// One measurement.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// What one operation is.
    pub workload: Workload,
    /// When operations start.
    pub load_model: LoadModel,
    /// Connections to each side, 1 or more.
    pub connections: usize,
    /// The sides: parts of the cluster, each loaded in its turn.
    pub targets: Vec<Target>,
    /// Whether the floor is one more side.
    pub floor: bool,
    /// How long each side is loaded and measured.
    pub duration: Duration,
    /// How long each side is loaded before the measurement.
    pub warm_up: Duration,
    /// Resources that the requests are for, 1 or more.
    pub resources: usize,
    /// The exponent of the Zipf distribution that picks resources. `None` picks them uniformly.
    pub zipf: Option<f64>,
    /// Rate limits on each resource.
    pub limits: usize,
    /// The slots of each resource. `None` means no concurrency limit.
    pub slots: Option<u32>,
    /// Whether each request has an id of its own, as a client that retries would give it.
    pub request_ids: bool,
}

/// How operations go over a connection.
#[derive(Clone, Debug, PartialEq)]
pub enum Workload {
    /// As unary calls.
    Unary(UnaryOperation),
    /// Over one two-way stream on each connection.
    Stream(Stream),
    /// As permits that the Rust client has prefetched. `in_flight` is then the number of workers.
    Prefetch,
}

/// An operation made of unary calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnaryOperation {
    /// AcquirePermit, granted.
    Acquire,
    /// AcquirePermit, denied.
    Deny,
    /// AcquirePermits; each permit is an operation.
    Batch {
        /// Requests in a call.
        size: usize,
    },
    /// AcquirePermit that waits for a slot; its release is not part of the latency.
    Wait,
    /// Acquire, renew, release.
    Lease {
        /// The number of renewals before the release.
        renewals: u32,
    },
}

/// Operations over streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stream {
    /// Calls in a message.
    pub per_message: usize,
    /// What one operation is.
    pub operation: StreamOperation,
}

/// An operation on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamOperation {
    /// One permit.
    Acquire,
    /// One slot from acquire to release.
    Lease {
        /// The number of renewals before the release.
        renewals: u32,
    },
}

/// When operations start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LoadModel {
    /// A fixed number of calls is in flight, and each response starts the next call.
    Closed {
        /// The calls in flight on all connections. For streams and batches, the messages.
        in_flight: usize,
    },
    /// This many operations start each second, regardless of the outcome of earlier ones. Those of a batch
    /// start together.
    Open {
        /// Operations per second.
        rate: f64,
    },
}

/// The nodes that a side connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// The leader.
    Leader,
    /// One follower, which forwards calls to the leader.
    Follower,
    /// All nodes, with the connections spread evenly.
    All,
    /// The leader without TLS or a token, to measure their cost. Its port must accept both kinds of
    /// connection.
    Plain,
    /// The leader with every request traced, to measure the cost of tracing. The nodes must have a collector.
    Traced,
}

impl Workload {
    /// Operations that one call or message carries, or begins.
    pub fn operations_per_call(&self) -> usize {
        match self {
            Workload::Unary(UnaryOperation::Batch { size }) => *size,
            Workload::Stream(stream) => stream.per_message,
            Workload::Unary(_) | Workload::Prefetch => 1,
        }
    }
}

impl Plan {
    /// The number of rounds in a comparison. Each round loads every side for one slice.
    pub fn rounds(&self) -> u64 {
        self.duration.as_secs().max(1)
    }

    /// How many sides there are.
    pub fn sides(&self) -> usize {
        self.targets.len() + usize::from(self.floor)
    }
}

impl Target {
    /// The target's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Target::Leader => "leader",
            Target::Follower => "follower",
            Target::All => "all",
            Target::Plain => "plain",
            Target::Traced => "traced",
        }
    }
}
