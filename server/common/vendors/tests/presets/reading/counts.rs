//! Tests how numbers are read from rate limit headers: plain counts, pairs such as `32/40`, and lists such as
//! `r=50;t=30`.

use tollgate_vendors::{
    COUNT_MAX, FigureMeaning, HeaderRule, Problem, Profile, ReportedFigures, TimeFormat, VendorResponse,
};

use crate::reading::{header_rule, limit_name, read_single_header, reason_ignored, received_at};

fn remaining(value: &str) -> Option<u64> {
    read_single_header(FigureMeaning::Remaining(limit_name("l")), value.as_bytes())
        .figures_by_limit
        .get("l")?
        .remaining
}

#[test]
fn a_count_in_a_header_is_accepted_only_as_a_whole_number_in_range() {
    let largest = COUNT_MAX.to_string();
    for (text, expected) in [("0", 0), ("99", 99), (" 99\t", 99), ("0099", 99), (&largest, COUNT_MAX)] {
        assert_eq!(remaining(text), Some(expected), "{text:?}");
    }
    let too_large = (COUNT_MAX + 1).to_string();
    let not_whole = Problem::Malformed("a whole number");
    for (text, expected) in [
        ("-1", Problem::Negative),
        ("-99999999999999999999999", Problem::Negative),
        ("18446744073709551616", Problem::Implausible),
        (&too_large, Problem::Implausible),
        ("NaN", not_whole),
        ("1.5", not_whole),
        ("1e3", not_whole),
        ("+1", not_whole),
        ("1 000", not_whole),
        ("--1", not_whole),
        ("unlimited", not_whole),
    ] {
        let report = read_single_header(FigureMeaning::Remaining(limit_name("l")), text.as_bytes());
        assert_eq!(reason_ignored(report), Some(expected), "{text:?}");
    }
    assert_eq!(
        reason_ignored(read_single_header(FigureMeaning::Limit(limit_name("l")), b"0")),
        Some(Problem::Zero)
    );
    assert_eq!(read_single_header(FigureMeaning::Cost, b"0").cost, Some(0));
}

#[test]
fn an_empty_rate_limit_header_is_skipped_and_not_reported_as_invalid() {
    for text in ["", "  ", ",", " , ,"] {
        let report = read_single_header(FigureMeaning::Limit(limit_name("l")), text.as_bytes());
        assert!(report.figures_by_limit.is_empty() && report.ignored.is_empty(), "{text:?} {report:?}");
    }
}

#[test]
fn the_lowest_remaining_amount_in_a_header_list_applies() {
    assert_eq!(remaining("99, 7, 50"), Some(7));

    // An invalid item does not hide the valid items of a list.
    assert_eq!(remaining("oops, 99, -3, 7"), Some(7));
}

#[test]
fn the_strictest_value_of_a_repeated_rate_limit_header_applies() {
    let hourly = limit_name("hourly");
    let headers = vec![
        header_rule("x-limit", FigureMeaning::Limit(hourly.clone())),
        header_rule("x-left", FigureMeaning::Remaining(hourly.clone())),
        header_rule("x-reset", FigureMeaning::Reset(Some(hourly.clone()), TimeFormat::Seconds)),
        header_rule("x-cost", FigureMeaning::Cost),
    ];
    let response = VendorResponse {
        status: 200,
        headers: &[
            ("X-Limit", b"100"),
            ("x-limit", b"80"),
            ("X-LEFT", b"9"),
            ("x-left", b"12"),
            ("x-left", b""),
            ("x-reset", b"3"),
            ("x-reset", b"30"),
            ("x-cost", b"8"),
            ("x-cost", b"1"),
        ],
        codes: &[],
    };
    let report = Profile { headers, ..Profile::default() }.read(&response, received_at());
    let resets_in = Some(std::time::Duration::from_secs(30));
    assert_eq!(
        report.figures_by_limit["hourly"],
        ReportedFigures { limit: Some(80), remaining: Some(9), resets_in }
    );
    assert_eq!(report.cost, Some(8));
    assert_eq!(report.ignored.len(), 0);
}

#[test]
fn the_remaining_amount_is_computed_from_a_used_and_total_pair() {
    let remaining_and_limit = |value: &str| {
        let report = read_single_header(FigureMeaning::UsedOfLimit(limit_name("l")), value.as_bytes());
        report.figures_by_limit.get("l").map(|figures| (figures.remaining.unwrap(), figures.limit.unwrap()))
    };
    assert_eq!(remaining_and_limit("10018/100000"), Some((89_982, 100_000)));
    assert_eq!(remaining_and_limit("32 / 40"), Some((8, 40)));
    assert_eq!(remaining_and_limit("100044/100000"), Some((0, 100_000)));
    for value in ["1", "1/", "/1", "a/b", "1/0", "-1/5", "1/2/3", "1/18446744073709551616"] {
        assert_eq!(remaining_and_limit(value), None, "{value:?}");
        assert!(
            reason_ignored(read_single_header(FigureMeaning::UsedOfLimit(limit_name("l")), value.as_bytes()))
                .is_some(),
            "{value:?}"
        );
    }
}

#[test]
fn a_rule_selects_one_item_of_a_header_list_by_key() {
    let read_item = |key: &str, meaning: FigureMeaning, value: &str| {
        let item_rule = HeaderRule { item: Some(key.to_owned()), ..header_rule("x", meaning) };
        let profile = Profile { headers: vec![item_rule], ..Profile::default() };
        profile.read(
            &VendorResponse { status: 200, headers: &[("x", value.as_bytes())], codes: &[] },
            received_at(),
        )
    };
    let remaining_at_key = |key: &str, value: &str| {
        read_item(key, FigureMeaning::Remaining(limit_name("l")), value)
            .figures_by_limit
            .get("l")
            .and_then(|figures| figures.remaining)
    };
    let zendesk = "total=100; remaining=99; resets=41";
    assert_eq!(remaining_at_key("remaining", zendesk), Some(99));
    assert_eq!(remaining_at_key("Remaining", zendesk), Some(99));
    assert_eq!(remaining_at_key("main", zendesk), None);
    assert_eq!(remaining_at_key("r", "\"default\";r=50;t=30"), Some(50));
    assert_eq!(remaining_at_key("r", "r=\"50\""), Some(50));
    assert_eq!(remaining_at_key("r", "r=;r = 7 ;r=9,=,;;=3,r"), Some(7));
    assert_eq!(remaining_at_key("r", ""), None);

    let limit_at_key = |key: &str, value: &str| {
        let report = read_item(key, FigureMeaning::UsedOfLimit(limit_name("l")), value);
        report.figures_by_limit.get("l").and_then(|figures| figures.limit)
    };
    // Text in parentheses is skipped, even if it looks like an item.
    let salesforce = "api-usage=25/5000; per-app-api-usage=17/250(appName=a;b,api-usage=1/2)";
    assert_eq!(limit_at_key("api-usage", salesforce), Some(5000));
    assert_eq!(limit_at_key("per-app-api-usage", salesforce), Some(250));
    assert_eq!(limit_at_key("api-usage", "))((api-usage=1/2"), None);
    assert_eq!(read_item("r", FigureMeaning::Remaining(limit_name("l")), "r=many, r=5").ignored.len(), 1);
}
