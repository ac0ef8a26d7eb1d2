//! Parses a request to a plain HTTP route (`/v1/...`), and calls the matching gRPC method.

use axum::extract::{FromRequest, Request};
use http::{HeaderMap, header::CONTENT_TYPE, request::Parts};
use prost::Message;
use prost_reflect::MessageDescriptor;
use serde_json::{Map, Value};
use tollgate_definitions::{
    json::{self, Bytes},
    message::Invalid,
};
use tonic::Status;

use super::{Error, body};
use crate::{
    descriptors::method,
    http::{SharedState, rpc},
    memory_budget::Reservation,
    status::ApiError,
};

/// A request to a plain HTTP route (`/v1/...`).
pub struct PlainRequest {
    state: SharedState,
    /// The request's method, URI and headers.
    pub head: Parts,
    /// The fields from the JSON body and the query string.
    pub fields: Map<String, Value>,
    /// Covers `fields`.
    reservation: Reservation,
}

impl FromRequest<SharedState> for PlainRequest {
    type Rejection = Error;

    async fn from_request(request: Request, state: &SharedState) -> Result<PlainRequest, Error> {
        let (head, body) = request.into_parts();
        let (body, mut reservation) = body::read(&state.node, &head, body).await?;
        if !body.is_empty() && !is_json(&head.headers) {
            return Err(Error::not_json());
        }
        let json = body::Json::check(body)?;
        if !reservation.try_resize(json.memory) {
            return Err(ApiError::no_memory_for_call().into());
        }
        let Value::Object(mut fields) = json.decode()? else {
            return Err(ApiError::from(Invalid::field("(message)", "must be an object: { … }")).into());
        };
        let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        fields.extend(query.map(|(name, value)| (name.into_owned(), Value::String(value.into_owned()))));
        Ok(PlainRequest { state: state.clone(), head, fields, reservation })
    }
}

/// Whether the request's `Content-Type` is JSON. Requiring JSON keeps out web pages of other sites, because a
/// browser sends it only after a CORS preflight request.
fn is_json(headers: &HeaderMap) -> bool {
    let media_type =
        headers.get(CONTENT_TYPE).and_then(|media_type| media_type.to_str().ok()).unwrap_or_default();
    let media_type = media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media_type == "application/json"
        || (media_type.starts_with("application/") && media_type.ends_with("+json"))
}

impl PlainRequest {
    /// Sets a field of the request to a value that was taken from the URL path, such as a permit id.
    /// Fails if the body or the query states a different value.
    pub fn set_path_field(&mut self, field: &str, value: &str) -> Result<(), Error> {
        let value = Value::String(value.to_owned());
        match self.fields.insert(field.to_owned(), value.clone()) {
            Some(in_body) if in_body != value && !in_body.is_null() => {
                let problem = format_args!("is {value} in the address and {in_body} in the body");
                Err(ApiError::from(Invalid::field(field, problem)).into())
            }
            _ => Ok(()),
        }
    }

    /// Calls a gRPC method such as `PermitService/AcquirePermit`, with the fields of this HTTP request as its
    /// input.
    pub async fn call<A: Message + Default>(&self, method: &str) -> Result<A, Error> {
        self.call_with_protobuf(method, &encode_input(method, &self.fields)?).await
    }

    /// Like [`PlainRequest::call`], but frees the fields and their reservation first, for a call that may
    /// wait in the queue.
    pub async fn into_call<A: Message + Default>(self, method: &str) -> Result<A, Error> {
        let PlainRequest { state, head, fields, reservation } = self;
        let framed = rpc::frame_with(encode_input(method, &fields)?.into(), reservation);
        drop(fields);
        send(&state, &head, method, framed).await
    }

    /// Calls a gRPC method with the JSON `request` as its input, instead of this HTTP request's own fields.
    pub async fn call_with_json<A: Message + Default>(
        &self,
        method: &str,
        request: &Value,
    ) -> Result<A, Error> {
        let message =
            json::read(&input_of(method)?, request, Bytes::Text).map_err(ApiError::from)?.encode_to_vec();
        self.call_with_protobuf(method, &message).await
    }

    /// Calls a method with an encoded request message.
    pub async fn call_with_protobuf<A: Message + Default>(
        &self,
        method: &str,
        message: &[u8],
    ) -> Result<A, Error> {
        send(&self.state, &self.head, method, rpc::frame(message)).await
    }
}

/// Converts the fields of a request into the method's request message, encoded as protobuf.
pub fn encode_input(method: &str, fields: &Map<String, Value>) -> Result<Vec<u8>, Error> {
    let message = json::read_object(&input_of(method)?, fields, Bytes::Text).map_err(ApiError::from)?;
    Ok(message.encode_to_vec())
}

async fn send<A: Message + Default>(
    state: &SharedState,
    head: &Parts,
    method: &str,
    framed: bytes::Bytes,
) -> Result<A, Error> {
    let timeout = None;
    let answer = rpc::call(state.grpc.clone(), &grpc_path(method), head, timeout, framed).await?;
    A::decode(answer.message).map_err(|error| Status::internal(error.to_string()).into())
}

fn input_of(method_name: &str) -> Result<MessageDescriptor, Error> {
    let path = grpc_path(method_name);
    Ok(method(&path).ok_or_else(|| Status::unimplemented(path))?.input())
}

fn grpc_path(method: &str) -> String {
    format!("/tollgate.v1.{method}")
}
