//! Notes on steps whose estimate may be too short, because a limit does not count their calls.

use std::collections::BTreeSet;

use tollgate_client::{
    Client,
    v1::{Resource, WorkStep},
};
use tollgate_vendors::route::operation_matches;

use super::step::Step;
use crate::escape;

/// Prints the notes to standard error.
pub async fn print(client: &Client, steps: &[Step]) {
    for step in steps {
        // The estimate has already succeeded, so a failed lookup only loses the notes.
        let Ok(resource) = client.resources().get(&step.work.resource).await else { continue };
        for note in missing_amounts(&resource, &step.work) {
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
