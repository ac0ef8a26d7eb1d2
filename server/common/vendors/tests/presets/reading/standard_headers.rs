//! Tests the standard rate limit headers of vendors without a preset, and headers that contain JSON.

use std::time::Duration;

use tollgate_vendors::{FigureMeaning, HeaderRule, Profile, Report, TimeFormat, VendorResponse};

use crate::reading::{header_rule, received_at};

/// `headers` has one `name: value` per line.
fn read_response(profile: &Profile, status: u16, headers: &str) -> Report {
    let headers = headers.lines().map(|line| line.split_once(": ").unwrap());
    let headers: Vec<_> = headers
        .filter(|(name, _)| profile.reads(name))
        .map(|(name, value)| (name, value.as_bytes()))
        .collect();
    profile.read(&VendorResponse { status, headers: &headers, codes: &[] }, received_at())
}

#[test]
fn an_exhausted_quota_is_detected_from_each_common_rate_limit_header_format() {
    let with_unix_reset =
        format!("X-Rate-Limit-Remaining: 0\nX-Rate-Limit-Reset: {}", received_at().as_second() + 3_000);
    // Each case expects the seconds until the reset and the size of the quota. In the IETF's headers, `r` is
    // the remaining amount, `t` the seconds until the reset, and `q` the size.
    for (headers, expected) in [
        (
            "RateLimit: \"day\";r=7;t=900, \"min\";r=0;t=30\nRateLimit-Policy: \"day\";q=99, \"min\";q=8;w=60",
            Some((30, Some(8))),
        ),
        ("RateLimit: limit=8, remaining=0, reset=300", Some((300, Some(8)))),
        ("RateLimit-Limit: 8, 8;w=600\nRateLimit-Remaining: 0\nRateLimit-Reset: 300", Some((300, Some(8)))),
        ("X-RateLimit-Remaining: 0\nX-RateLimit-Reset: 30", Some((30, None))),
        (
            "X-RateLimit-Remaining: 0\nX-RateLimit-Reset: 5000\nX-RateLimit-Reset-After: 500",
            Some((500, None)),
        ),
        (&with_unix_reset, Some((3_000, None))),
        // This reset may be in milliseconds, so it is ignored.
        ("X-RateLimit-Remaining: 0\nX-RateLimit-Reset: 900", None),
        // A limit of 0 means that the vendor sets none.
        ("X-RateLimit-Remaining: 0\nX-RateLimit-Reset: 30\nX-RateLimit-Limit: 0", None),
        ("X-RateLimit-Remaining: 1\nX-RateLimit-Reset: 30", None),
        ("X-RateLimit-Remaining: -1\nX-RateLimit-Reset: 30", None),
        ("X-RateLimit-Remaining: 0", None),
        // A reset in one second is ignored, because it may be a much shorter time that was rounded up.
        ("RateLimit: \"second\";r=0;t=1", None),
    ] {
        let report = read_response(Profile::standard(), 200, headers);
        assert_eq!(
            report.spent.map(|quota| (quota.resets_in.as_secs(), quota.amount)),
            expected,
            "{headers}"
        );
        assert!(!report.limited);
        assert_eq!(report.retry_after, None);
        assert_eq!(report.figures_by_limit.len(), 0);
        // Unlike the standard profile, an empty profile ignores these headers.
        assert_eq!(read_response(&Profile::default(), 200, headers).spent, None);
    }
}

#[test]
fn the_retry_delay_of_a_429_is_the_reset_time_unless_retry_after_is_present() {
    let wait =
        |headers| read_response(Profile::standard(), 429, headers).retry_after.map(|wait| wait.as_secs());
    assert_eq!(wait("RateLimit: \"a\";r=0;t=30"), Some(30));
    assert_eq!(wait("RateLimit: \"a\";r=0;t=30\nRetry-After: 2"), Some(2));
}

#[test]
fn a_cost_is_read_from_a_header_that_contains_json() {
    for (item, value, cost) in [
        ("minute", r#"{"minute": 7}"#, Some(7)),
        ("minute", "{'day': None, 'minute': 7}", Some(7)),
        ("/app/*/used", r#"{"app": [{"used": 2.5}]}"#, Some(3)),
        ("day", "{'day': None}", None),
        ("day", r#"{"day": -1}"#, None),
    ] {
        let rule = HeaderRule {
            item: Some(item.into()),
            // The value with which the vendor says that it has no figure.
            unknown: Some("-1".into()),
            ..header_rule("x", FigureMeaning::Cost)
        };
        let report = read_response(
            &Profile { headers: vec![rule], ..Profile::default() },
            200,
            &format!("x: {value}"),
        );
        assert_eq!(report.cost, cost, "{value}");
        assert_eq!(report.ignored, vec![], "{value}");
    }
}

#[test]
fn javascript_dates_are_parsed_with_their_utc_offset() {
    let in_a_minute = (received_at() + Duration::from_secs(60)).in_tz("Asia/Tokyo").unwrap();
    let date = format!("x: {} (Japan Standard Time)", in_a_minute.strftime("%a %b %d %Y %H:%M:%S GMT%z"));
    for format in [TimeFormat::JavaScriptDate, TimeFormat::Any] {
        let profile = Profile {
            headers: vec![header_rule("x", FigureMeaning::Reset(None, format))],
            ..Profile::default()
        };
        assert_eq!(read_response(&profile, 200, &date).resets_in, Some(Duration::from_secs(60)), "{date}");
    }
}

#[test]
fn the_advertised_limit_is_read_from_each_format() {
    for (headers, expected) in [
        ("X-RateLimit-Limit: 30", Some((30, None))),
        ("RateLimit-Limit: 30, 900;w=3600, 30;w=60", Some((30, Some(60)))),
        ("RateLimit: limit=30, remaining=4, reset=9\nRateLimit-Policy: 30;w=60", Some((30, Some(60)))),
        ("RateLimit: \"min\"; r=4; t=9\nRateLimit-Policy: \"min\"; q=30; w=60", Some((30, Some(60)))),
        ("RateLimit-Policy: \"bytes\";q=65535;qu=\"content-bytes\";w=10", None),
        ("X-RateLimit-Limit: 0", None),
    ] {
        let limit = read_response(Profile::standard(), 200, headers).advertised_limit;
        let expected =
            expected.map(|(amount, seconds)| (amount, seconds.map(tollgate_limiter::Nanos::from_secs)));
        assert_eq!(limit.map(|limit| (limit.amount, limit.period)), expected, "{headers}");
    }
}
