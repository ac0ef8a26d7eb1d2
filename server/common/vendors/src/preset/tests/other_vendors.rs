//! Recorded responses from vendors outside sales and marketing.
//!
//! Every response arrives at 2026-11-22T10:00:00Z, which is the Unix time 1795341600.

use super::{
    harness::{
        assert_limited_for_secs, assert_limited_without_wait, assert_not_limited, exhausted_limits,
        read_response, read_with_body, read_with_error_code, remaining_and_total, resets_in_ms,
    },
    window_amount,
};
use crate::preset::Presets;

const HTTP_429: &str = "HTTP/1.1 429 Too Many Requests";

#[test]
fn openai_rate_limits_are_refusals_but_spent_credit_is_not() {
    let head = "
        HTTP/1.1 200 OK
        x-ratelimit-limit-requests: 60
        x-ratelimit-limit-tokens: 150000
        x-ratelimit-remaining-requests: 59
        x-ratelimit-remaining-tokens: 149984
        x-ratelimit-reset-requests: 12ms
        x-ratelimit-reset-tokens: 6m0s";
    let report = read_response("openai", head);
    assert_not_limited(&report);
    assert_eq!(remaining_and_total(&report, "requests"), (Some(59), Some(60)));
    assert_eq!(remaining_and_total(&report, "tokens"), (Some(149_984), Some(150_000)));
    assert_eq!(resets_in_ms(&report, "requests"), Some(12));
    assert_eq!(resets_in_ms(&report, "tokens"), Some(360_000));

    let head = format!("{HTTP_429}\nretry-after: 1\nretry-after-ms: 2000\nx-ratelimit-remaining-requests: 9");
    assert_limited_for_secs(&read_with_error_code("openai", &head, "rate_limit_exceeded"), 2);
    assert_limited_without_wait(&read_response("openai", HTTP_429));
    let read_error = |error: &str| read_with_body("openai", HTTP_429, &format!(r#"{{"error": {error}}}"#));
    for error in [
        r#"{"type": "requests", "code": "rate_limit_exceeded"}"#,
        r#"{"type": "requests", "code": null}"#,
        r#"{"type": "rate_limit_error", "code": "slow_down"}"#,
        r#""Too many requests""#,
    ] {
        assert_limited_without_wait(&read_error(error));
    }

    // The account has no credit, so waiting does not help.
    assert_not_limited(&read_with_error_code("openai", HTTP_429, "insufficient_quota"));
    assert_not_limited(&read_error(r#"{"type": "insufficient_quota", "code": "whatever_comes_next"}"#));

    // The daily bucket is full again tomorrow, but has room for a call in nine seconds.
    let head = format!(
        "{HTTP_429}\nx-ratelimit-limit-requests: 10000\nx-ratelimit-remaining-requests: 0\nx-ratelimit-reset-requests: 24h0m0s"
    );
    assert_limited_for_secs(
        &read_with_error_code("openai", &format!("{head}\nretry-after: 9"), "rate_limit_exceeded"),
        9,
    );
    let report = read_with_error_code("openai", &head, "rate_limit_exceeded");
    assert_limited_without_wait(&report);
    assert_eq!(exhausted_limits(&report), ["requests"]);
}

#[test]
fn only_some_openai_plans_have_a_daily_request_limit() {
    let daily = |plan: &str| {
        let (_, plan) = Presets::embedded().select(plan).unwrap();
        plan.limits.iter().find(|limit| limit.name == "requests-daily").map(window_amount)
    };
    assert_eq!(daily("openai:tier-1-mini"), Some(10_000));
    assert_eq!(daily("openai:free"), Some(200));
    assert_eq!(daily("openai:tier-1"), None);
}

#[test]
fn anthropic_rate_limits_and_overload_are_refusals_but_the_spend_limit_is_not() {
    let head = "
        HTTP/1.1 429 Too Many Requests
        retry-after: 12
        anthropic-ratelimit-requests-limit: 50
        anthropic-ratelimit-requests-remaining: 48
        anthropic-ratelimit-requests-reset: 2026-11-22T10:00:03Z
        anthropic-ratelimit-input-tokens-limit: 30000
        anthropic-ratelimit-input-tokens-remaining: 0
        anthropic-ratelimit-input-tokens-reset: 2026-11-22T10:00:14Z
        anthropic-ratelimit-output-tokens-limit: 8000
        anthropic-ratelimit-output-tokens-remaining: 7200
        anthropic-ratelimit-output-tokens-reset: 2026-11-22T10:01:00Z";
    let report = read_with_error_code("anthropic", head, "rate_limit_error");
    // The wait comes from `retry-after`, and not from the later time at which the exhausted bucket is full
    // again.
    assert_limited_for_secs(&report, 12);
    assert_eq!(exhausted_limits(&report), ["input-tokens"]);
    assert_eq!(remaining_and_total(&report, "output-tokens"), (Some(7_200), Some(8_000)));
    assert_limited_without_wait(&read_with_error_code(
        "anthropic",
        "HTTP/1.1 529 Overloaded",
        "overloaded_error",
    ));

    // The monthly spend limit is not a rate limit.
    let spent = r#"{"error": {"type": "rate_limit_error", "details": {"error_code": "enforced_spend_limit_reached"}}}"#;
    assert_not_limited(&read_with_body("anthropic", HTTP_429, spent));
}

#[test]
fn a_rate_limit_error_in_an_llm_stream_event_counts_as_a_refusal() {
    let event = |vendor: &str, data: &str| read_with_body(vendor, "HTTP/1.1 200 OK", data);
    for data in [
        r#"{"error": {"type": "tokens", "code": "rate_limit_exceeded"}}"#,
        r#"{"type": "error", "code": "rate_limit_exceeded"}"#,
        r#"{"type": "response.failed", "response": {"status": "failed", "error": {"code": "slow_down"}}}"#,
        r#"{"error": {"code": 429}}"#,
        r#"{"choices": [{"index": 0}, {"index": 1, "error": {"code": 429}}]}"#,
    ] {
        assert_limited_without_wait(&event("openai", data));
    }
    for data in [
        r#"{"error": {"type": "server_error"}}"#,
        r#"{"error": {"code": "rate_limit_exceeded", "message": "Request too large for a model"}}"#,
        // A stored response repeats its error on every read.
        r#"{"object": "response", "status": "failed", "error": {"code": "rate_limit_exceeded"}}"#,
        // The model wrote this code.
        r#"{"type": "response.code_interpreter_call_code.done", "code": "429"}"#,
    ] {
        assert_not_limited(&event("openai", data));
    }
    assert_limited_without_wait(&event("anthropic", r#"{"error": {"type": "overloaded_error"}}"#));
    assert_not_limited(&event("anthropic", r#"{"error": {"type": "api_error"}}"#));
}

#[test]
fn stripe_rate_limits_are_refusals_but_a_lock_timeout_is_not() {
    let limited = |reason: &str| {
        read_with_error_code(
            "stripe",
            &format!("{HTTP_429}\nStripe-Rate-Limited-Reason: {reason}"),
            "rate_limit",
        )
    };
    for (reason, limit) in
        [("global-rate", Some("global")), ("endpoint-rate", None), ("global-concurrency", None)]
    {
        let report = limited(reason);
        assert_limited_without_wait(&report);
        assert_eq!(exhausted_limits(&report), Vec::from_iter(limit), "{reason}");
    }
    assert_limited_without_wait(&limited("endpoint-concurrency"));
    assert_limited_without_wait(&limited("resource-specific"));
    assert_limited_without_wait(&read_with_body("stripe", HTTP_429, r#"{"error": {"code": "rate_limit"}}"#));

    // This 429 is about a lock that another request holds.
    assert_not_limited(&read_with_error_code("stripe", HTTP_429, "lock_timeout"));
}

#[test]
fn a_stripe_sandbox_has_a_lower_global_limit_but_the_same_endpoint_limits() {
    for (plan, global) in [("stripe:live", 100), ("stripe:sandbox", 25)] {
        let (_, plan) = Presets::embedded().select(plan).unwrap();
        let amounts: Vec<_> =
            plan.limits.iter().map(|limit| (limit.name.as_str(), window_amount(limit))).collect();
        let expected = [
            ("global", global),
            ("endpoint", 25),
            ("search", 20),
            ("files-read", 20),
            ("files-write", 20),
            ("payment-intent-updates", 25),
            ("payment-intent", 1_000),
        ];
        assert_eq!(amounts, expected);
    }
}

#[test]
fn github_403_is_a_refusal_only_for_a_primary_or_secondary_rate_limit() {
    let head = "
        HTTP/1.1 200 OK
        x-ratelimit-limit: 5000
        x-ratelimit-remaining: 4999
        x-ratelimit-used: 1
        x-ratelimit-reset: 1795343400
        x-ratelimit-resource: core";
    let report = read_response("github", head);
    assert_not_limited(&report);
    assert_eq!(remaining_and_total(&report, "hourly"), (Some(4_999), Some(5_000)));
    assert_eq!(resets_in_ms(&report, "hourly"), Some(1_800_000));

    // The same headers can describe the search limit.
    let report =
        read_response("github", &head.replace("core", "search").replace("5000", "30").replace("4999", "18"));
    assert_eq!(remaining_and_total(&report, "search"), (Some(18), Some(30)));
    assert_eq!(remaining_and_total(&report, "hourly"), (None, None));

    let head = "
        HTTP/1.1 403 Forbidden
        x-ratelimit-limit: 5000
        x-ratelimit-remaining: 0
        x-ratelimit-reset: 1795343400
        x-ratelimit-resource: core";
    assert_limited_for_secs(&read_response("github", head), 1_800);

    // For a secondary limit, the wait is the vendor's `Retry-After`.
    let head = "HTTP/1.1 403 Forbidden\nRetry-After: 75\nx-ratelimit-remaining: 4871";
    assert_limited_for_secs(&read_response("github", head), 75);
    assert_limited_for_secs(
        &read_with_error_code("github", "HTTP/1.1 403 Forbidden", "secondary_rate_limit"),
        60,
    );
    assert_not_limited(&read_response("github", "HTTP/1.1 403 Forbidden\nx-ratelimit-remaining: 17"));

    // Often only the message identifies a secondary limit.
    let head = "HTTP/2 403\nx-ratelimit-remaining: 21\nx-ratelimit-resource: search";
    let secondary = r#"{"message": "You have exceeded a secondary rate limit. Please wait a few minutes."}"#;
    assert_limited_for_secs(&read_with_body("github", head, secondary), 60);
    assert_limited_for_secs(&read_with_body("github", &format!("{head}\nRetry-After: 30"), secondary), 30);
    assert_not_limited(&read_with_body(
        "github",
        head,
        r#"{"message": "Resource not accessible by integration"}"#,
    ));
    // A successful response, such as a commit, may mention secondary rate limits.
    assert_not_limited(&read_with_body("github", "HTTP/2 200\nx-ratelimit-resource: core", secondary));
}

#[test]
fn a_github_graphql_rate_limit_error_is_a_refusal_despite_status_200() {
    let head = "
        HTTP/2 200
        x-ratelimit-limit: 5000
        x-ratelimit-remaining: 0
        x-ratelimit-reset: 1795343400
        x-ratelimit-resource: graphql";
    for kind in ["RATE_LIMITED", "RATE_LIMIT"] {
        let report = read_with_body("github", head, &format!(r#"{{"errors": [{{"type": "{kind}"}}]}}"#));
        assert_limited_for_secs(&report, 1_800);
        assert_eq!(exhausted_limits(&report), ["graphql"]);
    }
    let head = head.replace("remaining: 0", "remaining: 4000");
    let secondary = r#"{"errors": [{"message": "You have exceeded a secondary rate limit."}]}"#;
    assert_limited_for_secs(&read_with_body("github", &head, secondary), 60);
    assert_not_limited(&read_with_body("github", &head, r#"{"errors": [{"type": "NOT_FOUND"}]}"#));
    assert_not_limited(&read_with_body("github", &head, r#"{"data": {"viewer": {"login": "octocat"}}}"#));
}

#[test]
fn shopify_refuses_rest_calls_with_429_and_graphql_calls_with_200() {
    let report = read_response("shopify", "HTTP/1.1 200 OK\nX-Shopify-Shop-Api-Call-Limit: 32/40");
    assert_not_limited(&report);
    assert_eq!(remaining_and_total(&report, "rest"), (Some(8), Some(40)));
    let head = format!("{HTTP_429}\nX-Shopify-Shop-Api-Call-Limit: 40/40\nRetry-After: 2.0");
    assert_limited_for_secs(&read_response("shopify", &head), 2);
    let report = read_with_error_code("shopify", "HTTP/1.1 200 OK", "THROTTLED");
    assert_limited_without_wait(&report);
    assert_eq!(exhausted_limits(&report), ["graphql"]);
}

#[test]
fn a_rate_limit_or_overload_status_with_retry_after_is_a_refusal() {
    for vendor in ["slack", "notion", "microsoft-graph", "google"] {
        assert_limited_for_secs(&read_response(vendor, &format!("{HTTP_429}\nRetry-After: 30")), 30);
        assert_not_limited(&read_with_error_code(vendor, "HTTP/1.1 403 Forbidden", "forbidden"));
    }
    assert_limited_for_secs(&read_response("notion", "HTTP/1.1 529 Overloaded\nRetry-After: 5"), 5);
    for vendor in ["microsoft-graph", "zendesk"] {
        assert_limited_for_secs(
            &read_response(vendor, "HTTP/1.1 503 Service Unavailable\nRetry-After: 9"),
            9,
        );
        // A 503 without `Retry-After` is an outage, which the circuit breaker handles.
        assert_not_limited(&read_response(vendor, "HTTP/1.1 503 Service Unavailable"));
    }
}

#[test]
fn a_google_403_is_a_refusal_only_with_a_rate_limit_reason() {
    let read_error = |error: &str| {
        read_with_body(
            "google",
            "HTTP/1.1 403 Forbidden",
            &format!(r#"{{"error": {{"code": 403, {error}}}}}"#),
        )
    };
    for code in ["rateLimitExceeded", "userRateLimitExceeded", "quotaExceeded"] {
        assert_limited_without_wait(&read_error(&format!(
            r#""errors": [{{"domain": "usageLimits", "reason": "{code}"}}]"#
        )));
    }

    // Google's newer error format has the reason in `details`.
    let details = r#""status": "PERMISSION_DENIED", "details": [{"reason": "RATE_LIMIT_EXCEEDED"}]"#;
    assert_limited_without_wait(&read_error(details));
    assert_not_limited(&read_error(
        r#""errors": [{"reason": "insufficientPermissions"}], "status": "PERMISSION_DENIED""#,
    ));
}

#[test]
fn a_slack_200_is_a_refusal_only_with_the_error_ratelimited() {
    assert_limited_without_wait(&read_with_body(
        "slack",
        "HTTP/1.1 200 OK",
        r#"{"ok": false, "error": "ratelimited"}"#,
    ));
    assert_not_limited(&read_with_body(
        "slack",
        "HTTP/1.1 200 OK",
        r#"{"ok": false, "error": "not_in_channel"}"#,
    ));
}

#[test]
fn a_bare_429_is_a_refusal_for_every_vendor_except_stripe() {
    // Stripe documents that a 429 without a reason is about a lock.
    assert_not_limited(&read_response("stripe", HTTP_429));
    for preset in Presets::embedded().iter().filter(|preset| preset.vendor != "stripe") {
        for body in
            ["", "<html>Too Many Requests</html>", "{}", r#"{"error": null}"#, r#"{"error": "try later"}"#]
        {
            let report = read_with_body(&preset.vendor, HTTP_429, body);
            assert!(report.limited, "{} {body}", preset.vendor);
        }
    }
}

#[test]
fn zendesk_reports_account_and_endpoint_limits_in_headers() {
    let head = "
        HTTP/1.1 200 OK
        x-rate-limit: 700
        ratelimit-limit: 700
        x-rate-limit-remaining: 699
        ratelimit-remaining: 699
        ratelimit-reset: 41
        zendesk-ratelimit-tickets-index: total=100; remaining=99; resets=41";
    let report = read_response("zendesk", head);
    assert_not_limited(&report);
    assert_eq!(remaining_and_total(&report, "minute"), (Some(699), Some(700)));
    assert_eq!(remaining_and_total(&report, "tickets-index"), (Some(99), Some(100)));
    assert_eq!(resets_in_ms(&report, "minute"), Some(41_000));
    assert_eq!(resets_in_ms(&report, "tickets-index"), Some(41_000));
    assert_limited_for_secs(
        &read_response("zendesk", &format!("{HTTP_429}\nRetry-After: 17\nx-rate-limit-remaining: 0")),
        17,
    );
}

#[test]
fn the_retry_delay_of_an_intercom_429_comes_from_its_reset_header() {
    let head = "
        HTTP/1.1 429 Too Many Requests
        X-RateLimit-Limit: 1666
        X-RateLimit-Remaining: 0
        X-RateLimit-Reset: 1795341607";
    assert_limited_for_secs(&read_with_error_code("intercom", head, "rate_limit_exceeded"), 7);
}

#[test]
fn an_airtable_429_has_a_30_second_retry_delay_unless_the_monthly_quota_is_exhausted() {
    assert_limited_for_secs(&read_with_error_code("airtable", HTTP_429, "RATE_LIMIT_REACHED"), 30);

    // The monthly quota is used up, so the usual wait of 30 seconds does not apply.
    let spent = r#"{"errors": [{"error": "PUBLIC_API_BILLING_LIMIT_EXCEEDED", "message": "…"}]}"#;
    let report = read_with_body("airtable", HTTP_429, spent);
    assert_limited_without_wait(&report);
    assert_eq!(exhausted_limits(&report), ["monthly"]);
}
