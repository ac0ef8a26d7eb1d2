//! Tests how a restore covers the permits that the old cluster may have granted after the backup. It pauses
//! each resource until that usage has expired, or debits the largest amount that could have been used.

use super::*;

#[test]
fn a_restore_pauses_each_resource_until_usage_since_the_backup_has_expired() {
    let (mut old, _) = exhausted_cluster();
    let period = Nanos::from_secs(DAY);
    let max_clock_skew = Nanos::from_secs(2);
    let window = |anchor, max_clock_skew| {
        LimitKind::FixedWindow(FixedWindow { max_clock_skew, ..FixedWindow::new(9, period, anchor) })
    };
    old.define("calendar", window(Anchor::Epoch, max_clock_skew));
    old.define("first", window(Anchor::FirstRequest, Nanos::ZERO));
    old.define("sliding", LimitKind::SlidingWindow(SlidingWindow::new(9, period, 10)));
    for (resource, seconds) in [("shorter", Some(200)), ("longer", Some(5_000)), ("endless", None)] {
        old.define(resource, one_call_per_1000s());
        old.pause(resource, seconds);
    }
    let mut new = Cluster::created_at_second(90);
    assert_eq!(
        new.at_second(100).restore(&old.back_up(), WITH_PAUSE).use_unknown_until,
        wall_time(100 + DAY.cast_signed())
    );

    let expected = [
        ("bucket", Denied::ForSeconds(1_000)),
        // The longest lease (600 s), plus the grace period (5 s) and the quarantine (20 s).
        ("slots", Denied::ForSeconds(625)),
        // The rest of the day, plus the clock skew.
        ("calendar", Denied::ForSeconds(DAY - 100 + 2)),
        ("first", Denied::ForSeconds(DAY)),
        ("sliding", Denied::ForSeconds(DAY)),
        // If an operator has paused the resource too, the pause that ends later applies.
        ("shorter", Denied::ForSeconds(1_000)),
        ("longer", Denied::ForSeconds(4_900)),
        ("endless", Denied::Indefinitely),
    ];
    for (resource, denial) in expected {
        assert_eq!(new.at_second(100).acquire(resource), Err(denial), "{resource}");
    }

    // The denial mentions an operator's pause only if there is one.
    for (resource, was_paused) in [("shorter", true), ("bucket", false)] {
        let denial = format!("{:?}", new.at_second(100).apply(Acquire::new(resource_name(resource))));
        assert_eq!(denial.contains("also paused by an operator"), was_paused, "{denial}");
    }
    assert!(new.at_second(1_100).acquire("bucket").is_ok());
}

fn daily_window(amount: u64, anchor: Anchor) -> Limit {
    let window = FixedWindow::new(amount, Nanos::from_secs(DAY), anchor);
    Limit::new(LimitName::new("daily").unwrap(), LimitKind::FixedWindow(window))
}

/// A resource that is backed up at second 0, and restored later.
struct RestoreCase {
    limits: Vec<Limit>,
    keys: &'static [&'static str],
    restore_at: i64,
    /// The backup states that it includes every call before this time.
    complete_until: Option<i64>,
}

/// How a restore has covered the unknown usage.
#[derive(Debug, PartialEq)]
struct RestoreEffect {
    paused_secs: u64,
    /// The amount debited from each used counter of the last limit.
    debited: Vec<u64>,
}

impl RestoreCase {
    /// By default, the restore happens 65 s after the backup.
    fn new(limits: Vec<Limit>) -> RestoreCase {
        RestoreCase { limits, keys: &[], restore_at: 65, complete_until: None }
    }
}

fn restore(case: RestoreCase) -> RestoreEffect {
    let RestoreCase { limits, keys, restore_at: at, complete_until } = case;
    let mut old = Cluster::created_at_second(-30 * DAY.cast_signed());
    let keys = keys.iter().map(|key| Label::new(key).unwrap()).collect();
    old.at_second(0).apply(Resource { keys, ..Resource::new(resource_name("crm"), limits) }).unwrap();
    let file =
        old.limiter.back_up(Source { complete_until: complete_until.map(wall_time), ..Source::default() });
    let mut new = Cluster::created_at_second(at);
    new.at_second(at).restore(&file, WITH_PAUSE);
    let max_counters = 10;
    let usage = new.usage("crm", max_counters);
    let used =
        usage.limits.last().unwrap().counters.iter().map(|counter| counter.used).filter(|used| *used > 0);
    let pause = usage.stored.pause.expect("the resource is paused");
    let paused_for = pause.left.expect("the pause has an end");
    RestoreEffect { paused_secs: paused_for.0 / NANOS_PER_SECOND, debited: used.collect() }
}

