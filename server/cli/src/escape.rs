//! Other people's text, such as a description, must not steer the reader's terminal. So all that commands print is escaped here, as
//! `\u001b`: JSON and TOML read that as the same character.

use tollgate_definitions::text::steers_terminals;

/// Text that may have several lines.
pub fn lines(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match steers_terminals(character) && !matches!(character, '\n' | '\t') {
            true => shown += &format!("\\u{:04x}", u32::from(character)),
            false => shown.push(character),
        }
    }
    shown
}

/// Text in a table, where a line break would look like another row.
pub fn cell(text: &str) -> String {
    lines(&text.replace("\r\n", " ").replace(['\n', '\t'], " "))
}
