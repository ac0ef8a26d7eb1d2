//! Tollgate's limiter: a pure, deterministic state machine over resources, limits, permits and leases.
//!
//! The limiter is a function of its inputs. It uses no I/O, clock, randomness, async or locks. Time is the
//! [`Stamp`] of the log entry that is applied, so [`Limiter::apply`] produces the same outcomes, state and
//! digest on every node. The Raft replica around it decides *when* a command is applied and which caller gets
//! the reply. Only this crate decides what a command does.
//!
//! Only [`Limiter::apply`] and [`Limiter::raise_log_version`] change the state, and `apply` returns what
//! happened as [`Events`]. Questions go to a [`View`], or to a [`DryRun`] of commands that are not applied
//! yet. The vocabulary is in [`model`], a crate that the proxy and the commands use too.
//!
//! Each topic has a folder with its state, its commands and its tests. Its state is private, so other topics
//! can change it only through the methods of these types:
//!
//! | folder | decides | for one resource | for the cluster |
//! |---|---|---|---|
//! | `limits` | whether a request fits its limits and budgets, and what its call has used | `Limits` | `CounterBytes` |
//! | `health` | whether the vendor may be called, and how fast | `Health` | |
//! | `permits` | who holds a permit, from its request to its release | `ResourcePermits` | `Permits` |
//! | `results` | which calls share a result, and which cached responses are stale | `Coalesced` | `Results` |
//! | `catalog` | which resources, templates and tokens exist | `Origin` | `Catalog`, `Resources` |
//!
//! The other folders serve them:
//!
//! * `apply` passes each command to its topic.
//! * [`counter`] has one file per kind of limit, each a small integer algorithm with its proof in the
//!   comments.
//! * `query` reads every topic, and changes none.
//! * `replay` has only the behaviour of an older [`LogVersion`], so you can skip it. Each of its parts is a
//!   module of the topic whose state it needs.
//!
//! Invariants:
//!
//! * The limiter sees time only as the stamp of the log entry.
//! * Leases expire only in `apply`.
//! * A denial changes nothing but the time.
//!
//! Terms, in addition to those of the [`model`]:
//!
//! * The *written* definition of a resource is its owner's. Permits are granted by the *effective*
//!   definition, which differs only in limits that are *tightened*: lowered to the amounts that the vendor
//!   reports.
//! * A *figure* is a limit's amount or its remaining quota, as a vendor's response states it. *Use by others*
//!   is the part of a limit that programs outside Tollgate consume, and is inferred from figures.
//! * A *gate* is shut while something other than a limit blocks a call, such as a pause or a disabled key.
//! * A permit *holds* a slot of each concurrency limit. A permit without a lease is stored while it is
//!   *settleable*, which means that a release can still correct its cost.
//! * A vendor *blocks* a counter by reporting that its limit is exhausted.
//! * A request's *alternatives* are its fallback resources. They are numbered from 1, and 0 is its own
//!   resource.
//! * *Parts* are the fixed-point unit in which counters calculate: tiny fractions of a token for a token
//!   bucket, and whole units for all other limits.
//! * A request that waits stands in the [`WaitLine`] of the cause that blocks it.
//!
//! ```
//! use tollgate_limiter::*;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let name = ResourceName::new("salesforce/acme")?;
//! let burst = TokenBucket { capacity: 5, refill_amount: 1, refill_period: Nanos::from_secs(1) };
//! let limit = Limit::new(LimitName::new("burst")?, LimitKind::TokenBucket(burst));
//! let resource = Resource::new(name.clone(), vec![limit]);
//! let acquire = Command::from(Acquire { cost: 3, ..Acquire::new(name) });
//!
//! let mut limiter = Limiter::new(LogVersion::LATEST);
//! let entry = [Command::from(resource), acquire.clone(), acquire];
//! let answers = limiter.apply(Stamp::default(), &entry).results;
//! assert!(matches!(&answers[1], Ok(CommandOutcome::Granted(grant)) if grant.usage[0].available == 2));
//! assert!(matches!(&answers[2], Ok(CommandOutcome::Denied(denial)) if denial.retry_after == Some(Nanos::from_secs(1))));
//! # Ok(())
//! # }
//! ```

// `clippy.toml` bans the float types by name. This lint catches floats whose type is inferred.
#![deny(clippy::float_arithmetic)]

mod apply;
pub mod backup;
mod call;
mod catalog;
mod collections;
pub mod counter;
mod encoding;
mod health;
mod limits;
mod permits;
mod query;
mod resource;
mod results;
pub mod small_steps;
#[cfg(test)]
mod tests;

pub use tollgate_model::{self as model, *};

pub use self::{
    apply::{Corrupt, Events, Limiter},
    catalog::{MAX_RESOURCES, READ_AHEAD},
    limits::UncountedLimit,
    permits::ExpiredLease,
    query::{
        BlockingKey, DryRun, Forecast, Freed, Grouping, HORIZON, Holder, Load, Obstacle, Passage,
        RequestView, ResourceFigures, ResourcesCopy, Spelling, Totals, UrgentTraffic, View, WaitLine,
    },
};
