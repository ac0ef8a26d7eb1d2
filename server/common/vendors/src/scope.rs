//! Decides which calls a refusal applies to, from the matching refusal patterns and the exhausted limits.
//!
//! `Report::scope` lists the labels that another call must share with the refused call to be affected. For
//! example, `[Subject]` means calls with the same subject, and an empty list means all calls.
//!
//! A refusal pattern describes one kind of refusal in a preset. It may state a scope, the `limit` that causes
//! the refusal, or a `presumed_limit`, which is blamed only if no limit is known to be exhausted.

use tollgate_model::{CallLabel, LimitName};

use crate::{Profile, RefusalPattern, Report};

/// A limit has room if more than 1/20 of it remains. With less, calls in flight or a cost above 1 can explain
/// a refusal.
const MARGIN_ONE_IN: u64 = 20;
/// If the response does not state a limit's size, the limit has room if more than this many units remain.
const MARGIN_WITHOUT_AMOUNT: u64 = 10;

impl Profile {
    /// Sets the scope of a refusal to the labels that all exhausted limits count by. The labels come from the
    /// preset, because the user's resource may name its limits differently. Without such a limit, the last of
    /// `patterns` with a scope decides.
    pub(crate) fn set_scope(&self, patterns: &[&RefusalPattern], report: &mut Report) {
        // Refusal patterns are ordered from general to specific.
        let most_specific = patterns.iter().rev().find(|pattern| {
            pattern.scope.is_some() || pattern.limit.is_some() || pattern.presumed_limit.is_some()
        });
        let pattern_scope = most_specific.and_then(|pattern| pattern.scope.clone());
        let affects_all_calls = pattern_scope.as_ref().is_some_and(Vec::is_empty);
        if affects_all_calls {
            self.drop_narrow_limits(report);
        }

        report.scope = pattern_scope;
        // Let the exhausted limits override the pattern's scope. Skip this if the vendor limits each LLM
        // model separately, because one model's exhausted limit says nothing about other calls.
        if !self.is_per_model {
            let labels_by_limit = report.exhausted.iter().filter_map(|limit| self.call_labels.get(limit));
            if let Some(shared) =
                labels_by_limit.cloned().reduce(|labels, others| shared_labels(labels, &others))
            {
                report.scope = Some(shared);
            }
        }
        if report.exhausted.is_empty() {
            report.presumed_limit = most_specific.and_then(|pattern| pattern.presumed_limit.clone());
        }
    }

    /// Removes exhausted limits that count only some calls. Such a limit does not explain a refusal of all
    /// calls, and its reset is not the time to wait.
    fn drop_narrow_limits(&self, report: &mut Report) {
        let is_narrow =
            |limit: &LimitName| self.call_labels.get(limit).is_some_and(|labels| !labels.is_empty());
        if report.exhausted.iter().any(is_narrow) {
            report.exhausted.retain(|limit| !is_narrow(limit));
            report.resets_in = None;
        }
    }
}

impl RefusalPattern {
    /// Whether the response's own figures show room in the limit that this pattern names. Always false for a
    /// status below 400, because that refusal is for a GraphQL query, which may cost more than the remaining
    /// amount.
    pub(crate) fn is_contradicted(&self, report: &Report) -> bool {
        if self.status < 400 {
            return false;
        }
        let Some(limit) = self.limit.as_ref().or(self.presumed_limit.as_ref()) else { return false };
        let Some(figures) = report.figures_by_limit.get(limit) else { return false };
        let margin = figures.limit.map_or(MARGIN_WITHOUT_AMOUNT, |amount| amount / MARGIN_ONE_IN);
        let cost = report.cost.unwrap_or(1);
        figures.remaining.is_some_and(|remaining| remaining > margin.max(cost))
    }

    /// Restricts a refusal to the call's endpoint. Used when the figures show that this pattern's limit did
    /// not cause the refusal.
    pub(crate) fn narrow_to_endpoint(&self, report: &mut Report) {
        // The label `Operation` stands for the endpoint. A pattern that is restricted to one subject stays
        // so.
        let subject_label = self.scope.iter().flatten().copied().filter(|label| *label == CallLabel::Subject);
        report.scope = Some([CallLabel::Operation].into_iter().chain(subject_label).collect());
        report.is_endpoint_only = true;
        report.presumed_limit = None;
        report.resets_in = None;
    }
}

/// The labels that are in both lists.
pub(crate) fn shared_labels(mut labels: Vec<CallLabel>, others: &[CallLabel]) -> Vec<CallLabel> {
    labels.retain(|label| others.contains(label));
    labels
}
