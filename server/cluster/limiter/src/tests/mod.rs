//! Tests of the whole limiter, and the generators and helpers that the tests of each topic share.
//!
//! Most tests generate a random log for the resources `acme` and `zeta`, and check an invariant after each
//! command.
//!
//! For a longer search, run `PROPTEST_CASES=10000 cargo test`.

mod bounds;
pub(crate) mod generate;
mod replication;

use std::collections::BTreeMap;

use proptest::prelude::*;

use self::generate::LogEntry;
use crate::{Limiter, model::*};

/// The start time of every test: 7 March 2026, 16:13 UTC. The next day has only 23 hours in New York, because
/// daylight saving time begins.
pub(crate) const START: Stamp = Stamp { cluster: ClusterTime(0), wall: WallTime(1_772_900_000_000_000_000) };

/// How many counters and slots a usage report may list. No test creates that many.
pub(crate) const MAX_LISTED: usize = 1000;

/// Applies a log entry to a copy of the limiter. Returns the copy and the results.
pub(crate) fn apply_to_copy(
    limiter: &Limiter,
    stamp: Stamp,
    commands: &[Command],
) -> (Limiter, Vec<CommandResult>) {
    let mut limiter = limiter.clone();
    let results = limiter.apply(stamp, commands).results;
    (limiter, results)
}

/// One applied command, with the limiter's state before and after it.
pub(crate) struct Transition<'a> {
    pub before: &'a Limiter,
    pub stamp: Stamp,
    pub command: &'a Command,
    pub result: &'a CommandResult,
    pub after: &'a Limiter,
}

/// Applies the log to a new limiter, and calls `check` after each command. Returns the final state.
pub(crate) fn for_each_transition(
    log: &[LogEntry],
    mut check: impl FnMut(Transition<'_>) -> Result<(), TestCaseError>,
) -> Result<Limiter, TestCaseError> {
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let mut stamp = START;
    for entry in log {
        stamp = stamp.after(entry.elapsed);
        for command in &entry.commands {
            let (after, results) = apply_to_copy(&limiter, stamp, std::slice::from_ref(command));
            check(Transition { before: &limiter, stamp, command, result: &results[0], after: &after })?;
            limiter = after;
        }
    }
    Ok(limiter)
}

/// The state after the whole log.
pub(crate) fn limiter_after(log: &[LogEntry]) -> Result<Limiter, TestCaseError> {
    for_each_transition(log, |_| Ok(()))
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct CounterAmounts {
    pub used: u64,
    pub available: i64,
}

pub(crate) type UsageByCounter = BTreeMap<(LimitName, Label), CounterAmounts>;

/// The used and the available amount of each counter that is in use, by limit and scope value.
pub(crate) fn counter_usage(limiter: &Limiter, stamp: Stamp, name: &ResourceName) -> UsageByCounter {
    let mut by_counter = BTreeMap::new();
    let all_scope_values = None;
    let Some(usage) = limiter.at(stamp).usage(name, all_scope_values, MAX_LISTED, MAX_LISTED) else {
        return by_counter;
    };
    for limit in usage.limits {
        for counter in limit.counters {
            let is_fully_available = counter.full_in.is_zero();
            if !is_fully_available {
                let amounts = CounterAmounts { used: counter.used, available: counter.available };
                by_counter.insert((limit.limit.clone(), counter.scope_value), amounts);
            }
        }
    }
    by_counter
}

/// The request, if the command asks for a permit.
pub(crate) fn permit_request(command: &Command) -> Option<&Acquire> {
    match command {
        Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. } => Some(acquire),
        _ => None,
    }
}

/// If the command got a new grant, returns the request as the granting resource saw it, and the grant.
pub(crate) fn new_grant<'a>(command: &Command, result: &'a CommandResult) -> Option<(Acquire, &'a Grant)> {
    match result {
        Ok(CommandOutcome::Granted(grant)) if !grant.replayed => {
            // A request can name alternative resources. `choice` rewrites it for the resource that granted
            // it.
            let acquire = permit_request(command)?.choice(grant.alternative)?.into_owned();
            Some((Acquire { alternatives: vec![], ..acquire }, grant))
        }
        _ => None,
    }
}
