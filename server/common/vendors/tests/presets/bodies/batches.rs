//! Tests how batch requests are split into parts, and how rate limit errors (refusals) are found inside
//! batches and streams.

use std::time::Duration;

use serde_json::json;
use tollgate_limiter::CallOutcome;
use tollgate_proto::v1::VendorFeedback;
use tollgate_vendors::{
    Blame, VendorResponse,
    body::{Piece, ReadOptions},
    feedback::{FeedbackContext, interpret},
    verdict::{Observed, Request, judge},
};

use crate::bodies::{preset, read_body};

/// Two parts: a 200 for the request `one`, and a nested multipart with a 429 that has `Retry-After: 7`.
const MULTIPART_RESPONSE: &str = "--b\r\nContent-Type: application/http\r\nContent-ID: <response-one>\r\n\r\n\
    HTTP/1.1 200 OK\r\n\r\n{}\r\n--b\r\nContent-Type: multipart/mixed; boundary=c\r\n\r\n\
    --c\r\nContent-Type: application/http\r\n\r\nHTTP/1.1 429 Too Many\r\nRetry-After: 7\r\n\r\n{\"error\": {}}\r\n--c--\r\n--b--";

/// Splits a batch request, and formats each part as `ID METHOD PATH?QUERY`. The id and the query may be
/// empty.
fn split_batch_request(vendor: &str, body: &str) -> Vec<String> {
    let parts = preset(vendor).batch.as_ref().unwrap().requests(body.as_bytes()).into_iter();
    parts
        .map(|part| format!("{} {} {}?{}", part.id.unwrap_or_default(), part.method, part.path, part.query))
        .collect()
}

#[test]
fn batch_parts_get_the_same_paths_as_standalone_requests() {
    let parts = json!([{"id": 1, "method": "get", "url": "me/messages?$top=5"}, {"Id": "b", "Method": "POST", "Url": "/teams/t"}]);
    let body = json!({"requests": parts}).to_string();
    assert_eq!(
        split_batch_request("microsoft-graph", &body),
        ["1 GET /v1.0/me/messages?$top=5", "b POST /v1.0/teams/t?"]
    );

    let body = "--b\nContent-ID: <one>\n\nGET /gmail/v1/users/me/labels?x=1 HTTP/1.1\n\n\
        --b\nContent-Type: application/http\n\nPOST https://gmail.example/gmail/v1/users/me/drafts\n\n{}\n--b--";
    assert_eq!(
        split_batch_request("google", body),
        ["one GET /gmail/v1/users/me/labels?x=1", " POST /gmail/v1/users/me/drafts?"]
    );
    assert!(split_batch_request("google", "{}").is_empty());
}

#[test]
fn batch_responses_are_split_in_json_and_multipart_format() {
    let parts = json!([
        {"id": "one", "status": 200, "body": {"value": "x".repeat(100_000)}},
        {"status": 429, "headers": {"Retry-After": 7}, "body": {"error": {"code": "TooManyRequests"}}},
    ]);
    for (vendor, body) in [
        ("microsoft-graph", json!({"responses": parts}).to_string()),
        ("google", MULTIPART_RESPONSE.to_owned()),
    ] {
        let preset = preset(vendor);
        let read_options = || ReadOptions {
            fields: preset.pointers().cloned().collect(),
            batch: preset.batch.clone(),
            ..ReadOptions::default()
        };
        let found = read_body(read_options, &body);
        let [Piece::Part(served), Piece::Part(refused)] = &found[..] else {
            panic!("expected two parts: {found:?}")
        };
        assert_eq!(served.id.as_deref(), Some("one"));
        assert_eq!(preset.refusal_in(served), None);
        assert_eq!(preset.refusal_in(refused).unwrap().retry_after, Some(Duration::from_secs(7)));
    }
}

#[test]
fn a_rate_limit_error_inside_a_batch_or_stream_is_reported_as_throttled_but_not_retried() {
    let event = "event: error\ndata: {\"type\": \"error\", \"error\": {\"type\": \"overloaded_error\"}}\n\n";
    for (vendor, body) in [("google", MULTIPART_RESPONSE), ("anthropic", event)] {
        let feedback = VendorFeedback {
            status: 200,
            vendor: vendor.into(),
            body: body.into(),
            ..VendorFeedback::default()
        };
        let interpreted = interpret(Some(&feedback), Some(CallOutcome::Ok), &FeedbackContext::default());
        assert_eq!(interpreted.outcome, CallOutcome::Throttled, "{vendor}");
        let asks_for_retry = interpreted.response.unwrap().limited;
        assert!(!asks_for_retry, "{vendor}");
    }
}

#[test]
fn a_batch_that_stops_at_a_refused_part_is_not_retried() {
    let feedback = VendorFeedback {
        status: 429,
        vendor: "dynamics".into(),
        body: MULTIPART_RESPONSE.into(),
        ..VendorFeedback::default()
    };
    let interpreted = interpret(Some(&feedback), None, &FeedbackContext::default());
    assert_eq!(interpreted.outcome, CallOutcome::Throttled);
    let asks_for_retry = interpreted.response.unwrap().limited;
    assert!(!asks_for_retry);
}

#[test]
fn error_codes_in_stored_responses_or_model_output_are_ignored() {
    for body in [
        json!({"object": "response", "status": "failed", "error": {"code": "rate_limit_exceeded"}}),
        json!({"type": "response.code_interpreter_call_code.done", "code": "insufficient_quota"}),
    ] {
        for vendor in ["openai", "azure-openai"] {
            assert!(
                !preset(vendor).classify(200, body.to_string().as_bytes()).is_refusal_or_known_error(),
                "{vendor}: {body}"
            );
        }
    }

    // In a real error event, the same code counts.
    let spent = preset("openai").classify(200, br#"{"type": "error", "code": "insufficient_quota"}"#);
    assert_eq!(spent.blame, Some(Blame::Credit));
}

#[test]
fn a_failed_batch_takes_retry_after_from_its_rate_limited_part() {
    let graph =
        json!({"responses": [{"id": "1", "status": 429, "headers": {"Retry-After": "7"}}]}).to_string();
    for (vendor, status, body) in [("dynamics", 429, MULTIPART_RESPONSE), ("microsoft-graph", 424, &graph)] {
        let head = VendorResponse { status, headers: &[], codes: &[] };
        let observed = Observed::Response {
            head,
            body: Some(body.as_bytes()),
            received_at: jiff::Timestamp::UNIX_EPOCH,
        };
        let report = judge(&Request::to(Some(preset(vendor)), &Default::default()), observed).report;
        assert!(report.limited && report.is_partial, "{vendor}");
        assert_eq!(report.retry_after, Some(Duration::from_secs(7)), "{vendor}");
    }
}
