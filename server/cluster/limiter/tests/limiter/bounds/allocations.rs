//! Counts the heap allocations of permit requests, to keep the limiter's hot path fast.
//!
//! The limiter may retain a record of a permit, so that a release can correct its cost. A grant should
//! allocate only that record, and occasionally a tree node.

#[path = "../../../benches/fixture/mod.rs"]
mod fixture;

use fixture::{COMMANDS_PER_ENTRY, Fixture, RequestGenerator};
use tollgate_limiter::{
    Acquire, Anchor, Command, CommandOutcome, FixedWindow, Label, Limit, LimitKind, LimitName, Limiter,
    LogVersion, Nanos, Resource, ResourceName, Scope, SlidingWindow, Stamp, UpdateResource,
};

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

/// Counts the bytes that are allocated to change a limit per subject from `kind(1)` to `kind(2)`, and checks
/// that a subject keeps its use.
fn bytes_to_raise_amount(kind: fn(u64) -> LimitKind, subjects: usize, version: LogVersion) -> u64 {
    let name = ResourceName::new("crm").unwrap();
    let definition = |amount| {
        let limit = Limit::new(LimitName::new("calls").unwrap(), kind(amount));
        Resource::new(name.clone(), vec![Limit { scope: Scope::Subject, max_scope_values: 10_000, ..limit }])
    };
    let request = |number: usize| {
        Command::from(Acquire {
            subject: Label::new(&format!("user-{number}")).unwrap(),
            ..Acquire::new(name.clone())
        })
    };
    let mut limiter = Limiter::new(version);
    let mut apply = |commands: &[Command]| {
        let results = limiter.apply(Stamp::default(), commands).results;
        results.into_iter().map(Result::unwrap).collect::<Vec<_>>()
    };
    apply(&[definition(1).into()]);
    apply(&Vec::from_iter((0..subjects).map(request)));

    let update = UpdateResource { resource: definition(2), generation: 1, changes: String::new() };
    let update = [Command::UpdateResource(update.into())];
    let measured = allocation_counter::measure(|| drop(apply(&update)));
    let outcomes = apply(&[request(0), request(0)]);
    assert!(matches!(outcomes[..], [CommandOutcome::Granted(_), CommandOutcome::Denied(_)]), "{outcomes:?}");
    measured.bytes_total
}

#[test]
fn a_new_amount_of_a_window_copies_its_counters_only_before_log_version_11() {
    const HOUR: Nanos = Nanos::from_secs(3_600);
    let kinds: [fn(u64) -> LimitKind; 3] = [
        |amount| LimitKind::SlidingWindow(SlidingWindow::new(amount, HOUR, 100)),
        |amount| LimitKind::FixedWindow(FixedWindow::new(amount, HOUR, Anchor::Epoch)),
        |amount| LimitKind::FixedWindow(FixedWindow::new(amount, HOUR, Anchor::FirstRequest)),
    ];
    for kind in kinds {
        let subjects = 2_000;
        let per_subject = |version| bytes_to_raise_amount(kind, subjects, version) / subjects as u64;
        assert!(per_subject(LogVersion::LATEST) < 10);
        assert!(per_subject(LogVersion(10)) > 100);
    }
}
