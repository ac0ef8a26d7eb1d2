//! The protobuf descriptors of the API, which describe its messages at run time, and the naming rules that
//! files and JSON share.

use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor,
};
use tollgate_proto::v1;

/// The public API.
pub static API: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(v1::FILE_DESCRIPTOR_SET).expect("the descriptor set is compiled in and decodes")
});

/// The fields of a resource that describe its current state. The server sets them, and ignores them in
/// requests.
pub const STATUS_FIELDS: [&str; 8] = [
    "pause",
    "own_pause",
    "key_statuses",
    "conditions",
    "tightened",
    "refused_calls",
    "template",
    "instances",
];

pub(crate) const DURATION: &str = "google.protobuf.Duration";
pub(crate) const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// Why the lookups and conversions below cannot fail.
const GENERATED: &str = "types and descriptors are generated from the same files";

/// A generated message type whose fields can be accessed by reflection.
pub trait Reflect: Message + Default {
    /// The full name in the `.proto` files.
    const NAME: &str;

    /// The descriptor of the type.
    fn descriptor() -> MessageDescriptor {
        API.get_message_by_name(Self::NAME).expect(GENERATED)
    }

    /// Converts to a dynamic message.
    fn to_dynamic(&self) -> DynamicMessage {
        DynamicMessage::decode(Self::descriptor(), self.encode_to_vec().as_slice()).expect(GENERATED)
    }

    /// Converts from a dynamic message of this type.
    fn from_dynamic(message: &DynamicMessage) -> Self {
        message.transcode_to().expect(GENERATED)
    }
}

macro_rules! reflect {
    ($($message:ident),*) => {
        $(impl Reflect for v1::$message {
            const NAME: &str = concat!("tollgate.v1.", stringify!($message));
        })*
    };
}

reflect!(CallScope, Circuit, FixedWindow, GetResourceUsageResponse, Limit, Pace, Resource);

impl Reflect for prost_types::Duration {
    const NAME: &str = DURATION;
}

/// Whether the field holds a duration.
pub fn is_duration(field: &FieldDescriptor) -> bool {
    matches!(field.kind(), Kind::Message(descriptor) if descriptor.full_name() == DURATION)
}

/// Whether the field holds a point in time.
pub fn is_timestamp(field: &FieldDescriptor) -> bool {
    matches!(field.kind(), Kind::Message(descriptor) if descriptor.full_name() == TIMESTAMP)
}

/// Whether the field is a map of HTTP headers.
pub fn is_headers(field: &FieldDescriptor) -> bool {
    field.full_name() == "tollgate.v1.VendorFeedback.headers"
}

/// The word for a value of an enum: `PRIORITY_HIGH` of `Priority` is `high`.
pub fn short_enum_name(descriptor: &EnumDescriptor, name: &str) -> String {
    // The first value, such as `PRIORITY_UNSPECIFIED`, shows the prefix of all values.
    let first = descriptor.default_value();
    let prefix = first.name().strip_suffix("UNSPECIFIED").unwrap_or_default();
    name.strip_prefix(prefix).unwrap_or(name).to_lowercase()
}

/// The word for a number of an enum. Returns `None` if the number is unspecified or unknown.
pub(crate) fn enum_name_of_number(descriptor: &EnumDescriptor, number: i32) -> Option<String> {
    if number == 0 {
        return None;
    }
    let value = descriptor.get_value(number)?;
    Some(short_enum_name(descriptor, value.name()))
}

/// The words of an enum with their numbers, without the unspecified value.
pub(crate) fn enum_variants(descriptor: &EnumDescriptor) -> Vec<(String, i32)> {
    descriptor
        .values()
        .skip(1)
        .map(|value| (short_enum_name(descriptor, value.name()), value.number()))
        .collect()
}

/// The `oneof` that contains the field. Ignores the synthetic one that protobuf creates for an `optional`
/// field.
pub(crate) fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

/// The name of a field with that of its message, such as `Limit.name`.
pub(crate) fn qualified_name(field: &FieldDescriptor) -> &str {
    field.full_name().trim_start_matches("tollgate.v1.")
}
