//! Converts the request and response of `EstimateWork`, which predicts how long a bulk job would take under
//! the current limits. The job passes a number of records through steps, and each step calls one resource.

use prost_types::Timestamp;
use tollgate_definitions::{
    message::{Fields, Invalid, call_scope, duration},
    text::visible,
};
use tollgate_limiter::{
    CommandError, Label, NANOS_PER_SECOND, Nanos, ResourceName, StepEstimate, Violation, WallTime, Work,
    WorkEstimate, WorkRejection, WorkStep,
};
use tollgate_proto::v1;

use super::{
    acquire::{PRIORITIES, amounts, cost, priority},
    decision::budget_cause,
};

const RECORDS_MAX: u64 = 1_000_000_000;
const STEPS_MAX: usize = 16;
const CALLS_PER_RECORD_MAX: u64 = 1_000;
const RECORDS_PER_CALL_MAX: u64 = 10_000;

/// The assumed duration of a vendor call, if the step states none.
const CALL_DURATION: Nanos = Nanos::from_secs(1);
const CALL_DURATION_MAX: Nanos = Nanos::from_secs(24 * 3600);

/// Parses and validates an `EstimateWork` request.
pub fn work(request: v1::EstimateWorkRequest) -> Result<Work, Invalid> {
    let mut fields = Fields::default();
    let records = fields.within("records", request.records, 1..=RECORDS_MAX);
    let consumer = fields.name("consumer", Label::new(&visible(&request.consumer)));
    let priority = fields.variant("priority", request.priority, PRIORITIES).map(priority);
    // The number of subjects (such as end users) that the records are spread over. 0 means absent, and
    // defaults to 1.
    let subjects = fields.within("subjects", request.subjects.max(1), 1..=RECORDS_MAX);
    if request.steps.is_empty() || request.steps.len() > STEPS_MAX {
        let problem = format_args!("must be 1 to {STEPS_MAX}, not {}", request.steps.len());
        fields.reject("steps", problem);
        return fields.finish(None);
    }
    let mut steps = Vec::with_capacity(request.steps.len());
    for (position, wire) in request.steps.into_iter().enumerate() {
        steps.push(fields.nested(&format!("steps[{position}]"), |fields| parse_step(fields, wire, records)));
    }
    let steps: Option<Vec<_>> = steps.into_iter().collect();

    let (Some(consumer), Some(priority), Some(steps)) = (consumer, priority, steps) else {
        return fields.finish(None);
    };
    fields.finish(Some(Work { consumer, priority, steps, subjects }))
}

fn parse_step(fields: &mut Fields, wire: v1::WorkStep, records: u64) -> Option<WorkStep> {
    let resource = fields.name("resource", ResourceName::or_template(&visible(&wire.resource)));
    let operation = fields.name("operation", Label::new(&visible(&wire.operation)));
    let calls = total_calls(fields, &wire, records);
    let cost = cost(fields, wire.cost);
    let amounts = amounts(fields, &wire.amounts);
    let key = fields.name("key", Label::new(&visible(&wire.key)));
    let call_duration =
        fields.span_within("call_duration", wire.call_duration, Nanos::ZERO..=CALL_DURATION_MAX);
    Some(WorkStep {
        resource: resource?,
        operation: operation?,
        calls,
        cost,
        amounts,
        key: key?,
        call_duration: call_duration.unwrap_or(CALL_DURATION),
    })
}

/// Returns the total number of vendor calls in one step of the planned work. `calls_per_record` and
/// `records_per_call` default to 1 if they are 0 (absent).
fn total_calls(fields: &mut Fields, wire: &v1::WorkStep, records: u64) -> u64 {
    let at_least_one = |number: u32| u64::from(number.max(1));
    let calls_per_record =
        fields.within("calls_per_record", at_least_one(wire.calls_per_record), 1..=CALLS_PER_RECORD_MAX);
    let records_per_call =
        fields.within("records_per_call", at_least_one(wire.records_per_call), 1..=RECORDS_PER_CALL_MAX);
    if calls_per_record > 1 && records_per_call > 1 {
        fields.reject("records_per_call", "cannot be above 1 if calls_per_record is above 1");
    }
    records.saturating_mul(calls_per_record).div_ceil(records_per_call)
}

/// Converts the limiter's rejection of an `EstimateWork` request into an error that uses the request's field
/// names. Also returns the index of the rejected entry of `steps`.
pub fn rejection(rejected: WorkRejection) -> (CommandError, usize) {
    let step = rejected.step as usize;
    // Prefix the field with its step, except for `consumer`, which belongs to the request as a whole.
    let rejection = match rejected.rejection {
        CommandError::Invalid(Violation { field, problem, .. }) if field != "consumer" => {
            CommandError::Invalid(Violation::new(format!("steps[{step}].{field}"), problem))
        }
        rejection => rejection,
    };
    (rejection, step)
}

/// Builds the `EstimateWork` response.
pub fn estimate(estimate: WorkEstimate) -> v1::EstimateWorkResponse {
    v1::EstimateWorkResponse {
        possible: estimate.duration.is_some(),
        duration: estimate.duration.map(duration),
        done_at: estimate.done_at.map(timestamp),
        // The index of the first impossible step, or else of the slowest step.
        binding_step: estimate.binding_step,
        steps: estimate.steps.into_iter().map(step_estimate).collect(),
    }
}

fn step_estimate(step: StepEstimate) -> v1::StepEstimate {
    v1::StepEstimate {
        calls: step.calls,
        duration: step.duration.map(duration),
        limit: step.limit.map(|limit| limit.to_string()).unwrap_or_default(),
        budget_cause: budget_cause(step.budget_cause).into(),
        impossible: step.impossible.unwrap_or_default(),
        first_call_after: step.first_call_after.map(duration),
        waiting_ahead: step.waiting_ahead,
        refused: step.refused.map(call_scope),
    }
}

/// Converts a wall-clock time to a protobuf timestamp.
pub fn timestamp(wall: WallTime) -> Timestamp {
    let per_second = NANOS_PER_SECOND.cast_signed();
    // The cast is safe: the remainder is less than one second in nanoseconds.
    Timestamp { seconds: wall.0.div_euclid(per_second), nanos: wall.0.rem_euclid(per_second) as i32 }
}
