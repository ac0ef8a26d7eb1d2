//! Property tests with arbitrary input. No input causes a panic, and every report stays within its bounds.

use jiff::Timestamp;
use proptest::{collection::vec, prelude::*};
use tollgate_vendors::{
    COUNT_MAX, Condition, FigureMeaning, HeaderRule, IGNORED_MAX, Profile, RefusalPattern, TimeFormat,
    VendorResponse, WAIT_MAX,
};

use crate::reading::{header_rule, limit_name};

/// The generated rules read the headers `a` and `b`. No rule reads `other`.
const HEADER_NAMES: [&str; 4] = ["Retry-After", "a", "B", "other"];

fn arbitrary_time_format() -> impl Strategy<Value = TimeFormat> {
    use TimeFormat::*;
    prop_oneof![
        Just(Seconds),
        Just(Milliseconds),
        Just(EpochSeconds),
        Just(EpochMilliseconds),
        Just(Length),
        Just(Rfc3339),
        Just(HttpDate),
        Just(Any),
    ]
}

fn arbitrary_meaning() -> impl Strategy<Value = FigureMeaning> {
    prop_oneof![
        arbitrary_time_format().prop_map(FigureMeaning::RetryAfter),
        Just(FigureMeaning::Limit(limit_name("one"))),
        Just(FigureMeaning::Remaining(limit_name("one"))),
        Just(FigureMeaning::UsedOfLimit(limit_name("two"))),
        arbitrary_time_format().prop_map(|format| FigureMeaning::Reset(Some(limit_name("two")), format)),
        arbitrary_time_format().prop_map(|format| FigureMeaning::Reset(None, format)),
        Just(FigureMeaning::Cost),
    ]
}

fn arbitrary_rule() -> impl Strategy<Value = HeaderRule> {
    let item = prop_oneof![2 => Just(None), 1 => Just(Some("k".to_owned()))];
    let condition = Condition { header: http::header::AGE, value: Some("1".to_owned()) };
    let only_if = prop_oneof![4 => Just(None), 1 => Just(Some(condition))];
    let name = prop_oneof![Just("a"), Just("b")];
    (name, item, only_if, arbitrary_meaning()).prop_map(|(name, item, only_if, reading)| HeaderRule {
        unknown: None,
        item,
        only_if,
        ..header_rule(name, reading)
    })
}

/// Random bytes, and texts that resemble valid values: numbers, `used/limit` pairs, `k=` lists, durations and
/// dates.
fn arbitrary_value() -> impl Strategy<Value = Vec<u8>> {
    let almost_valid = prop_oneof![
        "[-+]?[0-9]{0,25}(\\.[0-9]{0,25})?",
        "-?[0-9]{1,20}/-?[0-9]{1,20}",
        "(k=-?[0-9]{0,20}(/[0-9]{0,20})?[ ]?[;,()\"]?){0,4}",
        "([0-9]{0,12}(h|m|s|ms|us|ns|d|w|y|mo)){0,4}",
        "P?T?[0-9]{0,6}[DHMS]{0,2}",
        "[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9]{2}:[0-9]{2}(Z|[+-][0-9]{2}:[0-9]{2})?",
        "(Sun|Mon|X), [0-9]{2} (Nov|Feb) [0-9]{4} [0-9]{2}:[0-9]{2}:[0-9]{2} GMT",
        "\\PC{0,20}",
    ];
    prop_oneof![1 => vec(any::<u8>(), 0..40), 4 => almost_valid.prop_map(String::into_bytes)]
}

fn arbitrary_timestamp() -> impl Strategy<Value = Timestamp> {
    let first = Timestamp::MIN.as_second();
    let last = Timestamp::MAX.as_second();
    (first..=last).prop_map(|second| Timestamp::from_second(second).expect("within the bounds of the type"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn arbitrary_headers_never_yield_a_wait_or_count_above_the_maximum(
        rules in vec(arbitrary_rule(), 0..6),
        status in prop_oneof![Just(429), any::<u16>()],
        headers in vec((prop::sample::select(&HEADER_NAMES[..]), arbitrary_value()), 0..6),
        code in "\\PC{0,5}",
        received_at in arbitrary_timestamp(),
    ) {
        let profile = Profile { headers: rules, refusal_patterns: vec![RefusalPattern::status(429)], ..Profile::default() };
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_slice())).collect();
        let report = profile.read(&VendorResponse { status, headers: &headers, codes: &[&code] }, received_at);
        prop_assert_eq!(report.limited, status == 429);
        prop_assert!(report.retry_after.is_none_or(|wait| wait <= WAIT_MAX));
        prop_assert!(report.cost.is_none_or(|cost| cost <= COUNT_MAX));
        prop_assert!(report.ignored.len() <= IGNORED_MAX);
        for figures in report.figures_by_limit.values() {
            prop_assert!(figures.limit.is_none_or(|limit| (1..=COUNT_MAX).contains(&limit)));
            prop_assert!(figures.remaining.is_none_or(|remaining| remaining <= COUNT_MAX));
            prop_assert!(figures.resets_in.is_none_or(|reset| reset <= WAIT_MAX));
            prop_assert!(figures != &Default::default(), "the report lists a limit without any figures");
        }
        prop_assert!(report.retry_after.is_none() || status >= 400);
    }

    /// An extra header never makes a report less strict, unless it states a retry time, which overrides the
    /// inferred wait.
    #[test]
    fn adding_a_response_header_never_raises_the_parsed_limit_or_remaining_quota(
        rules in vec(arbitrary_rule(), 1..6),
        headers in vec((prop::sample::select(&HEADER_NAMES[..]), arbitrary_value()), 1..6),
        received_at in arbitrary_timestamp(),
    ) {
        let profile = Profile { headers: rules, refusal_patterns: vec![RefusalPattern::status(429)], ..Profile::default() };
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_slice())).collect();
        let read = |headers| profile.read(&VendorResponse { status: 429, headers, codes: &[] }, received_at);
        let ((extra_name, _), other_headers) = headers.split_first().unwrap();
        let without_extra = read(other_headers);
        let with_extra = read(&headers);
        let reads_extra_as_wait = |rule: &HeaderRule| {
            rule.name.as_str().eq_ignore_ascii_case(extra_name) && matches!(rule.meaning, FigureMeaning::RetryAfter(_))
        };
        let extra_states_wait = *extra_name == "Retry-After" || profile.headers.iter().any(reads_extra_as_wait);
        if !extra_states_wait {
            prop_assert!(with_extra.retry_after >= without_extra.retry_after);
        }
        prop_assert!(with_extra.cost >= without_extra.cost);
        prop_assert!(with_extra.exhausted.is_superset(&without_extra.exhausted));
        for (limit, before) in &without_extra.figures_by_limit {
            let after = &with_extra.figures_by_limit[limit];
            prop_assert!(before.limit.is_none_or(|limit| after.limit.is_some_and(|now| now <= limit)));
            prop_assert!(before.remaining.is_none_or(|left| after.remaining.is_some_and(|now| now <= left)));
            prop_assert!(after.resets_in >= before.resets_in);
        }
    }
}
