//! Checks the rules of a preset that go beyond a single value.

use std::{collections::BTreeSet, slice};

use tollgate_definitions::{
    message::definition,
    toml_reader::{Fault, unknown as unknown_name_message},
};
use tollgate_model::{Label, LimitName, MAX_AMOUNT, ResourceName, glob::matches};

use super::{Operation, Plan, Preset, expand::window_amount};
use crate::{FigureMeaning, route::Route};

/// Returns all faults of the preset. `plan_lines` has the line of the file on which each plan begins.
pub fn check(preset: &Preset, plan_lines: &[usize]) -> Vec<Fault> {
    let mut faults = Vec::new();
    for (key, problem) in name_problems(preset).into_iter().chain(response_rule_problems(preset)) {
        faults.push(Fault { line: None, key: key.to_owned(), problem });
    }
    for (plan, line) in preset.plans.iter().zip(plan_lines) {
        for problem in plan_problems(preset, plan) {
            faults.push(Fault { line: Some(*line), key: format!("plan {}", plan.name), problem });
        }
    }
    for (index, route) in preset.routes.iter().enumerate() {
        for (key, problem) in route_problems(preset, route) {
            faults.push(Fault { line: Some(route.line), key: format!("route[{index}].{key}"), problem });
        }
    }
    faults
}

/// Checks the names of the vendor, the plans and the parameters. Returns each problem with its TOML key.
fn name_problems(preset: &Preset) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    if let Err(problem) = ResourceName::new(&preset.vendor) {
        problems.push(("vendor", problem.to_string()));
    }
    if !preset.plans.iter().any(|plan| plan.name == preset.default_plan) {
        let plans = preset.plans.iter().map(|plan| plan.name.as_str());
        problems.push(("default_plan", unknown_name_message(&preset.default_plan, plans)));
    }
    for name in repeated(preset.plans.iter().map(|plan| &plan.name)) {
        problems.push(("plan", format!("`{name}` is in this file twice")));
    }
    for name in repeated(preset.parameters.iter().map(|parameter| &parameter.name)) {
        problems.push(("parameter", format!("`{name}` is in this file twice")));
    }
    problems
}

/// Checks that the rules for responses name only limits and dimensions that some plan has.
fn response_rule_problems(preset: &Preset) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    for limit in referenced_limits(preset).filter(|limit| !has_limit(preset, limit)) {
        let known: BTreeSet<_> = all_limits(preset).map(|limit| limit.name.as_str()).collect();
        problems.push(("header or limited", unknown_name_message(limit.as_str(), known.into_iter())));
    }
    let header_meanings = preset.profile.headers.iter().map(|rule| &rule.meaning);
    for meaning in header_meanings.chain(preset.profile.fields.iter().map(|rule| &rule.meaning)) {
        let FigureMeaning::Amount(name) = meaning else { continue };
        if !all_limits(preset).any(|limit| limit.dimension == name.as_str()) {
            problems.push(("header or field", format!("no limit has the dimension `{name}`")));
        }
    }
    problems
}

/// Finds an operation or a dimension of the route that no plan knows, because a misspelt name would escape
/// its limit. Also checks that a batch route has a `[batch]` table.
fn route_problems(preset: &Preset, route: &Route) -> Vec<(&'static str, String)> {
    let patterns = operation_patterns(preset);
    let dimensions: BTreeSet<_> =
        all_limits(preset).map(|limit| limit.dimension.as_str()).filter(|name| !name.is_empty()).collect();

    let mut problems = Vec::new();
    for operation in route.operations() {
        if !patterns.iter().any(|pattern| matches(pattern, &operation)) {
            problems.push(("operation", not_listed_message(&operation, &patterns)));
            break;
        }
    }
    if route.settings.batch == Some(true) && preset.batch.is_none() {
        problems.push(("batch", "needs a [batch] table in this file".to_owned()));
    }
    if let Some((dimension, _)) = &route.settings.amount
        && !dimensions.contains(dimension.as_str())
    {
        problems.push(("dimension", not_listed_message(dimension, &dimensions)));
    }
    problems
}

