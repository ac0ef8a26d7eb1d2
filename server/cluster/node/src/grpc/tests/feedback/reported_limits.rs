//! Limits, remaining amounts and costs that vendors report in headers.
//!
//! `RESOURCES` has `hubspot/acme` and `salesloft/acme` from their presets. A resource's `tightened` lists the
//! limits for which the vendor reported another amount: `defined` is the definition's amount, `told` the
//! vendor's, and `amount` the one in force.

use super::*;

#[tokio::test]
async fn a_limit_is_adjusted_to_match_the_vendors_rate_limit_headers() {
    let node = TestNode::with_resources(RESOURCES).await;
    let permit = acquire_granted(&node, "hubspot/acme", ANY_KEY).await;
    let header = |name: &str, value: &str| (format!("X-HubSpot-RateLimit-{name}"), value.to_owned());
    let headers = BTreeMap::from([
        header("Interval-Milliseconds", "10000"),
        header("Max", "120"),
        header("Remaining", "90"),
    ]);
    let release = v1::ReleasePermitRequest {
        permit_id: permit.permit_id,
        feedback: Some(v1::VendorFeedback { status: 200, headers, ..Default::default() }),
        ..Default::default()
    };
    node.permits().release_permit(release).await.unwrap();

    let usage = node.get_usage("hubspot/acme").await;
    let resource = usage.resource.unwrap();
    assert_eq!(resource.tightened.len(), 1, "{:?}", resource.tightened);

    // The preset defines 190, but the vendor reported (`told`) 120, so the limit is lowered to 120.
    let tightened = resource.tightened[0].clone();
    assert_eq!(
        (tightened.limit.as_str(), tightened.defined, tightened.amount, tightened.told),
        ("ten-seconds", 190, 120, 120)
    );
    assert!(tightened.told_ago.is_some());
    let limit = usage.limits.iter().find(|limit| limit.limit == "ten-seconds").unwrap();
    let counter = &limit.counters[0];

    // The vendor counted 120 - 90 = 30 calls. Tollgate granted one call, so 29 came from other programs.
    assert_eq!((counter.amount, counter.used_by_others, counter.available), (120, 29, 90));
}

#[tokio::test]
async fn a_higher_limit_from_the_vendor_is_shown_but_not_applied() {
    let node = TestNode::with_resources(RESOURCES).await;
    let permit = acquire_granted(&node, "hubspot/acme", ANY_KEY).await;
    let headers =
        [("X-HubSpot-RateLimit-Daily", "1000000"), ("X-HubSpot-RateLimit-Daily-Remaining", "999999")];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let feedback = v1::VendorFeedback { status: 200, headers, ..Default::default() };
    release_with_feedback(&node, permit, v1::Outcome::Unspecified, feedback).await;
    let tightened = node.get_resource("hubspot/acme").await.tightened;
    assert_eq!(tightened.len(), 1, "{tightened:?}");
    let limit = &tightened[0];
    assert_eq!(
        (limit.limit.as_str(), limit.defined, limit.amount, limit.told),
        ("daily", 625_000, 625_000, 1_000_000)
    );
}

#[tokio::test]
async fn a_call_is_charged_the_cost_that_the_vendor_reports() {
    let node = TestNode::with_resources(RESOURCES).await;
    let permit = acquire_granted(&node, "salesloft/acme", ANY_KEY).await;
    let headers = BTreeMap::from([("X-RateLimit-Endpoint-Cost".to_owned(), "10".to_owned())]);
    let feedback = v1::VendorFeedback { status: 200, headers, ..Default::default() };
    release_with_feedback(&node, permit, v1::Outcome::Unspecified, feedback).await;
    let usage = node.get_usage("salesloft/acme").await;

    // The preset allows 600 a minute, and the call cost 10.
    assert_eq!(usage.limits[0].counters[0].available, 590);
}
