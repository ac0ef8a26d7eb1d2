//! Calls of one kind that the work has to make, and their progress.

use std::cmp::Ordering;

use super::HORIZON;
use crate::model::{
    Acquire, BudgetCause, CallScope, ClusterTime, Denial, DenialReason, LimitName, MAX_AMOUNT, Nanos, Stamp,
    StepEstimate,
};

/// The calls of one step, or of one consumer that waits.
pub(super) struct CallGroup {
    /// One of them.
    pub call: Acquire,
    pub call_duration: Nanos,
    pub calls: u64,
    pub done: u64,
    /// How many are granted as one request.
    pub chunk: u64,
    /// How many calls of a chunk use the same slot, one after another.
    pub calls_per_slot: u64,
    /// The slot pools that they need, by position.
    pub pools: Vec<usize>,
    /// When the last granted call can begin or, if it takes a slot, has returned.
    pub ends_at: ClusterTime,
    pub impossible: Option<Impossible>,
    pub delays: Vec<(Bottleneck, Nanos)>,
}

/// What delays calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Bottleneck {
    /// A limit, or a budget's share of it.
    Limit { limit: LimitName, budget: Option<BudgetCause> },
    /// The vendor refused these calls, so that they are paused or paced.
    Refusal(CallScope),
}

/// Why calls can never be granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Impossible {
    pub limit: Option<LimitName>,
    pub problem: String,
}

impl Bottleneck {
    /// The refusal or the limit that binds; none where all calls of a key or the resource are held.
    pub fn of(denial: &Denial) -> Option<Bottleneck> {
        if let DenialReason::Paused { calls: Some(calls), .. }
        | DenialReason::Paced { calls: Some(calls), .. } = &denial.reason
        {
            return Some(Bottleneck::Refusal(CallScope::clone(calls)));
        }
        let limit = denial.limit.clone()?;
        let budget =
            denial.exhausted.iter().find(|exhausted| exhausted.limit == limit).and_then(|of| of.budget);
        Some(Bottleneck::Limit { limit, budget })
    }

    pub fn limit(&self) -> Option<&LimitName> {
        match self {
            Bottleneck::Limit { limit, .. } => Some(limit),
            Bottleneck::Refusal(_) => None,
        }
    }
}

impl CallGroup {
    pub fn new(call: Acquire, calls: u64, call_duration: Nanos) -> CallGroup {
        CallGroup {
            call,
            call_duration,
            calls,
            done: 0,
            chunk: 1,
            calls_per_slot: 1,
            pools: Vec::new(),
            ends_at: ClusterTime::default(),
            impossible: None,
            delays: Vec::new(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.done < self.calls && self.impossible.is_none()
    }

    /// The calls that are granted next, if they fit together.
    pub fn next_chunk(&self) -> u64 {
        self.chunk.min(self.calls - self.done)
    }

    /// How many calls can be made one request without exceeding what a request may ask for.
    pub fn most_together(&self) -> u64 {
        let heaviest = self.call.amounts.values().chain([&self.call.cost]).max();
        MAX_AMOUNT / heaviest.copied().unwrap_or(1).max(1)
    }

    /// This many calls as one request.
    pub fn as_one_request(&self, calls: u64) -> Acquire {
        let amounts = self.call.amounts.iter();
        Acquire {
            cost: self.call.cost * calls,
            amounts: amounts.map(|(dimension, amount)| (dimension.clone(), amount * calls)).collect(),
            ..self.call.clone()
        }
    }

    pub fn add_delay(&mut self, bottleneck: Option<&Bottleneck>, span: Nanos) {
        let Some(bottleneck) = bottleneck else { return };
        match self.delays.iter_mut().find(|(known, _)| known == bottleneck) {
            Some((_, total)) => *total = *total + span,
            None => self.delays.push((bottleneck.clone(), span)),
        }
    }

    /// Compares the progress of the two: the one that has done less of its calls comes first.
    pub fn progress_beside(&self, other: &CallGroup) -> Ordering {
        let share = |of: &CallGroup, than: &CallGroup| u128::from(of.done) * u128::from(than.calls);
        share(self, other).cmp(&share(other, self))
    }

    /// Assumes that the rest goes on as it did so far: for work that takes more moves than anybody should
    /// wait for.
    pub fn extrapolate(&mut self, began: Stamp, now: Stamp) {
        let so_far = u128::from(now.cluster.since(began.cluster).as_nanos());
        let whole = (so_far * u128::from(self.calls)).checked_div(u128::from(self.done));
        let whole = whole.and_then(|whole| u64::try_from(whole).ok()).unwrap_or(u64::MAX);
        self.ends_at = began.cluster + Nanos(whole);
    }

    pub fn into_estimate(
        self,
        began: Stamp,
        first_call_after: Option<Nanos>,
        waiting_ahead: u64,
    ) -> StepEstimate {
        let (limit, budget_cause) = match self.longest_delay(|bottleneck| bottleneck.limit().is_some()) {
            Some(Bottleneck::Limit { limit, budget }) => (Some(limit.clone()), *budget),
            _ => (None, None),
        };
        let refused = match self.longest_delay(|_| true) {
            Some(Bottleneck::Refusal(calls)) => Some(calls.clone()),
            _ => None,
        };
        let duration = self.ends_at.since(began.cluster);
        let too_long = || {
            (duration > HORIZON).then(|| Impossible { limit: limit.clone(), problem: CallGroup::too_long() })
        };
        let estimate = StepEstimate { calls: self.calls, waiting_ahead, ..StepEstimate::default() };
        match self.impossible.or_else(too_long) {
            Some(Impossible { limit, problem }) => {
                StepEstimate { limit, impossible: Some(problem), ..estimate }
            }
            None => StepEstimate {
                duration: Some(duration),
                limit,
                budget_cause,
                first_call_after,
                refused,
                ..estimate
            },
        }
    }

    pub fn too_long() -> String {
        format!("it would take more than {HORIZON}")
    }

    /// Of the bottlenecks that count, the one that delayed the calls longest; of equal ones, the first.
    fn longest_delay(&self, counts: impl Fn(&Bottleneck) -> bool) -> Option<&Bottleneck> {
        let delays = self.delays.iter().rev().filter(|(bottleneck, _)| counts(bottleneck));
        delays.max_by_key(|(_, delay)| *delay).map(|(bottleneck, _)| bottleneck)
    }
}
