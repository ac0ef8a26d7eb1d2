//! Tests the `blocking` module, through which synchronous programs use the client. The fake node runs on its
//! own runtime.

use std::time::Duration;

use tokio::runtime::Runtime;
use tollgate_client::{Answer, Limiter, Outcome, blocking};

use crate::{fake_node::FakeNode, fake_vendor::released_outcomes};

#[test]
fn the_blocking_api_completes_calls_from_outside_an_async_runtime() {
    let node_runtime = Runtime::new().unwrap();
    let node = node_runtime.block_on(FakeNode::start());
    node.grant_slots_with_lease(Duration::from_secs(60));
    let client = node.client();
    let mut statuses = [429, 200].into_iter();
    let limiter = Limiter::new(client.clone());
    let text = blocking::call(&limiter, "r", |permit| match statuses.next() {
        Some(200) => Ok(permit.id().to_owned()),
        status => Err(Answer::new(status.unwrap())),
    });
    assert_eq!(text.unwrap(), "permit-2");
    assert_eq!(released_outcomes(&node), [Outcome::Throttled, Outcome::Ok]);

    let permit = blocking::wait(client.acquire("r")).unwrap();
    drop(permit);
    blocking::wait(client.close());

    // Expect the two tries of the call, and the dropped permit.
    assert_eq!(node.state().releases.len(), 3);
}
