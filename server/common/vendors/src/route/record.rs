//! Finds the records that a call reads or writes, so that a write invalidates only their cached responses.
//!
//! This takes two steps. `PendingRecords::new` collects the ids in the URL when a route matches. `resolve`
//! adds the ids in the body, and returns the final `CallRecords`. A route's `record_unless` lists parameters
//! that change the meaning of the ids. If a call has such a parameter, its records count as unknown. For
//! example, `?idProperty=email` turns an id into an address.

use serde_json::Value;

use super::{Template, Variable, path::Captures};

/// The records that a call reads or writes.
#[derive(Clone, Debug, Default)]
pub struct CallRecords {
    /// The route's `record` templates, filled in.
    pub ids: Vec<String>,
    /// The raw values from the call, such as `7` for the id `contact/7`. A template without a variable adds
    /// no entry here.
    pub names: Vec<String>,
}

impl CallRecords {
    fn add(&mut self, template: &Template, name: &str) {
        self.ids.push(template.fill(name.trim()));
        self.names.push(name.trim().to_owned());
    }
}

/// What is known of a call's records before its body is read.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingRecords {
    in_url: CallRecords,
    /// Whether the path or the query has a parameter that `record_unless` lists. All other fields are then
    /// empty.
    are_unknown: bool,
    /// The route's `record` templates that take their id from the body.
    in_body: Vec<Template>,
    /// The body fields that `record_unless` lists.
    unless_in_body: Vec<String>,
}

impl PendingRecords {
    pub fn new(
        templates: &[Template],
        unless: &[Variable],
        captures: &Captures<'_>,
        query: &str,
    ) -> PendingRecords {
        let mut records = PendingRecords::default();
        if unless.iter().any(|variable| variable.find(captures, query).is_some()) {
            return PendingRecords { are_unknown: true, ..records };
        }
        for template in templates {
            match template.variable() {
                Some(Variable::Body(_)) => records.in_body.push(template.clone()),
                Some(variable) => {
                    let Some(ids) = variable.find(captures, query) else { continue };
                    for id in ids.split(',').filter(|id| !id.is_empty()) {
                        records.in_url.add(template, id);
                    }
                }
                None => records.in_url.ids.push(template.literal_text()),
            }
        }
        records.unless_in_body = unless.iter().filter_map(body_path).map(str::to_owned).collect();
        records
    }

    /// Combines the records of a user's route (`self`) with those of the built-in route for the vendor
    /// (`base`). The user's ids apply, but so does the built-in `record_unless`, because a user's route does
    /// not change what the vendor's ids mean.
    pub fn with_defaults_from(mut self, base: PendingRecords) -> PendingRecords {
        if base.are_unknown {
            return base;
        }
        self.unless_in_body.extend(base.unless_in_body);
        self
    }

    pub fn needs_body(&self) -> bool {
        !self.in_body.is_empty() || !self.unless_in_body.is_empty()
    }

    /// The ids of the call's records. `None` if the call does not name them, or if its body is needed and
    /// cannot be read.
    pub fn resolve(&self, body: Option<&[u8]>) -> Option<CallRecords> {
        let mut records = self.in_url.clone();
        if self.needs_body() {
            records = self.with_ids_from_body(records, body?)?;
        }
        (!records.ids.is_empty()).then_some(records)
    }

    /// Adds the ids in the body. Returns `None` if the body is not JSON, has a `record_unless` field, or has
    /// an invalid id.
    fn with_ids_from_body(&self, mut records: CallRecords, body: &[u8]) -> Option<CallRecords> {
        let document: Value =
            if body.is_empty() { Value::Null } else { serde_json::from_slice(body).ok()? };
        if self.unless_in_body.iter().any(|path| !values_at(&document, path).is_empty()) {
            return None;
        }
        for template in &self.in_body {
            let path = template.variable().and_then(body_path)?;
            for value in values_at(&document, path) {
                records.add(template, &id_text(value)?);
            }
        }
        Some(records)
    }
}

fn id_text(value: &Value) -> Option<String> {
    match value {
        Value::String(id) => Some(id.clone()),
        other => other.as_u64().map(|id| id.to_string()),
    }
}

fn body_path(variable: &Variable) -> Option<&str> {
    match variable {
        Variable::Body(path) => Some(path),
        Variable::Path(_) | Variable::Query(_) => None,
    }
}

/// The values at a path such as `inputs.id`. A list stands for all its items, and names match in any letter
/// case.
pub(super) fn values_at<'v>(value: &'v Value, path: &str) -> Vec<&'v Value> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.iter().flat_map(|item| values_at(item, path)).collect(),
        _ if path.is_empty() => vec![value],
        Value::Object(fields) => {
            let named = fields.iter().filter(|(field, _)| field.eq_ignore_ascii_case(name));
            named.flat_map(|(_, value)| values_at(value, rest)).collect()
        }
        _ => Vec::new(),
    }
}
