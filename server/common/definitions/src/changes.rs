//! Says in one line how two definitions of a resource differ.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use tollgate_model::{Resource, StoredResource};

use crate::{json, message};

/// The maximum number of changes that are listed. Further changes are only counted.
const CHANGES_MAX: usize = 10;

/// Describes the differences, such as `limits.calls.sliding_window.amount: 10 -> 20; limits.daily added`.
/// The paths are those of the JSON form.
pub fn changes(old: Resource, new: Resource) -> String {
    let old = to_json(old);
    let new = to_json(new);
    let mut changes = Vec::new();
    compare("", &old, &new, &mut changes);
    if changes.len() > CHANGES_MAX {
        let more = changes.split_off(CHANGES_MAX).len();
        changes.push(format!("{more} more"));
    }
    if !changes.is_empty() {
        changes.join("; ")
    } else if old == new {
        "no change".to_owned()
    } else {
        // `compare` matches list elements by name, so their order is the only difference that it misses.
        "order of limits or budgets changed".to_owned()
    }
}

fn to_json(resource: Resource) -> Value {
    // Give both definitions the same generation (version number), so that it is no difference.
    let generation = 0;
    json::write(&message::resource(StoredResource::new(resource, generation)))
}

/// Appends the differences between two JSON values at `path` to `changes`.
fn compare(path: &str, old: &Value, new: &Value, changes: &mut Vec<String>) {
    if old == new {
        return;
    }
    match (children(old), children(new)) {
        (Some(old), Some(new)) => {
            for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let path = if path.is_empty() { (*name).to_owned() } else { format!("{path}.{name}") };
                let old = old.get(name).copied().unwrap_or(&Value::Null);
                let new = new.get(name).copied().unwrap_or(&Value::Null);
                compare(&path, old, new, changes);
            }
        }
        (None, Some(_)) if old.is_null() => changes.push(format!("{path} added")),
        (Some(_), None) if new.is_null() => changes.push(format!("{path} removed")),
        _ => changes.push(format!("{path}: {old} -> {new}")),
    }
}

/// The fields of an object, or the elements of a list by their names. `None` for a value that is compared as
/// a whole: a scalar, or a list whose elements have no names.
fn children(value: &Value) -> Option<BTreeMap<&str, &Value>> {
    match value {
        Value::Object(fields) => Some(fields.iter().map(|(name, value)| (name.as_str(), value)).collect()),
        Value::Array(elements) => {
            elements.iter().map(|element| Some((element["name"].as_str()?, element))).collect()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tollgate_model::{Label, LeakyBucket, Limit, LimitKind, LimitName, Nanos, ResourceName};

    use super::*;

    fn resource(limits: &[(&str, u64)]) -> Resource {
        let limit = |&(name, amount): &(&str, u64)| {
            let kind = LimitKind::LeakyBucket(LeakyBucket::new(amount, Nanos::from_secs(1)));
            Limit::new(LimitName::new(name).unwrap(), kind)
        };
        Resource::new(ResourceName::new("crm").unwrap(), limits.iter().map(limit).collect())
    }

    #[test]
    fn a_change_summary_matches_limits_by_name_and_shows_old_and_new_values() {
        let old = resource(&[("a", 1), ("b", 2)]);
        let new = Resource { keys: vec![Label::new("k").unwrap()], ..resource(&[("c", 1), ("b", 3)]) };
        assert_eq!(
            changes(old.clone(), new),
            r#"keys: [] -> ["k"]; limits.a removed; limits.b.leaky_bucket.amount: 2 -> 3; limits.c added"#
        );
        assert_eq!(changes(old.clone(), old.clone()), "no change");
        assert_eq!(changes(old, resource(&[("b", 2), ("a", 1)])), "order of limits or budgets changed");
    }
}
