//! Normalises operation names to the spelling in the resource's definition, for example `Search` to
//! `search`. Misspelt and unknown operations are reported. A call whose operation selects no limit gets the
//! default labels of its vendor, if there are any.

use std::{collections::BTreeMap, sync::Arc};

use tollgate_limiter::{Acquire, Command, DefaultLabels, Label, Limiter, ResourceName, Spelling, Work};

/// Normalises the operation names of one call.
pub struct OperationNames<'a> {
    limiter: &'a Limiter,
    /// The presets' labels for calls that name no operation, by vendor.
    defaults: &'a BTreeMap<String, DefaultLabels>,
    unknown: Vec<UnknownOperation>,
}

/// An operation that a call has named, and that its resource does not know.
#[derive(Debug)]
pub struct UnknownOperation {
    /// The resource of the call.
    pub resource: ResourceName,
    /// The operation as the call names it.
    pub operation: Label,
    /// The operation that was probably meant.
    pub meant: Option<Label>,
    /// Whether the call counts as `meant`.
    pub is_corrected: bool,
}

/// The corrections of one operation, in the order in which they apply.
#[derive(Default)]
struct Corrections {
    /// See [`Spelling::Corrected`].
    in_defined_case: Option<Label>,
    /// See [`Spelling::InOtherCase`].
    meant: Option<Label>,
}

impl<'a> OperationNames<'a> {
    /// Takes the names from the definitions in `limiter`, and from the vendors' `defaults`.
    pub fn new(limiter: &'a Limiter, defaults: &'a BTreeMap<String, DefaultLabels>) -> OperationNames<'a> {
        OperationNames { limiter, defaults, unknown: Vec::new() }
    }

    /// Normalises a permit request or a report. Returns its misspelt and unknown operations.
    pub fn normalise_command(mut self, command: &mut Command) -> Vec<UnknownOperation> {
        match command {
            Command::Acquire(acquire) => self.normalise_acquire(acquire),
            Command::Report(report) => {
                let call = Acquire {
                    operation: report.operation.clone(),
                    consumer: report.consumer.clone(),
                    subject: report.subject.clone(),
                    ..Acquire::new(report.resource.clone())
                };
                Acquire { operation: report.operation, subject: report.subject, .. } = self.normalised(call);
            }
            _ => {}
        }
        self.unknown
    }

    /// Normalises the steps of planned work. Returns their misspelt and unknown operations.
    pub fn normalise_work(mut self, work: &mut Work) -> Vec<UnknownOperation> {
        for step in &mut work.steps {
            let call = Acquire {
                operation: step.operation.clone(),
                consumer: work.consumer.clone(),
                cost: step.cost,
                amounts: step.amounts.clone(),
                ..Acquire::new(step.resource.clone())
            };
            step.operation = self.normalised(call).operation;
        }
        self.unknown
    }

    /// Gives a call that is reported or planned the labels that its permit would have.
    fn normalised(&mut self, call: Acquire) -> Acquire {
        let mut call = Arc::new(call);
        self.normalise_acquire(&mut call);
        Arc::unwrap_or_clone(call)
    }

    fn normalise_acquire(&mut self, acquire: &mut Arc<Acquire>) {
        let corrections = self.correct(&acquire.resource, &acquire.operation);
        if let Some(operation) = corrections.in_defined_case {
            Arc::make_mut(acquire).operation = operation;
        }
        if let Some(operation) = corrections.meant {
            Arc::make_mut(acquire).replace_operation(operation);
        }
        // Loop by index, so that a shared request is copied only if a name has to change.
        for index in 0..acquire.alternatives.len() {
            let alternative = &acquire.alternatives[index];
            let corrections = self.correct(&alternative.resource, &alternative.operation);
            if let Some(operation) = corrections.in_defined_case {
                Arc::make_mut(acquire).alternatives[index].operation = operation;
            }
            if let Some(operation) = corrections.meant {
                Arc::make_mut(acquire).alternatives[index].replace_operation(operation);
            }
        }
        self.apply_default_labels(acquire);
    }

    /// Gives the request and its alternatives the default labels of their vendors.
    fn apply_default_labels(&self, acquire: &mut Arc<Acquire>) {
        for choice in acquire.choices() {
            let found = acquire
                .choice(choice)
                .and_then(|call| self.limiter.view().default_labels(self.defaults, &call));
            let Some(DefaultLabels { operation, subject }) = found.cloned() else { continue };
            let acquire = Arc::make_mut(acquire);
            match choice.checked_sub(1) {
                None => acquire.replace_operation(operation),
                Some(index) => acquire.alternatives[index as usize].replace_operation(operation),
            }
            // All resources of a request share its subject.
            if acquire.subject.is_empty() && !subject.is_empty() {
                acquire.replace_subject(subject);
            }
        }
    }

    /// Compares `operation` with the resource's definition. Notes a misspelt or unknown operation.
    fn correct(&mut self, resource: &ResourceName, operation: &Label) -> Corrections {
        let mut corrections = Corrections::default();
        let mut spelling = self.limiter.view().spelling(resource, operation);
        if let Spelling::Corrected(corrected) = spelling {
            spelling = self.limiter.view().spelling(resource, &corrected);
            corrections.in_defined_case = Some(corrected);
        }
        let meant = match spelling {
            Spelling::Accepted | Spelling::Corrected(_) => return corrections,
            Spelling::InOtherCase(meant) => {
                corrections.meant = Some(meant.clone());
                Some(meant)
            }
            Spelling::Unknown(suggestion) => suggestion,
        };
        self.unknown.push(UnknownOperation {
            resource: resource.clone(),
            operation: operation.clone(),
            meant,
            is_corrected: corrections.meant.is_some(),
        });
        corrections
    }
}
