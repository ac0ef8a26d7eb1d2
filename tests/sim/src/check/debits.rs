//! Computes how much a permit debits from each limit of its resource.

use std::collections::BTreeMap;

use tollgate_limiter::{
    Acquire, CallOutcome, Dimension, Grant, Label, Limit, LimitKind, PermitId, Release, ResourceName, Scope,
};

/// The resource and the amounts for which a permit was granted.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The resource that granted the permit.
    pub resource: &'a ResourceName,
    operation: &'a Label,
    cost: u64,
    amounts: &'a BTreeMap<Dimension, u64>,
    key: &'a Label,
    /// The consumer that requested the permit.
    pub consumer: &'a Label,
    subject: &'a Label,
}

impl<'a> Target<'a> {
    /// Returns the target of the request itself, or of the alternative that the grant names.
    pub fn from_grant(acquire: &'a Acquire, grant: &'a Grant) -> Target<'a> {
        let requested = Target {
            resource: &acquire.resource,
            operation: &acquire.operation,
            cost: acquire.cost,
            amounts: &acquire.amounts,
            key: &grant.key,
            consumer: &acquire.consumer,
            subject: &acquire.subject,
        };

        // `grant.alternative` is 0 for the request itself, and counts its alternatives from 1.
        let index = (grant.alternative as usize).checked_sub(1);
        let Some(alternative) = index.and_then(|index| acquire.alternatives.get(index)) else {
            return requested;
        };
        Target {
            resource: &alternative.resource,
            operation: &alternative.operation,
            cost: alternative.cost,
            amounts: &alternative.amounts,
            ..requested
        }
    }

    /// Returns the scope value of the counter that the permit debits, or `None` if the limit does not apply.
    ///
    /// For a limit per consumer, for example, that is the name of the consumer. It is empty for a limit of
    /// the whole resource.
    pub fn scope_value(&self, limit: &Limit) -> Option<Label> {
        let value = match limit.scope {
            Scope::Resource => return self.counts_against(limit).then(Label::default),
            Scope::Key => self.key,
            Scope::Consumer => self.consumer,
            Scope::Subject => self.subject,
        };
        (!value.is_empty() && self.counts_against(limit)).then(|| value.clone())
    }

    /// Returns the amount debited from the limit: one slot, the cost, or the amount of the limit's dimension.
    pub fn weight(&self, limit: &Limit) -> u64 {
        match (&limit.kind, &limit.dimension) {
            (LimitKind::Concurrency(_), _) => 1,
            (_, None) => self.cost,
            (_, Some(dimension)) => self.amounts.get(dimension).copied().unwrap_or(0),
        }
    }

    fn counts_against(&self, limit: &Limit) -> bool {
        let matches =
            |pattern: &Label| matches_glob(pattern.as_str().as_bytes(), self.operation.as_str().as_bytes());
        self.weight(limit) > 0 && (limit.operations.is_empty() || limit.operations.iter().any(matches))
    }
}

/// Matches ASCII text against a pattern. `**` matches any characters, `*` any characters except `/`, and `?`
/// a single character except `/`.
pub(super) fn matches_glob(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([], text) => text.is_empty(),
        ([b'*', b'*', rest @ ..], _) => (0..=text.len()).any(|taken| matches_glob(rest, &text[taken..])),
        ([b'*', rest @ ..], _) => {
            let segment_length = text.iter().position(|c| *c == b'/').unwrap_or(text.len());
            (0..=segment_length).any(|taken| matches_glob(rest, &text[taken..]))
        }
        ([b'?', pattern @ ..], [c, text @ ..]) => *c != b'/' && matches_glob(pattern, text),
        ([p, pattern @ ..], [c, text @ ..]) => p == c && matches_glob(pattern, text),
        (_, []) => false,
    }
}

/// The corrections to permits' weights that were reported when the permits ended.
///
/// A permit can have several releases, and the checker may not know which of them took effect.
#[derive(Debug, Default)]
pub struct Settlements<'a> {
    by_permit: BTreeMap<PermitId, Settlement<'a>>,
}

#[derive(Debug, Default)]
struct Settlement<'a> {
    was_not_sent: bool,
    releases: Vec<&'a Release>,
}

impl Settlement<'_> {
    /// The weights that the releases reported for this limit.
    fn weights(&self, limit: &Limit) -> impl Iterator<Item = u64> {
        self.releases.iter().filter_map(|release| match &limit.dimension {
            None => release.cost,
            Some(dimension) => release.amounts.get(dimension).copied(),
        })
    }
}

impl<'a> Settlements<'a> {
    /// Records a release.
    pub fn record_release(&mut self, release: &'a Release) {
        let settlement = self.by_permit.entry(release.permit).or_default();
        match release.outcome {
            CallOutcome::NotSent => settlement.was_not_sent = true,
            _ => settlement.releases.push(release),
        }
    }

    /// Records that the permit was given back unused.
    pub fn record_give_back(&mut self, permit: PermitId) {
        self.by_permit.entry(permit).or_default().was_not_sent = true;
    }

    /// Whether no release has changed the permit's weight.
    pub fn has_original_weight(&self, permit: PermitId) -> bool {
        let Some(settlement) = self.by_permit.get(&permit) else { return true };
        if settlement.was_not_sent {
            return false;
        }
        settlement.releases.iter().all(|release| release.cost.is_none() && release.amounts.is_empty())
    }

    /// Returns the lowest of the acquired `weight` and the reported weights, or `None` if the call was never
    /// sent.
    ///
    /// Checking with this weight raises no false alarm. A refund frees capacity only from the time of the
    /// release, so the limiter never has more capacity than if the lower weight had been acquired.
    pub fn final_weight(&self, permit: PermitId, limit: &Limit, weight: u64) -> Option<u64> {
        let Some(settlement) = self.by_permit.get(&permit) else { return Some(weight) };
        if settlement.was_not_sent {
            return None;
        }
        Some(settlement.weights(limit).fold(weight, u64::min))
    }

    /// Returns the highest of the acquired `weight` and the reported weights.
    pub fn greatest_weight(&self, permit: PermitId, limit: &Limit, weight: u64) -> u64 {
        let Some(settlement) = self.by_permit.get(&permit) else { return weight };
        settlement.weights(limit).fold(weight, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::matches_glob;

    #[test]
    fn a_double_star_matches_slashes_but_a_star_and_a_question_mark_do_not() {
        for (pattern, text, expected) in [
            ("search", "search", true),
            ("search", "searches", false),
            ("*", "batch/contacts", false),
            ("**", "batch/contacts", true),
            ("batch/*", "batch/contacts", true),
            ("b?tch/**", "batch/contacts/read", true),
            ("?", "/", false),
            ("?", "", false),
        ] {
            assert_eq!(matches_glob(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} on {text}");
        }
    }
}
