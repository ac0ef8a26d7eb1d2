//! Recognises invisible characters.

/// Whether a character has no width and does not affect its neighbours. The joiners U+200C and U+200D are not
/// included, because they are part of Persian and Hindi words, and of many emoji.
pub fn has_no_width(character: char) -> bool {
    matches!(
        character,
        '\u{AD}' | '\u{61C}' | '\u{180E}' | '\u{200B}' | '\u{200E}' | '\u{200F}' | '\u{202A}'..='\u{202E}'
        | '\u{2060}'..='\u{206F}' | '\u{FEFF}' | '\u{FFF9}'..='\u{FFFB}'
    )
}
