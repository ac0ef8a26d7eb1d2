//! Tests that the remaining quota that a vendor reports never refunds Tollgate's own use of a limit.
//!
//! The limiter infers from these reports how much other programs have used, and debits or refunds that
//! amount. A reference limiter gets the same grants but no reports, so it counts only our own use. The
//! limiter must never count less than the reference.

use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

use crate::{
    Limiter,
    limits::vendor::use_by_others::PROBE_INTERVAL,
    model::{LogVersion, *},
    tests::{START, apply_to_copy},
};

const AMOUNT: u64 = 40;
const PERIOD: Nanos = Nanos::from_secs(3_600);
const STEP_WAIT_MAX_MS: u64 = 600_000;

/// The first log version that refunds use by others.
const REFUNDING_VERSION: u32 = LogVersion::EXTERNAL_USAGE_CAN_DECREASE.0;

#[derive(Clone, Debug)]
enum Step {
    Wait(Nanos),
    /// Requests a permit with this cost.
    Acquire(u64),
    /// Releases one of the running calls, with a remaining quota that may be wrong.
    Release {
        call: prop::sample::Index,
        outcome: CallOutcome,
        remaining: u64,
    },
    Resume,
    SetLimitAmount(u64),
    /// Raises the log version to `REFUNDING_VERSION`.
    UpgradeLogVersion,
}

