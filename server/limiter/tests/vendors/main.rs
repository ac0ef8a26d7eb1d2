//! How much work a fleet gets done at vendors that are stricter than they document, refuse at random, or fail. Time is simulated, so
//! the shares are exact and minutes pass in a moment.

#![expect(clippy::disallowed_types, reason = "only the assertions compute shares; the limiter gets integers")]

mod fleet;
mod vendor;

use tollgate_limiter::LogVersion;

use crate::{
    fleet::Fleet,
    vendor::{
        Algorithm::{self, Bucket, Even, Fixed, Sliding},
        Answer, Limit, Vendor,
    },
};

const MINUTE: u64 = 60_000;

fn limit(algorithm: Algorithm, amount: u64, seconds: u64) -> Limit {
    Limit { algorithm, amount, period: seconds * 1_000 }
}

/// The calls that the vendor's limit allows in this time.
fn capacity(limit: Limit, millis: u64) -> f64 {
    (limit.amount * millis / limit.period) as f64
}

#[test]
fn an_outage_of_two_minutes_sees_at_most_16_calls() {
    for documented in [limit(Bucket, 10, 1), limit(Sliding, 5, 1)] {
        let vendor = Vendor { down: MINUTE..3 * MINUTE, ..Vendor::enforcing(documented) };
        let calls = Fleet { vendor, lasts: 4 * MINUTE, ..Fleet::of(documented) }.run().count(Answer::Down);
        assert!((5.0..=16.0).contains(&calls), "{documented:?}: {calls}");
    }
}

#[test]
fn work_resumes_soon_after_an_outage_of_any_length() {
    let documented = limit(Bucket, 10, 1);
    for seconds in [2, 10, 35, 100] {
        let vendor = Vendor { down: 10_000..10_000 + seconds * 1_000, ..Vendor::enforcing(documented) };
        let served = Fleet { vendor, lasts: 3 * MINUTE, ..Fleet::of(documented) }.run().count(Answer::Served);
        let lost_seconds = (capacity(documented, 3 * MINUTE - seconds * 1_000) - served) / 10.0;
        assert!(
            lost_seconds <= (3 + 3 * seconds / 2).min(25) as f64,
            "{seconds} s cost {lost_seconds} s more"
        );
    }
}

#[test]
fn a_vendor_that_enforces_70_percent_refuses_few_calls_and_serves_as_many_as_under_the_third_rules() {
    for (documented, enforced) in [
        (limit(Sliding, 190, 10), limit(Sliding, 133, 10)),
        (limit(Sliding, 100, 5), limit(Sliding, 70, 5)),
        (limit(Fixed, 20, 1), limit(Fixed, 14, 1)),
        (limit(Bucket, 20, 1), limit(Bucket, 14, 1)),
    ] {
        // With many workers, the calls that are in flight at the first refusal would be refused under any rules.
        let fleet = Fleet {
            vendor: Vendor::enforcing(enforced),
            workers: 5,
            lasts: 10 * MINUTE,
            ..Fleet::of(documented)
        };
        let (now, before) = (fleet.run(), Fleet { rules: LogVersion(3), ..fleet }.run());
        let (served, refused) = (now.count(Answer::Served), now.count(Answer::OverLimit));
        assert!(refused > 0.0 && refused <= 0.01 * (served + refused), "{enforced:?}: {refused} of {served}");
        assert!(
            served >= 0.95 * before.count(Answer::Served),
            "{enforced:?}: {served}, {}",
            before.count(Answer::Served)
        );
    }
}

/// A bucket accepts a burst above its rate, so finding its rate takes more refusals. Once it is found, the vendor sees few.
#[test]
fn a_bucket_that_accepts_bursts_does_not_mislead_the_pace_again_and_again() {
    for (documented, enforced) in
        [(limit(Bucket, 10, 1), limit(Bucket, 7, 1)), (limit(Bucket, 100, 5), limit(Bucket, 70, 5))]
    {
        let vendor = Vendor::enforcing(enforced);
        let ledger = Fleet { vendor, workers: 5, lasts: 10 * MINUTE, ..Fleet::of(documented) }.run();
        let [served, refused] =
            [Answer::Served, Answer::OverLimit].map(|it| ledger.count_since(2 * MINUTE, it));
        let is_good = served >= 0.93 * capacity(enforced, 8 * MINUTE) && refused <= 0.01 * served;
        assert!(is_good, "{enforced:?}: {refused} of {served}");
    }
}

