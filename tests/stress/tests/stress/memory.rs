//! A node's memory for calls in progress is bounded, and a client that stalls cannot keep it from others.

use std::iter;

use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::{Duration, sleep, timeout},
};
use tollgate_harness::{Processes, WAIT_TIMEOUT, samples::unlimited_resource};
use tollgate_stress::{
    http,
    http2::{
        INITIAL_WINDOW_SIZE, closes_within, connect_with_preface, flag, frame, grpc_message,
        grpc_request_headers, kind, read_frame,
    },
};

const RESOURCE: &str = "crm";
const ACQUIRE: &str = "/tollgate.v1.PermitService/AcquirePermit";
const BATCH: &str = "/tollgate.v1.PermitService/AcquirePermits";

/// `resource = "crm"`, as protobuf.
const REQUEST: &[u8] = b"\x0a\x03crm";

/// The id of the only node.
const NODE: u64 = 1;

/// A debug build on a busy machine takes minutes for a burst.
const BURST_TIMEOUT: Duration = Duration::from_secs(600);

async fn start_node() -> Processes {
    let node = Processes::start_single(&["--connection-threads=1"]).await;
    node.client().resources().create(unlimited_resource(RESOURCE)).await.unwrap();
    node
}

fn peak_mb(node: &Processes) -> u64 {
    node.process(NODE).peak_resident_kib() * 1_024 / 1_000_000
}

/// The frames of `count` calls. Without a `message`, the calls have only their headers.
fn calls(path: &str, message: Option<&[u8]>, count: u32) -> Vec<u8> {
    let headers = grpc_request_headers(path);
    let mut frames = Vec::new();
    for stream in (1..2 * count).step_by(2) {
        frames.extend(frame(kind::HEADERS, flag::END_HEADERS, stream, &headers));
        if let Some(message) = message {
            let body = grpc_message(message.len() as u32, message);
            frames.extend(frame(kind::DATA, flag::END_STREAM, stream, &body));
        }
    }
    frames
}

/// Connects, and waits until the node serves the connection.
async fn connect(node: &Processes) -> TcpStream {
    let mut connection = connect_with_preface(&node.addresses(NODE).client, &[]).await.unwrap();
    read_frame(&mut connection).await.unwrap();
    connection
}

/// Sends `frames`, and reads until `count` calls have ended.
async fn send_until_ended(mut connection: TcpStream, frames: &[u8], count: u32) -> TcpStream {
    let (reader, mut writer) = connection.split();
    let send = async {
        let widen_window = frame(kind::WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
        writer.write_all(&[&widen_window, frames].concat()).await.unwrap();
    };
    let receive = async {
        let mut reader = BufReader::new(reader);
        let mut ended = 0;
        while ended < count {
            let mut header = [0; 9];
            reader.read_exact(&mut header).await.unwrap();
            let [a, b, c, frame_kind, flags, ..] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            reader.read_exact(&mut payload).await.unwrap();
            ended += u32::from(frame_kind == kind::HEADERS && flags & flag::END_STREAM != 0);
        }
    };
    timeout(BURST_TIMEOUT, async { tokio::join!(send, receive) }).await.expect("every call ends");
    connection
}

/// The value of a metric of the room for permit requests.
async fn permits_metric(node: &Processes, name: &str) -> u64 {
    let page = http::get(&node.addresses(NODE).http, "/metrics").await.unwrap();
    let series = format!("tollgate_{name}{{room=\"permits\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&series)).expect(name).parse().unwrap()
}

async fn assert_grants_a_permit(node: &Processes) {
    node.client().with_deadline(WAIT_TIMEOUT).acquire(RESOURCE).await.unwrap().detach();
}

#[tokio::test]
async fn a_burst_of_calls_on_many_connections_adds_at_most_500_megabytes() {
    let node = start_node().await;
    let before = peak_mb(&node);
    let frames = calls(ACQUIRE, Some(REQUEST), 1_000);
    // Connect first, because a node starts new connections a few at a time, which would spread the burst.
    let connections = join_all((0..100).map(|_| connect(&node))).await;
    join_all(connections.into_iter().map(|connection| send_until_ended(connection, &frames, 1_000))).await;
    let growth = peak_mb(&node) - before;
    assert!(growth <= 500, "{growth} MB");
    assert_grants_a_permit(&node).await;
}

#[tokio::test]
async fn requests_whose_bodies_never_arrive_are_refused_when_they_fill_the_room() {
    let node = start_node().await;
    // Calls are refused until the room is at most half full, which is 10,000 of them.
    let _stalled = send_until_ended(connect(&node).await, &calls(ACQUIRE, None, 16_000), 6_000).await;
    assert!(permits_metric(&node, "call_memory_refusals_total").await >= 6_000);
    assert_grants_a_permit(&node).await;
}

#[tokio::test]
async fn a_client_that_fills_the_room_with_unread_responses_is_disconnected() {
    let node = start_node().await;
    // Every request of the batch is invalid, and gets an error that is far longer than itself.
    let batch = b"\x0a\x00".repeat(1_000);
    let no_window = [(INITIAL_WINDOW_SIZE, 0)];
    let mut stalled = connect_with_preface(&node.addresses(NODE).client, &no_window).await.unwrap();
    stalled.write_all(&calls(BATCH, Some(&batch), 2_500)).await.unwrap();

    assert!(closes_within(&mut stalled, BURST_TIMEOUT).await);
    let is_freed = async {
        while permits_metric(&node, "call_memory_bytes").await > 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, is_freed).await.expect("the responses are dropped");
    assert!(node.log(NODE).contains("disconnected a stalled client"), "{}", node.log(NODE));
    assert_grants_a_permit(&node).await;
}

#[tokio::test]
async fn oversized_json_is_refused_within_40_megabytes() {
    let node = start_node().await;
    let before = peak_mb(&node);
    let nested = format!("{}1{}", r#"{"a":"#.repeat(100), "}".repeat(100));
    for (path, field, item, count) in [
        (BATCH, "requests", r#"{"lease":1}"#, 85_000),
        (ACQUIRE, "alternatives", r#"{"cost":1}"#, 90_000),
        ("/v1/permits", "alternatives", r#"{"cost":1}"#, 22_000),
        ("/v1/plan", "steps", r#"{"cost":1}"#, 90_000),
        ("/v1/feedback", "unknown", &nested, 1_700),
    ] {
        let body =
            format!(r#"{{"{field}":[{}]}}"#, iter::repeat_n(item, count).collect::<Vec<_>>().join(","));
        let request = reqwest::Client::new().post(format!("http://{}{path}", node.addresses(NODE).client));
        let response = request.header("content-type", "application/json").body(body).send().await.unwrap();
        assert_eq!(response.status(), 400, "{path}");
        let error = response.text().await.unwrap();
        assert!(error.contains(field), "{path}: {error}");
        let growth = peak_mb(&node) - before;
        assert!(growth <= 40, "{path}: {growth} MB");
    }
}
