//! Derives the facts about a preset's limits that are needed to read a response. They cover all plans,
//! because the plan is unknown when a response is read.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_model::{CallLabel, LimitName};
use tollgate_proto::v1::{self, Scope, limit::Kind};

use super::Plan;
use crate::scope::shared_labels;

/// The limits that are buckets in any plan.
pub fn buckets(plans: &[Plan]) -> BTreeSet<LimitName> {
    let is_bucket =
        |limit: &&v1::Limit| matches!(limit.kind, Some(Kind::TokenBucket(_) | Kind::LeakyBucket(_)));
    let limits = plans.iter().flat_map(|plan| &plan.limits).filter(is_bucket);
    limits.filter_map(|limit| LimitName::new(&limit.name).ok()).collect()
}

/// For each limit, the labels by which it selects calls in every plan that has the limit.
///
/// For example, if a limit selects by operation and subject in one plan, and only by operation in another,
/// its label is the operation.
pub fn call_labels(plans: &[Plan]) -> BTreeMap<LimitName, Vec<CallLabel>> {
    let mut by_limit = BTreeMap::new();
    for limit in plans.iter().flat_map(|plan| &plan.limits) {
        let Ok(name) = LimitName::new(&limit.name) else { continue };
        let shared = by_limit.entry(name).or_insert_with(|| labels_of(limit));
        *shared = shared_labels(labels_of(limit), shared);
    }
    by_limit
}

fn labels_of(limit: &v1::Limit) -> Vec<CallLabel> {
    let mut labels = Vec::new();
    if !limit.operations.is_empty() {
        labels.push(CallLabel::Operation);
    }
    match limit.scope() {
        Scope::Consumer => labels.push(CallLabel::Consumer),
        Scope::Subject => labels.push(CallLabel::Subject),
        _ => {}
    }
    labels
}
