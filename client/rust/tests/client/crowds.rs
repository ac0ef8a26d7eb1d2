//! Thousands of calls on one connection, of which the HTTP/2 library must take none for an attack.

use std::time::Duration;

use tokio::{sync::Mutex, task::JoinSet};
use tollgate_client::{Answer, Client, Error, Limiter, Priority};
use tonic::transport::Endpoint;

use crate::fake::{Node, eventually};

/// A crowd takes a busy machine minutes.
const PATIENCE: Duration = Duration::from_secs(900);

/// As many as may wait on one connection to a node.
const CROWD: usize = 15_000;

/// The clients of a process share their threads, and three crowds at once would take each other for dead on a busy machine.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Asks for as many permits at once, all of which are held.
async fn crowd(
    node: &Node,
    client: &Client,
    resource: &'static str,
    size: usize,
) -> JoinSet<Result<(), Error>> {
    let before = {
        let mut script = node.script();
        script.holds = true;
        script.held
    };
    // Of a cluster that has never answered, a client expects less.
    let _ = client.acquire("first").await.unwrap();
    let mut calls = JoinSet::new();
    for _ in 0..size {
        let client = client.clone();
        calls.spawn(async move { client.acquire(resource).wait_up_to(PATIENCE).await.map(drop) });
    }
    eventually(|| node.script().held == before + size).await;
    calls
}

#[tokio::test]
async fn a_crowd_asks_at_once_and_is_answered_at_once() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let node = Node::start().await;
    let calls = crowd(&node, &node.client(), "r", CROWD).await;
    node.script().let_go();
    for answer in calls.join_all().await {
        answer.unwrap();
    }
    assert_eq!(node.script().acquires.len(), CROWD + 1, "nobody had to ask again");
}

#[tokio::test]
async fn who_lost_a_connection_to_a_crowd_asks_again() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let node = Node::start().await;
    // To this channel a few hundred answers at once are a flood, and it closes its connection.
    let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
    let channel = channel.initial_connection_window_size(65_535).connect_lazy();
    let calls = crowd(&node, &Client::over(channel), "r", CROWD).await;
    node.script().let_go();
    for answer in calls.join_all().await {
        answer.unwrap();
    }
    assert!(node.script().acquires.len() > CROWD + 1, "the connection has lived on");
}

#[tokio::test]
async fn answers_that_cross_cancellations_end_no_connection() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let node = Node::start().await;
    let client = node.client();
    let patient = crowd(&node, &client, "patient", 1).await;
    // Together, the rounds exceed h2's allowance for small unread frames. Each round is short, because on a busy machine
    // a keep-alive ping times out behind thousands of requests.
    for _ in 0..128 {
        let hasty = crowd(&node, &client, "hasty", 250).await;
        node.script().let_go_of("hasty");
        drop(hasty);
        eventually(|| node.script().held == 1).await;
        node.script().hold_again();
    }
    // Behind all that crossed, on the same connection.
    node.script().let_go_of("hasty");
    let _ = client.acquire("hasty").wait_up_to(PATIENCE).await.unwrap();
    node.script().let_go();
    patient.join_all().await.pop().unwrap().unwrap();
    let asked = node.script().acquires.iter().filter(|request| request.resource == "patient").count();
    assert_eq!(asked, 1, "the connection has lived on");
}

#[tokio::test]
async fn a_crowd_of_calls_waits_in_line_and_holds_up_no_others() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let node = Node::with_streams(1_100).await;
    node.script().holds = true;
    let client = node.client();
    let limiter = Limiter::new(client.clone()).wait_up_to(PATIENCE);
    let mut calls = JoinSet::new();
    for n in 1..=3_000 {
        let (limiter, request) = (limiter.clone(), client.acquire("r").cost(n));
        calls.spawn(async move { limiter.call(request, |_| async { Ok::<_, Answer>(()) }).await });
    }
    eventually(|| node.script().held >= 1_000).await;
    for other in [client.acquire("other"), client.acquire("r").priority(Priority::High)] {
        let limiter = limiter.clone();
        calls.spawn(async move { limiter.call(other, |_| async { Ok::<_, Answer>(()) }).await });
    }
    eventually(|| node.script().held >= 1_002).await;
    assert!(node.script().acquires.iter().all(|request| request.cost <= Some(1_000)), "the first ones ask");
    node.script().let_go();
    calls.join_all().await.into_iter().for_each(Result::unwrap);
    assert!(node.script().acquires.iter().all(|request| request.waited_for.is_none()), "nobody overtakes");
}
