//! Connect's streaming protocol, over a connection of HTTP/2.
//!
//! Each message starts with a flag byte and a 4-byte length.

use std::{io, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream;
use http::Response;
use http_body::Frame;
use http_body_util::StreamBody;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use serde_json::json;
use tokio::{net::TcpListener, sync::mpsc, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tollgate_net::{ports, threads::Threads};
use tollgate_proto::v1;
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::http::rpc::add_envelope;

const PATH: &str = "/tollgate.v1.PermitService/StreamPermits";
const STREAM_JSON: &str = "application/connect+json";

const PREFIX_BYTES: usize = 5;

// The values of the flag byte.
const DATA: u8 = 0;
const COMPRESSED: u8 = 1;
const END_OF_STREAM: u8 = 2;

/// The clients' port of a node, and a connection to it.
struct Connection {
    node: TestNode,
    channel: Channel,
    _port: AbortOnDropHandle<()>,
}

impl Connection {
    async fn new(node: TestNode) -> Connection {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let services = services(node.state.clone());
        let serving = async move {
            let listener = listener.into_std().unwrap();
            let no_tls = None;
            let never_cancelled = CancellationToken::new();
            ports::serve(
                ports::CLIENTS,
                listener,
                no_tls,
                services,
                Threads::current(),
                Counter::default(),
                never_cancelled,
            )
            .await
            .unwrap();
        };
        let port = AbortOnDropHandle::new(tokio::spawn(serving));
        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        Connection { node, channel, _port: port }
    }

    async fn open_stream(&self, content_type: &str) -> Stream {
        let (calls, sent) = mpsc::channel::<Bytes>(4);
        let sent = stream::unfold(sent, async |mut sent| {
            let message = sent.recv().await?;
            Some((Ok::<_, io::Error>(Frame::data(message)), sent))
        });
        let request = Request::post(PATH)
            .header("content-type", content_type)
            // Accept compression, as browsers and proxies do. The server must still not compress the stream.
            .header("accept-encoding", "gzip")
            .body(Body::new(StreamBody::new(sent)))
            .unwrap();
        let (head, body) = self.channel.clone().oneshot(request).await.unwrap().into_parts();
        Stream { calls, head: Response::from_parts(head, ()), body, received: BytesMut::new() }
    }
}

/// The client's end of an open stream.
struct Stream {
    calls: mpsc::Sender<Bytes>,
    head: Response<()>,
    body: Body,
    /// Bytes of the response that have not yet been returned as a message.
    received: BytesMut,
}

impl Stream {
    async fn send(&self, message: Value) {
        self.calls.send(add_envelope(DATA, message.to_string().as_bytes())).await.unwrap();
    }

    /// The next message, with its flags.
    async fn next(&mut self) -> (u8, Bytes) {
        loop {
            if let Some(mut prefix) = self.received.get(..PREFIX_BYTES) {
                let flags = prefix.get_u8();
                let length = prefix.get_u32() as usize;
                if self.received.len() >= PREFIX_BYTES + length {
                    self.received.advance(PREFIX_BYTES);
                    return (flags, self.received.split_to(length).freeze());
                }
            }
            let frame = self.body.frame().await.expect("another message").unwrap();
            self.received.extend_from_slice(frame.data_ref().expect("no trailers"));
        }
    }

    async fn next_json(&mut self) -> (u8, Value) {
        let (flags, message) = self.next().await;
        (flags, serde_json::from_slice(&message).unwrap())
    }
}

fn acquire_call(id: u64, cost: u64) -> Value {
    json!({ "id": id, "acquire": { "resource": "vendor/account", "cost": cost } })
}

#[tokio::test]
async fn a_stream_answers_each_call_while_the_request_body_is_still_open() {
    let connection = Connection::new(TestNode::leader(reply_by_cost).await).await;

    // The response headers arrive before the client sends a message.
    let mut stream = connection.open_stream(STREAM_JSON).await;
    assert_eq!(stream.head.status(), StatusCode::OK);
    let headers = stream.head.headers();
    assert_eq!(headers["content-type"], STREAM_JSON);
    assert_eq!(headers["x-accel-buffering"], "no");
    assert_eq!(headers.get("content-encoding"), None, "compression would hold messages back");

    for cost in 1..4 {
        stream.send(json!({ "calls": [acquire_call(cost, cost)] })).await;
        let granted = json!({
            "permitId": format!("p0-{cost}"), "useWithin": "0.500s", "resource": "vendor/account", "waited": "0s",
            "rules": 1
        });
        let response = json!({ "id": cost.to_string(), "acquired": { "granted": granted } });
        assert_eq!(stream.next_json().await, (DATA, json!({ "answers": [response] })));
    }

    // A failed call does not end the stream.
    stream.send(json!({ "calls": [acquire_call(4, NOT_FOUND_COST)] })).await;
    let error = &stream.next_json().await.1["answers"][0]["error"];
    assert_eq!(
        (&error["code"], &error["reason"]),
        (&json!(tonic::Code::NotFound as i32), &json!("RESOURCE_NOT_FOUND"))
    );

    // Closing the request body ends the response.
    drop(stream.calls);
    let end = stream.body.collect().await.unwrap().to_bytes();
    assert_eq!(end, add_envelope(END_OF_STREAM, br#"{"metadata":{}}"#));
}

#[tokio::test]
async fn a_stream_accepts_protobuf_messages() {
    let connection = Connection::new(TestNode::leader(reply_by_cost).await).await;
    let mut stream = connection.open_stream("application/connect+proto").await;
    let acquire =
        v1::AcquirePermitRequest { resource: "vendor/account".into(), cost: Some(7), ..Default::default() };
    let call = v1::StreamCall { id: 1, call: Some(v1::stream_call::Call::Acquire(acquire)), timeout: None };
    let message = v1::StreamPermitsRequest { calls: vec![call], cancelled: vec![] }.encode_to_vec();

    // Split the message across frames, as a network may.
    let message = add_envelope(DATA, &message);
    for piece in [message.slice(..3), message.slice(3..9), message.slice(9..)] {
        stream.calls.send(piece).await.unwrap();
    }
    let (flags, response) = stream.next().await;
    let response = v1::StreamPermitsResponse::decode(response).unwrap();
    assert_eq!(flags, DATA);
    assert_eq!(response.answers.len(), 1);
    assert_eq!(response.answers[0].id, 1);
}

#[tokio::test]
async fn a_malformed_message_ends_the_stream_with_the_reason() {
    let connection = Connection::new(TestNode::leader(reply_by_cost).await).await;
    let without_calls = add_envelope(DATA, br#"{"calls":[]}"#);
    for (malformed, reason) in [
        (add_envelope(DATA, b"{"), "not valid JSON"),
        (add_envelope(DATA, br#"{"cals":[]}"#), "did you mean `calls`?"),
        (add_envelope(COMPRESSED, b"{}"), "flags must be 0"),
        // This prefix declares a length of 1 MiB plus 1 byte.
        (Bytes::from_static(&[0, 0, 16, 0, 1]), "more than 1048576 bytes"),
        (without_calls, "calls"),
    ] {
        let mut stream = connection.open_stream(STREAM_JSON).await;
        stream.calls.send(malformed).await.unwrap();
        let (flags, end) = stream.next_json().await;
        assert_eq!((flags, &end["error"]["code"]), (END_OF_STREAM, &json!("invalid_argument")), "{end}");
        assert!(end["error"]["message"].as_str().unwrap().contains(reason), "{end}");
        assert_eq!(end["error"]["details"][0]["debug"]["reason"], "INVALID_FIELD");
    }
    assert_eq!(*connection.node.replica_calls.lock(), []);
}

#[tokio::test]
async fn a_disconnect_cancels_the_streams_calls() {
    let connection = Connection::new(TestNode::leader(never_reply).await).await;
    let stream = connection.open_stream(STREAM_JSON).await;
    stream.send(json!({ "calls": [acquire_call(1, 1)] })).await;

    let unanswered = &connection.node.unanswered_calls;
    while unanswered.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    drop(stream);
    while !unanswered.lock()[0].1.caller.is_closed() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_stream_over_http_1_gets_505_without_waiting_for_the_request_body() {
    let server = HttpServer::leader(reply_by_cost).await;
    let body = Body::new(StreamBody::new(stream::pending::<Result<Frame<Bytes>, io::Error>>()));
    let request = Request::post(PATH).header("host", "127.0.0.1").header("content-type", STREAM_JSON);
    let answered = server.services.clone().oneshot(request.body(body).unwrap());
    let response = timeout(Duration::from_secs(10), answered).await.expect("an immediate response").unwrap();
    assert_eq!(response.status(), StatusCode::HTTP_VERSION_NOT_SUPPORTED);
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let error: Value = serde_json::from_slice(&body).unwrap();
    assert!(error["message"].as_str().unwrap().contains("needs HTTP/2"), "{error}");
}
