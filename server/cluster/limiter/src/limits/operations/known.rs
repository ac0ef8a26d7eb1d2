//! Detects operations that a resource does not know, suggests the likely intended one, and rejects them if
//! the resource is configured to.

use crate::model::{Label, Resource, UnknownOperations, Violation, glob::matches};

/// The maximum number of known operation patterns that the error for an unknown operation lists.
const LISTED_MAX: usize = 8;

/// Operations with fewer letters are never suggested as a correction: `tag` is probably not a typo for `tab`.
const LETTERS_MIN: usize = 4;

/// Rejects an unknown operation, if the resource is configured to do so.
pub(crate) fn check(resource: &Resource, operation: &Label) -> Result<(), Violation> {
    let refuses_unknown = resource.known_operations.others == UnknownOperations::Refuse;
    if !refuses_unknown || operation.is_empty() || is_known(resource, operation.as_str()) {
        return Ok(());
    }
    let advice = match suggest_correction(resource, operation.as_str()) {
        Some(meant) => format!("did you mean `{meant}`?"),
        None => format!("known are {}", format_known_patterns(resource)),
    };
    let problem = format!("`{operation}` is not known at {}; {advice}", resource.name);
    Err(Violation::new("operation", problem))
}

/// Whether some pattern of the definition matches the operation.
pub(crate) fn is_known(resource: &Resource, operation: &str) -> bool {
    resource.operation_patterns().any(|pattern| matches(pattern.as_str(), operation))
}

/// The known operation that differs from `operation` by a single typo, if there is one.
pub(crate) fn suggest_correction(resource: &Resource, operation: &str) -> Option<Label> {
    let meant = resource.operation_patterns().find_map(|pattern| correct_typo(pattern.as_str(), operation));
    // A correction that is too long for a label is not suggested.
    Label::new(&meant?).ok()
}

/// Returns `operation` with one typo corrected, if it then matches `pattern`. Only the part before the first
/// wildcard is compared: the pattern `contacts/*` corrects `contcts/42` to `contacts/42`.
fn correct_typo(pattern: &str, operation: &str) -> Option<String> {
    let before_wildcard = &pattern[..pattern.find(['*', '?']).unwrap_or(pattern.len())];
    let compared_len = if before_wildcard.len() == pattern.len() {
        operation.len()
    } else if before_wildcard.ends_with('/') {
        // Compare as many path segments as the pattern has before its wildcard.
        let segments = before_wildcard.matches('/').count();
        let (last_slash, _) = operation.match_indices('/').nth(segments - 1)?;
        last_slash + 1
    } else {
        // Suggest no correction if the wildcard starts in the middle of a path segment, as in `list-*`: the
        // text before it is not a whole segment that could be compared.
        return None;
    };

    let (beginning, rest) = operation.split_at(compared_len);
    if !is_typo(before_wildcard, beginning) {
        return None;
    }
    let meant = format!("{before_wildcard}{rest}");
    matches(pattern, &meant).then_some(meant)
}

/// Whether `given` differs from `known` by one missing, extra or wrong letter, or by two swapped neighbours.
/// A different first letter is no typo, nor is any different digit: `patch` is not `batch`, and `v2/search`
/// is not `v1/search`.
fn is_typo(known: &str, given: &str) -> bool {
    let mut known = known.as_bytes();
    let mut given = given.as_bytes();
    let letters = known.iter().filter(|byte| byte.is_ascii_alphabetic()).count();
    if letters < LETTERS_MIN || known.len().abs_diff(given.len()) > 1 {
        return false;
    }

    // Strip the common prefix and the common suffix, so that only the difference remains.
    let alike = |(a, b): &(&u8, &u8)| a.eq_ignore_ascii_case(b);
    let prefix_len = known.iter().zip(given).take_while(alike).count();
    known = &known[prefix_len..];
    given = &given[prefix_len..];
    let suffix_len = known.iter().rev().zip(given.iter().rev()).take_while(alike).count();
    known = &known[..known.len() - suffix_len];
    given = &given[..given.len() - suffix_len];
    let is_one_typo = match (known, given) {
        // A wrong, missing or extra letter.
        ([_], [_] | []) | ([], [_]) => true,
        // Two swapped neighbours.
        ([a, b], [c, d]) => a.eq_ignore_ascii_case(d) && b.eq_ignore_ascii_case(c),
        _ => false,
    };
    let has_same_first_letter = prefix_len > 0;
    let differs_in_digit = known.iter().chain(given).any(u8::is_ascii_digit);
    is_one_typo && has_same_first_letter && !differs_in_digit
}

/// Formats the resource's distinct operation patterns for an error message.
fn format_known_patterns(resource: &Resource) -> String {
    let mut patterns: Vec<&str> = Vec::new();
    for pattern in resource.operation_patterns().map(Label::as_str) {
        if !patterns.contains(&pattern) {
            patterns.push(pattern);
        }
    }
    let more = match patterns.len().saturating_sub(LISTED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    patterns.truncate(LISTED_MAX);
    format!("`{}`{more}", patterns.join("`, `"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_name_is_corrected_only_if_it_is_a_likely_typo() {
        for (pattern, operation, meant) in [
            ("search", "serach", Some("search")),
            ("search", "Serach", Some("search")),
            ("search", "seach", Some("search")),
            ("search", "searchh", Some("search")),
            ("search", "sesrch", Some("search")),
            ("search/**", "serach/contacts/all", Some("search/contacts/all")),
            ("batch/*/read", "bacth/contacts/read", Some("batch/contacts/read")),
            ("crm/search/*", "crm/serach/contacts", Some("crm/search/contacts")),
            ("tickets/update", "tickets-update", Some("tickets/update")),
            ("search/*", "serach", None),
            ("search/*", "serach/contacts/all", None),
            ("search", "hcraes", None),
            ("search", "read", None),
            ("batch", "patch", None),
            ("get", "gets", None),
            ("v1/search", "v2/search", None),
            ("list/1", "list/10", None),
            ("list-*", "lits-all", None),
            ("**", "serach", None),
            ("é/search", "é/serach", Some("é/search")),
            ("müller", "mäller", Some("müller")),
        ] {
            assert_eq!(correct_typo(pattern, operation).as_deref(), meant, "{pattern} {operation}");
        }
    }
}
