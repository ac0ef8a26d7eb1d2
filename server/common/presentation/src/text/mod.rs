//! Numbers, durations and labels as people read them, on the command line and in the dashboard.

mod causes;
pub mod duration;

pub use self::causes::{by_cause, by_cause_briefly, cause_of_failure};
use tollgate_proto::v1::CallScope;

/// A number with thousands separators: `100,000`.
pub fn thousands(number: impl Into<i128>) -> String {
    let number: i128 = number.into();
    let digits = number.unsigned_abs().to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if number < 0 { format!("-{text}") } else { text }
}

/// `None` for an empty text, so that JSON shows it as null.
pub(crate) fn non_empty(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

/// A resource's name as an argument of a command. A template's name is quoted, so that the shell does not
/// expand it.
pub fn argument(name: &str) -> String {
    if name.ends_with('*') { format!("'{name}'") } else { name.to_owned() }
}

/// The labels that select some calls, such as ``operation `search` and subject `jane` ``.
pub fn labels(CallScope { key, operation, consumer, subject }: &CallScope) -> String {
    let labels = [("operation", operation), ("consumer", consumer), ("subject", subject), ("key", key)];
    let labels = labels.iter().filter(|(_, label)| !label.is_empty());
    labels.map(|(name, label)| format!("{name} `{label}`")).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated_by_commas() {
        for (number, expected) in [(0, "0"), (999, "999"), (1_000, "1,000"), (-1_234_567, "-1,234,567")] {
            assert_eq!(thousands(number), expected);
        }
    }
}