/// The operation names and patterns that the plans and their limits list.
fn operation_patterns(preset: &Preset) -> BTreeSet<&str> {
    let listed = preset.plans.iter().flat_map(|plan| &plan.operations).map(|operation| &operation.name);
    let patterns = listed.chain(all_limits(preset).flat_map(|limit| &limit.operations)).map(String::as_str);
    // The matcher supports no pattern that is longer than a label.
    let patterns = patterns.filter(|pattern| pattern.len() <= Label::MAX_BYTES);
    // Ignore `**`, because it would also match a misspelled operation.
    patterns.filter(|pattern| *pattern != "**").collect()
}

fn not_listed_message(name: &str, known: &BTreeSet<&str>) -> String {
    if known.is_empty() {
        return format!("nothing else in this file names `{name}`");
    }
    unknown_name_message(name, known.iter().copied())
}

fn all_limits(preset: &Preset) -> impl Iterator<Item = &tollgate_proto::v1::Limit> {
    preset.plans.iter().flat_map(|plan| &plan.limits)
}

fn repeated<'n>(names: impl Iterator<Item = &'n String>) -> BTreeSet<&'n String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).collect()
}

/// The limits that header rules, field rules and refusal patterns refer to.
fn referenced_limits(preset: &Preset) -> impl Iterator<Item = &LimitName> {
    let by_headers = preset.profile.headers.iter().filter_map(|rule| FigureMeaning::limit(&rule.meaning));
    let by_fields = preset.profile.fields.iter().filter_map(|rule| rule.meaning.limit());
    let by_refusals = preset
        .profile
        .refusal_patterns
        .iter()
        .flat_map(|refusal| refusal.limit.iter().chain(&refusal.presumed_limit));
    by_headers.chain(by_fields).chain(by_refusals)
}

fn has_limit(preset: &Preset, name: &LimitName) -> bool {
    all_limits(preset).any(|limit| limit.name == name.as_str())
}

fn plan_problems(preset: &Preset, plan: &Plan) -> Vec<String> {
    let mut problems = Vec::new();
    if LimitName::new(&plan.name).is_err() {
        problems.push("its name must be lower-case letters, digits, '_' and '-'".to_owned());
    }
    for twice in repeated(plan.operations.iter().map(|operation| &operation.name)) {
        problems.push(format!("operation: `{twice}` appears twice"));
    }
    for Operation { name, cost, .. } in &plan.operations {
        if !(1..=MAX_AMOUNT).contains(cost) {
            problems.push(format!("operation {name} cost: must be 1 to {MAX_AMOUNT}, not {cost}"));
        }
    }
    check_allowances(preset, plan, &mut problems);
    check_expansion(preset, plan, &mut problems);
    problems
}

/// Checks each allowance, which makes the amount of a window limit depend on a parameter, such as the number
/// of licences.
fn check_allowances(preset: &Preset, plan: &Plan, problems: &mut Vec<String>) {
    for allowance in &plan.allowances {
        if !preset.parameters.iter().any(|parameter| parameter.name == allowance.parameter) {
            let names = preset.parameters.iter().map(|parameter| parameter.name.as_str());
            problems.push(format!("allowance: {}", unknown_name_message(&allowance.parameter, names)));
        }
        if !plan.limits.iter().any(|limit| window_amount(limit, &allowance.limit).is_some()) {
            problems.push(format!("allowance: `{}` is no window of this plan", allowance.limit));
        }
    }
}

/// Checks that the plan expands to a valid resource, both with and without keys.
fn check_expansion(preset: &Preset, plan: &Plan, problems: &mut Vec<String>) {
    let key = "key".to_owned();
    for keys in [slice::from_ref(&key), &[]] {
        let no_parameters = Default::default();
        let mut resource = preset.expand(plan, &no_parameters, keys);
        resource.name = "vendor/account".to_owned();
        let Err(invalid) = definition(resource) else { continue };
        for violation in invalid.0.iter().map(ToString::to_string) {
            if !problems.contains(&violation) {
                problems.push(violation);
            }
        }
    }
}
