//! Calls that arrive within their permits' `use_within` fit the vendor's limit, however the tolerance widens
//! and shrinks.

use proptest::{collection::vec, prelude::*, sample::select};
use tollgate_limiter::*;

const AMOUNT: u64 = 6;
const PERIOD: Nanos = Nanos::from_secs(5);

fn kinds() -> Vec<LimitKind> {
    let fixed = |anchor| FixedWindow { amount: AMOUNT, period: PERIOD, anchor, max_clock_skew: Nanos::ZERO };
    vec![
        LimitKind::SlidingWindow(SlidingWindow::new(AMOUNT, PERIOD, 20)),
        LimitKind::TokenBucket(TokenBucket::new(AMOUNT, AMOUNT, PERIOD)),
        LimitKind::TokenBucket(TokenBucket::new(2, AMOUNT, PERIOD)),
        LimitKind::FixedWindow(fixed(Anchor::Epoch)),
        LimitKind::FixedWindow(fixed(Anchor::FirstRequest)),
    ]
}

/// Whether a vendor with this limit accepts calls at all of these times, which are in order.
fn vendor_accepts(kind: &LimitKind, arrivals: &[u64]) -> bool {
    let mut too_many = arrivals.windows(AMOUNT as usize + 1).map(|calls| (calls[0], calls[AMOUNT as usize]));
    match kind {
        LimitKind::SlidingWindow(_) => too_many.all(|(first, last)| last - first >= PERIOD.0),
        LimitKind::FixedWindow(window) if window.anchor == Anchor::Epoch => {
            too_many.all(|(first, last)| first / PERIOD.0 < last / PERIOD.0)
        }
        LimitKind::FixedWindow(_) => {
            let Some(first) = arrivals.first() else { return true };
            let in_window = arrivals.partition_point(|at| *at < first + PERIOD.0);
            in_window as u64 <= AMOUNT && vendor_accepts(kind, &arrivals[in_window..])
        }
        _ => (0..arrivals.len()).all(|first| {
            (1..)
                .zip(&arrivals[first..])
                .all(|(calls, at)| calls <= kind.amount() + (at - arrivals[first]) * AMOUNT / PERIOD.0)
        }),
    }
}

fn apply(limiter: &mut Limiter, now: Stamp, command: Command) -> CommandOutcome {
    let mut results = limiter.apply(now, &[command]).results;
    results.remove(0).expect("the command is valid")
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn calls_within_their_deadlines_fit_the_limit(
        kind in select(kinds()),
        // The pause before a request, the tolerance at that time, and whether the call takes all of its time.
        requests in vec((0u64..700, select(vec![0, 0, 900, 3_000]), any::<bool>()), 100),
    ) {
        let name = ResourceName::new("acme").unwrap();
        let limit = Limit::new(LimitName::new("calls").unwrap(), kind.clone());
        let resource = Resource { dispatch_tolerance: Nanos::from_millis(200), ..Resource::new(name.clone(), vec![limit]) };
        let mut limiter = Limiter::new(LogVersion::LATEST);
        let mut now = Stamp::default();
        apply(&mut limiter, now, resource.into());

        let mut arrivals = Vec::new();
        for (pause_ms, tolerance_ms, is_slow) in requests {
            now = now.after(Nanos::from_millis(pause_ms));
            let restrict = Restrict {
                resource: name.clone(),
                epoch: Epoch { generation: 1, resumes: 0 },
                calls: CallScope::default(),
                restriction: Restriction::ConsumerTolerance(Nanos::from_millis(tolerance_ms)),
                until: now.cluster + Nanos(1),
            };
            apply(&mut limiter, now, restrict.into());
            if let CommandOutcome::Granted(grant) = apply(&mut limiter, now, Acquire::new(name.clone()).into()) {
                arrivals.push(now.cluster.0 + if is_slow { grant.use_within.unwrap().0 } else { 0 });
                if !is_slow && pause_ms % 2 == 0 {
                    apply(&mut limiter, now, Command::Release(Release::with_outcome(grant.permit, CallOutcome::Ok)));
                }
            }
        }
        arrivals.sort_unstable();
        prop_assert!(vendor_accepts(&kind, &arrivals), "{arrivals:?}");
    }
}
