//! Tests of full tables, of many permits that expire together, and of incomplete snapshots.
use tollgate_limiter::{Retries, *};

const SECOND: Nanos = Nanos::from_secs(1);

/// One resource with one limit, and a clock.
struct Fixture {
    limiter: Limiter,
    stamp: Stamp,
}

impl Fixture {
    /// `settle_within` is how long after its grant a permit without slots can be released.
    fn new(kind: LimitKind, settle_within: Nanos) -> Fixture {
        let limit = Limit::new(LimitName::new("only").unwrap(), kind);
        let resource = Resource { settle_within, ..Resource::new(resource_name(), vec![limit]) };
        let mut fixture = Fixture { limiter: Limiter::new(LogVersion::LATEST), stamp: Stamp::default() };
        assert!(fixture.apply(&[Command::from(resource)])[0].is_ok());
        fixture
    }

    fn apply(&mut self, commands: &[Command]) -> Vec<CommandResult> {
        self.limiter.apply(self.stamp, commands).results
    }

    fn acquire_permits(&mut self, count: usize) {
        let results = self.apply(&vec![acquire(); count]);
        assert!(results.iter().all(|result| matches!(result, Ok(CommandOutcome::Granted(_)))));
    }

    /// Releases a permit by its id. Ids count from 1, in the order of the grants.
    fn release(&mut self, permit: PermitId) -> CommandResult {
        let release = Release::with_outcome(permit, CallOutcome::NotSent);
        self.apply(&[Command::Release(release)]).remove(0)
    }
}

fn resource_name() -> ResourceName {
    ResourceName::new("acme").unwrap()
}

fn acquire() -> Command {
    Command::from(Acquire::new(resource_name()))
}

fn huge_bucket() -> LimitKind {
    LimitKind::TokenBucket(TokenBucket::new(MAX_AMOUNT, 1, SECOND))
}

/// A settleable permit is stored so that its release can still correct its cost. A resource stores at most
/// 100,000.
#[test]
#[ignore = "slow: run `just test-long`"]
fn a_resource_forgets_its_oldest_permit_when_more_than_100_000_await_release() {
    let mut fixture = Fixture::new(huge_bucket(), Nanos::from_secs(60));
    fixture.acquire_permits(100_001);
    assert_eq!(fixture.limiter.view().totals().permits_live, 100_000);
    assert_eq!(fixture.release(PermitId(1)), Err(CommandError::PermitEnded));
    assert_eq!(fixture.release(PermitId(2)), Ok(CommandOutcome::Released(Nanos::ZERO, Retries::Allowed)));
}

#[test]
fn an_expired_permit_cannot_be_released_even_if_it_is_still_stored() {
    let mut fixture = Fixture::new(huge_bucket(), SECOND);
    fixture.acquire_permits(2_000);
    fixture.stamp = fixture.stamp.after(SECOND);
    fixture.apply(&[]);

    let max_counters = 1;
    let max_held_slots = 1;
    let usage = fixture
        .limiter
        .at(fixture.stamp)
        .usage(&resource_name(), None, max_counters, max_held_slots)
        .unwrap();
    assert_eq!(usage.settleable_permits, 0);
    assert!((1..=2_000).all(|permit| fixture.release(PermitId(permit)) == Err(CommandError::PermitEnded)));
    assert_eq!(fixture.limiter.view().totals().permits_live, 0);
}

/// One log entry expires at most 4,096 leases, so some of the 5,000 are still due after the first entry. Even
/// so, they can no longer be released.
#[test]
fn a_mass_expiry_of_leases_is_spread_over_several_log_entries() {
    let slots = Concurrency::new(5_000, SECOND);
    let mut fixture = Fixture::new(LimitKind::Concurrency(slots), Nanos::ZERO);
    fixture.acquire_permits(5_000);
    assert_eq!(fixture.limiter.next_due(), Some(ClusterTime::default() + SECOND));

    // All leases expire, but one empty log entry cannot remove them all.
    fixture.stamp = fixture.stamp.after(SECOND);
    fixture.apply(&[]);
    assert_eq!(fixture.limiter.next_due(), Some(ClusterTime::default() + SECOND));
    assert_eq!(fixture.release(PermitId(5_000)), Err(CommandError::PermitEnded));

    // Later entries remove the rest, so every slot can be taken again.
    fixture.acquire_permits(5_000);
    assert_eq!(fixture.limiter.view().totals().leases_expired, 5_000);
    assert_eq!(fixture.limiter.next_due(), Some(ClusterTime::default() + SECOND + SECOND));
}

#[test]
fn a_snapshot_with_missing_or_extra_bytes_is_refused() {
    let mut fixture = Fixture::new(huge_bucket(), SECOND);
    fixture.acquire_permits(3);
    let bytes = fixture.limiter.encode();
    assert_eq!(Limiter::decode(&bytes), Ok(fixture.limiter));
    assert!((0..bytes.len()).all(|length| Limiter::decode(&bytes[..length]).is_err()));
    assert!(Limiter::decode(&[bytes, vec![0]].concat()).is_err());
}
