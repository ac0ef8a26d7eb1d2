//! Tests the scope of a vendor's refusal (rate limit error): which calls must then wait, and which calls
//! continue.
//!
//! Calls are written `operation@subject`.

use tollgate_proto::v1::VendorFeedback;
use tollgate_vendors::preset::{Presets, read};

use crate::reading::test_limiter::{OVERALL_LIMIT, TestLimiter, vendor_response};

const RETRY_IN_40S: (&str, &str) = ("Retry-After", "40");

/// A GitHub response that reports a bucket (one of its quotas, such as `core` or `search`) as empty for 1800
/// seconds.
fn github_empty_bucket(status: u32, bucket: &str, more: &[(&str, &str)], body: &str) -> VendorFeedback {
    let empty = [
        ("x-ratelimit-resource", bucket),
        ("x-ratelimit-remaining", "0"),
        ("x-ratelimit-reset", "1795343400"),
    ];
    vendor_response(status, &[&empty, more].concat(), body)
}

fn google_error(status: u32, reason: &str, message: &str) -> VendorFeedback {
    vendor_response(
        status,
        &[],
        &format!(r#"{{"error": {{"errors": [{{"reason": "{reason}"}}], "message": "{message}"}}}}"#),
    )
}

#[test]
fn the_preset_decides_which_calls_a_refusal_pauses_even_if_the_resource_has_custom_limits() {
    TestLimiter::with_only_overall_limit("github")
        .report_refusal("issues", &github_empty_bucket(403, "core", &[], ""))
        .assert_denies(&["issues", "pulls"]);
    TestLimiter::with_only_overall_limit("github")
        .report_refusal("find", &github_empty_bucket(403, "search", &[], ""))
        .assert_denies(&["find"])
        .assert_grants(&["pulls"]);

    // Zendesk's refusal pauses all calls only if the account's limit is used up.
    let zendesk_429_with_remaining =
        |left| vendor_response(429, &[RETRY_IN_40S, ("X-Rate-Limit-Remaining", left)], "");
    TestLimiter::with_only_overall_limit("zendesk")
        .report_refusal("tickets", &zendesk_429_with_remaining("0"))
        .assert_denies(&["tickets", "users"]);
    TestLimiter::with_only_overall_limit("zendesk")
        .report_refusal("tickets", &zendesk_429_with_remaining("9"))
        .assert_denies(&["tickets"])
        .assert_grants(&["users"]);

    // Outreach's refusal pauses one user.
    TestLimiter::with_only_overall_limit("outreach")
        .report_refusal("a@ann", &vendor_response(429, &[RETRY_IN_40S, ("X-RateLimit-Remaining", "0")], ""))
        .assert_denies(&["b@ann"])
        .assert_grants(&["a@bob"]);
}

#[test]
fn a_refused_token_refresh_does_not_spend_outreachs_hour() {
    for headers in [&[][..], &[RETRY_IN_40S]] {
        TestLimiter::from_preset("outreach")
            .report_refusal("@ann#POST /oauth/token", &vendor_response(429, headers, "Retry later"))
            .assert_grants(&["@ann#GET /api/v2/prospects"]);
    }
}

#[test]
fn a_spent_day_holds_its_endpoint_for_15_minutes_and_no_other_calls() {
    for (vendor, status, body) in [
        ("linkedin", 429, r#"{"message": "APPLICATION DAY limit for calls to this resource is reached."}"#),
        ("salesforce", 400, r#"[{"message": "Max bulk v2 query jobs (10000) per 24 hrs has been reached"}]"#),
        ("salesforce", 400, r#"{"exceptionCode": "ExceededQuota"}"#),
    ] {
        let refusal = vendor_response(status, &[], body);
        TestLimiter::with_only_overall_limit(vendor)
            .report_refusal("@ann#POST /jobs", &refusal)
            .advance_secs(899)
            .assert_denies(&["@ann#POST /jobs", "@bob#POST /jobs"])
            .assert_grants(&["@ann#GET /people"])
            .advance_secs(1)
            .assert_grants(&["@ann#POST /jobs"]);
        TestLimiter::with_only_overall_limit(vendor)
            .report_refusal("write@ann#POST /jobs", &refusal)
            .assert_denies(&["write@ann#POST /jobs"])
            .assert_grants(&["write@ann#POST /notes"]);
        // A worker that names no endpoint must not stop the whole account.
        TestLimiter::with_only_overall_limit(vendor)
            .report_refusal("@ann", &refusal)
            .assert_grants(&["@ann", "@ann#GET /people"]);
    }
}

#[test]
fn a_members_spent_day_holds_no_call_in_shadow_or_without_a_subject() {
    let refusal = vendor_response(429, &[], r#"{"message": "APPLICATION_AND_MEMBER DAY limit is reached."}"#);
    TestLimiter::with_only_overall_limit("linkedin")
        .report_refusal("#GET /me", &refusal)
        .assert_grants(&["#GET /me", "@bob#GET /me"])
        .report_refusal("@me#GET /posts", &refusal)
        .assert_grants(&["@me#GET /posts"]);
    TestLimiter::new(Presets::embedded(), "preset = 'linkedin'\nshadow = true")
        .report_refusal("@ann#GET /me", &refusal)
        .assert_grants(&["@ann#GET /me"]);
}

#[test]
fn a_default_wait_holds_its_operation_in_shadow_too() {
    let body =
        r#"{"success": false, "errors": [{"code": "1029", "message": "Export daily quota exceeded"}]}"#;
    for definition in ["preset = 'marketo'", "preset = 'marketo'\nshadow = true"] {
        TestLimiter::new(Presets::embedded(), definition)
            .report_refusal("export/enqueue#POST /leads", &vendor_response(200, &[], body))
            .advance_secs(599)
            .assert_denies(&["export/enqueue#POST /leads", "export/enqueue#POST /activities"])
            .assert_grants(&["import", "#GET /leads"])
            .advance_secs(1)
            .assert_grants(&["export/enqueue#POST /leads"]);
    }
}

#[test]
fn maintenance_and_app_wide_limits_pause_every_user() {
    for plan in ["outreach", "microsoft-graph:outlook"] {
        let maintenance = vendor_response(503, &[RETRY_IN_40S, ("X-RateLimit-Remaining", "0")], "");
        TestLimiter::from_preset(plan).report_refusal("@ann", &maintenance).assert_denies(&["@ann", "@bob"]);
    }

    // Graph uses the status 509 for the bandwidth limit of the whole app.
    TestLimiter::from_preset("microsoft-graph:outlook")
        .report_three_refusals("ann", &vendor_response(509, &[], ""))
        .assert_denies(&["@bob"]);
}

#[test]
fn a_slack_refusal_pauses_only_the_affected_api_method_or_channel() {
    for new_limiter in [TestLimiter::from_preset, TestLimiter::from_preset_with_overall_limit] {
        let after_refusal_of = |call| {
            new_limiter("slack")
                .report_refusal(call, &vendor_response(429, &[RETRY_IN_40S], ""))
                .advance_secs(5)
        };
        after_refusal_of("tier-3/history@c1")
            .assert_denies(&["tier-3/history@c2"])
            .assert_grants(&["tier-3/replies", "message@c1"]);
        after_refusal_of("message@c1")
            .assert_denies(&["message@c1"])
            .assert_grants(&["message@c2", "tier-3/history@c1"]);
    }
}

#[test]
fn a_microsoft_graph_refusal_pauses_only_the_affected_subject_or_report_type() {
    for new_limiter in [TestLimiter::from_preset, TestLimiter::from_preset_with_overall_limit] {
        let after_refusal_of = |plan, call| {
            new_limiter(&format!("microsoft-graph:{plan}"))
                .report_refusal(call, &vendor_response(429, &[RETRY_IN_40S], ""))
        };
        for plan in ["outlook", "teams", "onenote"] {
            after_refusal_of(plan, "read@ann")
                .assert_denies(&["read@ann", "write@ann"])
                .assert_grants(&["read@bob"]);
        }
        after_refusal_of("identity-reports", "signInActivity")
            .assert_denies(&["signInActivity"])
            .assert_grants(&["signIns"]);
        after_refusal_of("identity-reports", "signIns").assert_denies(&["signIns", "audits"]);
    }
}

#[test]
fn a_google_refusal_pauses_the_user_or_the_project() {
    let concurrent = google_error(429, "rateLimitExceeded", "Too many concurrent requests for user");
    let calendar = google_error(403, "quotaExceeded", "Calendar usage limits exceeded.");
    for (plan, refusal) in [("google:gmail", concurrent), ("google:calendar", calendar)] {
        TestLimiter::from_preset(plan)
            .report_three_refusals("ann", &refusal)
            .assert_denies(&["d@ann"])
            .assert_grants(&["a@bob"]);
    }
    let daily = google_error(403, "dailyLimitExceeded", "Daily Limit Exceeded");
    TestLimiter::from_preset("google:sheets")
        .report_three_refusals("ann", &daily)
        .assert_denies(&["write@bob"]);
}

#[test]
fn a_gmail_refusal_pauses_the_user_until_the_time_in_its_error_message() {
    // The test starts at 10:00:00, so this is a wait of 900 seconds.
    let message = "User-rate limit exceeded.  Retry after 2026-11-22T10:15:00.000Z";
    let refusal = google_error(429, "rateLimitExceeded", message);
    let limiter =
        TestLimiter::from_preset("google:gmail").report_refusal("a@ann", &refusal).assert_grants(&["a@bob"]);
    limiter.advance_secs(899).assert_denies(&["b@ann"]).advance_secs(2).assert_grants(&["a@ann"]);

    // A refusal to send mail pauses only sending.
    let sending = google_error(429, "rateLimitExceeded", &format!("{message} (Mail sending)"));
    let limiter =
        TestLimiter::from_preset("google:gmail").report_refusal("gmail/send@ann", &sending).advance_secs(899);
    limiter.assert_denies(&["gmail/send@ann"]).assert_grants(&["gmail/get@ann", "gmail/send@bob"]);
}

#[test]
fn a_github_secondary_limit_pauses_all_calls_even_if_one_bucket_is_empty() {
    let secondary = r#"{"message": "You have exceeded a secondary rate limit."}"#;
    for status in [403, 429] {
        for (headers, body) in [(&[RETRY_IN_40S][..], ""), (&[], secondary)] {
            let limiter = TestLimiter::from_preset("github")
                .report_refusal("search", &github_empty_bucket(status, "search", headers, body));
            limiter.assert_denies(&["search", "pulls"]).advance_secs(61).assert_grants(&["pulls"]);
        }
        let limiter = TestLimiter::from_preset("github")
            .report_refusal("search", &github_empty_bucket(status, "search", &[], ""));
        limiter.assert_denies(&["search"]).assert_grants(&["pulls"]);
    }
}

#[test]
fn a_refusal_for_an_unknown_github_limit_pauses_the_refused_operation() {
    let after_refusal_of = |call| {
        TestLimiter::from_preset("github")
            .report_refusal(call, &github_empty_bucket(403, "audit_log", &[], ""))
            .advance_secs(1799)
    };
    after_refusal_of("audit").assert_denies(&["audit"]).assert_grants(&["pulls", ""]);

    // The empty text is a call without an operation.
    after_refusal_of("").assert_denies(&["", "pulls"]);
}

#[test]
fn a_notion_refusal_pauses_all_calls_unless_it_names_the_endpoint() {
    let after_refusal_of = |reason: &str| {
        let body =
            format!(r#"{{"additional_data": {{"rate_limit_reason": "public_api_{reason}_rate_limit"}}}}"#);
        TestLimiter::from_preset("notion")
            .report_refusal("query", &vendor_response(429, &[RETRY_IN_40S], &body))
    };
    after_refusal_of("endpoint").assert_denies(&["query"]).assert_grants(&["pages"]);
    for reason in ["request", "space_request", "unheard_of"] {
        after_refusal_of(reason).assert_denies(&["query", "pages"]);
    }
}

#[test]
fn the_resource_limits_decide_which_calls_a_refusal_pauses_if_the_preset_sets_no_scope() {
    // Replace Slack's refusal patterns, the `[[limited]]` tables, with one that names a limit but states no
    // scope.
    let slack = &Presets::embedded().select("slack").unwrap().0.text;
    let limits = &slack[..slack.find("[[limited]]").unwrap()];
    let mut presets = Presets::embedded().clone();
    presets.add(read(&format!("{limits}[[limited]]\nstatus = 420\nlimit = 'message'")).unwrap());
    let limiter = TestLimiter::new(&presets, "preset = 'slack'")
        .report_refusal("tier-2/a", &vendor_response(429, &[RETRY_IN_40S], ""));
    limiter.assert_denies(&["tier-2/a"]).assert_grants(&["tier-2/b"]);
    let limiter = TestLimiter::new(&presets, &format!("feedback.vendor = 'slack'\n{OVERALL_LIMIT}"));
    limiter
        .report_refusal("post@c1", &vendor_response(420, &[RETRY_IN_40S], ""))
        .assert_denies(&["post@c1"])
        .assert_grants(&["post@c2", "list@c1"]);
}

#[test]
fn a_retry_after_holds_only_its_endpoint_if_the_limit_of_its_operation_has_room() {
    let headers = [
        ("retry-after", "30"),
        ("x-hubspot-ratelimit-interval-milliseconds", "10000"),
        ("x-hubspot-ratelimit-remaining", "80"),
    ];
    TestLimiter::from_preset("hubspot")
        .report_refusal(
            "read#people",
            &vendor_response(429, &headers, r#"{"policyName":"TEN_SECONDLY_ROLLING"}"#),
        )
        .assert_denies(&["read#people"])
        .assert_grants(&["read#accounts"]);
}