#[test]
fn the_pace_finds_the_limit_whatever_its_form() {
    for (documented, enforced) in [
        (limit(Sliding, 100, 5), limit(Sliding, 40, 5)),
        (limit(Sliding, 100, 5), limit(Sliding, 90, 5)),
        (limit(Sliding, 5, 1), limit(Sliding, 3, 1)),
        (limit(Fixed, 10, 1), limit(Fixed, 7, 1)),
        (limit(Sliding, 600, 60), limit(Sliding, 420, 60)),
        (limit(Sliding, 600, 60), limit(Sliding, 7, 1)),
        (limit(Bucket, 20, 1), limit(Sliding, 140, 10)),
        (limit(Sliding, 190, 10), limit(Bucket, 13, 1)),
    ] {
        for endpoints in [0, 1, 4] {
            let fleet = Fleet {
                vendor: Vendor::enforcing(enforced),
                endpoints,
                lasts: 5 * MINUTE,
                ..Fleet::of(documented)
            };
            let ledger = fleet.run();
            let (served, refused) = (ledger.count(Answer::Served), ledger.count(Answer::OverLimit));
            let is_good = served >= 0.8 * capacity(enforced, fleet.lasts) && refused <= 0.04 * served;
            assert!(is_good, "{served} served, {refused} refused: {fleet:?}");
        }
    }
}

#[test]
fn the_full_rate_returns_when_the_vendor_allows_it_again() {
    let documented = limit(Bucket, 20, 1);
    let stricter = Vendor { enforces: 0..20_000, ..Vendor::enforcing(limit(Sliding, 10, 1)) };
    let refusing = Vendor { refuses_all: 10_000..20_000, ..Vendor::enforcing(documented) };
    for vendor in [stricter, refusing] {
        let served = Fleet { vendor, lasts: 3 * MINUTE, ..Fleet::of(documented) }
            .run()
            .count_since(2 * MINUTE, Answer::Served);
        assert!(served >= 0.99 * capacity(documented, MINUTE), "{served}");
    }
}

#[test]
fn an_occasional_refusal_costs_no_more_than_the_wait_that_it_names() {
    for documented in [limit(Bucket, 10, 1), limit(Sliding, 190, 10), limit(Sliding, 5, 1)] {
        let undisturbed = Fleet::of(documented).run().count(Answer::Served);
        for (seed, retry_after) in (1..=3).flat_map(|seed| [(seed, None), (seed, Some(1_000))]) {
            let vendor = Vendor { spurious: 10, retry_after, ..Vendor::enforcing(documented) };
            let ledger = Fleet { vendor, seed, ..Fleet::of(documented) }.run();
            let (lost, refused) =
                (undisturbed - ledger.count(Answer::Served), ledger.count(Answer::Spurious));
            let cost = 1.0 + capacity(documented, retry_after.unwrap_or(0));
            assert!(
                refused > 0.0 && lost <= refused * cost + 0.01 * undisturbed,
                "{documented:?}: {lost} for {refused}"
            );
        }
    }
}

#[test]
fn refusals_that_do_not_depend_on_the_rate_do_not_keep_it_down() {
    let documented = limit(Bucket, 50, 1);
    let vendor = Vendor { spurious: 50, ..Vendor::enforcing(documented) };
    let served = Fleet { vendor, lasts: 5 * MINUTE, ..Fleet::of(documented) }.run().count(Answer::Served);
    assert!(served >= 0.8 * capacity(documented, 5 * MINUTE), "{served}");
}

