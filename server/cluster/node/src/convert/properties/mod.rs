//! Property tests of request parsing, and the generators and checks that they share.
//!
//! Parsing must never panic or accept an invalid request. An error must name the invalid fields. An accepted
//! value must be unchanged after it is encoded and decoded again, whether for the wire, a file or the Raft
//! log.

mod admin_requests;
mod definitions;
pub mod permits;

use std::{fmt::Debug, sync::LazyLock};

use minicbor::{Decode, Encode};
use proptest::{option, prelude::*, test_runner::TestCaseError};
use prost::Message;
use prost_types::{DescriptorProto, Duration, FileDescriptorSet};
use tollgate_definitions::text::visible;
use tollgate_limiter::MAX_AMOUNT;
use tollgate_proto::v1;
use tonic::Code;
use tonic_types::StatusExt;

use crate::status::ApiError;

/// The maximum size of an error. gRPC sends errors in headers, and clients accept only 8 KiB of headers.
const ERROR_BYTES_MAX: usize = 8 << 10;

/// Generates mostly plausible numbers, and sometimes extreme values.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![20 => 1..2_000u64, 1 => Just(0), 1 => Just(MAX_AMOUNT), 1 => any::<u64>()]
}

/// Generates mostly numbers below 100, and sometimes any number.
fn small_number() -> impl Strategy<Value = u32> {
    prop_oneof![20 => 1..100u32, 1 => any::<u32>()]
}

/// Generates the number of a protobuf enum value, which is sometimes out of range.
fn enum_value() -> impl Strategy<Value = i32> {
    prop_oneof![30 => 0..4i32, 1 => any::<i32>()]
}

/// Generates durations, including negative and malformed values.
pub fn duration() -> impl Strategy<Value = Option<Duration>> {
    let plausible = (0..100_000i64, 0..1_000i32)
        .prop_map(|(seconds, millis)| Duration { seconds, nanos: millis * 1_000_000 });
    let any = (any::<i64>(), any::<i32>()).prop_map(|(seconds, nanos)| Duration { seconds, nanos });
    option::weighted(0.9, prop_oneof![30 => plausible, 1 => any])
}

/// Generates no duration in most cases, and otherwise usually a duration that most fields accept.
pub fn occasional_duration() -> impl Strategy<Value = Option<Duration>> {
    let allowed = (1..3_600i64).prop_map(|seconds| Some(Duration { seconds, nanos: 0 }));
    prop_oneof![12 => Just(None), 6 => allowed, 1 => duration()]
}

/// Generates mostly valid names, and sometimes any text that the normalisation of names (`visible`) leaves
/// unchanged.
fn name() -> impl Strategy<Value = String> {
    let any = any::<String>().prop_filter("the name must be normalised", |name| visible(name) == *name);
    prop_oneof![30 => "[a-z][a-z0-9_-]{0,8}", 1 => any]
}

/// Generates mostly valid names, and sometimes very long text, control characters or `NaN`.
fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        40 => "[a-z][a-z0-9_-]{0,8}",
        1 => Just("x".repeat(10_000)),
        1 => Just("\u{0}\r\n\u{7f}\u{85}".to_owned()),
        1 => Just("NaN".to_owned()),
        // The parser strips outer whitespace and invisible characters, so exclude them.
        1 => any::<String>()
            .prop_map(|text| format!("a{text}z"))
            .prop_filter("the text must be normalised", |text| visible(text) == *text),
    ]
}

static DESCRIPTORS: LazyLock<FileDescriptorSet> = LazyLock::new(|| {
    FileDescriptorSet::decode(v1::FILE_DESCRIPTOR_SET).expect("the embedded descriptors are valid")
});

/// Returns the protobuf descriptor of the API message with this name.
fn message_descriptor(message: &str) -> Option<&'static DescriptorProto> {
    let files = DESCRIPTORS.file.iter().filter(|file| file.package() == "tollgate.v1");
    files.flat_map(|file| &file.message_type).find(|descriptor| descriptor.name() == message)
}

/// Whether a path such as `feedback.status` or `amounts["tokens"]` names a field or a oneof of this API
/// message.
pub fn is_field_of(message: &str, path: &str) -> bool {
    let Some(message) = message_descriptor(message) else { return false };
    let (name, rest) = path.split_at(path.find(['.', '[']).unwrap_or(path.len()));
    if message.oneof_decl.iter().any(|oneof| oneof.name() == name) {
        return rest.is_empty();
    }
    let Some(field) = message.field.iter().find(|field| field.name() == name) else { return false };
    // Skip a list index or map key, such as `[0]`. Then check the rest of the path against the nested
    // message.
    let rest = match rest.strip_prefix('[') {
        Some(element) => element.split_once(']').map_or(element, |(_, rest)| rest),
        None => rest,
    };
    match rest.strip_prefix('.') {
        Some(rest) => {
            field.type_name().strip_prefix(".tollgate.v1.").is_some_and(|nested| is_field_of(nested, rest))
        }
        None => rest.is_empty(),
    }
}

/// Checks that the error is small, and names only fields of `message`. An unknown permit id yields
/// `PERMIT_NOT_FOUND` instead.
fn check_error_names_field(failure: impl Into<ApiError>, message: &str) -> Result<(), TestCaseError> {
    let failure: ApiError = failure.into();
    let status = failure.into_status();
    prop_assert!(status.message().len() + status.details().len() < ERROR_BYTES_MAX, "{:?}", status);
    let details = status.get_error_details();
    if status.code() == Code::NotFound {
        let reason = details.error_info().map(|info| info.reason.as_str());
        prop_assert_eq!(reason, Some("PERMIT_NOT_FOUND"));
        return Ok(());
    }
    prop_assert_eq!(status.code(), Code::InvalidArgument, "{:?}", status);
    let violations = details.bad_request().map(|bad| bad.field_violations.as_slice()).unwrap_or_default();
    prop_assert!(!violations.is_empty(), "{:?}", status);
    for violation in violations {
        prop_assert!(
            is_field_of(message, &violation.field),
            "{} is not a field of {}",
            violation.field,
            message
        );
        prop_assert!(!violation.description.is_empty(), "{:?}", violation);
    }
    Ok(())
}

/// Checks that the value is unchanged after it is encoded as CBOR and decoded.
fn check_cbor_round_trip<T>(value: &T) -> Result<(), TestCaseError>
where
    T: Encode<()> + for<'b> Decode<'b, ()> + Debug + PartialEq,
{
    let bytes = minicbor::to_vec(value).expect("writing to a vector cannot fail");
    let read: T = minicbor::decode(&bytes).map_err(|error| TestCaseError::fail(error.to_string()))?;
    prop_assert_eq!(&read, value);
    Ok(())
}
