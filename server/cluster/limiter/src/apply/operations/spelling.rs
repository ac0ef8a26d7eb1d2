//! Corrects the letter case of an operation to match its resource's definition, such as `Search` to `search`.
//! The leader does this before a request is decided or logged, so `apply` can compare operations exactly.
//!
//! A definition refers to operations by patterns, such as `search/**`.

use std::borrow::Cow;

use super::known::{is_known, suggest_correction};
use crate::{
    apply::Limiter,
    model::{Label, Resource, ResourceName, UnknownOperations, glob::matches},
};

/// How an operation is spelt, compared with the definition of its resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// The operation is used as it is, without a warning. It matches the definition, or the resource accepts
    /// unknown operations and it does not look like a typo, or there is no operation or no resource to
    /// compare.
    Accepted,
    /// The operation differs from the definition in letter case. Holds the corrected operation, to be used
    /// instead.
    Corrected(Label),
    /// The resource does not know the operation, and this should be reported. Holds the likely intended
    /// operation, if any.
    Unknown(Option<Label>),
}

impl Limiter {
    /// Compares an operation with those that the resource knows.
    pub fn spelling(&self, resource: &ResourceName, operation: &Label) -> Spelling {
        if operation.is_empty() {
            return Spelling::Accepted;
        }
        match self.state_or_template(resource) {
            Some(state) => spelling(&state.effective, operation.as_str()),
            None => Spelling::Accepted,
        }
    }
}

/// Looks for a pattern that matches the operation apart from letter case. An operation that matches no
/// pattern is `Unknown`, unless the resource accepts unknown operations and this one does not look like a
/// typo.
fn spelling(resource: &Resource, operation: &str) -> Spelling {
    let mut first_correction = None;
    for pattern in resource.operation_patterns() {
        let Some(spelt) = with_pattern_case(pattern.as_str(), operation) else { continue };
        // An exact match wins over a pattern that differs only in letter case.
        if spelt == operation {
            return Spelling::Accepted;
        }
        first_correction.get_or_insert(spelt);
    }
    if let Some(spelt) = first_correction {
        // `Label::new` cannot fail here, because the corrected spelling has the same length as the operation.
        return Label::new(&spelt).map_or(Spelling::Accepted, Spelling::Corrected);
    }
    // The loop skips patterns that start with a wildcard, but they may match too.
    if is_known(resource, operation) {
        return Spelling::Accepted;
    }

    let suggestion = suggest_correction(resource, operation);
    let accepts_unknown = resource.known_operations.others == UnknownOperations::Accept;
    if accepts_unknown && suggestion.is_none() { Spelling::Accepted } else { Spelling::Unknown(suggestion) }
}

/// If the pattern matches the operation when the letter case of its literal prefix is ignored, returns the
/// operation with that prefix spelt as in the pattern.
fn with_pattern_case<'o>(pattern: &str, operation: &'o str) -> Option<Cow<'o, str>> {
    let before_wildcard = &pattern[..pattern.find(['*', '?']).unwrap_or(pattern.len())];
    let (beginning, rest) = operation.split_at_checked(before_wildcard.len())?;
    if before_wildcard.is_empty() || !beginning.eq_ignore_ascii_case(before_wildcard) {
        return None;
    }
    let spelt = if beginning == before_wildcard {
        Cow::Borrowed(operation)
    } else {
        Cow::Owned(format!("{before_wildcard}{rest}"))
    };
    matches(pattern, &spelt).then_some(spelt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_name_is_converted_to_the_letter_case_of_the_matching_pattern() {
        for (pattern, operation, spelt) in [
            ("search", "Search", Some("search")),
            ("search", "search", Some("search")),
            ("search/**", "SEARCH/Contacts", Some("search/Contacts")),
            ("messages.batchModify", "messages.batchmodify", Some("messages.batchModify")),
            ("search", "searches", None),
            ("search", "serach", None),
            ("**", "Search", None),
            ("é/*", "É/x", None),
        ] {
            assert_eq!(with_pattern_case(pattern, operation).as_deref(), spelt, "{pattern} {operation}");
        }
    }
}
