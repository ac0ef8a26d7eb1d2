//! Measures the memory of a resource, a permit, a request id and a counter, for the table in
//! docs/operating/sizing.md.
//!
//! `just bench-memory` runs it.

#[expect(dead_code, reason = "parts of the module are only for the allocation tests")]
mod fixture;

use fixture::{COMMANDS_PER_ENTRY, Fixture, RequestGenerator};
use tollgate_limiter::{
    CoalesceKey, Command, Label, Limit, LimitKind, LimitName, Nanos, Resource, Scope, SlidingWindow,
    TokenBucket,
};

const PERMITS: usize = 64_000;
/// The number of consumers with a counter. They take turns, with one request per millisecond.
const CONSUMERS: usize = 200;
/// The size of the concurrency limit in `fixture::slots`.
const SLOTS_PER_RESOURCE: usize = 1_000;
const UUID_BYTES: usize = 36;
const MINUTE: Nanos = Nanos::from_secs(60);

/// How long a permit without slots stays stored, so that its release can correct (settle) its cost.
const SETTLE_WITHIN: Nanos = Nanos::from_secs(3_600);
/// Keeps permits without slots out of a measurement.
const NO_SETTLING: Nanos = Nanos::ZERO;

fn main() {
    // Measure only under `cargo bench`, which passes this flag.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    measure_resources_and_permits();
    measure_largest_permits();
    measure_request_ids();
    measure_leases();
    measure_counters();
}

fn measure_resources_and_permits() {
    for (name, limits) in [("1 limit", fixture::one_limit()), ("4 limits", fixture::four_limits())] {
        let resources = print_heap_bytes(&format!("resource, {name}"), 10_000, || {
            Fixture::with_resources(10_000, &limits, MINUTE)
        });
        print_snapshot_bytes(&resources, 10_000);
        let mut fixture = Fixture::with_resources(1, &limits, SETTLE_WITHIN);
        print_heap_bytes(&format!("permit that can be settled, {name}"), PERMITS, || {
            fixture.grant_entries(PERMITS / COMMANDS_PER_ENTRY, &mut RequestGenerator::for_resources(1));
        });
        print_snapshot_bytes(&fixture, PERMITS);
    }
}

fn measure_largest_permits() {
    let many: Vec<_> = (0..Resource::MAX_LIMITS).map(numbered_limit).collect();
    let mut fixture = Fixture::with_resources(1, &many, SETTLE_WITHIN);
    print_heap_bytes("permit that can be settled, 32 limits, names of 200 bytes", PERMITS, || {
        let mut requests = RequestGenerator::for_resources(1);
        for _ in 0..PERMITS {
            let mut acquire = requests.next_request();
            let long = || Label::new(&"x".repeat(200)).expect("a valid label");
            acquire.operation = long();
            acquire.consumer = long();
            acquire.subject = long();
            fixture.apply(&[Command::from(acquire)]);
        }
    });
}

fn measure_request_ids() {
    let mut fixture = Fixture::with_resources(1, &fixture::one_limit(), NO_SETTLING);
    print_heap_bytes("request id of 36 bytes", PERMITS, || {
        fixture
            .grant_entries(PERMITS / COMMANDS_PER_ENTRY, &mut RequestGenerator::for_resources(1).with_ids());
    });
    print_snapshot_bytes(&fixture, PERMITS);
}

fn measure_leases() {
    let mut fixture = Fixture::with_resources(PERMITS / SLOTS_PER_RESOURCE, &fixture::slots(), NO_SETTLING);
    print_heap_bytes("permit with a lease and a slot", PERMITS, || {
        fixture.grant_entries(
            PERMITS / COMMANDS_PER_ENTRY,
            &mut RequestGenerator::for_resources(PERMITS / SLOTS_PER_RESOURCE),
        );
    });
    print_snapshot_bytes(&fixture, PERMITS);

    let mut fixture = Fixture::with_resources(PERMITS / SLOTS_PER_RESOURCE, &fixture::slots(), NO_SETTLING);
    print_heap_bytes("permit with a lease, a slot and a coalesce key of 36 bytes", PERMITS, || {
        let mut requests = RequestGenerator::for_resources(PERMITS / SLOTS_PER_RESOURCE);
        for number in 0..PERMITS {
            let mut acquire = requests.next_request();
            let key = CoalesceKey::new(&format!("{number:036}")).expect("a valid key");
            acquire.coalesce_key = Some(key);
            fixture.apply(&[Command::from(acquire)]);
        }
    });
}

/// Measures each kind of counter.
fn measure_counters() {
    let slow = TokenBucket::new(1_000, 1, MINUTE);
    measure_counter("token bucket, once", LimitKind::TokenBucket(slow), UUID_BYTES, 1);
    measure_counter("token bucket, 64 times", LimitKind::TokenBucket(slow), UUID_BYTES, 64);
    measure_counter("token bucket, 64 times, values of 200 bytes", LimitKind::TokenBucket(slow), 200, 64);
    let daily_window = fixture::four_limits()[2].kind.clone();
    measure_counter("window of a day, once", daily_window, UUID_BYTES, 1);
    for resolution in [20, 100, 1_000] {
        // With this period, each request of a consumer falls into a new sub-bucket.
        let period = Nanos::from_millis(u64::from(resolution) * CONSUMERS as u64);
        let window = SlidingWindow::new(1_000_000, period, resolution);
        let name = format!("sliding window, resolution {resolution}, wholly used");
        measure_counter(&name, LimitKind::SlidingWindow(window), UUID_BYTES, 2 * resolution as usize);
    }
}

fn numbered_limit(number: usize) -> Limit {
    Limit {
        name: LimitName::new(&format!("limit-{number}")).expect("a valid name"),
        ..fixture::one_limit().remove(0)
    }
}

/// Measures per-consumer counters. Each consumer has a name of `name_bytes` bytes, and makes `requests_each`
/// requests.
fn measure_counter(name: &str, kind: LimitKind, name_bytes: usize, requests_each: usize) {
    let limit =
        Limit { scope: Scope::Consumer, max_scope_values: 1_000_000, kind, ..fixture::one_limit().remove(0) };
    let mut fixture = Fixture::with_resources(1, &[limit], NO_SETTLING);
    print_heap_bytes(&format!("counter: {name}"), CONSUMERS, || {
        let mut requests = RequestGenerator::for_resources(1);
        for _ in 0..requests_each {
            // Multiplying by a prime scrambles the order.
            for number in (0..CONSUMERS).map(|number| number * 7_919 % CONSUMERS) {
                let mut acquire = requests.next_request();
                acquire.consumer = Label::new(&format!("{number:0name_bytes$}")).expect("a valid label");
                fixture.apply(&[Command::from(acquire)]);
            }
        }
    });
    print_snapshot_bytes(&fixture, CONSUMERS);
}

/// Prints the size of the whole snapshot, divided by `items`.
fn print_snapshot_bytes(fixture: &Fixture, items: usize) {
    println!("{:>8} bytes in a snapshot", fixture.limiter.encode().len() / items);
}

/// Prints the memory that `fill` allocates and keeps, divided by `items`.
fn print_heap_bytes<T>(name: &str, items: usize, fill: impl FnOnce() -> T) -> T {
    let mut filled = None;
    let measured = allocation_counter::measure(|| filled = Some(fill()));
    let bytes = measured.bytes_current / items as i64;
    println!("{bytes:>8} bytes: {name}");
    filled.expect("the closure has run")
}