fn step() -> impl Strategy<Value = Step> {
    let outcome = prop::sample::select(vec![CallOutcome::Ok, CallOutcome::Ok, CallOutcome::NotSent]);
    let remaining = prop_oneof![Just(0), 0..AMOUNT, Just(10 * AMOUNT)];
    prop_oneof![
        3 => (0..STEP_WAIT_MAX_MS).prop_map(|ms| Step::Wait(Nanos::from_millis(ms))),
        8 => (1u64..8).prop_map(Step::Acquire),
        7 => (any::<prop::sample::Index>(), outcome, remaining)
            .prop_map(|(call, outcome, remaining)| Step::Release { call, outcome, remaining }),
        1 => Just(Step::Resume),
        1 => (AMOUNT..2 * AMOUNT).prop_map(Step::SetLimitAmount),
        1 => Just(Step::UpgradeLogVersion),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Sliding,
    Calendar,
    FirstRequest,
    Bucket,
}

fn resource(kind: Kind, amount: u64) -> Resource {
    let fixed = |anchor| FixedWindow::new(amount, PERIOD, anchor);
    let kind = match kind {
        Kind::Sliding => LimitKind::SlidingWindow(SlidingWindow::new(amount, PERIOD, 20)),
        Kind::Calendar => LimitKind::FixedWindow(fixed(Anchor::Epoch)),
        Kind::FirstRequest => LimitKind::FixedWindow(fixed(Anchor::FirstRequest)),
        Kind::Bucket => LimitKind::TokenBucket(TokenBucket::new(AMOUNT, amount, PERIOD)),
    };
    let limits = vec![Limit::new(limit_name(), kind)];
    Resource { settle_within: Nanos::from_secs(600), ..Resource::new(resource_name(), limits) }
}

fn resource_name() -> ResourceName {
    ResourceName::new("acme").unwrap()
}

fn limit_name() -> LimitName {
    LimitName::new("quota").unwrap()
}

fn apply(limiter: &mut Limiter, stamp: Stamp, command: &Command) -> CommandResult {
    let mut results = limiter.apply(stamp, std::slice::from_ref(command)).results;
    results.remove(0)
}

/// The amount in use in the resource's only counter.
fn used(limiter: &Limiter, stamp: Stamp) -> u64 {
    limiter.at(stamp).usage(&resource_name(), None, 1, 0).unwrap().limits[0].counters[0].used
}

fn would_grant(limiter: &Limiter, stamp: Stamp, command: &Command) -> bool {
    let (_, results) = apply_to_copy(limiter, stamp, std::slice::from_ref(command));
    matches!(results[0], Ok(CommandOutcome::Granted(_)))
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(6),
        ..ProptestConfig::default()
    })]

    #[test]
    fn vendor_quota_reports_never_lower_usage_below_the_amount_that_tollgate_granted(
        kind in prop::sample::select(vec![Kind::Sliding, Kind::Calendar, Kind::FirstRequest, Kind::Bucket]),
        log_version in (REFUNDING_VERSION - 1)..=REFUNDING_VERSION,
        steps in vec(step(), 1..120),
    ) {
        let mut stamp = START;
        let mut limiter = Limiter::new(LogVersion(log_version));
        apply(&mut limiter, stamp, &Command::from(resource(kind, AMOUNT))).unwrap();
        let mut reference = limiter.clone();
        let mut in_flight = Vec::new();

        for step in steps {
            match step {
                Step::Wait(span) => stamp = stamp.after(span),
                Step::Acquire(cost) => {
                    let command = Command::from(Acquire { cost, ..Acquire::new(resource_name()) });
                    match apply(&mut limiter, stamp, &command).unwrap() {
                        CommandOutcome::Granted(grant) => {
                            let answer = apply(&mut reference, stamp, &command);
                            prop_assert!(matches!(answer, Ok(CommandOutcome::Granted(_))), "the reference denied: {answer:?}");
                            in_flight.push(grant.permit);
                        }
                        CommandOutcome::Denied(denial) => {
                            // The wait must be exact to the nanosecond.
                            let wait = denial.retry_after.unwrap();
                            prop_assert!(would_grant(&limiter, stamp.after(wait), &command));
                            prop_assert!(!would_grant(&limiter, stamp.after(Nanos(wait.0 - 1)), &command));
                            // If only use by others blocks the request, it must soon be granted as a probe,
                            // which fetches the quota. Skip runs that began with the older version, whose use
                            // by others may be only partly known.
                            if log_version == REFUNDING_VERSION && kind != Kind::Bucket && would_grant(&reference, stamp, &command) {
                                let margin = Nanos::from_secs(5);
                                prop_assert!(wait <= PROBE_INTERVAL + margin, "no probe in time: {denial:?}");
                            }
                        }
                        other => prop_assert!(false, "unexpected result: {other:?}"),
                    }
                }
                Step::Release { .. } if in_flight.is_empty() => {}
                Step::Release { call, outcome, remaining } => {
                    let release = Release::with_outcome(in_flight.remove(call.index(in_flight.len())), outcome);
                    let limits = vec![ReportedLimit { limit: limit_name(), amount: None, remaining: Some(remaining), resets_in: None }];
                    let answer = Some(Box::new(VendorAnswer { limits, ..VendorAnswer::default() }));
                    // Both releases fail if the permit has ended.
                    let _ = apply(&mut reference, stamp, &Command::Release(release.clone()));
                    let _ = apply(&mut limiter, stamp, &Command::Release(Release { answer, ..release }));
                }
                Step::Resume => {
                    let resume = ResumeResource { resource: resource_name(), key: Label::default(), all_keys: true };
                    apply(&mut limiter, stamp, &Command::ResumeResource(resume)).unwrap();
                }
                Step::SetLimitAmount(amount) => {
                    let generation = limiter.at(stamp).resource(&resource_name()).unwrap().generation;
                    let update = UpdateResource { resource: resource(kind, amount), generation, changes: String::new() };
                    let command = Command::from(update);
                    apply(&mut limiter, stamp, &command).unwrap();
                    apply(&mut reference, stamp, &command).unwrap();
                }
                Step::UpgradeLogVersion => limiter.raise_log_version(LogVersion::EXTERNAL_USAGE_CAN_DECREASE),
            }

            // Stop before a window that opens with its first request can end. Use by others can keep that
            // window open, so the reference's later windows would differ.
            let elapsed = stamp.cluster.since(START.cluster);
            if kind == Kind::FirstRequest && elapsed + Nanos::from_millis(STEP_WAIT_MAX_MS) >= PERIOD {
                break;
            }
            let total_use = used(&limiter, stamp);
            let own_use = used(&reference, stamp);
            prop_assert!(total_use >= own_use, "the limiter counts {total_use}, but our own use is {own_use}");
        }
        prop_assert_eq!(Limiter::decode(&limiter.encode()).unwrap(), limiter);
    }
}
