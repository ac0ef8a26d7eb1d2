//! The memory budget and the bounds of JSON, on the Connect and the plain routes.

use std::{iter, time::Duration};

use bytes::Bytes;
use futures_util::stream::pending;
use http_body::Frame;
use http_body_util::StreamBody;
use tonic::Status;

use super::*;
use crate::memory_budget::Purpose;

const ACQUIRE: &str = "/tollgate.v1.PermitService/AcquirePermit";
const BATCH: &str = "/tollgate.v1.PermitService/AcquirePermits";

fn list(item: &str, count: usize) -> String {
    format!("[{}]", iter::repeat_n(item, count).collect::<Vec<_>>().join(","))
}

#[tokio::test]
async fn a_full_node_refuses_a_request_before_it_reads_the_json_and_passes_a_release() {
    let server = HttpServer::leader(reply_by_cost).await;
    let _full = server.node.state.memory.fill(Purpose::Permits);

    let (status, headers, body) = server.post_json("/v1/permits", "not JSON").await;
    assert_eq!((status, &body["error"]["reason"]), (StatusCode::TOO_MANY_REQUESTS, &"OVERLOADED".into()));
    assert_eq!(headers["retry-after"], "1");

    let (status, _, body) = server.post_json(ACQUIRE, "not JSON").await;
    assert_eq!((status, &body["code"]), (StatusCode::TOO_MANY_REQUESTS, &"resource_exhausted".into()));
    let details = body["details"].to_string();
    assert!(details.contains("OVERLOADED") && details.contains("retryDelay"), "{details}");

    let (status, ..) = server.post_json("/v1/permits/p0-1/release", "{}").await;
    assert_eq!(status, StatusCode::NOT_FOUND, "only the replica knows that");
}

#[tokio::test]
async fn json_counts_many_times_its_length() {
    let server = HttpServer::leader(reply_by_cost).await;
    let mut nearly_full = server.node.state.memory.fill(Purpose::Other);
    nearly_full.shrink_by(1 << 20);
    let release = |body: String| {
        let server = &server;
        async move { server.post_json("/v1/permits/p0-1/release", &body).await.0 }
    };
    let objects = list(r#"{"a":1}"#, 1_000);
    assert_eq!(release(format!(r#"{{"x":{objects}}}"#)).await, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(release(format!(r#"{{"x":{objects:?}}}"#)).await, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn waiting_requests_reserve_nothing() {
    let server = HttpServer::leader(never_reply).await;
    let request = r#"{"resource":"r","max_wait":600}"#;
    let batch = format!(r#"{{"requests":[{request}]}}"#);
    let all_wait = async {
        while server.node.unanswered_calls.lock().len() < 3 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        answer = server.post_json("/v1/permits", request) => panic!("{answer:?}"),
        answer = server.post_json(ACQUIRE, request) => panic!("{answer:?}"),
        answer = server.post_json(BATCH, &batch) => panic!("{answer:?}"),
        reserved = async {
            all_wait.await;
            server.node.state.memory.reserved()
        } => assert_eq!(reserved, 0),
    }
}

#[tokio::test]
async fn a_message_with_too_many_items_is_refused_with_the_name_of_its_list() {
    let server = HttpServer::leader(reply_by_cost).await;
    let heartbeat = "/tollgate.v1.PermitService/Heartbeat";
    let nested = format!("{}1{}", r#"{"a":"#.repeat(100), "}".repeat(100));
    for (path, field, item, count, error) in [
        (BATCH, "requests", r#"{"lease":1}"#, 1_001, "requests: must be 1 to 1000, not 1001"),
        (ACQUIRE, "alternatives", "{}", 1_001, "alternatives: has 1001 items"),
        ("/v1/permits", "alternatives", "{}", 30_001, "alternatives: has 30001 items"),
        ("/v1/plan", "unknown", "0", 30_001, "unknown: has 30001 items"),
        (heartbeat, "permitIds", r#""""#, 30_001, "permit_ids: has 30001 items"),
        ("/v1/feedback", "unknown", r#"{"a":{}}"#, 20_000, "unknown: is too large"),
        ("/v1/work", "unknown", &nested, 500, "(message): is too large"),
    ] {
        let (status, _, body) =
            server.post_json(path, &format!(r#"{{"{field}":{}}}"#, list(item, count))).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{path}");
        assert!(body.to_string().contains(error), "{path}: {body}");
    }
    assert_eq!(server.node.state.memory.reserved(), 0);
}

#[tokio::test]
async fn a_full_batch_with_all_alternatives_is_within_the_bounds() {
    let server = HttpServer::leader(reply_by_cost).await;
    let alternatives: Vec<_> = (0..8)
        .map(|number| format!(r#"{{"resource":"r{number}","cost":1,"amounts":{{"in":1,"out":1}}}}"#))
        .collect();
    let alternatives = alternatives.join(",");
    let request =
        format!(r#"{{"resource":"r","amounts":{{"in":1,"out":1}},"alternatives":[{alternatives}]}}"#);
    let (status, _, body) =
        server.post_json(BATCH, &format!(r#"{{"requests":{}}}"#, list(&request, 1_000))).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    assert_eq!(server.node.replica_calls.lock().len(), 1_000, "{}", body["results"][0]);
}

#[tokio::test]
async fn a_compressed_request_counts_with_its_decoder() {
    let server = HttpServer::leader(reply_by_cost).await;
    let never = StreamBody::new(pending::<Result<Frame<Bytes>, Status>>());
    let request = Request::post("/v1/permits").header("host", "127.0.0.1:7600").header(JSON.0, JSON.1);
    let request = request.header("content-encoding", "gzip").body(Body::new(never)).unwrap();
    let first_reservation = async {
        while server.node.state.memory.reserved() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        server.node.state.memory.reserved()
    };
    tokio::select! {
        answer = server.services.clone().oneshot(request) => panic!("{answer:?}"),
        // The decoder's window alone has 32 KiB.
        reserved = first_reservation => assert!(reserved > 32 << 10, "{reserved}"),
    }
}
