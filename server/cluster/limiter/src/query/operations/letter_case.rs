//! Corrects the letter case of an operation's segments, also after a wildcard, as in `batch/deals/Search`.
//!
//! Nothing else is corrected, because vendors have distinct operations whose names differ in one letter, such
//! as `status` and `stats`.

use crate::model::{Label, Resource, glob::matches};

/// The operation that selects a limit or a cost, and differs from `operation` only in letter case.
pub(super) fn meant_operation(resource: &Resource, operation: &str) -> Option<Label> {
    for pattern in resource.selecting_patterns() {
        let Some(meant) = correct(pattern.as_str(), operation) else { continue };
        // An operation that the definition names as it is must keep its limits, costs and exclusions.
        let excluded = resource.limits.iter().flat_map(|limit| &limit.excluded_operations);
        let is_lost = |other: &Label| matches(other.as_str(), operation) && !matches(other.as_str(), &meant);
        if !resource.selecting_patterns().chain(excluded).any(is_lost) && !resource.lists(operation) {
            return Label::new(&meant).ok();
        }
    }
    None
}

/// Corrects an operation that does not match the pattern, so that it does. The pattern `batch/*/search`
/// corrects `batch/Deals/Search` to `batch/Deals/search`.
fn correct(pattern: &str, operation: &str) -> Option<String> {
    if matches(pattern, operation) {
        return None;
    }
    // Segments correspond from the start up to the pattern's first `**`, and from the end after it.
    let mut known = pattern.split('/');
    let mut given = operation.split('/');
    let mut head = Vec::new();
    for segment in known.by_ref().take_while(|segment| !segment.contains("**")) {
        let corrected = correct_segment(segment, given.next()?)?;
        head.push(corrected);
    }
    let mut tail = Vec::new();
    for segment in known.rev().take_while(|segment| !segment.contains("**")) {
        tail.push(correct_segment(segment, given.next_back()?)?);
    }
    head.extend(given.map(str::to_owned));
    head.extend(tail.into_iter().rev());
    let meant = head.join("/");
    matches(pattern, &meant).then_some(meant)
}

/// The segment `given` as the pattern's segment `known` spells it, or `None` if they are different names.
fn correct_segment(known: &str, given: &str) -> Option<String> {
    if known.contains(['*', '?']) {
        let spellings = [given.to_owned(), given.to_lowercase()];
        return spellings.into_iter().find(|spelling| matches(known, spelling));
    }
    (known.to_lowercase() == given.to_lowercase()).then(|| known.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_letter_case_is_corrected() {
        for (pattern, operation, meant) in [
            ("batch/*/search", "batch/Deals/Search", "batch/Deals/search"),
            ("**/search", "crm/v3/SEARCH", "crm/v3/search"),
            ("*.list", "Users.List", "users.list"),
            ("übersicht", "Übersicht", "übersicht"),
        ] {
            assert_eq!(correct(pattern, operation).as_deref(), Some(meant), "{pattern} {operation}");
        }
    }

    #[test]
    fn operations_with_similar_names_stay_apart() {
        for (one, other) in [
            ("status", "stats"),
            ("subscription/charge", "subscription/change"),
            ("search", "serach"),
            ("tickets/update", "tickets-update"),
            ("search", "search/all"),
        ] {
            assert_eq!((correct(one, other), correct(other, one)), (None, None), "{one} {other}");
        }
    }
}
