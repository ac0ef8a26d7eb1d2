//! Checks request coalescing against a model that has no limits.
//!
//! The test applies random steps to a real limiter, and compares each response with the expected state of the
//! key.

use std::collections::BTreeMap;

use proptest::{collection::vec, option, prelude::*, sample::select};

use crate::{
    Limiter,
    model::*,
    tests::{START, apply_to_copy, generate::default_acquire},
};

/// How long a slot stays taken after its lease has expired.
const GRACE: Nanos = Nanos::from_secs(2);

#[derive(Clone, Debug)]
enum Step {
    /// Requests a permit with a coalesce key. With `needs_slot`, the concurrency limit applies too.
    Acquire {
        key: &'static str,
        needs_slot: bool,
        lease: Option<Nanos>,
    },
    Renew {
        permit: u64,
    },
    Release {
        permit: u64,
        outcome: CallOutcome,
        /// A one-byte result to share, and how long to cache it.
        result: Option<(u8, Nanos)>,
    },
    Invalidate(CoalesceKeys),
    Wait(Nanos),
    /// Encodes the limiter as a snapshot, and continues with the decoded copy.
    RestoreSnapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let seconds = |secs: &[u64]| select(secs.iter().copied().map(Nanos::from_secs).collect::<Vec<_>>());
    let key = || select(vec!["a/1", "a/2", "b"]);
    let result = option::weighted(0.7, (any::<u8>(), seconds(&[5, 20, 600])));
    let outcome = select(vec![CallOutcome::Ok, CallOutcome::ClientError, CallOutcome::NotSent]);
    let invalidated = prop_oneof![
        key().prop_map(|key| CoalesceKeys::One(coalesce_key(key))),
        select(vec!["", "a/", "c"])
            .prop_map(|prefix| CoalesceKeys::WithPrefix(CoalesceKeyPrefix::new(prefix).unwrap())),
    ];
    prop_oneof![
        8 => (key(), any::<bool>(), option::of(seconds(&[1, 10])))
            .prop_map(|(key, needs_slot, lease)| Step::Acquire { key, needs_slot, lease }),
        2 => (1u64..20).prop_map(|permit| Step::Renew { permit }),
        5 => (1u64..20, outcome, result)
            .prop_map(|(permit, outcome, result)| Step::Release { permit, outcome, result }),
        1 => invalidated.prop_map(Step::Invalidate),
        4 => seconds(&[0, 1, 2, 5, 7, 65]).prop_map(Step::Wait),
        1 => Just(Step::RestoreSnapshot),
    ]
}

fn coalesce_key(key: &str) -> CoalesceKey {
    CoalesceKey::new(key).unwrap()
}

fn limit(name: &str, operation: &str, kind: LimitKind) -> Limit {
    Limit {
        operations: vec![Label::new(operation).unwrap()],
        ..Limit::new(LimitName::new(name).unwrap(), kind)
    }
}

/// A resource with a token bucket for all calls, and two slots for the operation `long`.
fn resource() -> Resource {
    let capacity = 5;
    let refill_period = Nanos::from_secs(1);
    let bucket = LimitKind::TokenBucket(TokenBucket::new(capacity, 1, refill_period));
    let slots = LimitKind::Concurrency(Concurrency {
        lease_max: Nanos::from_secs(60),
        grace: GRACE,
        ..Concurrency::new(2, Nanos::from_secs(4))
    });
    Resource::new(
        default_acquire().resource,
        vec![limit("burst", "*", bucket), limit("slots", "long", slots)],
    )
}

/// The expected state of one coalesce key.
#[derive(Clone, Debug, Default)]
struct ExpectedKeyState {
    /// The call that is in flight.
    call: Option<ExpectedCall>,
    /// The key was invalidated after the call began, so the call's result must not be cached.
    is_outdated: bool,
    result: Option<ExpectedResult>,
}

#[derive(Clone, Copy, Debug)]
struct ExpectedCall {
    permit: PermitId,
    grace: Nanos,
    /// When another request may take over the call.
    free_at: ClusterTime,
}

#[derive(Clone, Copy, Debug)]
struct ExpectedResult {
    byte: u8,
    since: ClusterTime,
    until: ClusterTime,
}

#[derive(Default)]
struct Model {
    limiter: Limiter,
    stamp: Stamp,
    expected: BTreeMap<&'static str, ExpectedKeyState>,
}

