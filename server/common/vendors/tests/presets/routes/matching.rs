//! Tests how a call is matched to a route, which gives the call its operation and subject labels.

use http::Method;
use proptest::prelude::*;
use tollgate_limiter::Label;
use tollgate_vendors::{preset::Presets, route::BODY_BYTES_MAX};

use super::match_preset_route;

#[test]
fn equivalent_spellings_of_a_path_match_the_same_operation() {
    for call in [
        "POST /crm/v3/objects/contacts/search/",
        "POST //crm/v3//objects/contacts///search",
        "POST /CRM/v3/objects/contacts/Search",
        "POST /crm/v3/objects/contacts/%73earch",
        "POST /crm/v3/objects/contacts%2Fsearch",
        "POST /crm/v3/objects/a%2F..%2F..%2F..%2F..%2Fb/search",
        "POST /crm/v3/objects/contacts/search;a=b",
        "POST /crm/v3/objects/contacts/search/.",
        "POST /../cms/%2e%2e/crm/v3/objects/contacts/search/a/..",
        "post /crm/v3/objects/contacts/search?a=/b",
    ] {
        assert_eq!(match_preset_route("hubspot", call).operation.as_deref(), Some("search"), "{call}");
    }
    for call in
        ["GET /crm/v3/objects/contacts/search", "POST /crm/v3/objects/research", "POST /search", "POST /"]
    {
        assert_eq!(match_preset_route("hubspot", call).operation, None, "{call}");
    }
    assert_eq!(match_preset_route("github", "HEAD /search/issues").operation.as_deref(), Some("search"));
}

#[test]
fn an_operation_uses_the_presets_spelling_and_not_the_callers() {
    assert_eq!(
        match_preset_route("slack", "GET /api/USERS.lookupbyemail").operation.unwrap(),
        "tier-3/users.lookupByEmail"
    );
    assert_eq!(match_preset_route("slack", "GET /api/made.up").operation.unwrap(), "tier-2/other");
}

#[test]
fn the_subject_is_read_from_the_request_body_with_the_query_as_fallback() {
    let message = match_preset_route("slack", "POST /api/chat.postMessage?channel=%23query");
    assert!(message.needs_body());
    let large = format!("channel=C1&text={}", "a".repeat(BODY_BYTES_MAX));
    for (body, expected) in [
        (r#"{"blocks": [{"channel": "C2"}], "channel": "C1"}"#, "C1"),
        ("\u{feff} {\"channel\": 7}", "7"),
        ("text=a%26b&channel=%23form", "#form"),
        // The query applies if the channel is no valid label, or if the body is broken or too large.
        (r#"{"channel": "a\nb"}"#, "#query"),
        (r#"{"channel": "#, "#query"),
        (large.as_str(), "#query"),
    ] {
        assert_eq!(message.subject(body.as_bytes()).unwrap(), expected);
    }
    assert_eq!(match_preset_route("slack", "POST /api/chat.postMessage").subject(b"").unwrap(), "unknown");
}

#[test]
fn a_subject_in_the_path_is_found_without_the_body() {
    assert!(!match_preset_route("airtable", "GET /v0/appA/People").needs_body());
}

proptest! {
    #[test]
    fn arbitrary_requests_never_produce_an_unknown_operation_or_an_invalid_subject(
        start in prop::sample::select(vec!["", "/api/", "/api/chat.postMessage/", "/v0/", "/gmail/v1/users/", "/admin/api/"]),
        rest in "(%[0-9a-f]{2}|[/.;%]|\\PC{1,80}){0,6}",
        query in "(channel=)?\\PC{0,300}",
        body: Vec<u8>,
    ) {
        for preset in Presets::embedded().iter() {
            let found = preset.routes.find(&Method::POST, &format!("{start}{rest}"), &query);
            if let Some(operation) = &found.operation {
                prop_assert!(preset.routes.iter().any(|route| route.operations().contains(operation)));
            }
            prop_assert!(found.subject(&body).is_none_or(|subject| !subject.is_empty() && Label::new(&subject).is_ok()));
        }
    }
}
