//! Work that has not begun, and how long it would take.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use super::{
    BudgetCause, CallScope, CommandError, Dimension, Label, LimitName, Nanos, Priority, ResourceName,
    WallTime,
};

/// Work to plan.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Work {
    /// The consumer that does the work; may be empty.
    #[n(0)]
    pub consumer: Label,
    /// Requests that wait with a lower priority are not served before it.
    #[n(1)]
    pub priority: Priority,
    /// They run in parallel.
    #[n(2)]
    pub steps: Vec<WorkStep>,
    /// Over how many subjects the calls are spread, evenly; 0 counts as 1. A node that does not know it leaves it out.
    #[cbor(n(3), default)]
    pub subjects: u64,
}

/// Calls to one resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkStep {
    /// Which.
    #[n(0)]
    pub resource: ResourceName,
    /// What for; selects limits.
    #[n(1)]
    pub operation: Label,
    /// In all; at least 1.
    #[n(2)]
    pub calls: u64,
    /// Of one call, as [`super::Acquire::cost`].
    #[n(3)]
    pub cost: u64,
    /// Of one call.
    #[n(4)]
    pub amounts: BTreeMap<Dimension, u64>,
    /// The credential requested; empty: all of them.
    #[n(5)]
    pub key: Label,
    /// How long a call holds its slots.
    #[n(6)]
    pub call_duration: Nanos,
}

/// Requests of one consumer that already wait for a resource and are served before the work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ahead {
    /// For which.
    pub resource: ResourceName,
    /// Whose; may be empty.
    pub consumer: Label,
    /// How many.
    pub requests: u64,
}

/// How long some work would take.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkEstimate {
    /// Until the last step is done; absent if one cannot be done.
    #[n(0)]
    pub duration: Option<Nanos>,
    /// When that is, by the cluster's wall clock.
    #[n(1)]
    pub done_at: Option<WallTime>,
    /// The step that takes longest, or, if there is one, the first that cannot be done.
    #[n(2)]
    pub binding_step: u32,
    /// One for each step.
    #[n(3)]
    pub steps: Vec<StepEstimate>,
}

/// How long one step would take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StepEstimate {
    /// In all.
    #[n(0)]
    pub calls: u64,
    /// Until the last of them can be made; where slots are limited, until it has returned. Absent if they cannot be made.
    #[n(1)]
    pub duration: Option<Nanos>,
    /// The limit that delays them longest, if one does; of a step that cannot be done, the limit that forbids it.
    #[n(2)]
    pub limit: Option<LimitName>,
    /// How a budget delays them there, if one does.
    #[n(3)]
    pub budget_cause: Option<BudgetCause>,
    /// For people: why they cannot be made.
    #[n(4)]
    pub impossible: Option<String>,
    /// Until the first can be made; absent if they cannot be made.
    #[n(5)]
    pub first_call_after: Option<Nanos>,
    /// Waiting requests that are served before it.
    #[n(6)]
    pub waiting_ahead: u64,
    /// The calls that the vendor refused, if that delays these for longer than any limit.
    #[n(7)]
    pub refused: Option<CallScope>,
}

/// Work that does not fit its resources.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkRejection {
    /// Which step, by its position.
    #[n(0)]
    pub step: u32,
    /// [`CommandError::ResourceNotFound`], or [`CommandError::Invalid`] with the field as [`super::Acquire`] has it.
    #[n(1)]
    pub rejection: CommandError,
}
