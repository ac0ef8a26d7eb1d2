//! Reads the `[[merge]]` tables of a preset. Each says how single calls are combined into a vendor's batch
//! call.

use tollgate_definitions::toml_reader::{Reader, Section};

use super::{AddedField, Key, MergeRule, PLACE, Results, Runs, Target, paths_overlap};
use crate::{
    Pointer,
    route::{
        Template, Variable,
        read::{KnownMethod, condition},
    },
};

/// The maximum batch size. Before a batch is sent, one storage transaction marks all its calls as `sending`.
/// The bound keeps that transaction short, because the batch's permit is unused until it commits.
const BATCH_SIZE_MAX: usize = 500;

/// Reads the merge rules. `reader` collects their faults.
pub fn rules<'i>(reader: &mut Reader<'i>, root: &mut Section<'_, 'i>) -> Vec<MergeRule> {
    let sections = reader.sections(root, "merge");
    sections.into_iter().filter_map(|section| read_rule(reader, section)).collect()
}

fn read_rule<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<MergeRule> {
    reader.require(&section, &["method", "path", "into", "results"]);

    // Which single calls can be merged. If `fields` is empty, their bodies may have any fields.
    let method = reader.text::<KnownMethod>(&mut section, "method");
    let paths = reader.one_or_more(&mut section, "path");
    let only_if = condition(reader, &mut section);
    let allowed_fields = reader.one_or_more(&mut section, "fields");
    let forbidden_fields = reader.one_or_more(&mut section, "forbidden_fields");
    let decoded_capture = reader.text(&mut section, "decode");

    // How the batch call is built. Each single call becomes one record in its body.
    let into = reader.section(&mut section, "into").and_then(|table| read_target(reader, table));
    let added_fields = reader
        .sections(&mut section, "add")
        .into_iter()
        .filter_map(|table| read_addition(reader, table))
        .collect();
    let runs = reader.section(&mut section, "runs").and_then(|table| read_runs(reader, table));

    // How the response is read. `rejects_all` lists the statuses with which the vendor has written no record.
    let keys = reader
        .sections(&mut section, "key")
        .into_iter()
        .filter_map(|table| read_key(reader, table))
        .collect();
    let results = reader.section(&mut section, "results").and_then(|table| read_results(reader, table));
    let rejects_all = reader.integers(&mut section, "rejects_all").unwrap_or_default();

    let (Some(KnownMethod(method)), Some(into), Some(results)) = (method, into, results) else {
        reader.finish(section);
        return None;
    };
    let rule = MergeRule {
        method,
        paths,
        only_if,
        allowed_fields,
        forbidden_fields,
        decoded_capture,
        into,
        added_fields,
        keys,
        runs,
        results,
        rejects_all,
    };
    for (key, problem) in problems(&rule) {
        reader.reject(&section, key, problem);
    }
    reader.finish(section);
    Some(rule)
}

/// Reads `into`, which describes the batch call.
fn read_target<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<Target> {
    reader.require(&section, &["method", "path", "most"]);
    let method = reader.text::<KnownMethod>(&mut section, "method");
    let path = read_target_path(reader, &mut section);
    let list_at = read_pointer(reader, &mut section, "list_at").unwrap_or_default();
    let most = reader.integer(&mut section, "most");
    if most.is_some_and(|most| !(2..=BATCH_SIZE_MAX).contains(&most)) {
        reader.reject(&section, "most", format_args!("must be 2 to {BATCH_SIZE_MAX}"));
    }
    reader.finish(section);
    let KnownMethod(method) = method?;
    Some(Target { method, path: path?, list_at, most: most? })
}

/// Reads the path of the batch call, as one template for each segment.
fn read_target_path<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<Vec<Template>> {
    let path: String = reader.text(section, "path")?;
    if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        reader.reject(section, "path", "must be a path such as /v1/{type}/batch");
        return None;
    }
    let segments: Result<Vec<Template>, _> = path.split('/').skip(1).map(str::parse).collect();
    segments.map_err(|problem| reader.reject(section, "path", problem)).ok()
}

/// Reads an entry of `add`: the position and the value of a field to add to each record.
fn read_addition<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<AddedField> {
    reader.require(&section, &["at", "value"]);
    let at = read_pointer(reader, &mut section, "at").and_then(|pointer| {
        let names: Result<Vec<Template>, _> = pointer.names().iter().map(|name| name.parse()).collect();
        names.map_err(|problem| reader.reject(&section, "at", problem)).ok()
    });
    let value = reader.text(&mut section, "value");
    reader.finish(section);
    Some(AddedField { at: at?, value: value? })
}