/// The share of `limit` that was served from `since` on, and the share of the calls that it refused.
fn shares(fleet: &Fleet, limit: Limit, since: u64) -> (f64, f64) {
    let ledger = fleet.run();
    let [served, refused] = [Answer::Served, Answer::OverLimit].map(|it| ledger.count_since(since, it));
    (served / capacity(limit, fleet.lasts - since), refused / (served + refused))
}

#[test]
fn a_limit_that_is_far_too_high_or_allows_no_burst_is_found_within_30_seconds() {
    for (documented, enforced) in [
        (limit(Sliding, 100, 1), limit(Bucket, 4, 1)),
        (limit(Sliding, 100, 1), limit(Sliding, 4, 1)),
        (limit(Sliding, 100, 1), limit(Even, 4, 1)),
        (limit(Sliding, 1_000, 10), limit(Fixed, 40, 10)),
        (limit(Sliding, 4, 1), limit(Even, 4, 1)),
        (limit(Sliding, 10, 1), limit(Even, 10, 1)),
        (limit(Sliding, 120, 60), limit(Even, 2, 1)),
        (limit(Bucket, 20, 1), limit(Even, 5, 1)),
    ] {
        let fleet =
            Fleet { vendor: Vendor::enforcing(enforced), jitter: 3, lasts: 90_000, ..Fleet::of(documented) };
        let (served, refused) = shares(&fleet, enforced, 30_000);
        assert!(served >= 0.85 && refused <= 0.05, "{served} served, {refused} refused: {fleet:?}");
    }
}

#[test]
fn a_vendor_without_bursts_gets_no_level_above_the_stated_rate() {
    for (amount, workers) in [(2, 10), (3, 10), (4, 2), (5, 2), (4, 20), (5, 20)] {
        let enforced = limit(Even, amount, 1);
        let is_missed = |seed: &u64| {
            let (vendor, seed, jitter) = (Vendor::enforcing(enforced), *seed, 2 + seed % 10);
            let fleet = Fleet {
                vendor,
                workers,
                jitter,
                seed,
                lasts: 60_000,
                ..Fleet::of(limit(Sliding, amount, 1))
            };
            let (served, refused) = shares(&fleet, enforced, 30_000);
            served < 0.85 || refused > 0.05
        };
        let missed: Vec<_> = (1..=10).filter(is_missed).collect();
        assert!(missed.len() <= 2, "{amount} a second, {workers} workers: {missed:?}");
    }
}

#[test]
fn a_level_just_above_a_limit_without_bursts_falls_back_to_the_level_that_held() {
    let enforced = limit(Even, 3, 1);
    for (jitter, seed) in [3, 12].into_iter().flat_map(|jitter| (1..=5).map(move |seed| (jitter, seed))) {
        let fleet =
            Fleet { vendor: Vendor::enforcing(enforced), jitter, seed, ..Fleet::of(limit(Sliding, 6, 1)) };
        let (served, refused) = shares(&fleet, enforced, 30_000);
        assert!(served >= 0.85 && refused <= 0.05, "{served} served, {refused} refused: {fleet:?}");
    }
}

#[test]
fn late_calls_do_not_keep_the_pace_low_at_a_vendor_without_bursts() {
    for (stated, amount, workers) in [(100, 4, 2), (100, 4, 10), (20, 6, 4), (20, 6, 10), (10, 10, 10)] {
        let enforced = limit(Even, amount, 1);
        let is_missed = |seed: &u64| {
            let (vendor, documented) = (Vendor::enforcing(enforced), limit(Sliding, stated, 1));
            let fleet = Fleet {
                vendor,
                workers,
                one_way: 2,
                jitter: 4,
                stalls: 3,
                seed: *seed,
                ..Fleet::of(documented)
            };
            let (served, refused) = shares(&fleet, enforced, 30_000);
            served < 0.85 || refused > 0.05
        };
        let missed: Vec<_> = (1..=10).filter(is_missed).collect();
        assert!(missed.len() <= 1, "{amount} of {stated} a second, {workers} workers: {missed:?}");
    }
}

