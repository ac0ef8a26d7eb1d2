//! Tests the state and the sentences that `explain` gives for each reason why permits are denied.

mod concurrency;
mod guesses;
mod leases;

use tollgate_proto::v1::{
    BudgetFigures, BudgetUse, CallScope, Circuit, CircuitState, Concurrency, ConsumerFigures, CounterFigures,
    FixedWindow, HeldSlot, KeyState, KeyStatus, Limit, LimitFigures, Outcome, Pace, PaceCause, Pause,
    Refusals, RefusedCalls, Resource, Scope, TightenedLimit, TokenBucket, VendorCondition, limit::Kind,
};

use super::*;

fn secs(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

/// The usage of a resource with an unused daily limit of 500.
fn idle_usage() -> GetResourceUsageResponse {
    let window = FixedWindow { amount: 500, ..FixedWindow::default() };
    let mut usage = GetResourceUsageResponse {
        resource: Some(Resource { name: "hubspot/acme".into(), ..Resource::default() }),
        ..GetResourceUsageResponse::default()
    };
    add_limit(
        &mut usage,
        "daily",
        Kind::FixedWindow(window),
        CounterFigures { amount: 500, available: 500, ..Default::default() },
    );
    usage
}

fn add_limit(usage: &mut GetResourceUsageResponse, name: &str, kind: Kind, counter: CounterFigures) {
    let limit = Limit { name: name.into(), kind: Some(kind), ..Limit::default() };
    usage.resource.as_mut().unwrap().limits.push(limit);
    usage.limits.push(LimitFigures {
        limit: name.into(),
        counters: vec![counter],
        scope_values: 1,
        ..LimitFigures::default()
    });
}

/// Applies a change to `idle_usage()`.
fn modified_usage(change: impl FnOnce(&mut GetResourceUsageResponse)) -> GetResourceUsageResponse {
    let mut usage = idle_usage();
    change(&mut usage);
    usage
}

fn usage_with_modified_resource(change: impl FnOnce(&mut Resource)) -> GetResourceUsageResponse {
    modified_usage(|usage| change(usage.resource.as_mut().unwrap()))
}

#[track_caller]
fn assert_explains(usage: &GetResourceUsageResponse, state: State, sentences: &[&str]) {
    let explanation = explain(usage);
    assert_eq!(explanation.sentences, sentences);
    assert_eq!(explanation.state, state);
}

#[test]
fn the_usage_gauge_shows_the_first_limit_mentioned_in_the_status_text() {
    // Each limit is `(name, used, amount, seconds until it resets)`. The one named "shadow" is not enforced.
    let limit_in_gauge = |limits: &[(&str, u64, u64, i64)]| {
        let usage = modified_usage(|usage| {
            for &(name, used, amount, full_in) in limits {
                let available = amount.cast_signed() - used.cast_signed();
                let counter =
                    CounterFigures { amount, used, available, full_in: secs(full_in), ..Default::default() };
                add_limit(usage, name, Kind::FixedWindow(FixedWindow::default()), counter);
                usage.resource.as_mut().unwrap().limits.last_mut().unwrap().shadow = name == "shadow";
            }
        });
        let Explanation { gauge, sentences, .. } = explain(&usage);
        let limit = gauge?.limit;
        assert!(sentences[0].contains(&format!("`{limit}`")), "{limit}: {sentences:?}");
        Some(limit)
    };
    assert_eq!(limit_in_gauge(&[("shadow", 9, 10, 900)]), None);
    for (limits, expected) in [
        (&[("quota", 200, 100_000, 900), ("rare", 1, 15_000, 900), ("unused", 0, 5, 0)][..], "quota"),
        (&[("shadow", 20, 10, 900), ("quota", 1, 10, 900)], "quota"),
        // A nearly spent quota beats a limit that is full for a second.
        (&[("burst", 10, 10, 1), ("quota", 85, 100, 900)], "quota"),
        // Of two full limits, the first is shown, even if the second is fuller.
        (&[("burst", 10, 10, 1), ("other", 30, 10, 1), ("quota", 5, 100, 900)], "burst"),
        (&[("burst", 30, 10, 1), ("quota", 100, 100, 900)], "quota"),
    ] {
        assert_eq!(limit_in_gauge(limits).as_deref(), Some(expected));
    }
}

#[test]
fn an_explanation_starts_with_the_failed_calls_and_their_causes() {
    let usage = modified_usage(|usage| {
        usage.failed_calls = [("401".to_owned(), 12), ("no_status".to_owned(), 30)].into();
        usage.rejected_calls = 12;
    });
    assert_eq!(
        explain(&usage).sentences[0],
        "42 recent calls failed: 30 without an HTTP status (as for a refused connection), 12 with 401. Check the credential, its \
         permissions and the account's credit."
    );
}

#[test]
fn a_resource_with_a_dead_proxy_is_reported_as_failing_only_if_no_other_proxy_runs() {
    for (proxies, failing) in [(0, true), (1, false)] {
        let gone = tollgate_proto::v1::ProxyProblem {
            address: "a:1".into(),
            problem: "GONE".into(),
            ..Default::default()
        };
        let explanation = explain(&modified_usage(|usage| {
            usage.proxies = proxies;
            usage.proxy_problems = vec![gone];
        }));
        assert_eq!(explanation.failing, failing);
        // Only a failure comes before the sentence that permits are granted.
        let position = if failing { 0 } else { 1 };
        assert!(explanation.sentences[position].starts_with("The proxy a:1 is gone"), "{explanation:?}");
    }
}

#[test]
fn a_store_that_is_down_counts_as_failing_calls_only_if_calls_of_tenants_fail() {
    for (name, failed_calls, failing) in [("crm", 5, false), ("crm/*", 0, false), ("crm/*", 5, true)] {
        let explanation = explain(&modified_usage(|usage| {
            usage.resource.as_mut().unwrap().name = name.into();
            usage.proxy_problems = vec![tollgate_proto::v1::ProxyProblem {
                address: "a:1".into(),
                problem: "STORE_UNAVAILABLE".into(),
                failed_calls,
                ..Default::default()
            }];
        }));
        assert_eq!(explanation.failing, failing, "{explanation:?}");
        assert!(explanation.sentences.concat().contains("The proxy a:1 cannot use its store."));
    }
}

#[test]
fn the_explanation_names_the_fullest_limit_if_every_limit_has_room() {
    assert_explains(&idle_usage(), State::Granting, &["Permits are granted: all limits are unused."]);
    let used = modified_usage(|usage| {
        usage.limits[0].counters[0] =
            CounterFigures { amount: 500, used: 60, available: 440, ..Default::default() };
    });
    assert_explains(
        &used,
        State::Granting,
        &["Permits are granted: every limit has room. The fullest is `daily`: 60 of 500."],
    );
}

#[test]
fn the_explanation_of_a_paused_resource_says_how_to_resume_it() {
    let pause = Pause { left: secs(540), reason: "migration".into() };
    assert_explains(
        &usage_with_modified_resource(|resource| resource.pause = Some(pause)),
        State::Stopped,
        &[
            "Nothing is granted for another 9m, because the resource is paused (migration). `tollgate resource resume \
           hubspot/acme` ends that.",
        ],
    );
}

fn open_circuit() -> Circuit {
    Circuit {
        state: CircuitState::Open.into(),
        left: secs(30),
        failures_in_row: 5,
        failures: 5,
        calls: 5,
        open_for: secs(720),
        opened_by: Outcome::Timeout.into(),
        ..Circuit::default()
    }
}

#[test]
fn an_open_circuit_names_its_failures_in_a_row_beside_a_small_share_of_failures() {
    let circuit = Some(Circuit { failures: 6, calls: 213, ..open_circuit() });
    let condition = VendorCondition { circuit, ..VendorCondition::default() };
    assert_explains(
        &usage_with_modified_resource(|resource| resource.conditions.push(condition)),
        State::Stopped,
        &[
            "Nothing is granted for another 30s: the circuit opened 12m ago, when 6 of 213 calls failed, 5 of \
           them in a row, the last without an answer in time. Then a few calls try it.",
        ],
    );
}

#[test]
fn a_resource_is_reported_as_stopped_until_its_open_circuit_becomes_half_open() {
    let condition = |circuit| VendorCondition { circuit: Some(circuit), ..VendorCondition::default() };
    assert_explains(
        &usage_with_modified_resource(|resource| resource.conditions.push(condition(open_circuit()))),
        State::Stopped,
        &["Nothing is granted for another 30s: the circuit opened 12m ago, when 5 calls in a row \
           failed, the last without an answer in time. Then a few calls try it."],
    );

    let half_open = Circuit { state: CircuitState::HalfOpen.into(), probes_out: 1, ..open_circuit() };
    assert_explains(
        &usage_with_modified_resource(|resource| resource.conditions.push(condition(half_open))),
        State::Limited,
        &[
            "The vendor is being tried after an outage 12m ago: only a few permits are granted until enough calls succeed (1 \
           under way, 0 succeeded).",
        ],
    );
}

#[test]
fn a_resource_is_reported_as_limited_while_vendor_refusals_reduce_its_rate() {
    let pace = Pace {
        micros_per_second: 1_900_000,
        full_micros_per_second: 19_000_000,
        full_in: secs(240),
        cause: PaceCause::Refusals.into(),
        accepted_micros_per_second: 0,
        refusals: None,
    };
    let condition = VendorCondition { pace: Some(pace), ..VendorCondition::default() };
    assert_explains(
        &usage_with_modified_resource(|resource| resource.conditions.push(condition)),
        State::Limited,
        &[
            "The vendor refused calls, so permits are granted slowly: at most 1.9 a second and evenly spaced, rising while calls \
             succeed. If the vendor takes more already, `tollgate resource resume hubspot/acme` ends that.",
        ],
    );
}

#[test]
fn a_reduced_rate_is_blamed_on_other_callers_only_if_their_usage_is_known() {
    let pace = Pace {
        micros_per_second: 3_800_000,
        full_micros_per_second: 100_000_000,
        full_in: secs(240),
        cause: PaceCause::Refusals.into(),
        accepted_micros_per_second: 4_000_000,
        refusals: Some(Refusals { refused: 4, calls: 6, ago: secs(12) }),
    };
    let condition = VendorCondition { pace: Some(pace), ..VendorCondition::default() };
    let mut usage = usage_with_modified_resource(|resource| resource.conditions.push(condition));
    let sentence = explain(&usage).sentences.remove(0);
    assert!(
        sentence.starts_with("The vendor refused 4 of 6 calls 12s ago, so")
            && sentence.contains("; its limit is estimated at 4.0 a second.")
            && !sentence.contains("other"),
        "{sentence}"
    );

    usage.limits[0].counters[0].used_by_others = 120;
    let sentence = explain(&usage).sentences.remove(0);
    assert!(sentence.contains("other callers use 120 of the 500 of `daily`"), "{sentence}");
}

#[test]
fn the_status_names_the_api_key_affected_by_a_circuit_breaker_or_reduced_rate() {
    let pace = Pace {
        micros_per_second: 8_000,
        full_micros_per_second: 16_000,
        full_in: secs(150),
        ..Pace::default()
    };
    let paced = VendorCondition { key: "bot".into(), pace: Some(pace), ..VendorCondition::default() };
    let half_open = Circuit { state: CircuitState::HalfOpen.into(), probes_out: 1, ..open_circuit() };
    let probing = VendorCondition { key: "app".into(), circuit: Some(half_open), pace: None };
    assert_explains(
        &usage_with_modified_resource(|resource| {
            resource.keys = vec!["bot".into(), "app".into()];
            resource.conditions = vec![probing, paced];
        }),
        State::Limited,
        &[
            "The vendor is being tried after an outage 12m ago: only a few permits with key `app` are granted until enough \
             calls succeed (1 under way, 0 succeeded).",
            "Permits with key `bot` are granted slowly: 0.5 a minute, rising to 1.0 within 2m 30s. If the vendor takes more \
             already, `tollgate resource resume hubspot/acme` ends that.",
        ],
    );
}

#[test]
fn the_status_lists_each_throttled_operation_with_its_remaining_pause_or_reduced_rate() {
    let calls = |operation: &str, subject: &str| {
        let operation = operation.into();
        let subject = subject.into();
        Some(CallScope { operation, subject, ..CallScope::default() })
    };
    let pause = Some(Pause { left: secs(1_500), reason: "github answered 403".into() });
    let pace = Pace {
        micros_per_second: 500_000,
        full_micros_per_second: 5_000_000,
        full_in: secs(9),
        ..Pace::default()
    };
    let refused = vec![
        RefusedCalls { calls: calls("audit-log", ""), pause, pace: None },
        RefusedCalls { calls: calls("get", "jane"), pause: None, pace: Some(pace) },
    ];
    assert_explains(
        &usage_with_modified_resource(|resource| resource.refused_calls = refused),
        State::Limited,
        &[
            "Some calls wait: those with operation `audit-log` for another 25m (github answered 403) and those with operation `get` \
             and subject `jane` (the vendor had asked for a pause: 0.5 a second, rising to 5.0 within 9s). Others go on.",
        ],
    );
}

#[test]
fn an_exhausted_limit_is_reported_as_stopped_only_if_it_blocks_all_calls_for_a_long_time() {
    let used_up_for_secs = |seconds| CounterFigures {
        amount: 500,
        used: 500,
        full_in: secs(seconds),
        room_in: secs(seconds / 2),
        used_by_others: 40,
        ..CounterFigures::default()
    };
    let sentence = "Nothing is granted, because `daily` is used up: 500 of 500, 40 of them by programs outside Tollgate. The \
                    next permit comes in 1h. The use by others is the vendor's figure. A call checks it every 5 minutes, and after \
                    `tollgate resource resume`.";
    let mut usage = modified_usage(|usage| usage.limits[0].counters[0] = used_up_for_secs(7_200));
    assert_explains(&usage, State::Stopped, &[sentence]);

    // A limit on one operation does not stop the resource.
    usage.resource.as_mut().unwrap().limits[0].operations = vec!["search".into()];
    assert_explains(&usage, State::Limited, &[&sentence.replace("granted,", "granted for `search`,")]);

    // A shadow limit is not enforced.
    usage.resource.as_mut().unwrap().limits[0].shadow = true;
    assert_eq!(explain(&usage).state, State::Granting);

    // A limit that resets in a few seconds does not stop the resource.
    let soon = modified_usage(|usage| usage.limits[0].counters[0] = used_up_for_secs(7));
    assert_eq!(explain(&soon).state, State::Limited);
}

#[test]
fn the_status_of_an_empty_token_bucket_shows_the_time_until_the_next_token() {
    let bucket = TokenBucket { capacity: 100, refill_amount: 1, refill_period: secs(1) };
    let empty = CounterFigures { amount: 100, used: 100, full_in: secs(100), ..CounterFigures::default() };
    assert_explains(
        &modified_usage(|usage| add_limit(usage, "burst", Kind::TokenBucket(bucket), empty)),
        State::Limited,
        &["Calls run at full speed, and `burst` is used up: 100 of 100. It has room within 1s."],
    );
}

#[test]
fn a_used_up_rate_is_not_called_full_speed_while_a_caller_waits() {
    let bucket = TokenBucket { capacity: 100, refill_amount: 1, refill_period: secs(1) };
    let empty = CounterFigures { amount: 100, used: 100, full_in: secs(100), ..CounterFigures::default() };
    let mut usage = modified_usage(|usage| add_limit(usage, "burst", Kind::TokenBucket(bucket), empty));
    usage.waiting = 1;
    assert!(explain(&usage).sentences[0].starts_with("New calls must wait, because `burst` is used up"));

    usage.deferred_calls = 500;
    assert!(explain(&usage).sentences[0].starts_with("Calls run at full speed"));
}

#[test]
fn a_limit_that_the_vendor_reports_as_used_up_stops_the_resource() {
    assert_explains(
        &modified_usage(|usage| usage.limits[0].counters[0].held_for = secs(300)),
        State::Stopped,
        &["Nothing is granted for another 5m, because the vendor said that `daily` is used up."],
    );
}

#[test]
fn a_resource_is_reported_as_stopped_if_none_of_its_keys_is_usable() {
    let status =
        |key: &str, state: KeyState| KeyStatus { key: key.into(), state: state.into(), ..Default::default() };
    let mut usage = usage_with_modified_resource(|resource| {
        resource.keys = ["a", "b", "c"].map(str::to_owned).to_vec();
        resource.key_statuses = vec![status("a", KeyState::Disabled), status("b", KeyState::Draining)];
    });
    assert_explains(
        &usage,
        State::Limited,
        &["2 of 3 keys cannot be used: `a` is disabled and `b` is draining."],
    );

    // The circuit of the last usable key opens.
    let failing = VendorCondition { key: "c".into(), circuit: Some(open_circuit()), pace: None };
    usage.resource.as_mut().unwrap().conditions.push(failing);
    let explanation = explain(&usage);
    assert_eq!(explanation.state, State::Stopped);
    assert!(explanation.sentences[0].starts_with(
        "Nothing is granted, because no key can be used: `a` is disabled, `b` is draining and `c` fails, and is tried again in \
         30s."
    ));
}

#[test]
fn the_status_lists_the_api_keys_that_have_exhausted_a_per_key_limit() {
    let counter = |key: &str, available, seconds| CounterFigures {
        scope_value: key.into(),
        available,
        full_in: secs(seconds),
        ..CounterFigures::default()
    };
    let mut usage = usage_with_modified_resource(|resource| resource.limits[0].scope = Scope::Key.into());
    usage.limits[0].counters = vec![counter("a", 0, 7_200), counter("b", -3, 3_600), counter("c", 5, 1)];
    usage.limits[0].scope_values = 3;
    assert_explains(
        &usage,
        State::Limited,
        &["`daily` is used up for 2 of 3 keys: `a` and `b`. The first of them has room within 1h."],
    );
}

#[test]
fn the_explanation_says_why_each_budget_is_blocking_calls() {
    let share = BudgetUse { limit: "daily".into(), ceiling: 100, used: 100, ..BudgetUse::default() };
    let reserve =
        BudgetUse { limit: "daily".into(), ceiling: 500, reserve_left: 500, ..BudgetUse::default() };
    let usage = modified_usage(|usage| {
        usage.budgets = vec![
            BudgetFigures { budget: "night".into(), open: false, changes_in: secs(10_800), uses: vec![] },
            BudgetFigures { budget: "rest".into(), open: true, changes_in: None, uses: vec![share] },
            BudgetFigures { budget: "crm".into(), open: true, changes_in: None, uses: vec![reserve] },
        ];
    });
    assert_explains(
        &usage,
        State::Limited,
        &[
            "The budget `night` is closed for another 3h by its schedule: its consumers get nothing, and all others are unaffected.",
            "The budget `rest` has had its share of `daily`: 100 of 100.",
            "What is left of `daily` (500) is reserved for `crm`.",
        ],
    );
}

#[test]
fn the_explanation_says_when_the_reserves_exceed_what_is_left() {
    let share = BudgetUse { limit: "daily".into(), ceiling: 500, reserve_left: 200, ..BudgetUse::default() };
    let budget = |name: &str, open| BudgetFigures {
        budget: name.into(),
        open,
        changes_in: None,
        uses: vec![share.clone()],
    };
    for (available, is_sync_open, usable, sentence) in [
        (400, true, 200, "What is left of `daily` (400) is reserved for `app` and `sync`."),
        (300, false, 200, "What is left of `daily` (300) is reserved for `app` and `sync`."),
        (
            300,
            true,
            200,
            "The reserves of `app` and `sync` (400) exceed what is left of `daily` (300), which goes to the budget that asks first.",
        ),
        (50, false, 50, "The reserve of `app` (200) exceeds what is left of `daily` (50)."),
        (-5, true, 0, "Nothing is left of `daily`, although 400 are reserved for `app` and `sync`."),
    ] {
        let usage = modified_usage(|usage| {
            usage.limits[0].counters[0].available = available;
            usage.budgets = vec![budget("app", true), budget("sync", is_sync_open)];
        });
        assert_eq!(explain(&usage).sentences.last().unwrap(), sentence);
        assert_eq!(usable_reserve(&usage, &share), usable);
    }
}

#[test]
fn the_status_shows_the_enforced_and_configured_amounts_of_a_limit_lowered_by_the_vendor() {
    let tightened =
        TightenedLimit { limit: "daily".into(), defined: 500, amount: 250, ..TightenedLimit::default() };
    let usage = usage_with_modified_resource(|resource| resource.tightened.push(tightened));
    assert_eq!(explain(&usage).state, State::Limited);
    assert!(explain(&usage).sentences[0].contains("250 of 500 are in force"));
}

#[test]
fn the_status_lists_a_resource_pause_before_a_budget_outside_its_scheduled_hours() {
    let usage = modified_usage(|usage| {
        usage.budgets = vec![BudgetFigures { budget: "night".into(), ..BudgetFigures::default() }];
        usage.resource.as_mut().unwrap().pause = Some(Pause::default());
    });
    let explanation = explain(&usage);
    assert!(explanation.sentences[0].contains("is paused"));
    assert_eq!(explanation.sentences.len(), 2);
}

#[test]
fn late_permits_come_first_only_if_few_calls_are_made() {
    let explained = |late_permits, calls| {
        let times = tollgate_proto::v1::CallTimes {
            late_permits,
            calls,
            mean_late_permit: secs(2),
            ..Default::default()
        };
        explain(&modified_usage(|usage| usage.times = Some(times)))
    };
    let stuck = explained(40, 0);
    assert_eq!(stuck.state, State::Limited);
    assert!(
        stuck.sentences[0].starts_with("Most permits arrive too late. Recently, 40 came back unused about 2")
    );
    let working = explained(40, 300);
    assert_eq!(working.state, State::Granting);
    assert!(working.sentences[1].starts_with("Some permits arrive too late."));
    assert_eq!(explained(1, 0).sentences.len(), 1);
}

fn usage_with_short_limit(text: &str) -> GetResourceUsageResponse {
    let limit: tollgate_definitions::short_limit::ShortLimit = text.parse().unwrap();
    usage_with_modified_resource(|resource| resource.limits.push(limit.into()))
}

#[test]
fn spaced_calls_lead_to_the_advice_of_an_even_rate() {
    for (accepted_micros_per_second, has_advice) in [(500_000, true), (485_000, false)] {
        let mut usage = usage_with_short_limit("30/min");
        let pace = Pace {
            micros_per_second: 485_000,
            full_micros_per_second: 500_000,
            accepted_micros_per_second,
            ..Pace::default()
        };
        usage
            .resource
            .as_mut()
            .unwrap()
            .conditions
            .push(VendorCondition { pace: Some(pace), ..Default::default() });
        assert_eq!(explain(&usage).sentences.concat().contains("`30/minute evenly`"), has_advice);
    }
}

#[test]
fn an_advertised_limit_is_shown_only_if_it_differs() {
    for (defined, period, is_shown) in [
        ("30/min", secs(60), false),
        ("30/min evenly", secs(60), false),
        ("30/min", None, false),
        ("60/min", None, true),
        ("30/s", secs(60), true),
        ("20/min", secs(60), true),
    ] {
        let mut usage = usage_with_short_limit(defined);
        usage.advertised_limit = Some(tollgate_proto::v1::AdvertisedLimit { amount: 30, period });
        assert_eq!(explain(&usage).sentences.concat().contains("headers state"), is_shown, "{defined}");
    }
}
