//! Tests that work goes on at a simulated vendor that punishes an excess by refusing all calls for a while.
//! Times are seconds.

use crate::{
    simulation::{Job, Load, Scenario},
    tollgate::Tollgate,
    vendor::{Incident, Limit, Penalty, Vendor},
};

const RUN_DURATION: f64 = 240.0;

fn per_second(amount: u32) -> Limit {
    Limit::SlidingWindow { amount, period: 1.0 }
}

/// The share of the vendor's capacity that eight busy workers use in the second half of a run, with the worst
/// of several seeds.
fn capacity_used(configured_limit: Limit, vendor: &Vendor) -> f64 {
    let half = RUN_DURATION / 2.0;
    let shares = (0..5).map(|seed| {
        let jobs = vec![Job::new(Load { endpoint: 0, calls: 5_000, workers: 8, start: 0.0 }, seed)];
        let scenario = Scenario::new(configured_limit, vendor.clone(), jobs, RUN_DURATION, seed);
        scenario.run(&mut Tollgate::new(&scenario)).successes_since(half) / half / vendor.capacity()
    });
    shares.fold(f64::INFINITY, f64::min)
}

#[test]
fn a_penalty_ends_although_each_refused_call_renews_it() {
    for duration in [10.0, 15.0] {
        let vendor = Vendor {
            penalty: Some(Penalty { duration, is_renewed: true }),
            incidents: vec![Incident::OtherProgram { rate: 20.0, during: 5.0..6.0 }],
            ..Vendor::enforcing(per_second(5))
        };

        let used = capacity_used(per_second(5), &vendor);

        assert!(used > 0.9, "{used} with a penalty of {duration} s");
    }
}

#[test]
fn a_lower_rate_outlasts_a_penalty() {
    let penalty = Some(Penalty { duration: 10.0, is_renewed: false });
    let vendor = Vendor { penalty, ..Vendor::enforcing(per_second(4)) };

    let used = capacity_used(per_second(6), &vendor);

    assert!(used > 0.3, "{used}");
}
