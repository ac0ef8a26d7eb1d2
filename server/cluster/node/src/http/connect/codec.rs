//! Encodes and decodes Connect messages, as JSON or protobuf.

#[cfg(test)]
mod tests;

use std::error::Error;

use bytes::Bytes;
use http::{HeaderMap, header::CONTENT_TYPE};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tollgate_definitions::json;
use tonic::Status;

use crate::{http::plain::body::Json, status::ApiError};

/// The format of messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// The protobuf JSON mapping.
    Json,
    /// Binary protobuf.
    Proto,
}

/// The content types of unary or of streaming calls, each with its codec: JSON first, then protobuf.
pub type ContentTypes = [(&'static str, Codec); 2];

impl Codec {
    /// Returns the codec for the request's `Content-Type`, or `None` if that is not in `types`.
    pub fn from_headers(headers: &HeaderMap, types: &ContentTypes) -> Option<Codec> {
        let stated = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?.trim();
        types.iter().find(|(name, _)| name.eq_ignore_ascii_case(stated)).map(|(_, codec)| *codec)
    }

    /// Returns this codec's content type from `types`.
    pub fn content_type(self, types: &ContentTypes) -> &'static str {
        let [(json, _), (proto, _)] = *types;
        match self {
            Codec::Json => json,
            Codec::Proto => proto,
        }
    }

    /// Checks a client's message against the bounds of its format.
    pub fn check(self, message: Bytes) -> Result<Undecoded, Status> {
        match self {
            Codec::Proto => Ok(Undecoded::Proto(message)),
            Codec::Json => Json::check(message).map(Undecoded::Json).map_err(ApiError::into_status),
        }
    }

    /// Encodes a protobuf message for the client.
    pub fn encode(self, descriptor: &MessageDescriptor, message: Bytes) -> Result<Bytes, Status> {
        match self {
            Codec::Proto => Ok(message),
            Codec::Json => {
                let internal = |error: &dyn Error| Status::internal(error.to_string());
                let message =
                    DynamicMessage::decode(descriptor.clone(), message).map_err(|e| internal(&e))?;
                serde_json::to_vec(&message).map(Bytes::from).map_err(|e| internal(&e))
            }
        }
    }
}

/// A client's message, for whose decoding memory must be reserved first.
pub enum Undecoded {
    Json(Json),
    Proto(Bytes),
}

impl Undecoded {
    /// The bytes that [`Undecoded::into_protobuf`] may need.
    pub fn memory(&self) -> usize {
        match self {
            Undecoded::Json(json) => json.memory,
            Undecoded::Proto(message) => message.len(),
        }
    }

    /// Converts the message to protobuf. JSON may also have the looser forms of [`json::read`].
    pub fn into_protobuf(self, descriptor: &MessageDescriptor) -> Result<Bytes, Status> {
        let json = match self {
            Undecoded::Json(json) => json.decode().map_err(ApiError::into_status)?,
            Undecoded::Proto(message) => return Ok(message),
        };
        match json::read(descriptor, &json, json::Bytes::Base64) {
            Ok(message) => Ok(message.encode_to_vec().into()),
            Err(invalid) => Err(ApiError::from(invalid).into_status()),
        }
    }
}
