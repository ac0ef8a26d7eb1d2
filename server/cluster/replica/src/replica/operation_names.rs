//! Normalises operation names to the spelling in the resource's definition, for example `Search` to `search`. Unknown operations
//! are reported, because such a call may have bypassed a limit.

use std::sync::Arc;

use tollgate_limiter::{Acquire, Command, Label, ResourceName, Spelling};

use super::{
    super::{
        call::{Call, Query},
        observer::Observation,
    },
    Replica,
};

impl<C> Replica<C> {
    /// Returns the call with its operation names normalised to their defined spelling.
    pub(super) fn normalise_operation_names(&mut self, mut call: Call) -> Call {
        match &mut call {
            Call::Command { command: Command::Acquire(acquire), .. } => self.normalise_acquire(acquire),
            Call::Command { command: Command::Report(report), .. } => {
                if let Some(operation) = self.correct_or_report(&report.resource, &report.operation) {
                    report.operation = operation;
                }
            }
            Call::Query(Query::Estimate(work)) => {
                for step in &mut work.steps {
                    if let Some(operation) = self.correct_or_report(&step.resource, &step.operation) {
                        step.operation = operation;
                    }
                }
            }
            _ => {}
        }
        call
    }

    fn normalise_acquire(&mut self, acquire: &mut Arc<Acquire>) {
        if let Some(operation) = self.correct_or_report(&acquire.resource, &acquire.operation) {
            Arc::make_mut(acquire).operation = operation;
        }
        // Loop by index, so that a shared request is copied only if a name has to change.
        for index in 0..acquire.alternatives.len() {
            let alternative = &acquire.alternatives[index];
            if let Some(operation) = self.correct_or_report(&alternative.resource, &alternative.operation) {
                Arc::make_mut(acquire).alternatives[index].operation = operation;
            }
        }
    }

    /// Returns the spelling of `operation` in the resource's definition, such as `search` for `Search`. Returns `None` if the
    /// spelling already matches or the operation is unknown. Also reports an unknown operation to monitoring.
    fn correct_or_report(&mut self, resource: &ResourceName, operation: &Label) -> Option<Label> {
        match self.machine.limiter().spelling(resource, operation) {
            Spelling::Accepted => None,
            Spelling::Corrected(operation) => Some(operation),
            Spelling::Unknown(meant) => {
                self.observe(Observation::UnknownOperation {
                    resource: resource.clone(),
                    operation: operation.clone(),
                    meant,
                });
                None
            }
        }
    }
}
