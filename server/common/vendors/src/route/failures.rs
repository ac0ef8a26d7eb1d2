//! Reads what a `[[route]]` says about failures: its rules for errors, and where its responses list rejected
//! records.

use std::sync::Arc;

use tollgate_definitions::toml_reader::{Reader, Section};

use crate::{
    ErrorRules, preset,
    verdict::{RejectionRule, RejectionTest},
};

/// Reads the route's `error` rules, and `code_at`, which locates the error code in a response. `None` if
/// there are no rules.
pub fn errors<'i>(reader: &mut Reader<'i>, route: &mut Section<'_, 'i>) -> Option<Arc<ErrorRules>> {
    let code_at = reader.zero_or_more(route, "code_at");
    let patterns = preset::errors(reader, route);
    if route.has("code_at") && !route.has("error") {
        reader.reject(route, "code_at", "needs `error`, which says what the codes mean");
    }
    (!patterns.is_empty()).then(|| Arc::new(ErrorRules { code_at, patterns }))
}

/// Reads `rejected`, which is one table or a list of tables.
pub fn rejected<'i>(reader: &mut Reader<'i>, route: &mut Section<'_, 'i>) -> Option<Arc<[RejectionRule]>> {
    let sections = if route.has_list("rejected") {
        reader.sections(route, "rejected")
    } else {
        vec![reader.section(route, "rejected")?]
    };
    Some(sections.into_iter().map(|section| rule(reader, section)).collect())
}

fn rule<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> RejectionRule {
    if !section.has("at") {
        reader.reject(&section, "at", "is required: a JSON pointer such as \"/errors/*\"");
    }
    let rule = RejectionRule {
        at: reader.one_or_more(&mut section, "at"),
        when: reader.section(&mut section, "when").and_then(|section| rejection_test(reader, section)),
        ids_at: reader.text(&mut section, "ids_at"),
        accepted_at: reader.one_or_more(&mut section, "accepted_at"),
        reason_at: reader.one_or_more(&mut section, "reason_at"),
    };
    reader.finish(section);
    rule
}

/// Reads the `when` table, which tells rejected items from accepted items, as in
/// `{ at = "/status", at_least = 400 }`.
fn rejection_test<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<RejectionTest> {
    if !section.has("at") {
        reader.reject(&section, "at", "is required: a JSON pointer such as \"/status\"");
    }
    let at = reader.text(&mut section, "at");
    let at_least = reader.integer(&mut section, "at_least");
    let is = values(reader, &mut section, "is");
    let is_not = values(reader, &mut section, "is_not");
    reader.finish(section);
    Some(RejectionTest { at: at?, is, is_not, at_least })
}

/// Reads a boolean, a string or a list of strings, because users write `is = false` as well as
/// `is = ["false"]`.
fn values<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>, key: &str) -> Vec<String> {
    if section.has_boolean(key) {
        reader.boolean(section, key).iter().map(bool::to_string).collect()
    } else {
        reader.one_or_more(section, key)
    }
}
