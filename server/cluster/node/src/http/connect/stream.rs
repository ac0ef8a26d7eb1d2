//! Serves calls that stream in both directions over HTTP/2 in Connect, an RPC protocol that carries JSON or
//! protobuf messages.
//!
//! Connect puts the same 5 bytes before each message as gRPC, and ends a stream with a message instead of
//! trailers. So the gRPC service serves the stream, and its messages are translated one by one on their way:
//! nothing is queued here, and back-pressure works as it does for gRPC.

use std::ops::ControlFlow;

use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{Stream, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header::CONTENT_TYPE, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::json;
use tollgate_definitions::message::Invalid;
use tollgate_net::accept::RemotePeer;
use tonic::{Code, Status, body::Body};

use super::{
    add_metadata,
    codec::{Codec, ContentTypes},
    error,
};
use crate::{
    grpc::{MESSAGE_BYTES_MAX, PREFIX_BYTES},
    http::{Caller, SharedState, rpc},
    memory_budget::{IncompleteMessage, Purpose},
    status::ApiError,
};

/// The content types of streaming calls.
pub const CONTENT_TYPES: ContentTypes =
    [("application/connect+json", Codec::Json), ("application/connect+proto", Codec::Proto)];

/// The flags of an ordinary, uncompressed message.
const NO_FLAGS: u8 = 0;

/// The flag of the message that ends a response.
const END: u8 = 2;

/// The header that stops nginx from buffering the stream's messages.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Serves a streaming call. The response headers are sent at once, before the first message.
pub async fn call(
    state: &SharedState,
    method: &MethodDescriptor,
    head: &Parts,
    body: axum::body::Body,
    codec: Codec,
) -> Response {
    if head.version < Version::HTTP_2 {
        let problem =
            format!("{} is a stream and needs HTTP/2: use HTTP/2, or make unary calls", method.name());
        return error::response_with_http_status(
            StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            &Status::unimplemented(problem),
        );
    }
    let reservation = state.node.memory.reservation(Purpose::Stream, Caller::token(&head.extensions));
    let incomplete = IncompleteMessage::new(reservation, RemotePeer::of(&head.extensions).cloned());
    let requests = MessageReader::new(Body::new(body), MESSAGE_BYTES_MAX, codec, method.input());
    let requests = requests_to_grpc(requests, incomplete);
    let requests = Body::new(StreamBody::new(requests));
    let (grpc_head, body) = rpc::open(state.grpc.clone(), head, requests).await.into_parts();
    // If the call failed immediately, its status is in the headers.
    let mut response = match Status::from_header_map(&grpc_head.headers) {
        Some(status) => end_of_stream_response(&status, codec),
        None => {
            // The node's own responses need no size limit.
            let responses =
                responses_to_connect(MessageReader::new(body, usize::MAX, codec, method.output()));
            streaming_response(axum::body::Body::new(StreamBody::new(responses)), codec)
        }
    };
    add_metadata(response.headers_mut(), &grpc_head.headers);
    response
}

/// Builds a stream response that contains only the end-of-stream message with this status.
pub fn end_of_stream_response(status: &Status, codec: Codec) -> Response {
    streaming_response(end_of_stream(status).into(), codec)
}

fn streaming_response(body: axum::body::Body, codec: Codec) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(codec.content_type(&CONTENT_TYPES)));
    headers.insert(BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Translates the client's messages to gRPC. An error ends the stream with that status.
fn requests_to_grpc(
    requests: MessageReader,
    incomplete: IncompleteMessage,
) -> impl Stream<Item = Result<Frame<Bytes>, Status>> {
    stream::try_unfold((requests, incomplete), async |(mut requests, mut incomplete)| {
        let StreamItem::Message(message) = requests.next(Some(&mut incomplete)).await? else {
            return Ok(None);
        };
        let message = requests.codec.check(message)?;
        incomplete.make_room_to_decode(message.memory()).await;
        let message = message.into_protobuf(&requests.descriptor)?;
        incomplete.complete();
        Ok(Some((Frame::data(rpc::add_envelope(NO_FLAGS, &message)), (requests, incomplete))))
    })
}

/// Translates the gRPC service's messages to Connect, followed by the end-of-stream message.
fn responses_to_connect(responses: MessageReader) -> impl Stream<Item = Result<Frame<Bytes>, Status>> {
    // The state becomes `None` with the end-of-stream message, which ends this stream at the next poll.
    stream::unfold(Some(responses), async |responses| {
        let mut responses = responses?;
        match next_response(&mut responses).await {
            ControlFlow::Continue(message) => Some((Ok(Frame::data(message)), Some(responses))),
            ControlFlow::Break(status) => Some((Ok(Frame::data(end_of_stream(&status))), None)),
        }
    })
}

/// Translates the service's next message to Connect, or breaks with the status that ends the stream.
async fn next_response(responses: &mut MessageReader) -> ControlFlow<Status, Bytes> {
    let message = match responses.next(None).await {
        Ok(StreamItem::Message(message)) => message,
        Ok(StreamItem::End(trailers)) => return ControlFlow::Break(final_status(&trailers)),
        Err(status) => return ControlFlow::Break(status),
    };
    match responses.codec.encode(&responses.descriptor, message) {
        Ok(encoded) => ControlFlow::Continue(rpc::add_envelope(NO_FLAGS, &encoded)),
        Err(status) => ControlFlow::Break(status),
    }
}

fn final_status(trailers: &HeaderMap) -> Status {
    Status::from_header_map(trailers).unwrap_or_else(|| Status::unknown("the stream ended unexpectedly"))
}

/// The message that ends a stream with this status.
fn end_of_stream(status: &Status) -> Bytes {
    let end = match status.code() {
        Code::Ok => json!({ "metadata": {} }),
        _ => json!({ "error": error::to_json(status), "metadata": {} }),
    };
    rpc::add_envelope(END, end.to_string().as_bytes())
}

/// Splits a request or response body into length-prefixed messages.
struct MessageReader {
    body: Body,
    /// Bytes that have been received but not yet returned as a message.
    received: BytesMut,
    bytes_max: usize,
    codec: Codec,
    descriptor: MessageDescriptor,
}

enum StreamItem {
    Message(Bytes),
    /// The body has ended with these HTTP trailers, which may be empty.
    End(HeaderMap),
}

impl MessageReader {
    fn new(body: Body, bytes_max: usize, codec: Codec, descriptor: MessageDescriptor) -> MessageReader {
        MessageReader { body, received: BytesMut::new(), bytes_max, codec, descriptor }
    }

    /// Reads the next message. `incomplete` counts it while it arrives from a client.
    async fn next(&mut self, mut incomplete: Option<&mut IncompleteMessage>) -> Result<StreamItem, Status> {
        loop {
            if let Some(message) = self.take_message()? {
                return Ok(StreamItem::Message(message));
            }
            if let Some(incomplete) = &mut incomplete {
                incomplete.grow_to(self.received.len()).await;
            }
            match self.body.frame().await.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => self.received.extend_from_slice(&data),
                // `into_data` returns a frame without data as `Err`. Such a frame holds the trailers.
                Some(Err(trailers)) => {
                    return Ok(StreamItem::End(trailers.into_trailers().unwrap_or_default()));
                }
                None if self.received.is_empty() => return Ok(StreamItem::End(HeaderMap::new())),
                None => return Err(invalid("is shorter than its declared length")),
            }
        }
    }

    /// Takes the next message from the buffer, if it is complete.
    fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(mut prefix) = self.received.get(..PREFIX_BYTES) else { return Ok(None) };
        let flags = prefix.get_u8();
        let length = prefix.get_u32() as usize;
        if flags != NO_FLAGS {
            return Err(invalid("is compressed, or ends the stream: its flags must be 0"));
        }
        if length > self.bytes_max {
            return Err(invalid(format_args!("has more than {} bytes", self.bytes_max)));
        }
        if self.received.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.received.advance(PREFIX_BYTES);
        let message = self.received.split_to(length).freeze();
        if self.received.is_empty() {
            // Free the buffer, which an idle stream would otherwise keep.
            self.received = BytesMut::new();
        }
        Ok(Some(message))
    }
}

fn invalid(problem: impl std::fmt::Display) -> Status {
    ApiError::from(Invalid::field("(message)", problem)).into_status()
}
