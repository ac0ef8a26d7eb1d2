//! Writes resources as TOML. Every field that is set appears, in the order of the field numbers.
//! `without_defaults` and `leading_keys` make the exceptions.

use std::time::Duration;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};
use tollgate_model::{FeedbackRules, Queueing};
use tollgate_proto::v1::{self, Anchor, Scope, UnknownOperations, limit};

use super::field_names::key;
use crate::{
    duration::format,
    message::{SCOPE_VALUES, duration, feedback_rules_to_wire, waiters_per_consumer},
    reflect::{Reflect, enum_name_of_number, is_duration, oneof},
    text::steers_terminals,
};

/// Writes resources so that reading them gives the same definitions. Leaves out what the server sets, such as
/// the generation.
pub fn write(resources: &[v1::Resource]) -> String {
    let mut tables = Vec::new();
    for resource in resources {
        append_table(
            &mut tables,
            "resource",
            Header::ListItem,
            &without_defaults(resource.clone()).to_dynamic(),
        );
    }
    tables.join("\n")
}

/// The keys that come first in the table of a message.
fn leading_keys(message: &str) -> &'static [&'static str] {
    match message {
        "Resource" => &["name", "description"],
        "Limit" => &["name", "renamed_from", "kind"],
        "FixedWindow" => &["amount", "period", "anchor", "month_day", "weekday"],
        "FeedbackRules" => &["vendor"],
        _ => &[],
    }
}

/// Clears the fields that a file shows only when they differ from their defaults.
fn without_defaults(mut resource: v1::Resource) -> v1::Resource {
    let queueing = Queueing::default();
    let has_operations = !resource.known_operations.is_empty();
    let default_for_unknown =
        if has_operations { UnknownOperations::Report } else { UnknownOperations::Accept };
    clear_if_default(&mut resource.max_waiters_per_consumer, waiters_per_consumer(resource.max_waiters));
    clear_if_default(&mut resource.max_waiters, queueing.max_waiters);
    clear_if_default(&mut resource.ageing, Some(duration(queueing.ageing)));
    clear_if_default(&mut resource.unknown_operations, default_for_unknown.into());
    clear_if_default(&mut resource.feedback, Some(feedback_rules_to_wire(&FeedbackRules::default())));
    if let Some(breaker) = &mut resource.circuit_breaker {
        clear_if_default(&mut breaker.scope, Scope::Resource.into());
    }

    for limit in &mut resource.limits {
        clear_limit_defaults(limit);
    }

    for budget in &mut resource.budgets {
        clear_if_default(&mut budget.weight, 1);
        for share in &mut budget.shares {
            clear_if_default(&mut share.ceiling_percent, Some(100));
        }
    }
    resource
}

fn clear_limit_defaults(limit: &mut v1::Limit) {
    if limit.scope() == Scope::Resource {
        limit.set_scope(Scope::Unspecified);
        clear_if_default(&mut limit.max_scope_values, SCOPE_VALUES);
    }
    if let Some(limit::Kind::FixedWindow(window)) = &mut limit.kind
        && matches!(window.anchor(), Anchor::Month | Anchor::Week)
    {
        // These anchors imply the period.
        window.period = None;
    }
}

/// Unsets a field that has the value `default`. In protobuf, a field is unset if it has the zero value of its
/// type.
fn clear_if_default<T: Default + PartialEq>(field: &mut T, default: T) {
    if *field == default {
        *field = T::default();
    }
}

/// The form of a table's first line.
#[derive(Clone, Copy)]
enum Header {
    /// `[path]`
    Single,
    /// `[[path]]`
    ListItem,
}

/// Appends the table of a message, followed by the tables of its nested messages.
fn append_table(tables: &mut Vec<String>, path: &str, header: Header, message: &DynamicMessage) {
    let first_line = match header {
        Header::Single => format!("[{path}]"),
        Header::ListItem => format!("[[{path}]]"),
    };
    tables.push(format!("{first_line}\n{}", lines(message)));

    for (field, value) in message.fields() {
        // These messages were written as lines of this table.
        if oneof(&field).is_some() || is_duration(&field) {
            continue;
        }
        let Some(key) = key(&field) else { continue };
        let inner_header = if field.is_list() { Header::ListItem } else { Header::Single };
        let items = value.as_list().unwrap_or(std::slice::from_ref(value));
        for inner in items.iter().filter_map(Value::as_message) {
            append_table(tables, &format!("{path}.{key}"), inner_header, inner);
        }
    }
}

/// The `key = value` lines of a message.
fn lines(message: &DynamicMessage) -> String {
    let mut entries = Vec::new();
    for (field, value) in message.fields() {
        if let Some(oneof) = oneof(&field)
            && let Value::Message(inner) = value
        {
            // For example `kind = "token_bucket"`, followed by the bucket's own lines.
            entries.push((oneof.name().to_owned(), format!("\"{}\"\n{}", field.name(), lines(inner))));
        } else if let Some(key) = key(&field)
            && let Some(literal) = literal(&field, value)
        {
            entries.push((key.to_owned(), literal + "\n"));
        }
    }

    let leading = leading_keys(message.descriptor().name());
    // The sort is stable, so the other keys keep their order.
    entries.sort_by_key(|(key, _)| leading.iter().position(|first| first == key).unwrap_or(leading.len()));
    entries.into_iter().map(|(key, value)| key + " = " + &value).collect()
}

/// A string in TOML syntax. Also escapes the non-ASCII control characters that the `toml` crate would pass to
/// a terminal.
fn quoted(text: &str) -> String {
    if !text.contains(|character: char| steers_terminals(character) && !character.is_ascii()) {
        return toml::Value::from(text).to_string();
    }
    let mut escaped = String::new();
    for character in text.chars() {
        if steers_terminals(character) || matches!(character, '"' | '\\') {
            escaped += &format!("\\u{:04X}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    format!("\"{escaped}\"")
}

/// A value in TOML syntax. Returns `None` for a value that needs a table, and for one that a file cannot
/// express.
fn literal(field: &FieldDescriptor, value: &Value) -> Option<String> {
    match (value, field.kind()) {
        (Value::String(text), _) => Some(quoted(text)),
        (Value::Bool(boolean), _) => Some(boolean.to_string()),
        (Value::U32(number), _) => Some(number.to_string()),
        (Value::U64(number), _) => Some(number.to_string()),
        (Value::EnumNumber(number), Kind::Enum(descriptor)) => {
            Some(quoted(&enum_name_of_number(&descriptor, *number)?))
        }
        (Value::Message(span), _) if is_duration(field) => {
            // Only a negative duration fails, and validation rejects those.
            let duration = Duration::try_from(prost_types::Duration::from_dynamic(span)).ok()?;
            Some(quoted(&format(duration)))
        }
        (Value::List(items), _) => {
            let items: Vec<_> = items.iter().filter_map(|item| literal(field, item)).collect();
            if items.is_empty() { None } else { Some(format!("[{}]", items.join(", "))) }
        }
        _ => None,
    }
}
