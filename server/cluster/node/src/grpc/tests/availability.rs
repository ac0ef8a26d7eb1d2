//! Pauses and the states of keys, tested against the real limiter.

use std::future::Future;

use prost_types::Duration;
use tonic::{Code, Response, Status};
use tonic_types::StatusExt;

use super::*;

/// A request with an empty key lets the limiter choose the API key.
const ANY_KEY: &str = "";

/// A pause with an empty key applies to the whole resource.
const WHOLE_RESOURCE: &str = "";

const NAME: &str = "vendor/keys";

const RESOURCE: &str = r#"
[[resource]]
name = "vendor/keys"
keys = ["blue", "green"]

[[resource.limit]]
name = "slots"
kind = "concurrency"
scope = "key"
slots = 2
"#;

async fn node_with_two_keys() -> (TestNode, v1::Resource) {
    let node = TestNode::leader(real_limiter()).await;
    let resource = Presets::embedded().read_resources(RESOURCE).unwrap().remove(0);
    let request = v1::CreateResourceRequest { resource: Some(resource) };
    let created = node.resources().create_resource(request).await.unwrap().into_inner();
    (node, created)
}

/// Requests a permit for the API key `key`. An empty key lets the limiter choose.
async fn acquire_decision(node: &TestNode, key: &str) -> Decision {
    let request = v1::AcquirePermitRequest { resource: NAME.into(), key: key.into(), ..Default::default() };
    node.permits().acquire_permit(request).await.unwrap().into_inner().decision.unwrap()
}

async fn acquire_granted(node: &TestNode, key: &str) -> v1::GrantedPermit {
    match acquire_decision(node, key).await {
        Decision::Granted(granted) => granted,
        other => panic!("expected a grant, got {other:?}"),
    }
}

async fn acquire_denied(node: &TestNode, key: &str) -> v1::DeniedPermit {
    match acquire_decision(node, key).await {
        Decision::Denied(denied) => denied,
        other => panic!("expected a denial, got {other:?}"),
    }
}

/// Pauses one API key, or the whole resource if `key` is empty. Without a duration, the pause lasts until it
/// is resumed.
async fn pause(node: &TestNode, key: &str, duration: Option<Duration>) -> v1::Resource {
    let name = NAME.into();
    let key = key.into();
    let reason = "deploy".into();
    let request = v1::PauseResourceRequest { name, key, duration, reason, never_shorten: false };
    node.resources().pause_resource(request).await.unwrap().into_inner().resource.unwrap()
}

async fn set_key_state(node: &TestNode, key: &str, state: v1::KeyState) -> v1::Resource {
    let request = v1::SetKeyStateRequest { name: NAME.into(), key: key.into(), state: state.into() };
    node.resources().set_key_state(request).await.unwrap().into_inner().resource.unwrap()
}

#[tokio::test]
async fn pausing_a_resource_blocks_only_new_permits_until_it_is_resumed() {
    let (node, created) = node_with_two_keys().await;
    let permit = acquire_granted(&node, ANY_KEY).await;
    let paused = pause(&node, WHOLE_RESOURCE, None).await;
    assert_eq!(paused.pause, Some(v1::Pause { left: None, reason: "deploy".into() }));
    assert_eq!(paused.generation, created.generation);
    let denial = acquire_denied(&node, ANY_KEY).await;
    assert_eq!(denial.reason(), v1::DenialReason::Paused);
    assert_eq!((denial.pause, denial.retry_after, denial.limit.as_str()), (paused.pause, None, ""));

    // A permit from before the pause can still be renewed and released.
    let permit_id = permit.permit_id;
    let lease = None;
    let renew = v1::RenewPermitRequest { permit_id: permit_id.clone(), lease };
    node.permits().renew_permit(renew).await.unwrap();
    let release = v1::ReleasePermitRequest { permit_id, ..Default::default() };
    node.permits().release_permit(release).await.unwrap();

    // An update keeps the pause, because a pause is not part of the definition.
    let read = node.get_resource(NAME).await;
    assert!(read.pause.is_some());
    let edited = v1::Resource { description: "edited".into(), pause: None, ..read };
    let update = v1::UpdateResourceRequest { resource: Some(edited) };
    assert!(node.resources().update_resource(update).await.unwrap().into_inner().pause.is_some());

    let resume = v1::ResumeResourceRequest { name: NAME.into(), key: String::new() };
    let resumed = node.resources().resume_resource(resume).await.unwrap().into_inner().resource.unwrap();
    assert_eq!(resumed.pause, None);
    acquire_granted(&node, ANY_KEY).await;
}

