//! Formats names and counts for the texts of alerts.

/// Escapes a name that a user has chosen, so that no chat program takes it for a mention or a link.
pub(super) fn escape_name(name: &str) -> String {
    // U+200B is an invisible space, which breaks up a mention such as `@here`.
    name.replace('<', "‹").replace('>', "›").replace('`', "'").replace('@', "@\u{200b}")
}

/// A count with its noun, such as `1 call` or `1,200 calls`.
pub(super) fn plural(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", crate::text::thousands(count), if count == 1 { "" } else { "s" })
}
