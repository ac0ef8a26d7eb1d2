//! Reads resources from TOML.

use std::collections::BTreeMap;

use tollgate_model::Violation;
use tollgate_proto::v1;

use super::{FaultyFile, field_names::translate_violation, preset::PresetCatalog, resource::resource};
use crate::{
    message::definition,
    text::visible,
    toml_reader::{Fault, Reader, Section, TableLocation, parse},
};

const EXAMPLE: &str = "deploy/resources.example.toml";
pub(super) const NO_RESOURCES: &str =
    "this file defines no resources: start each resource with a [[resource]] line";

/// Reads resources, and validates them as the server does. Fields that neither the file nor a preset sets
/// stay absent: the server fills in the defaults.
///
/// # Errors
///
/// Lists every fault with its line and key: invalid TOML, unknown keys, values of the wrong type, duplicate
/// names, unknown presets and parameters, and violations of the rules in `resource.proto`.
pub fn read(text: &str, presets: &dyn PresetCatalog) -> Result<Vec<v1::Resource>, FaultyFile> {
    let table = parse(text, EXAMPLE).map_err(|fault| FaultyFile(vec![fault]))?;
    let mut reader = Reader::new(text);
    let mut root = Section::root(&table);
    let mut resources = Vec::new();
    for section in reader.sections(&mut root, "resource") {
        let location = section.location();
        resources.push((location, resource(&mut reader, section, presets)));
    }

    // The proxy reads the `[[upstream]]` tables of the same file.
    root.skip::<()>("upstream");
    let has_resources = root.has("resource");
    reject_misplaced_keys(&mut reader, &mut root);
    reader.finish(root);

    if reader.is_faultless() && !has_resources {
        return Err(FaultyFile(vec![Fault::of_text(None, NO_RESOURCES)]));
    }

    // Validate only a file without faults, because the placeholders for faulty values would cause further
    // errors.
    if reader.is_faultless() {
        validate(&mut reader, &resources);
    }
    let faults = reader.into_faults();
    if !faults.is_empty() {
        return Err(FaultyFile(faults));
    }
    Ok(resources.into_iter().map(|(_, resource)| resource).collect())
}

/// Rejects top-level tables that belong inside a resource.
fn reject_misplaced_keys<'i>(reader: &mut Reader<'i>, root: &mut Section<'_, 'i>) {
    for key in ["limit", "budget", "operation_cost", "feedback", "circuit_breaker"] {
        if root.has(key) {
            let (open, close) = if root.has_list(key) { ("[[", "]]") } else { ("[", "]") };
            let hint = format!("write {open}resource.{key}{close} below its [[resource]]");
            reader.reject(root, key, format_args!("belongs to a resource: {hint}"));
            root.skip::<()>(key);
        }
    }
}

/// Rejects repeated names, and applies the server's validation. Each resource comes with the place of its
/// table in the file.
fn validate<'i>(reader: &mut Reader<'i>, resources: &[(TableLocation<'_, 'i>, v1::Resource)]) {
    let mut line_by_name = BTreeMap::new();
    for (location, resource) in resources {
        // Names that differ only by invisible characters count as equal.
        if let Some(first) = line_by_name.insert(visible(&resource.name), location.line(reader)) {
            let problem = format!("`{}` is in this file twice; first on line {first}", resource.name);
            reader.reject_at(location, "name", problem);
        }
        if let Err(invalid) = definition(resource.clone()) {
            for Violation { field, problem, .. } in invalid.0 {
                let (key, problem) = translate_violation(location, resource, &field, &problem);
                reader.reject_at(location, &key, problem);
            }
        }
    }
}
