//! Requests with alternative resources, tested against the real limiter.

use tonic::Code;

use super::*;

const RESOURCES: &str = r#"
[[resource]]
name = "clearbit/acme"
[[resource.limit]]
name = "burst"
kind = "token_bucket"
capacity = 1
refill_amount = 1
refill_period = "1h"

[[resource]]
name = "apollo/acme"
[[resource.limit]]
name = "credits"
kind = "token_bucket"
capacity = 5
refill_amount = 5
refill_period = "1h"
"#;

/// A request for `clearbit/acme` that falls back to `apollo/acme`, where it costs 3 of the 5 credits.
fn request_with_fallback() -> v1::AcquirePermitRequest {
    let apollo =
        v1::Alternative { resource: "apollo/acme".into(), cost: Some(3), ..v1::Alternative::default() };
    v1::AcquirePermitRequest {
        resource: "clearbit/acme".into(),
        alternatives: vec![apollo],
        ..Default::default()
    }
}

/// Sends the request, and describes which resource granted or denied it.
async fn acquire_and_describe(node: &TestNode, request: v1::AcquirePermitRequest) -> String {
    match node.permits().acquire_permit(request).await.unwrap().into_inner().decision {
        Some(Decision::Granted(granted)) => format!("granted by {}", granted.resource),
        Some(Decision::Denied(denied)) => format!("denied by {}", denied.resource),
        other => panic!("expected a grant or a denial, got {other:?}"),
    }
}

#[tokio::test]
async fn the_response_names_the_resource_that_granted_or_denied() {
    let node = TestNode::with_resources(RESOURCES).await;
    let with_id = v1::AcquirePermitRequest { request_id: "r-2".into(), ..request_with_fallback() };
    assert_eq!(acquire_and_describe(&node, request_with_fallback()).await, "granted by clearbit/acme");
    assert_eq!(acquire_and_describe(&node, with_id.clone()).await, "granted by apollo/acme");

    // The denial names the alternative, because its three credits refill sooner than the main resource's
    // token.
    assert_eq!(acquire_and_describe(&node, request_with_fallback()).await, "denied by apollo/acme");

    let retry = v1::AcquirePermitRequest { attempt: 2, ..with_id };
    assert_eq!(
        acquire_and_describe(&node, retry).await,
        "granted by apollo/acme",
        "a retry gets its original permit"
    );
}

#[tokio::test]
async fn a_fallback_resource_that_is_listed_twice_is_used_only_once() {
    let node = TestNode::with_resources(RESOURCES).await;
    let mut request = request_with_fallback();
    let duplicate_fallback = v1::Alternative { cost: Some(5), ..request.alternatives[0].clone() };
    let duplicate_of_main = v1::Alternative { resource: request.resource.clone(), ..Default::default() };
    request.alternatives = [vec![duplicate_of_main], request.alternatives, vec![duplicate_fallback]].concat();
    assert_eq!(acquire_and_describe(&node, request.clone()).await, "granted by clearbit/acme");
    assert_eq!(
        acquire_and_describe(&node, request.clone()).await,
        "granted by apollo/acme",
        "the first listing, with cost 3, applies"
    );
    assert_eq!(acquire_and_describe(&node, request).await, "denied by apollo/acme");
}

#[tokio::test]
async fn the_error_for_an_invalid_fallback_resource_includes_its_index_in_the_request() {
    let node = TestNode::with_resources(RESOURCES).await;
    let edited = |edit: fn(&mut v1::Alternative)| {
        let mut request = request_with_fallback();
        edit(&mut request.alternatives[0]);
        request
    };
    let unknown = node.permits().acquire_permit(edited(|a| a.resource = "nobody/knows".into())).await;
    let unknown = unknown.unwrap_err();
    assert_eq!(code_and_reason(&unknown), (Code::NotFound, "RESOURCE_NOT_FOUND".into()));
    assert!(unknown.message().contains("alternatives[0] is nobody/knows"), "{}", unknown.message());

    for (request, field) in [
        (edited(|a| a.cost = Some(6)), "alternatives[0].cost"),
        (edited(|a| a.amounts = [("tokens".into(), 1)].into()), "alternatives[0].amounts[\"tokens\"]"),
        (edited(|a| a.key = "stranger".into()), "alternatives[0].key"),
    ] {
        let status = node.permits().acquire_permit(request).await.unwrap_err();
        assert_eq!(code_and_reason(&status), (Code::InvalidArgument, "INVALID_FIELD".into()));
        assert!(status.message().starts_with(field), "{}", status.message());
    }
    assert_eq!(acquire_and_describe(&node, request_with_fallback()).await, "granted by clearbit/acme");
}
