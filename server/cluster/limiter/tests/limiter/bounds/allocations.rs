//! Counts the heap allocations of permit requests, to keep the limiter's hot path fast.
//!
//! The limiter may retain a record of a permit, so that a release can correct its cost. A grant should
//! allocate only that record, and occasionally a tree node.

#[path = "../../../benches/fixture/mod.rs"]
mod fixture;

use fixture::{COMMANDS_PER_ENTRY, Fixture, RequestGenerator};
use tollgate_limiter::{Command, Nanos};

const RESOURCES: usize = 1;
const NO_PERMIT_RETENTION: Nanos = Nanos::ZERO;
const ENTRIES: usize = 100;
const PERMITS: usize = ENTRIES * COMMANDS_PER_ENTRY;

/// Counts the allocations while the entries are applied.
fn count_allocations(fixture: &mut Fixture, entries: &[Vec<Command>]) -> u64 {
    let measured = allocation_counter::measure(|| {
        for entry in entries {
            fixture.apply(entry);
        }
    });
    measured.count_total
}

fn entries(requests: &mut RequestGenerator) -> Vec<Vec<Command>> {
    (0..ENTRIES).map(|_| requests.next_entry()).collect()
}

#[test]
fn granting_a_permit_that_needs_no_stored_record_allocates_nothing() {
    for limits in [fixture::one_limit(), fixture::four_limits()] {
        let mut fixture = Fixture::with_resources(RESOURCES, &limits, NO_PERMIT_RETENTION);
        let mut requests = RequestGenerator::for_resources(RESOURCES);
        fixture.grant_entries(ENTRIES, &mut requests);
        // The list of the resource's recent load doubles a few times, until it has its full length.
        let allocations = count_allocations(&mut fixture, &entries(&mut requests));
        assert!(allocations <= 4, "{allocations} allocations with {} limits", limits.len());
    }
}

#[test]
fn a_denial_allocates_only_its_list_of_exhausted_limits() {
    let mut fixture = Fixture::with_resources(RESOURCES, &fixture::one_call_per_day(), NO_PERMIT_RETENTION);
    let mut requests = RequestGenerator::for_resources(RESOURCES);
    // Use up the limit, so that all further requests are denied.
    fixture.apply(&[requests.next_request().into()]);
    let denials = (ENTRIES * COMMANDS_PER_ENTRY) as u64;
    assert_eq!(count_allocations(&mut fixture, &entries(&mut requests)), denials);
}

/// How long permits are retained in these tests: for two hundred log entries.
const PERMIT_RETENTION: Nanos = Nanos::from_millis(200);

/// The number of log entries after which old permits are removed as fast as new permits are added.
const WARM_UP_ENTRIES: usize = 400;

#[test]
fn granting_a_stored_permit_allocates_once_for_one_limit_and_twice_for_several_limits() {
    // A permit allocates its record, plus a list of debits if there are several limits.
    for (limits, per_permit) in [(fixture::one_limit(), 1), (fixture::four_limits(), 2)] {
        let mut fixture = Fixture::with_resources(RESOURCES, &limits, PERMIT_RETENTION);
        let mut requests = RequestGenerator::for_resources(RESOURCES);
        fixture.grant_entries(WARM_UP_ENTRIES, &mut requests);
        let allocations = count_allocations(&mut fixture, &entries(&mut requests));
        let for_table_growth = PERMITS / 100;
        assert!(allocations < (per_permit * PERMITS + for_table_growth) as u64, "{allocations} allocations");
    }
}

/// Until the table of request ids is full, it allocates one chunk for every few dozen ids.
#[test]
fn storing_request_ids_does_not_allocate_for_every_request() {
    let mut fixture = Fixture::with_resources(RESOURCES, &fixture::one_limit(), NO_PERMIT_RETENTION);
    let mut requests = RequestGenerator::for_resources(RESOURCES).with_ids();
    fixture.grant_entries(WARM_UP_ENTRIES, &mut requests);
    let allocations = count_allocations(&mut fixture, &entries(&mut requests));
    assert!(allocations < (PERMITS / 4) as u64, "{allocations} allocations");
}

#[test]
fn acquiring_and_releasing_a_slot_allocates_about_once_per_permit() {
    let mut fixture = Fixture::with_resources(RESOURCES, &fixture::slots(), NO_PERMIT_RETENTION);
    let requests = RequestGenerator::for_resources(RESOURCES).next_entry();
    let mut releases: Vec<Command> = Vec::with_capacity(COMMANDS_PER_ENTRY);
    let mut acquire_and_release = || {
        for _ in 0..ENTRIES {
            releases.clear();
            releases.extend(fixture::granted_permits(fixture.apply(&requests)).map(fixture::release));
            fixture.apply(&releases);
        }
    };
    // Warm up, so that the initial growth of the tables is not measured.
    acquire_and_release();
    let allocations = allocation_counter::measure(acquire_and_release).count_total;
    let for_slot_tree_nodes = PERMITS / 2;
    assert!(allocations < (PERMITS + for_slot_tree_nodes) as u64, "{allocations} allocations");
}
