//! Reads the body of a unary call. For the fast path in `direct.rs`, also decodes the request and encodes the
//! response of `AcquirePermit`, whose bodies each hold exactly one uncompressed gRPC message.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use prost::Message;
use tollgate_net::accept::RemotePeer;
use tollgate_proto::v1::{AcquirePermitRequest, AcquirePermitResponse};
use tonic::{Status, body::Body};

use super::{MESSAGE_BYTES_MAX, direct::ACQUIRE_PERMIT_PATH, list_bound};
use crate::memory_budget::{BUFFER_FACTOR, PROTOBUF_FACTOR, Reservation};

/// The prefix of each gRPC message: one byte says whether it is compressed, and four hold its length.
pub const PREFIX_BYTES: usize = 5;

/// Reads the body of a unary call, which nearly always arrives in one data frame. Grows `reservation` to the
/// memory for decoding it, and to at least `call_bytes`. Returns `None` if the budget has no room for that.
///
/// Reading stops early at a body that cannot be one valid message, and the decoder then reports the fault.
pub(super) async fn read_body(
    mut body: Body,
    reservation: &mut Reservation,
    call_bytes: usize,
) -> Result<Option<Bytes>, Status> {
    if !reservation.try_buffer(call_bytes) {
        return Ok(None);
    }
    let mut bytes = next_frame(&mut body).await?.unwrap_or_default();
    if !body.is_end_stream() {
        let mut received = BytesMut::from(&bytes[..]);
        // The frame is a slice of the connection's read buffer, and would keep all of it alive.
        drop(bytes);
        while may_be_one_message(&received) {
            if !reservation.try_buffer(call_bytes.max(BUFFER_FACTOR * received.len())) {
                return Ok(None);
            }
            let Some(frame) = next_frame(&mut body).await? else { break };
            received.extend_from_slice(&frame);
        }
        bytes = received.freeze();
    }
    Ok(reservation.try_resize(call_bytes.max(PROTOBUF_FACTOR * bytes.len())).then_some(bytes))
}

/// Whether `received` is a message of an allowed size, or the beginning of such a message.
fn may_be_one_message(received: &[u8]) -> bool {
    let Some(mut length) = received.get(1..PREFIX_BYTES) else { return true };
    let length = length.get_u32() as usize;
    length <= MESSAGE_BYTES_MAX && received.len() <= PREFIX_BYTES + length
}

/// Decodes the whole body of an `AcquirePermit` call.
pub(super) fn decode_request(mut bytes: Bytes) -> Result<AcquirePermitRequest, Status> {
    if length_with_prefix(&bytes, MESSAGE_BYTES_MAX)? != Some(bytes.len()) {
        return Err(Status::internal("the request body must be exactly one message of the declared length"));
    }
    bytes.advance(PREFIX_BYTES);
    list_bound::check(ACQUIRE_PERMIT_PATH, &bytes)?;
    AcquirePermitRequest::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Returns a message's length including its prefix, or `None` if the prefix is still incomplete.
fn length_with_prefix(mut bytes: &[u8], bytes_max: usize) -> Result<Option<usize>, Status> {
    if bytes.len() < PREFIX_BYTES {
        return Ok(None);
    }
    let compressed = bytes.get_u8();
    let length = bytes.get_u32() as usize;
    if compressed != 0 {
        return Err(Status::internal(
            "the message is marked as compressed, but the request has no grpc-encoding",
        ));
    }
    if length > bytes_max {
        let problem = format!("the message has {length} bytes, at most {bytes_max} are allowed");
        return Err(Status::out_of_range(problem));
    }
    Ok(Some(PREFIX_BYTES + length))
}

/// Reads the next data frame. Returns `None` at the end of the body, and for trailers, which have no meaning
/// in a request.
async fn next_frame(body: &mut Body) -> Result<Option<Bytes>, Status> {
    let frame = body.frame().await.transpose()?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}

/// The body of a response: one message, then trailers with the status OK.
pub(super) enum ResponseBody {
    BeforeMessage(Bytes),
    BeforeTrailers,
    Ended,
}

impl ResponseBody {
    /// Encodes `message`, which takes over the `reservation` of its call.
    pub(super) fn new(
        message: &AcquirePermitResponse,
        reservation: Reservation,
        client: Option<&RemotePeer>,
    ) -> ResponseBody {
        let length = message.encoded_len();
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        // Mark the message as uncompressed.
        bytes.put_u8(0);
        // The cast is safe: every part of the response has a size limit far below 4 GiB, including a stored
        // vendor call result.
        bytes.put_u32(length as u32);
        message.encode_raw(&mut bytes);
        ResponseBody::BeforeMessage(reservation.count_unsent(bytes.into(), client))
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match mem::replace(&mut *self, ResponseBody::Ended) {
            ResponseBody::BeforeMessage(message) => {
                *self = ResponseBody::BeforeTrailers;
                Frame::data(message)
            }
            ResponseBody::BeforeTrailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Frame::trailers(trailers)
            }
            ResponseBody::Ended => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, ResponseBody::Ended)
    }
}
