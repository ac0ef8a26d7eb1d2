//! Refuses a request whose lists hold too many messages, before it is decoded.
//!
//! The bound on a request's bytes is not enough: an empty message in a list takes two bytes on the wire, and
//! hundreds once it is decoded.

use std::collections::HashMap;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::try_unfold;
use http::{Request, Uri};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::{
    decode_length_delimiter,
    encoding::{DecodeContext, WireType, decode_key, skip_field},
};
use prost_reflect::{Kind, MessageDescriptor};
use tollgate_definitions::message::Invalid;
use tonic::{Status, body::Body};

use super::{PREFIX_BYTES, permit::check_count};
use crate::{descriptors, memory_budget::IncompleteMessage, status::ApiError};

/// The most messages in all lists of a request together. A full batch with all its alternatives has 9,000.
pub(crate) const ITEMS_MAX: usize = 30_000;

/// A shorter request cannot exceed [`ITEMS_MAX`], because each item takes at least a key and a length.
const CHECKED_FROM_BYTES: usize = 2 * ITEMS_MAX;

/// The lists that hold the calls of a batch or of a stream's message.
pub(crate) const CALL_LISTS: [&str; 2] = ["requests", "calls"];

/// Checks the encoded request of the method at `path`. The decoder reports a malformed request later.
pub(super) fn check(path: &str, request: &[u8]) -> Result<(), Status> {
    if request.len() < CHECKED_FROM_BYTES {
        return Ok(());
    }
    let Some(method) = descriptors::method(path) else { return Ok(()) };
    let mut items_by_field = HashMap::new();
    count_items(&method.input(), request, &mut items_by_field);
    check_items(&items_by_field).map_err(|invalid| ApiError::from(invalid).into_status())
}

/// Makes the body of a streaming request fail at the first message that [`check`] refuses, and counts each
/// message in `incomplete` while it arrives.
pub(super) fn checked(request: Request<Body>, incomplete: IncompleteMessage) -> Request<Body> {
    let uri = request.uri().clone();
    request.map(|body| {
        let checked = CheckedBody { body, uri, unchecked: BytesMut::new(), incomplete };
        Body::new(StreamBody::new(try_unfold(checked, CheckedBody::next_frame)))
    })
}

/// Fails if all lists together have too many items. The error names the field with the most items.
fn check_items(items_by_field: &HashMap<String, usize>) -> Result<(), Invalid> {
    let total: usize = items_by_field.values().sum();
    if total <= ITEMS_MAX {
        return Ok(());
    }
    let longest = items_by_field.iter().max_by_key(|(_, items)| **items);
    let Some((field, &items)) = longest else { return Ok(()) };
    if CALL_LISTS.contains(&field.as_str()) {
        check_count(field, items)?;
    }
    Err(too_many_items(field, items))
}

/// The error for a request whose lists exceed [`ITEMS_MAX`], and in which `field` has the most `items`.
pub(crate) fn too_many_items(field: &str, items: usize) -> Invalid {
    Invalid::field(field, format_args!("has {items} items, and all lists together may have {ITEMS_MAX}"))
}

/// Counts the messages in the lists of `message` and of its nested messages, by the name of the list. Returns
/// `None` at the first malformed byte, where the decoder stops too. No request type contains itself, so the
/// recursion is shallow.
fn count_items(
    descriptor: &MessageDescriptor,
    mut message: &[u8],
    items_by_field: &mut HashMap<String, usize>,
) -> Option<()> {
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
            continue;
        }
        let length = decode_length_delimiter(&mut message).ok()?;
        let value = message.split_off(..length)?;
        if let Some(field) = descriptor.get_field(number)
            && let Kind::Message(nested) = field.kind()
        {
            if field.is_list() {
                *items_by_field.entry(field.name().to_owned()).or_default() += 1;
            }
            count_items(&nested, value, items_by_field)?;
        }
    }
    Some(())
}

/// Passes on the frames of a request body, except a frame that completes a refused message.
struct CheckedBody {
    body: Body,
    uri: Uri,
    /// A copy of the incomplete message. It stays small, because tonic stops reading at a prefix that
    /// declares too many bytes.
    unchecked: BytesMut,
    incomplete: IncompleteMessage,
}

impl CheckedBody {
    async fn next_frame(mut self) -> Result<Option<(Frame<Bytes>, CheckedBody)>, Status> {
        let Some(frame) = self.body.frame().await.transpose()? else { return Ok(None) };
        if let Some(data) = frame.data_ref() {
            // Even a message in one frame waits for room, because its response may stay unread.
            self.incomplete.wait_for_room(2 * (self.unchecked.len() + data.len())).await;
            self.receive(data)?;
            // tonic has a copy too.
            self.incomplete.grow_to(2 * self.unchecked.len()).await;
        }
        Ok(Some((frame, self)))
    }

    /// Checks each message that `data` completes.
    fn receive(&mut self, data: &[u8]) -> Result<(), Status> {
        self.unchecked.extend_from_slice(data);
        while let Some(mut length) = self.unchecked.get(1..PREFIX_BYTES) {
            let end = PREFIX_BYTES + length.get_u32() as usize;
            let Some(message) = self.unchecked.get(PREFIX_BYTES..end) else { return Ok(()) };
            check(self.uri.path(), message)?;
            self.unchecked.advance(end);
            self.incomplete.complete();
        }
        // Free the buffer, which an idle stream would otherwise keep.
        self.unchecked = BytesMut::from(&self.unchecked[..]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `descriptor` can contain one of the `outer` types, or itself.
    fn is_recursive(descriptor: &MessageDescriptor, outer: &[MessageDescriptor]) -> bool {
        let enclosing = [outer, std::slice::from_ref(descriptor)].concat();
        let mut nested = descriptor.fields().filter_map(|field| field.kind().as_message().cloned());
        outer.contains(descriptor) || nested.any(|nested| is_recursive(&nested, &enclosing))
    }

    #[test]
    fn no_request_type_contains_itself() {
        for service in descriptors::API.services() {
            for method in service.methods() {
                assert!(!is_recursive(&method.input(), &[]), "{}", method.full_name());
            }
        }
    }
}
