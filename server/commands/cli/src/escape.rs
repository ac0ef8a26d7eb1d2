//! Escapes control characters in output, so that untrusted text, such as a description, cannot control the
//! user's terminal. The escapes have the form `\u001b`, which JSON and TOML decode to the original character.

use tollgate_definitions::text::steers_terminals;

/// Escapes text, but keeps its newlines and tabs.
pub fn lines(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if steers_terminals(character) && !matches!(character, '\n' | '\t') {
            shown += &format!("\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Escapes a table cell. Newlines and tabs become spaces, because a line break would look like another row.
pub fn cell(text: &str) -> String {
    lines(&text.replace("\r\n", " ").replace(['\n', '\t'], " "))
}
