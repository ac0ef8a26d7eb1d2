//! Replicates the limiter with one Raft group.
//!
//! All decisions are made by synchronous code. A [`replica::Replica`] takes events and returns effects. It
//! reads no clock and does no I/O, so a simulation can run it from a seed. Async code stops at
//! [`handle::ReplicaHandle`].
//!
//! A *call* in this crate is a request to the cluster, and a *vendor call* is a request to a vendor. A
//! *token* is one of Tollgate's own access tokens. The type parameter `C` is always the *caller* to which a
//! reply goes: a reply channel in a real node, or a number in tests. The limiter's model defines teams,
//! templates and their instances, restrictions and log versions.
//!
//! The path of a call:
//!
//! 1. [`call`] defines the calls, their replies, and the rejections. [`handle`] puts a call into the bounded
//!    queue of the replica, and [`replies`] returns its reply.
//! 2. [`driver`] connects async code to the replica. It awaits calls, peer messages, finished writes and
//!    ticks, hands them to the replica, and carries out the effects. It decides nothing.
//! 3. [`replica`] holds Raft's `RawNode` and the state machine. The leader's [scheduler](tollgate_scheduler)
//!    keeps the open commands, and chooses the next batch. The leader timestamps that batch with
//!    [`cluster_time`], and proposes it as one log [`entry`].
//! 4. [`log_writer`] is the thread that makes log writes durable, through [`storage`]: data directory, log
//!    and snapshot files. Raft itself reads the log from memory ([`log`]).
//! 5. A committed entry is applied to the [`machine`]: the limiter and the [`members`] of the cluster. The
//!    leader replies with the results.
//!
//! Other modules:
//!
//! * [`discovery`] decides whether a node without an id founds a cluster or joins one.
//! * [`handshake`] decides which nodes may talk to each other, and which of them stops if they may not.
//! * [`peers`] is the interface to the other nodes, which the transport implements.
//! * [`backup`] exports the state of a running node, or of a data directory.
//! * [`digests`] compares this node's state with the leader's, and [`fatal`] lists the errors that stop the
//!   process.
//! * [`echoes`] bounds how old a peer's clock reading is.
//! * [`observer`] is the interface to monitoring, which the crate `tollgate-metrics` implements.
//! * [`chunked_buffer`] buffers a snapshot while it is encoded, without ever moving it.
//! * [`slog_drain`] passes the log messages of the raft crate on to `tracing`.

pub mod backup;
pub mod call;
pub mod chunked_buffer;
pub mod cluster_time;
pub mod digests;
pub mod discovery;
pub mod driver;
pub mod echoes;
pub mod entry;
pub mod fatal;
pub mod handle;
pub mod handshake;
pub mod log;
pub mod log_writer;
pub mod machine;
pub mod members;
pub mod observer;
pub mod peers;
pub mod queue_slots;
pub mod replica;
pub mod replies;
pub mod slog_drain;
pub mod storage;
pub mod wake;