#[test]
fn the_pace_finds_the_rate_of_a_bucket_that_names_a_wait() {
    for (stated, amount) in [(100, 4), (20, 6), (20, 3)] {
        let enforced = limit(Bucket, amount, 1);
        for seed in 1..=5 {
            let vendor = Vendor { retry_after: Some(1_000), ..Vendor::enforcing(enforced) };
            let fleet =
                Fleet { vendor, workers: 10, one_way: 2, seed, ..Fleet::of(limit(Sliding, stated, 1)) };
            let (served, refused) = shares(&fleet, enforced, 30_000);
            assert!(served >= 0.85 && refused <= 0.05, "{served} served, {refused} refused: {fleet:?}");
        }
    }
}

#[test]
fn the_rate_comes_back_within_seconds_after_a_lasting_lower_limit() {
    let documented = limit(Sliding, 10, 1);
    for ends in [25_000, 110_000, 120_000] {
        let vendor = Vendor { enforces: 0..ends, ..Vendor::enforcing(limit(Sliding, 5, 1)) };
        let fleet = Fleet { vendor, one_way: 2, jitter: 2, lasts: ends + 50_000, ..Fleet::of(documented) };
        let (served, _) = shares(&fleet, documented, ends + 40_000);
        assert!(served >= 0.9, "{served} after a lower limit of {ends} ms");
    }
}

/// Chance decides which refusals come in the first minute, so the test bounds the worse runs of many.
#[test]
fn random_refusals_and_other_users_cost_at_most_a_quarter_of_what_is_left() {
    for (amount, spurious, others) in
        [(10, 100, 0), (10, 200, 0), (20, 50, 0), (10, 0, 30), (20, 0, 30), (5, 0, 30)]
    {
        let documented = limit(Sliding, amount, 1);
        let left = 1.0 - (spurious + 10 * others) as f64 / 1_000.0;
        let runs = (1..=20).map(|seed| {
            let vendor = Vendor { spurious, others, ..Vendor::enforcing(documented) };
            let fleet = Fleet { vendor, workers: 10, one_way: 2, jitter: 8, seed, ..Fleet::of(documented) };
            shares(&fleet, documented, 0)
        });
        let missed: Vec<_> =
            runs.filter(|(served, refused)| *served < 0.75 * left || *refused > 0.15).collect();
        assert!(missed.len() <= 3, "{amount} a second, {spurious} random, {others} % others: {missed:?}");
    }
}

#[test]
fn a_first_burst_that_meets_a_crowd_of_other_calls_does_not_keep_the_pace_low() {
    let documented = limit(Sliding, 10, 1);
    let fleet = |seed, lasts| {
        let vendor = Vendor { others: 30, ..Vendor::enforcing(documented) };
        Fleet { vendor, workers: 10, one_way: 2, jitter: 8, seed, lasts, ..Fleet::of(documented) }
    };
    let crowded = (1..).filter(|seed| fleet(*seed, 900).run().count(Answer::Served) <= 4.0).take(40);
    let served: f64 = crowded.map(|seed| fleet(seed, 20_000).run().count(Answer::Served)).sum();
    let share = served / 40.0 / (0.7 * capacity(documented, 20_000));
    assert!(share >= 0.68, "{share}");
}

#[test]
fn a_first_burst_that_finds_the_window_full_does_not_keep_the_pace_low() {
    let documented = limit(Sliding, 10, 1);
    let vendor = Vendor { others: 30, refuses_all: 0..300, ..Vendor::enforcing(documented) };
    let fleet = |seed| Fleet {
        vendor: vendor.clone(),
        workers: 10,
        one_way: 2,
        jitter: 8,
        seed,
        lasts: 20_000,
        ..Fleet::of(documented)
    };
    let served: f64 = (1..=20).map(|seed| fleet(seed).run().count(Answer::Served)).sum();
    let share = served / 20.0 / (0.7 * capacity(documented, 20_000));
    assert!(share >= 0.75, "{share}");
}