/// Reads `runs`: the value that forms a run of records, and the most runs in a batch.
fn read_runs<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<Runs> {
    reader.require(&section, &["of", "most"]);
    let of = reader.text(&mut section, "of");
    let most = reader.integer(&mut section, "most");
    reader.finish(section);
    Some(Runs { of: of?, most: most? })
}

/// Reads an entry of `key`: a value, such as an id, by which a call is found in the batch's response.
fn read_key<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<Key> {
    reader.require(&section, &["value"]);
    let value = reader.text(&mut section, "value");
    let length = reader.integer(&mut section, "length");
    let at = read_pointer(reader, &mut section, "at");
    let rejected_at = reader.text(&mut section, "rejected_at");
    reader.finish(section);
    Some(Key { value: value?, length, at, rejected_at })
}

/// Reads `results`, which describes how the batch's response is split into a response for each call.
fn read_results<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<Results> {
    reader.require(&section, &["status"]);
    let at = read_pointer(reader, &mut section, "at").unwrap_or_default();
    let ok_at = read_pointer(reader, &mut section, "ok_at");
    let created_at = read_pointer(reader, &mut section, "created_at");
    let status = reader.integer(&mut section, "status");
    if status.is_some_and(|status| !(200..300).contains(&status)) {
        reader.reject(&section, "status", "must be 200 to 299");
    }
    reader.finish(section);
    Some(Results { at, ok_at, status: status?, created_at })
}

/// Reads a pointer to a single value, which must have no wildcard.
fn read_pointer<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>, key: &str) -> Option<Pointer> {
    let pointer: Pointer = reader.text(section, key)?;
    if pointer.has_wildcard() {
        reader.reject(section, key, "must not have `*`");
    }
    Some(pointer)
}

/// The faults of a rule, each as a TOML key and a message.
fn problems(rule: &MergeRule) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    for (toml_key, variable) in variables(rule) {
        let is_available = match variable {
            // `{place}` is written like a path capture, but is the index of a call in its batch.
            Variable::Path(name) if name == PLACE => matches!(toml_key, "add" | "key"),
            Variable::Path(name) => rule.paths.iter().all(|path| path.has_capture(name)),
            Variable::Body(_) => toml_key == "key",
            Variable::Query(_) => false,
        };
        if !is_available {
            problems.push((toml_key, format!("the path does not capture {variable}")));
        }
    }
    let mut added_names = rule.added_fields.iter().flat_map(|added| &added.at);
    if added_names.any(|name| matches!(name.variable(), Some(Variable::Path(name)) if name == PLACE)) {
        problems.push(("add", format!("{{{PLACE}}} cannot name a field")));
    }
    if let Some(capture) = &rule.decoded_capture
        && rule.into.path.iter().any(|segment| segment.variable() == Some(capture))
    {
        problems.push(("decode", format!("{capture} must not be in the path of the batch call")));
    }
    let added_paths: Vec<Vec<String>> =
        rule.added_fields.iter().map(|added| added.at.iter().map(Template::to_string).collect()).collect();
    if paths_overlap(&added_paths) {
        problems.push(("add", "two entries have the same position".to_owned()));
    }
    if rule.rejects_all.iter().any(|status| !(400..500).contains(status)) {
        problems.push(("rejects_all", "must list statuses from 400 to 499".to_owned()));
    }
    problems
}

/// All variables of a rule, each with the TOML key that uses it.
fn variables(rule: &MergeRule) -> Vec<(&'static str, &Variable)> {
    let mut variables = Vec::new();
    for variable in rule.into.path.iter().filter_map(Template::variable) {
        variables.push(("into", variable));
    }
    for added in &rule.added_fields {
        for variable in added.at.iter().chain([&added.value]).filter_map(Template::variable) {
            variables.push(("add", variable));
        }
    }
    if let Some(capture) = &rule.decoded_capture {
        variables.push(("decode", capture));
    }
    for key in &rule.keys {
        variables.push(("key", &key.value));
    }
    if let Some(variable) = rule.runs.as_ref().and_then(|runs| runs.of.variable()) {
        variables.push(("runs", variable));
    }
    if let Some(condition) = &rule.only_if {
        variables.push(("only_if", &condition.value));
    }
    variables
}
