//! The fast path of an acquire responds as the generated services do, byte for byte, and refuses malformed
//! bodies.

use bytes::{BufMut, Bytes};
use http::{HeaderMap, Request};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use tonic::body::Body;
use tower::ServiceExt;

use super::*;
use crate::grpc::MESSAGE_BYTES_MAX;

// Values of the `grpc-status` header.
const INTERNAL: &str = "13";
const OUT_OF_RANGE: &str = "11";

// Values of the compression flag.
const UNCOMPRESSED: u8 = 0;
const COMPRESSED: u8 = 1;

const NO_ENCODING: Option<&str> = None;

/// Adds gRPC's prefix to a message: the compression flag and the length.
fn framed(compressed: u8, message: &[u8]) -> Vec<u8> {
    let mut bytes = vec![compressed];
    bytes.put_u32(message.len() as u32);
    bytes.extend_from_slice(message);
    bytes
}

/// Sends a request body in these pieces. Returns the response's headers, body and trailers.
async fn send_body(
    node: &TestNode,
    encoding: Option<&str>,
    pieces: &[&[u8]],
) -> (HeaderMap, Bytes, HeaderMap) {
    let pieces: Vec<_> = pieces.iter().map(|piece| Bytes::copy_from_slice(piece)).collect();
    let pieces = pieces.into_iter().map(|piece| Ok::<_, tonic::Status>(Frame::data(piece)));
    let mut request = Request::post("/tollgate.v1.PermitService/AcquirePermit")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    if let Some(encoding) = encoding {
        request = request.header("grpc-encoding", encoding);
    }
    let request = request.body(Body::new(StreamBody::new(tokio_stream::iter(pieces)))).unwrap();
    let (mut head, body) = node.channel.clone().oneshot(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap();

    // The date differs between responses.
    head.headers.remove("date");
    let trailers = body.trailers().cloned().unwrap_or_default();
    (head.headers, body.to_bytes(), trailers)
}

#[tokio::test]
async fn the_acquire_fast_path_responds_exactly_like_the_generated_grpc_service() {
    let node = TestNode::leader(reply_by_cost).await;

    for cost in [7, DENIED_COST, NOT_FOUND_COST, INVALID_COST] {
        let message = framed(UNCOMPRESSED, &request_with_cost(cost).encode_to_vec());
        let fast_path = send_body(&node, NO_ENCODING, &[&message]).await;

        // A request that names an encoding goes to the generated services.
        let generated = send_body(&node, Some("identity"), &[&message]).await;
        assert_eq!(fast_path, generated, "cost {cost}");
    }
}

#[tokio::test]
async fn a_request_may_be_split_across_frames() {
    let node = TestNode::leader(reply_by_cost).await;
    let message = framed(UNCOMPRESSED, &request_with_cost(7).encode_to_vec());
    let whole = send_body(&node, NO_ENCODING, &[&message]).await;
    for cut in 0..=message.len() {
        let (first, second) = message.split_at(cut);
        assert_eq!(send_body(&node, NO_ENCODING, &[first, second, &[]]).await, whole, "cut at {cut}");
    }
}

#[tokio::test]
async fn a_malformed_request_body_is_refused() {
    let node = TestNode::leader(reply_by_cost).await;
    let message = request_with_cost(7).encode_to_vec();
    let too_long = framed(UNCOMPRESSED, &vec![0; MESSAGE_BYTES_MAX + 1]);
    let mut truncated = framed(UNCOMPRESSED, &message);
    truncated.pop();
    let cases: [(&[u8], &str); 6] = [
        (&[], INTERNAL),
        // An incomplete prefix.
        (&[0, 0], INTERNAL),
        (&truncated, INTERNAL),
        (&framed(COMPRESSED, &message), INTERNAL),
        // Not protobuf.
        (&framed(UNCOMPRESSED, b"\xff\xff"), INTERNAL),
        (&too_long, OUT_OF_RANGE),
    ];
    for (bytes, code) in cases {
        let (headers, ..) = send_body(&node, NO_ENCODING, &[bytes]).await;
        assert_eq!(headers.get("grpc-status").unwrap(), code, "{} bytes", bytes.len());
        assert!(!headers.get("grpc-message").unwrap().is_empty());
    }
    assert!(node.replica_calls.lock().is_empty());
}