#[test]
fn restoring_charges_a_daily_limit_for_the_maximum_possible_usage_since_the_backup() {
    let short = || sliding_window("short", 100, 10);
    let daily = || sliding_window("daily", 250_000, DAY);
    let per_key = |limit| Limit { scope: Scope::Key, max_scope_values: 10, ..limit };
    let searches_only = |limit| Limit { operations: vec![Label::new("search").unwrap()], ..limit };
    let counting_tokens = |limit| Limit { dimension: Some(Dimension::new("tokens").unwrap()), ..limit };
    let day = DAY.cast_signed();

    // In the 65 s since the backup, the short limit allowed at most 7 windows of 100 calls. So the restore
    // debits 700 from the daily limit, and pauses only for the short limit's 10 s.
    let case = RestoreCase::new(vec![short(), daily()]);
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![700] });

    // Only the 65 s after `complete_until` are unknown.
    let case = RestoreCase {
        restore_at: 3_665,
        complete_until: Some(3_600),
        ..RestoreCase::new(vec![short(), daily()])
    };
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![700] });
    let case = RestoreCase::new(vec![short(), searches_only(daily())]);
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![700] });

    // A short limit for each key allowed 700 calls with each of the two keys.
    let case = RestoreCase { keys: &["a", "b"], ..RestoreCase::new(vec![per_key(short()), daily()]) };
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![1_400] });
    let case =
        RestoreCase { keys: &["a", "b"], ..RestoreCase::new(vec![per_key(short()), per_key(daily())]) };
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![700, 700] });
    let case = RestoreCase::new(vec![short(), daily_window(9_000, Anchor::FirstRequest)]);
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![700] });

    // Only today's use counts in a calendar day.
    let case = RestoreCase {
        restore_at: 3 * day + 65,
        ..RestoreCase::new(vec![short(), daily_window(9_000, Anchor::Epoch)])
    };
    assert_eq!(restore(case), RestoreEffect { paused_secs: 10, debited: vec![700] });

    // In these cases the short limit gives no useful bound, so the resource is paused for the whole day.
    for (at, limits) in [
        // 8 hours at 10 calls a second could have used up the daily limit.
        (day / 3, vec![short(), daily()]),
        // The short limit does not restrain all calls.
        (65, vec![searches_only(short()), daily()]),
        (65, vec![Limit { shadow: true, ..short() }, daily()]),
        // A call can use any number of tokens.
        (65, vec![counting_tokens(short()), daily()]),
        (65, vec![counting_tokens(short()), counting_tokens(daily())]),
        // It is unknown which subjects made the calls.
        (65, vec![short(), Limit { scope: Scope::Subject, ..per_key(daily()) }]),
        // The calls could belong to different windows of the vendor.
        (day / 2, vec![sliding_window("short", 1, 10), daily_window(9_000, Anchor::FirstRequest)]),
    ] {
        let case = RestoreCase { restore_at: at, ..RestoreCase::new(limits.clone()) };
        assert_eq!(restore(case), RestoreEffect { paused_secs: DAY, debited: vec![] }, "{limits:?}");
    }
}

proptest::proptest! {
    /// Both clusters grant as many permits as they can: the old cluster until the restore, and the new
    /// cluster afterwards.
    #[test]
    #[ignore = "slow: run `just test-long`"]
    fn grants_before_and_after_a_restore_together_stay_within_the_daily_limit(
        kind in 0..4_usize,
        amount in 1..4_u64,
        seconds in 1..6_u64,
        restored_at_s in 1..90_i64,
    ) {
        let period = Nanos::from_secs(seconds);
        let window = |anchor| LimitKind::FixedWindow(FixedWindow::new(amount, period, anchor));
        let kinds = [
            sliding_window("short", amount, seconds).kind,
            LimitKind::TokenBucket(TokenBucket::new(2 * amount, amount, period)),
            window(Anchor::Epoch),
            window(Anchor::FirstRequest),
        ];
        let short = Limit { kind: kinds[kind].clone(), ..sliding_window("short", 1, 1) };
        let limits = vec![short, sliding_window("daily", 100, DAY)];
        let mut old = Cluster::created_at_second(-1_000);
        let mut new = Cluster::created_at_second(restored_at_s);
        old.at_second(0).apply(Resource::new(resource_name("crm"), limits)).unwrap();
        let file = old.back_up();
        let acquire_until_denied = |cluster: &mut Cluster, at| {
            std::iter::from_fn(|| cluster.at_second(at).acquire("crm").ok()).count()
        };

        // A sliding window has room again between whole seconds, so the old cluster is asked ten times a
        // second.
        let mut granted_by_old = 0;
        for tenths in 0..=restored_at_s * 10 {
            let fraction = Nanos(tenths.unsigned_abs() % 10 * NANOS_PER_SECOND / 10);
            old.at_second(tenths / 10);
            while let Ok(CommandOutcome::Granted(_)) = old.apply_after(fraction, Acquire::new(resource_name("crm"))) {
                granted_by_old += 1;
            }
        }

        new.at_second(restored_at_s).restore(&file, WITH_PAUSE);
        let granted_by_new: usize =
            (restored_at_s..restored_at_s + 700).map(|at| acquire_until_denied(&mut new, at)).sum();
        proptest::prop_assert!(granted_by_old + granted_by_new <= 100, "{granted_by_old} + {granted_by_new}");
        // The restore must not be too cautious either: it may leave nothing only if little was left.
        proptest::prop_assert!(granted_by_new > 0 || granted_by_old > 80, "no quota left after {granted_by_old} grants");
    }
}

#[test]
fn the_pause_after_a_restore_also_applies_to_template_instances_created_later() {
    let mut old = Cluster::created_at_second(0);
    old.define("crm/*", one_call_per_1000s());
    old.at_second(0).acquire("crm/known").unwrap();
    let mut new = Cluster::created_at_second(100);
    new.at_second(100).restore(&old.back_up(), WITH_PAUSE);
    assert_eq!(new.at_second(100).acquire("crm/known"), Err(Denied::ForSeconds(1_000)));
    assert_eq!(new.at_second(600).acquire("crm/later"), Err(Denied::ForSeconds(500)));

    // Resuming the template ends the pause of all instances, and refills nothing.
    let resume = ResumeResource { resource: resource_name("crm/*"), key: Label::default(), all_keys: true };
    new.at_second(700).apply(Command::ResumeResource(resume)).unwrap();
    assert!(new.at_second(700).acquire("crm/later").is_ok());
    assert_eq!(new.at_second(700).acquire("crm/known"), Err(Denied::ForSeconds(300)));
}