impl Model {
    fn run_step(&mut self, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Acquire { key, needs_slot, lease } => self.acquire(key, needs_slot, lease)?,
            Step::Renew { permit } => self.renew(PermitId(permit)),
            Step::Release { permit, outcome, result } => self.release(PermitId(permit), outcome, result),
            Step::Invalidate(keys) => self.invalidate(keys)?,
            Step::Wait(span) => self.stamp = self.stamp.after(span),
            Step::RestoreSnapshot => {
                let restored = Limiter::decode(&self.limiter.encode()).unwrap();
                prop_assert_eq!(&restored, &self.limiter);
                self.limiter = restored;
            }
        }
        Ok(())
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        let (limiter, mut results) = apply_to_copy(&self.limiter, self.stamp, &[command]);
        self.limiter = limiter;
        results.remove(0)
    }

    fn acquire(
        &mut self,
        key: &'static str,
        needs_slot: bool,
        lease: Option<Nanos>,
    ) -> Result<(), TestCaseError> {
        let operation = Label::new(if needs_slot { "long" } else { "short" }).unwrap();
        let coalesce_key = Some(coalesce_key(key));
        let acquire = Acquire { operation, lease, coalesce_key, ..default_acquire() };
        // Also run the leader's read-only check, which must deny exactly the requests that `apply` denies.
        let early_refusal = self.limiter.at(self.stamp).denial_or_error(&acquire.clone());
        let result = self.apply(Command::from(acquire));

        // Compare the result with the key's expected state.
        let now = self.stamp.cluster;
        let expected = self.expected.entry(key).or_default();
        let cached = expected.result.filter(|cached| now < cached.until);
        let call_in_flight = expected.call.filter(|call| now < call.free_at);
        match &result {
            Ok(CommandOutcome::Shared(shared)) => {
                let expected_bytes_and_age =
                    cached.map(|cached| (vec![cached.byte], now.since(cached.since)));
                prop_assert_eq!(expected_bytes_and_age, Some((shared.bytes.as_slice().to_vec(), shared.age)));
                prop_assert!(early_refusal.is_none());
            }
            Ok(CommandOutcome::Denied(denial)) => {
                let waits_for_call = denial.reason == DenialReason::CallUnderWay;
                prop_assert!(cached.is_none(), "denied although a result is cached");
                prop_assert_eq!(waits_for_call, call_in_flight.is_some());
                if let Some(call_in_flight) = call_in_flight {
                    prop_assert_eq!(denial.retry_after, Some(call_in_flight.free_at.since(now)));
                }
                prop_assert_eq!(early_refusal, Some(result));
            }
            Ok(CommandOutcome::Granted(grant)) => {
                prop_assert!(cached.is_none(), "granted although a result is cached");
                prop_assert!(call_in_flight.is_none(), "granted although the same call is in flight");
                prop_assert!(early_refusal.is_none(), "granted although the leader would refuse");
                let grace = if needs_slot { GRACE } else { COALESCED_GRACE };
                expected.call = grant.lease.map(|lease| ExpectedCall {
                    permit: grant.permit,
                    grace,
                    free_at: now + lease + grace,
                });
                prop_assert!(expected.call.is_some(), "a coalesced call got no lease");
                expected.is_outdated = false;
            }
            other => prop_assert!(false, "unexpected result: {other:?}"),
        }
        Ok(())
    }

    fn renew(&mut self, permit: PermitId) {
        let result = self.apply(Command::Renew(Renew { permit, lease: None }));
        if let Ok(CommandOutcome::Renewed(lease)) = result {
            let ends_at = self.stamp.cluster + lease;
            for expected in self.expected.values_mut() {
                if let Some(call) = &mut expected.call
                    && call.permit == permit
                {
                    call.free_at = ends_at + call.grace;
                }
            }
        }
    }

    fn release(&mut self, permit: PermitId, outcome: CallOutcome, result: Option<(u8, Nanos)>) {
        let result = if outcome == CallOutcome::NotSent { None } else { result };
        let reported =
            result.map(|(byte, ttl)| CallResult { bytes: ResultBytes::new(&[byte]).unwrap(), ttl });
        let release = Release { result: reported, ..Release::with_outcome(permit, outcome) };
        if self.apply(Command::Release(release)).is_err() {
            return;
        }
        let now = self.stamp.cluster;
        for expected in self.expected.values_mut() {
            if expected.call.is_some_and(|call| call.permit == permit) {
                expected.call = None;
                expected.result = match result {
                    Some((byte, ttl)) if !expected.is_outdated => {
                        Some(ExpectedResult { byte, since: now, until: now + ttl })
                    }
                    _ => None,
                };
            }
        }
    }

    fn invalidate(&mut self, keys: CoalesceKeys) -> Result<(), TestCaseError> {
        let mut dropped = 0;
        let now = self.stamp.cluster;
        for (key, expected) in &mut self.expected {
            if keys.contain(&coalesce_key(key)) {
                expected.is_outdated = true;
                if let Some(result) = expected.result.take()
                    && now < result.until
                {
                    dropped += 1;
                }
            }
        }
        let invalidation = InvalidateResults { resource: default_acquire().resource, keys, team: None };
        prop_assert_eq!(
            self.apply(Command::InvalidateResults(invalidation)),
            Ok(CommandOutcome::Invalidated(dropped))
        );
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn requests_with_the_same_coalesce_key_share_one_call_and_its_result(steps in vec(step(), 1..60)) {
        let mut model = Model { stamp: START, ..Model::default() };
        prop_assert!(model.apply(Command::from(resource())).is_ok());
        for step in steps {
            model.run_step(step)?;
        }
    }
}
