//! Normalises operation names to the spelling in the resource's definition, for example `Search` to `search`.
//! Unknown operations are reported, because such a call may have bypassed a limit.

use std::sync::Arc;

use tollgate_limiter::{Acquire, Command, Label, ResourceName, Spelling};

use crate::{
    call::{Call, Query},
    observer::Observation,
    replica::node::ReplicaState,
};

/// Returns the call with its operation names normalised to their defined spelling.
pub fn normalise_operation_names<C>(node: &mut ReplicaState<C>, mut call: Call) -> Call {
    match &mut call {
        Call::Command { command: Command::Acquire(acquire), .. } => normalise_acquire(node, acquire),
        Call::Command { command: Command::Report(report), .. } => {
            if let Some(operation) = correct_or_report(node, &report.resource, &report.operation) {
                report.operation = operation;
            }
        }
        Call::Query(Query::Estimate(work)) => {
            for step in &mut work.steps {
                if let Some(operation) = correct_or_report(node, &step.resource, &step.operation) {
                    step.operation = operation;
                }
            }
        }
        _ => {}
    }
    call
}

fn normalise_acquire<C>(node: &mut ReplicaState<C>, acquire: &mut Arc<Acquire>) {
    if let Some(operation) = correct_or_report(node, &acquire.resource, &acquire.operation) {
        Arc::make_mut(acquire).operation = operation;
    }
    // Loop by index, so that a shared request is copied only if a name has to change.
    for index in 0..acquire.alternatives.len() {
        let alternative = &acquire.alternatives[index];
        if let Some(operation) = correct_or_report(node, &alternative.resource, &alternative.operation) {
            Arc::make_mut(acquire).alternatives[index].operation = operation;
        }
    }
}

/// Returns the spelling of `operation` in the resource's definition, such as `search` for `Search`. Returns
/// `None` if the spelling already matches or the operation is unknown. Also reports an unknown operation to
/// monitoring.
fn correct_or_report<C>(
    node: &mut ReplicaState<C>,
    resource: &ResourceName,
    operation: &Label,
) -> Option<Label> {
    match node.machine.limiter().spelling(resource, operation) {
        Spelling::Accepted => None,
        Spelling::Corrected(operation) => Some(operation),
        Spelling::Unknown(meant) => {
            node.observe(Observation::UnknownOperation {
                resource: resource.clone(),
                operation: operation.clone(),
                meant,
            });
            None
        }
    }
}
