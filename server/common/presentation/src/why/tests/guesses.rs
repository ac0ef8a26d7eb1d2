//! Tests that a guessed end of a stop is called a guess, and that a known end is not.

use super::*;

const GUESS: &str = "Tollgate checks again in 5m, and the stop may last longer.";

/// A daily quota that has room in 5 minutes, and is unused in `full_in` seconds.
fn spent(full_in: i64, used_by_others: u64, is_held: bool) -> GetResourceUsageResponse {
    modified_usage(|usage| {
        usage.limits[0].counters[0] = CounterFigures {
            amount: 500,
            used: 500,
            used_by_others,
            full_in: secs(full_in),
            room_in: secs(300),
            held_for: if is_held { secs(300) } else { None },
            ..CounterFigures::default()
        };
    })
}

#[test]
fn a_wait_is_a_guess_only_if_tollgate_cannot_know_its_end() {
    for scope in [Scope::Resource, Scope::Key] {
        for (full_in, used_by_others, is_held, is_guess) in [
            (80_000, 400, true, true),
            (80_000, 400, false, true),
            (80_000, 0, true, true),
            (80_000, 0, false, false),
            // The window ends with the wait.
            (300, 400, true, false),
        ] {
            let mut usage = spent(full_in, used_by_others, is_held);
            usage.resource.as_mut().unwrap().limits[0].scope = scope.into();
            let sentence = explain(&usage).sentences.remove(0);
            assert_eq!(sentence.contains(GUESS), is_guess, "{sentence}");
            assert_eq!(sentence.matches("5m").count(), 1, "{sentence}");
        }
    }
}

#[test]
fn the_wait_at_a_busy_hourly_limit_is_no_guess() {
    for is_held in [false, true] {
        let mut usage = spent(3_600, 400, is_held);
        let window = FixedWindow { amount: 500, period: secs(3_600), ..FixedWindow::default() };
        usage.resource.as_mut().unwrap().limits[0].kind = Some(Kind::FixedWindow(window));
        assert_eq!(explain(&usage).sentences[0].contains(GUESS), is_held);
    }
}

#[test]
fn a_stopped_resource_is_not_said_to_grant_permits() {
    let mut usage = spent(80_000, 400, true);
    let resource = usage.resource.as_mut().unwrap();
    let circuit = Circuit { state: CircuitState::HalfOpen.into(), ..open_circuit() };
    let pace = Some(Pace { cause: PaceCause::AfterPause.into(), ..Pace::default() });
    resource.conditions.push(VendorCondition { key: String::new(), circuit: Some(circuit), pace });
    resource.refused_calls.push(RefusedCalls { calls: Some(CallScope::default()), pause: None, pace });
    let text = explain(&usage).sentences.join(" ");
    assert!(text.contains("Permits after the stop will be granted slowly"), "{text}");
    assert!(!text.contains("are granted") && !text.contains("go on"), "{text}");
}

#[test]
fn the_wait_for_a_buckets_next_token_is_no_guess() {
    // One of the 500 tokens returns every 160 s, or every 1,600 s.
    for (full_in, is_guess) in [(80_000, false), (800_000, true)] {
        let mut usage = spent(full_in, 3, false);
        let bucket = TokenBucket { capacity: 500, refill_period: secs(86_400), ..TokenBucket::default() };
        usage.resource.as_mut().unwrap().limits[0].kind = Some(Kind::TokenBucket(bucket));
        assert_eq!(explain(&usage).sentences[0].contains(GUESS), is_guess);
    }
}

#[test]
fn a_rate_in_full_use_is_no_stop() {
    let mut usage = spent(3_600, 0, false);
    let resource = usage.resource.as_mut().unwrap();
    let window = FixedWindow { amount: 500, period: secs(3_600), ..FixedWindow::default() };
    resource.limits[0].kind = Some(Kind::FixedWindow(window));
    let pace = Some(Pace { cause: PaceCause::AfterPause.into(), ..Pace::default() });
    resource.conditions.push(VendorCondition { pace, ..VendorCondition::default() });
    let text = explain(&usage).sentences.join(" ");
    assert!(text.contains("granted slowly") && !text.contains("the stop"), "{text}");
}
