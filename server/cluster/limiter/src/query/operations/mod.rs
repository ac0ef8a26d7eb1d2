//! Corrects an operation to match its resource's definition, such as `Search` to `search`.
//! The leader does this before a request is decided or logged, so `apply` can compare operations exactly.
//!
//! A definition refers to operations by patterns, such as `search/**`.

mod letter_case;
mod unnamed;

use std::borrow::Cow;

use self::letter_case::meant_operation;
use super::View;
use crate::{
    limits::{is_known, suggest_correction},
    model::{Label, Resource, ResourceName, UnknownOperations, glob::matches},
};

/// How an operation is spelt, compared with the definition of its resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// The operation is used as it is, without a warning. It matches the definition, or the resource accepts
    /// unknown operations and it does not look like a typo, or there is no operation or no resource to
    /// compare.
    Accepted,
    /// The operation's beginning differs from the definition in letter case. Holds the corrected operation.
    /// Every release compares retries after this correction, so the stated operation must not be kept.
    Corrected(Label),
    /// The operation would escape a limit or a cost by the case of other letters. Holds the operation that it
    /// counts as.
    InOtherCase(Label),
    /// The resource does not know the operation, and this should be reported. Holds the likely intended
    /// operation, if any.
    Unknown(Option<Label>),
}

impl View<'_> {
    /// Compares an operation with those that the resource knows.
    pub fn spelling(&self, resource: &ResourceName, operation: &Label) -> Spelling {
        if operation.is_empty() {
            return Spelling::Accepted;
        }
        match self.limiter.state_or_template(resource) {
            Some(state) => Spelling::of(state.definition(), operation),
            None => Spelling::Accepted,
        }
    }
}

impl Spelling {
    /// Compares an operation with a definition. An operation that is not known in any letter case is
    /// `Unknown`, unless the resource accepts unknown operations and this one resembles no known operation.
    pub fn of(resource: &Resource, operation: &Label) -> Spelling {
        if operation.is_empty() || resource.operation_patterns().any(|pattern| pattern == operation) {
            return Spelling::Accepted;
        }
        let operation = operation.as_str();
        if let Some(corrected) = correct_case(resource, operation) {
            return Spelling::Corrected(corrected);
        }

        let is_known = is_known(resource, operation);
        let policy = resource.known_operations.others;
        let is_refused = !is_known && policy == UnknownOperations::Refuse;
        if !is_refused && let Some(meant) = meant_operation(resource, operation) {
            return Spelling::InOtherCase(meant);
        }
        if is_known {
            return Spelling::Accepted;
        }
        match suggest_correction(resource, operation) {
            None if policy == UnknownOperations::Accept => Spelling::Accepted,
            suggestion => Spelling::Unknown(suggestion),
        }
    }
}

/// The operation in the letter case of the first pattern that matches it apart from case. Returns `None` if a
/// pattern matches it exactly.
fn correct_case(resource: &Resource, operation: &str) -> Option<Label> {
    let mut first_correction = None;
    for pattern in resource.operation_patterns() {
        let Some(spelt) = with_pattern_case(pattern.as_str(), operation) else { continue };
        if spelt == operation {
            return None;
        }
        first_correction.get_or_insert(spelt);
    }
    // `Label::new` cannot fail here, because the corrected spelling has the same length as the operation.
    Label::new(&first_correction?).ok()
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
