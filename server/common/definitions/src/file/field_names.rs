//! Maps the fields of the protobuf message `Resource` to the keys of a TOML file, also in validation errors.

use prost_reflect::{FieldDescriptor, Kind};
use tollgate_proto::v1;

use crate::{
    reflect::{Reflect, STATUS_FIELDS, oneof, qualified_name, short_enum_name},
    short_limit::ShortLimit,
    toml_reader::TableLocation,
};

/// The key of a field. Returns `None` for a field that the server sets.
pub fn key(field: &FieldDescriptor) -> Option<&str> {
    let name = field.name();
    if qualified_name(field).starts_with("Resource.")
        && (name == "generation" || STATUS_FIELDS.contains(&name))
    {
        return None;
    }

    // Use the singular for a list of tables: the field `limits` is written as `[[resource.limit]]`.
    let is_list_of_tables = field.is_list() && matches!(field.kind(), Kind::Message(_));
    if is_list_of_tables && let Some(singular) = name.strip_suffix('s') {
        return Some(singular);
    }
    Some(name)
}

/// Translates a validation error to a key and a problem in the file's terms:
/// `limits[4].sliding_window.amount` becomes `limit[4].amount`. `location` is the resource's table.
pub fn translate_violation(
    location: &TableLocation<'_, '_>,
    resource: &v1::Resource,
    field: &str,
    problem: &str,
) -> (String, String) {
    let path = path_to_keys(field);
    let problem = shorten_enum_names(problem);
    let (first_key, rest) = path.split_once('.').unwrap_or((&path, ""));
    let Some(index) = limit_index(first_key) else { return (path, problem) };

    // The message also contains the preset's limits, so a limit can have another index in the file.
    if let Some(index_in_file) = limit_index_in_file(location, resource, index) {
        return (format!("limit[{index_in_file}]{}", &path[first_key.len()..]), problem);
    }

    // The limit has no table in the file: it is a short limit such as "10/s", or comes from the preset.
    let name = resource.limits.get(index).map_or("", |limit| &limit.name);
    let prefix = if rest.is_empty() { String::new() } else { format!("{rest} of ") };
    if ShortLimit::is_name(name) {
        ("limits".to_owned(), format!("{prefix}the limit `{name}` {problem}"))
    } else {
        ("preset".to_owned(), format!("{prefix}its limit `{name}` {problem}"))
    }
}

/// The 4 in `limit[4]`. Returns `None` for any other key.
fn limit_index(key: &str) -> Option<usize> {
    key.strip_prefix("limit[")?.strip_suffix(']')?.parse().ok()
}

/// The index of a limit among the file's tables. Returns `None` for a preset's limit that the file does not
/// change.
fn limit_index_in_file(
    location: &TableLocation<'_, '_>,
    resource: &v1::Resource,
    index: usize,
) -> Option<usize> {
    let name = &resource.limits.get(index)?.name;
    // If the name is repeated, match its nth occurrence in the message to its nth occurrence in the file.
    let earlier_duplicates = resource.limits[..index].iter().filter(|limit| limit.name == *name).count();
    let tables_with_name = location.names("limit").enumerate().filter(|(_, stated)| stated == name);
    tables_with_name.map(|(index, _)| index).nth(earlier_duplicates)
}

/// Translates the path of a field to keys.
fn path_to_keys(path: &str) -> String {
    // The message type that the next part is a field of. Once it is `None`, the remaining parts are copied
    // unchanged.
    let mut message = Some(v1::Resource::descriptor());
    let mut keys = Vec::new();
    for part in path.split('.') {
        let (name, brackets) = part.split_at(part.find('[').unwrap_or(part.len()));
        let Some(field) = message.take().and_then(|message| message.get_field_by_name(name)) else {
            keys.push(part.to_owned());
            continue;
        };
        message = field.kind().as_message().cloned();

        // Leave out a kind such as `sliding_window`, because a file has its parameters directly in the
        // limit's table.
        if oneof(&field).is_none() {
            keys.push(format!("{}{brackets}", key(&field).unwrap_or(name)));
        }
    }
    keys.join(".")
}

/// Replaces the names of enum values, such as `ANCHOR_WEEK`, with their words in a file, such as `week`.
fn shorten_enum_names(problem: &str) -> String {
    let mut problem = problem.to_owned();
    for descriptor in v1::Resource::descriptor().parent_file().enums() {
        for value in descriptor.values() {
            problem =
                problem.replace(value.name(), &format!("`{}`", short_enum_name(&descriptor, value.name())));
        }
    }
    problem
}
