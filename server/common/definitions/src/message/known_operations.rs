//! The operations that a resource knows, from and to its message.

use tollgate_model::{KnownOperations, Label, UnknownOperations};
use tollgate_proto::v1;

use super::fields::{Fields, read_each};
use crate::text::visible;

const NAMES: &str = "UNKNOWN_OPERATIONS_ACCEPT, UNKNOWN_OPERATIONS_REPORT or UNKNOWN_OPERATIONS_REFUSE";

/// Reads the patterns of the known operations, such as `contacts/**`, and what happens to a request for any
/// other operation. By default, others are reported if there are patterns, and accepted if there are none.
pub fn known_operations(fields: &mut Fields, wire: &v1::Resource) -> Option<KnownOperations> {
    let patterns = read_each(wire.known_operations.iter().collect(), |index, pattern: &String| {
        fields.name(&format!("known_operations[{index}]"), Label::new(&visible(pattern)))
    });
    let others = match fields.variant("unknown_operations", wire.unknown_operations, NAMES)? {
        v1::UnknownOperations::Unspecified if wire.known_operations.is_empty() => UnknownOperations::Accept,
        v1::UnknownOperations::Accept => UnknownOperations::Accept,
        v1::UnknownOperations::Unspecified | v1::UnknownOperations::Report => UnknownOperations::Report,
        v1::UnknownOperations::Refuse => UnknownOperations::Refuse,
    };
    Some(KnownOperations { patterns: patterns?, others })
}

pub fn unknown_operations_to_wire(others: UnknownOperations) -> v1::UnknownOperations {
    match others {
        UnknownOperations::Accept => v1::UnknownOperations::Accept,
        UnknownOperations::Report => v1::UnknownOperations::Report,
        UnknownOperations::Refuse => v1::UnknownOperations::Refuse,
    }
}