#[test]
fn an_outage_that_refuses_all_calls_is_not_taken_for_a_long_window() {
    let (documented, enforced) = (limit(Sliding, 100, 1), limit(Sliding, 20, 1));
    let vendor = Vendor { refuses_all: 4_000..44_000, ..Vendor::enforcing(enforced) };
    let (served, _) = shares(&Fleet { vendor, lasts: 110_000, ..Fleet::of(documented) }, enforced, 90_000);
    assert!(served >= 0.85, "{served}");
}

/// When the burst has filled the window, calls pass only as those of the other users leave it.
#[test]
fn a_burst_into_a_long_window_that_others_share_does_not_keep_the_pace_low() {
    for documented in [limit(Sliding, 100, 10), limit(Sliding, 600, 60)] {
        for (others, seed) in [15, 30].into_iter().flat_map(|others| (1..=10).map(move |seed| (others, seed)))
        {
            let vendor = Vendor { others, ..Vendor::enforcing(documented) };
            let lasts = 5 * documented.period;
            let fleet =
                Fleet { vendor, workers: 10, one_way: 2, jitter: 4, seed, lasts, ..Fleet::of(documented) };
            let (served, refused) = shares(&fleet, documented, 0);
            let left = 1.0 - others as f64 / 100.0;
            assert!(served >= 0.75 * left && refused <= 0.1, "{served} served, {refused} refused: {fleet:?}");
        }
    }
}

#[test]
fn a_shorter_window_than_the_stated_one_is_not_taken_for_a_full_window() {
    let documented = limit(Sliding, 600, 60);
    for enforced in [limit(Sliding, 100, 10), limit(Sliding, 15, 1), limit(Bucket, 7, 1)] {
        let vendor = Vendor::enforcing(enforced);
        let ledger = Fleet { vendor, lasts: 5 * MINUTE, ..Fleet::of(documented) }.run();
        let most = capacity(documented, 5 * MINUTE).min(capacity(enforced, 5 * MINUTE));
        assert!(
            ledger.count(Answer::Served) >= 0.78 * most,
            "{enforced:?}: {}",
            ledger.count(Answer::Served)
        );
    }
}

#[test]
fn random_refusals_in_the_first_burst_do_not_keep_the_pace_low() {
    let documented = limit(Sliding, 40, 1);
    let share = |seed| {
        let vendor = Vendor { spurious: 200, ..Vendor::enforcing(documented) };
        let fleet = Fleet {
            vendor,
            workers: 40,
            one_way: 2,
            jitter: 4,
            seed,
            lasts: 30_000,
            ..Fleet::of(documented)
        };
        shares(&fleet, documented, 0).0 / 0.8
    };
    let mean = (1..=40).map(share).sum::<f64>() / 40.0;
    assert!(mean >= 0.72, "{mean}");
}

#[test]
fn the_waits_that_a_vendor_names_do_not_lower_the_rate_that_it_is_thought_to_accept() {
    for enforced in [limit(Fixed, 4, 1), limit(Sliding, 4, 1)] {
        for seed in 1..=10 {
            let vendor = Vendor { retry_after: Some(1_000), ..Vendor::enforcing(enforced) };
            let fleet =
                Fleet { vendor, one_way: 2, jitter: 4, stalls: 3, seed, ..Fleet::of(limit(Sliding, 100, 1)) };
            let (served, refused) = shares(&fleet, enforced, 30_000);
            assert!(served >= 0.85 && refused <= 0.05, "{served} served, {refused} refused: {fleet:?}");
        }
    }
}

#[test]
fn a_rise_ends_at_the_first_refusal_that_names_a_wait() {
    let documented = limit(Sliding, 10, 1);
    let vendor = Vendor { others: 30, retry_after: Some(1_000), ..Vendor::enforcing(documented) };
    let share = |seed| {
        let fleet = Fleet { vendor: vendor.clone(), one_way: 2, jitter: 4, seed, ..Fleet::of(documented) };
        shares(&fleet, documented, 30_000).0 / 0.7
    };
    let mean = (1..=20).map(share).sum::<f64>() / 20.0;
    assert!(mean >= 0.7, "{mean}");
}
