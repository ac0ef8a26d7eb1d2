//! Notes on steps whose estimate may be too short, because a limit does not count their calls.

use std::collections::BTreeSet;

use tollgate_client::{
    Client,
    v1::{Resource, UnknownOperations, WorkStep},
};
use tollgate_definitions::nearest::misspelt;
use tollgate_vendors::{preset::Presets, route::operation_matches};

use super::step::Step;
use crate::escape;

/// Prints the notes to standard error.
pub async fn print(client: &Client, steps: &[Step]) {
    for step in steps {
        // The estimate has already succeeded, so a failed lookup only loses the notes.
        let Ok(resource) = client.resources().get(&step.work.resource).await else { continue };
        let mut notes = missing_amounts(&resource, &step.work);
        notes.extend(unknown_operation(&resource, &step.work.operation));
        for note in notes {
            eprintln!("note: {}: {}", step.name(), escape::lines(&note));
        }
    }
}

/// One note for each dimension, such as `input_tokens`, that limits the step's operation but has no amount in the step.
fn missing_amounts(resource: &Resource, step: &WorkStep) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for limit in &resource.limits {
        let dimension = &limit.dimension;
        let lacks_amount = !dimension.is_empty() && !step.amounts.contains_key(dimension);
        let applies = limit.operations.is_empty()
            || limit.operations.iter().any(|pattern| operation_matches(pattern, &step.operation));
        if lacks_amount && applies && !limit.shadow {
            notes.insert(format!(
                "the estimate ignores limits and budgets on {dimension}; add amount={dimension}=NUMBER"
            ));
        }
    }
    notes
}

/// A note on an unknown operation, if it resembles a known operation or the resource reports all unknown operations.
fn unknown_operation(resource: &Resource, operation: &str) -> Option<String> {
    let known = known_operations(resource);
    if operation.is_empty() || known.iter().any(|pattern| operation_matches(pattern, operation)) {
        return None;
    }
    if let Some(suggestion) = misspelt(operation, known.iter().map(String::as_str)) {
        return Some(format!("the operation is unknown; did you mean `{suggestion}`?"));
    }
    if resource.unknown_operations() == UnknownOperations::Report {
        return Some("the operation is unknown, so only the limits on all operations count it".to_owned());
    }
    None
}

/// The patterns of the operations that the resource or its built-in preset names.
fn known_operations(resource: &Resource) -> Vec<String> {
    let mut known = resource.known_operations.clone();
    known.extend(resource.limits.iter().flat_map(|limit| limit.operations.iter().cloned()));
    known.extend(resource.operation_costs.iter().map(|cost| cost.operation.clone()));
    if let Some(feedback) = &resource.feedback
        && let Ok((_, vendor_plan)) = Presets::embedded().select(&feedback.vendor)
    {
        known.extend(vendor_plan.operations.iter().map(|operation| operation.name.clone()));
    }
    known
}
