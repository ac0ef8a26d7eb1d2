//! Tests of real replicas with a simulated network, disks and clocks. Most tests run with several seeds, and
//! a failure names its seed.

#![allow(clippy::unwrap_used, reason = "a test ends at its first surprise")]

mod admission;
mod audit;
mod builders;
mod closing;
mod cluster;
mod coalescing;
mod deposed_leader;
mod disk_space;
mod driver;
mod durability;
mod failover;
mod feedback;
mod grants;
mod history;
mod journal;
mod members;
mod messages;
mod reached_bounds;
mod sessions;
mod slow_disks;
mod stalls;
mod successors;
mod teams;
mod time;
mod tokens;
mod upgrade;
mod waiting;

/// Runs a test with several seeds.
fn for_each_seed(test: impl Fn(u64)) {
    (1..=10).for_each(test);
}
