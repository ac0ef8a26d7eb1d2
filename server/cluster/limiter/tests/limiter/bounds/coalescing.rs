//! Tests of the bounds on coalesced calls and cached results, and of the order of eviction.
use tollgate_limiter::*;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const HOUR: Nanos = Nanos::from_secs(3600);

/// A limiter whose limits never run out, and the current time.
#[derive(Default)]
struct Fixture {
    limiter: Limiter,
    stamp: Stamp,
}

impl Fixture {
    fn with_resources(resources: &[&str]) -> Fixture {
        let mut fixture = Fixture::default();
        for name in resources {
            assert!(fixture.apply(Command::from(resource(name))).is_ok());
        }
        fixture
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        let mut results = self.limiter.apply(self.stamp, &[command]).results;
        results.remove(0)
    }

    /// Applies a log entry without commands, in which the limiter removes a batch of expired items.
    fn apply_empty_entry(&mut self) {
        self.limiter.apply(self.stamp, &[]);
    }

    fn acquire(&mut self, resource: &str, key: usize) -> CommandResult {
        self.apply(Command::from(coalesced_request(resource, key)))
    }

    /// Acquires a permit for the coalesce key, and releases it with a result.
    fn cache_result(&mut self, resource: &str, key: usize, bytes: &[u8], ttl: Nanos) {
        let Ok(CommandOutcome::Granted(grant)) = self.acquire(resource, key) else {
            panic!("call {key} was not granted")
        };
        let result = Some(CallResult { bytes: ResultBytes::new(bytes).unwrap(), ttl });
        let release = Release { result, ..Release::with_outcome(grant.permit, CallOutcome::Ok) };
        assert!(self.apply(Command::Release(release)).is_ok());
    }

    fn has_result(&self, resource: &str, key: usize) -> bool {
        // Ask a copy, because a request that finds no result would start a call.
        let mut copy = Fixture { limiter: self.limiter.clone(), stamp: self.stamp };
        matches!(copy.acquire(resource, key), Ok(CommandOutcome::Shared(_)))
    }
}

fn resource(name: &str) -> Resource {
    let bucket = TokenBucket::new(MAX_AMOUNT, 1, Nanos::from_secs(1));
    Resource {
        settle_within: Nanos::ZERO,
        ..Resource::new(
            ResourceName::new(name).unwrap(),
            vec![Limit::new(LimitName::new("only").unwrap(), LimitKind::TokenBucket(bucket))],
        )
    }
}

fn coalesced_request(resource: &str, key: usize) -> Acquire {
    Acquire {
        coalesce_key: Some(CoalesceKey::new(&format!("{key:05}")).unwrap()),
        ..Acquire::new(ResourceName::new(resource).unwrap())
    }
}

#[test]
fn a_full_cache_evicts_the_result_that_expires_first() {
    let mut fixture = Fixture::with_resources(&["acme"]);

    // Fill the resource's cache, which holds 10,000 results.
    let expires_first = 4_711;
    for key in 0..10_000 {
        fixture.cache_result("acme", key, b"", if key == expires_first { HOUR } else { HOUR + HOUR });
    }
    assert!(fixture.has_result("acme", expires_first));

    // One more result evicts the result that expires first.
    fixture.cache_result("acme", 10_000, b"", HOUR + HOUR);
    assert!(!fixture.has_result("acme", expires_first));
    assert!(fixture.has_result("acme", 10_000));

    // Among results that expire together, the result with the smallest key is evicted.
    fixture.cache_result("acme", 10_001, b"", HOUR + HOUR);
    assert!(!fixture.has_result("acme", 0));
    assert!(fixture.has_result("acme", 1));
    assert_eq!(fixture.limiter.view().totals().results, 10_000);
}

#[test]
fn cached_results_are_limited_to_16_mib_per_resource_and_64_mib_in_total() {
    let names = ["a", "b", "c", "d", "e"];
    let mut fixture = Fixture::with_resources(&names);
    let largest = vec![7; ResultBytes::MAX];
    for name in names {
        for key in 0..1_024 {
            fixture.cache_result(name, key, &largest, HOUR);
        }
        assert!(!fixture.has_result(name, 0));
        assert!(fixture.has_result(name, 1_023));
        let filled_resources = names.iter().position(|other| *other == name).unwrap() as u64 + 1;
        // Each resource adds 16 MiB until four have reached the total bound. The cache stays within 17 KiB of
        // being full.
        let bytes = fixture.limiter.view().totals().result_bytes;
        let capacity = 16 * MIB * filled_resources.min(4);
        assert!(bytes <= capacity, "{bytes} bytes exceed {capacity}");
        assert!(bytes > capacity - 17 * KIB, "only {bytes} of {capacity} bytes are used");
    }

    // The last resource got its room from the results that expire first, which belong to another resource.
    assert!(!fixture.has_result("a", 1_023));
    assert!(fixture.has_result("b", 1_023));
    assert_eq!(Limiter::decode(&fixture.limiter.encode()).as_ref(), Ok(&fixture.limiter));
}

#[test]
fn a_new_coalesced_call_is_rejected_while_10_000_are_in_flight() {
    let mut fixture = Fixture::with_resources(&["acme"]);
    for key in 0..10_000 {
        assert!(matches!(fixture.acquire("acme", key), Ok(CommandOutcome::Granted(_))));
    }
    let full = Err(CommandError::TooManyCoalescedCalls { max: 10_000 });
    assert_eq!(fixture.acquire("acme", 10_000), full);

    // The check that the leader makes before it writes a command to the log gives the same error.
    let request = coalesced_request("acme", 10_000);
    assert_eq!(fixture.limiter.at(fixture.stamp).denial_or_error(&request), Some(full));

    // A request for a call that is already in flight gets no error, but the usual denial that makes it wait
    // for the result.
    assert!(matches!(fixture.acquire("acme", 7), Ok(CommandOutcome::Denied(_))));

    // Once the leases have expired, there is room for a new call.
    fixture.stamp = fixture.stamp.after(COALESCED_LEASE_DEFAULT + COALESCED_GRACE);
    fixture.apply_empty_entry();
    assert!(matches!(fixture.acquire("acme", 10_000), Ok(CommandOutcome::Granted(_))));
}

#[test]
fn expired_results_are_removed_gradually_and_are_never_served() {
    let mut fixture = Fixture::with_resources(&["acme"]);
    for key in 0..2_000 {
        fixture.cache_result("acme", key, b"x", HOUR);
    }
    fixture.stamp = fixture.stamp.after(HOUR);
    fixture.apply_empty_entry();

    // One log entry removes at most 512 of the 2,000 expired results.
    assert_eq!(fixture.limiter.view().totals().results, 2_000 - 512);
    assert!((0..2_000).all(|key| !fixture.has_result("acme", key)));

    // A new result replaces an expired result that is still stored.
    fixture.cache_result("acme", 1_999, b"y", HOUR);
    assert!(fixture.has_result("acme", 1_999));
    for _ in 0..4 {
        fixture.apply_empty_entry();
    }
    assert_eq!(fixture.limiter.view().totals().results, 1);
    assert!(fixture.has_result("acme", 1_999));
}
