//! Deterministic simulation of whole clusters, in the style of FoundationDB and TigerBeetle.
//!
//! The real replica and limiter run in one thread, driven by a seed. The simulation opens no socket and reads
//! no clock.
//!
//! A [`scenario`] describes a run: its [`faults`] (drawn by [`fault_schedule`]), its [`workload`] and each
//! [`client_behaviour`]. It may include [`templates`], nodes that start without ids ([`newcomers`]), and a
//! [`fleet`] of workers that call a [`vendor_service`].
//!
//! The [`simulation`] runs the scenario by taking [`events`] from its [`event_queue`], one at a time. Each
//! [`client`] and the [`operator`] send [`calls`]. A [`node`] connects a replica to a simulated [`network`],
//! [`disk`] and [`clock`]. The [`node_loop`] drives the replica and performs its [`effects`], and
//! [`observations`] records the results, and [`exits`] follows each command. [`fault_injection`] applies the
//! faults. In half of the runs, [`healing`] ends them, and the cluster must recover.
//!
//! [`run`] passes the recorded [`history`] to the checkers in [`check`], and [`liveness`] checks the cluster
//! after healing. [`minimise`] shortens a failing scenario, and [`regressions`] stores it. [`coverage`] shows
//! whether the runs reached every required event. The patches in `seeded-bugs/` show that the checkers can
//! fail.
//!
//! *Healing* is the moment at which a run ends all its faults, and the cluster is *healed* from then on. The
//! [`tollgate_limiter`] and its model define the product's terms.
//!
//! **Not simulated:** the transport, forwarding by followers and the gRPC layer, which are async and have
//! their own tests; the bytes of the log files; and older binaries. An outdated node is this program under
//! an older log version, until it restarts.

pub mod applied_entries;
pub mod calls;
pub mod check;
pub mod client;
pub mod client_behaviour;
pub mod clock;
pub mod coverage;
mod crashes;
pub mod disk;
mod effects;
pub mod event_queue;
mod events;
pub mod exits;
pub mod failure;
mod fault_injection;
pub mod fault_schedule;
pub mod faults;
mod final_state;
pub mod fleet;
mod foreign_nodes;
pub mod handovers;
mod handshakes;
mod healing;
pub mod history;
mod instances;
mod liveness;
pub mod memory_store;
pub mod minimise;
pub mod network;
mod newcomers;
pub mod node;
mod node_loop;
mod observations;
pub mod operator;
pub mod peer_message;
mod process_lifecycle;
pub mod random;
pub mod regressions;
pub mod run;
pub mod scenario;
pub mod simulation;
pub mod templates;
pub mod trace;
mod trace_format;
pub mod vendor;
pub mod vendor_service;
pub mod workload;
