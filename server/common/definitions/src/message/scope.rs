//! Converts the scope of a limit or a circuit breaker from and to messages.

use tollgate_model::Scope;
use tollgate_proto::v1;

use super::fields::Fields;

const SCOPES: &str = "SCOPE_RESOURCE, SCOPE_KEY, SCOPE_CONSUMER or SCOPE_SUBJECT";

/// Reads a scope, which is the whole resource by default. Records an unknown number in `fields`.
pub(super) fn read_scope(fields: &mut Fields, field: &str, number: i32) -> Option<Scope> {
    let scope: v1::Scope = fields.variant(field, number, SCOPES)?;
    Some(match scope {
        v1::Scope::Unspecified | v1::Scope::Resource => Scope::Resource,
        v1::Scope::Key => Scope::Key,
        v1::Scope::Consumer => Scope::Consumer,
        v1::Scope::Subject => Scope::Subject,
    })
}

pub(super) fn scope_to_wire(scope: Scope) -> v1::Scope {
    match scope {
        Scope::Resource => v1::Scope::Resource,
        Scope::Key => v1::Scope::Key,
        Scope::Consumer => v1::Scope::Consumer,
        Scope::Subject => v1::Scope::Subject,
    }
}