#[tokio::test]
async fn a_denial_for_a_paused_key_includes_the_remaining_pause_time() {
    let (node, _) = node_with_two_keys().await;
    pause(&node, "blue", Some(Duration { seconds: 3, nanos: 0 })).await;
    assert_eq!(acquire_granted(&node, ANY_KEY).await.key, "green");
    let denial = acquire_denied(&node, "blue").await;
    assert_eq!((denial.reason(), denial.paused_key.as_str()), (v1::DenialReason::Paused, "blue"));

    // The limiter's time advances by a millisecond with each call.
    let left = Some(Duration { seconds: 2, nanos: 998_000_000 });
    assert_eq!((denial.retry_after, denial.pause.unwrap().left), (left, left));

    let usage = node.get_usage(NAME).await;
    let status = &usage.resource.unwrap().key_statuses[0];
    assert_eq!((status.key.as_str(), status.state()), ("blue", v1::KeyState::Active));
    assert_eq!(status.pause.as_ref().unwrap().left, Some(Duration { seconds: 2, nanos: 997_000_000 }));
}

#[tokio::test]
async fn renewing_a_permit_succeeds_while_its_api_key_is_draining_and_fails_once_it_is_disabled() {
    let (node, _) = node_with_two_keys().await;
    let permit_id = acquire_granted(&node, "blue").await.permit_id;
    let renew = v1::RenewPermitRequest { permit_id, lease: None };
    let draining = set_key_state(&node, "blue", v1::KeyState::Draining).await;
    assert_eq!(draining.key_statuses[0].state(), v1::KeyState::Draining);
    assert_eq!(acquire_granted(&node, ANY_KEY).await.key, "green");
    node.permits().renew_permit(renew.clone()).await.unwrap();

    set_key_state(&node, "blue", v1::KeyState::Disabled).await;
    let status = node.permits().renew_permit(renew).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.get_error_details().error_info().unwrap().reason, "KEY_DISABLED");
    let denial = acquire_denied(&node, "blue").await;
    assert_eq!((denial.reason(), denial.retry_after), (v1::DenialReason::KeyUnavailable, None));
    assert_eq!(set_key_state(&node, "blue", v1::KeyState::Active).await.key_statuses, []);
    acquire_granted(&node, "blue").await;
}

#[tokio::test]
async fn the_error_for_an_invalid_availability_change_identifies_the_field() {
    let (node, _) = node_with_two_keys().await;
    let mut resources = node.resources();
    let pause = |key: &str, seconds, reason: &str| {
        let duration = Some(Duration { seconds, nanos: 0 });
        let name = NAME.to_owned();
        let key = key.to_owned();
        let reason = reason.to_owned();
        let mut client = resources.clone();
        async move {
            client
                .pause_resource(v1::PauseResourceRequest {
                    name,
                    key,
                    duration,
                    reason,
                    never_shorten: false,
                })
                .await
        }
    };
    assert_rejected(pause("red", 1, ""), "key").await;
    assert_rejected(pause(WHOLE_RESOURCE, 0, ""), "duration").await;
    assert_rejected(pause(WHOLE_RESOURCE, 401 * 86_400, ""), "duration").await;
    assert_rejected(pause(WHOLE_RESOURCE, 1, "two\nlines"), "reason").await;
    assert_rejected(resources.pause_resource(v1::PauseResourceRequest::default()), "name").await;
    assert_rejected(resources.resume_resource(v1::ResumeResourceRequest::default()), "name").await;

    let active = i32::from(v1::KeyState::Active);
    let unspecified = i32::from(v1::KeyState::Unspecified);
    let unknown_state = 9;

    // The resource has no key `red`.
    let set = |key: &str, state| v1::SetKeyStateRequest { name: NAME.into(), key: key.into(), state };
    assert_rejected(resources.set_key_state(set("", active)), "key").await;
    assert_rejected(resources.set_key_state(set("red", active)), "key").await;
    assert_rejected(resources.set_key_state(set("blue", unspecified)), "state").await;
    assert_rejected(resources.set_key_state(set("blue", unknown_state)), "state").await;
}

async fn assert_rejected<T>(call: impl Future<Output = Result<Response<T>, Status>>, field: &str) {
    let Err(status) = call.await else { panic!("{field} was accepted") };
    assert_eq!(status.code(), Code::InvalidArgument);
    assert_eq!(status.get_error_details().bad_request().unwrap().field_violations[0].field, field);
}

#[tokio::test]
async fn the_retry_delay_of_a_paused_resource_ignores_leases_that_outlast_the_pause() {
    let (node, _) = node_with_two_keys().await;

    // Take both slots of the key. Their leases last longer than the pause, but most calls release their slots
    // early.
    acquire_granted(&node, "blue").await;
    acquire_granted(&node, "blue").await;
    pause(&node, WHOLE_RESOURCE, Some(Duration { seconds: 20, nanos: 0 })).await;
    let denial = acquire_denied(&node, "blue").await;
    assert!((1..=20).contains(&denial.retry_after.unwrap().seconds), "{denial:?}");
}
