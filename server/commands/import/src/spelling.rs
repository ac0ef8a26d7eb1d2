//! Recognises words that were decoded with the wrong encoding. A false alarm only makes the user name the
//! encoding.

const VOWELS: &str = "aeiouyáéíóú";

/// Whether a word has no symbol among its letters, no accented capital after a small letter, and no mix of
/// scripts.
pub fn is_well_formed(word: &str) -> bool {
    word.char_indices().all(|(index, character)| {
        let before = &word[..index];
        let after = &word[index + character.len_utf8()..];
        let follows_letter = before.ends_with(char::is_alphabetic);
        let precedes_letter = after.starts_with(char::is_alphabetic);
        let touches_letter = follows_letter || precedes_letter;
        match character {
            // ASCII and East Asian punctuation can stand anywhere.
            '\0'..='\x7F' | '、' | '。' | '・' | '，' | '（' | '）' | '\u{3000}' => true,
            // Accept this apostrophe only in contractions and names such as `it’s` or `O’Brien`. Elsewhere it
            // is probably Mac Roman's `í`, which has the same byte.
            '’' => {
                let follows_elision =
                    ["", "c", "d", "j", "l", "n", "o", "qu", "s"].contains(&&*before.to_lowercase());
                let is_contraction = ["s", "t", "d", "m", "ll", "re", "ve"].contains(&after);
                let is_plural_possessive = before.ends_with('s') && after.is_empty();
                follows_elision || is_contraction || is_plural_possessive
            }
            // These marks begin a word, and those in the next line end one.
            '“' | '„' | '‘' | '«' | '¿' | '¡' => !follows_letter,
            '”' | '»' | '…' | '®' | '™' | '²' | 'º' | 'ª' => !precedes_letter,
            '–' | '—' => after.starts_with(char::is_uppercase) || !touches_letter,
            // A degree sign or no-break space fits in `20°C`, but not between a letter and a small letter.
            '°' | '\u{a0}' => !follows_letter || !after.starts_with(char::is_lowercase),
            _ if !character.is_alphabetic() => !touches_letter && has_one_non_ascii_character(word),
            _ if character.is_uppercase() && before.ends_with(char::is_lowercase) => false,
            // An accented Latin letter.
            'À'..='ț' => true,
            // A letter of another script must not mix with small Latin letters.
            _ => !word.contains(|character: char| character.is_ascii_lowercase()),
        }
    })
}

/// Whether a word is well formed, and has its accents where Western European languages have them.
pub fn is_western(word: &str) -> bool {
    let lower = word.to_lowercase();
    // Other scripts turn into words that have only accented letters.
    let is_latin = lower.contains(|character: char| character.is_ascii_alphabetic())
        || lower.chars().filter(|character| character.is_alphabetic()).count() <= 1;
    let mut accented =
        lower.match_indices(|character: char| !character.is_ascii() && character.is_alphabetic());
    is_latin
        && is_well_formed(word)
        && accented.all(|(index, letter)| {
            is_western_position(&lower[..index], letter, &lower[index + letter.len()..])
        })
}

/// Whether Western languages use the accented `letter` between these parts of a word.
///
/// Each comment names the letter that has the same byte in another encoding. For example, the Polish
/// `Kamiński` reads as `Kamiñski` in Windows-1252. Spanish has `ñ` only between vowels, so that word is not
/// Western.
fn is_western_position(before: &str, letter: &str, after: &str) -> bool {
    let follows = |letters: &str| before.ends_with(|previous| letters.contains(previous));
    let precedes = |letters: &str| after.starts_with(|next| letters.contains(next));
    let is_last = !after.starts_with(char::is_alphabetic);
    match letter {
        "ä" | "å" | "é" | "í" | "ó" | "ô" | "ö" | "ú" | "ü" | "ß" | "º" | "ª" => true,
        "à" | "ì" | "ò" | "ù" => is_last,                      // ą, ě, ň, ů
        "á" => !(precedes("e") || is_last && follows("eiou")), // ß
        "â" => precedes("mnt") && !after.ends_with('s'),       // ā
        "î" | "û" => follows("ao"),                            // ī, ū
        "ã" => precedes("eo") || is_last && follows("u"),      // ă
        "æ" => !before.is_empty() && !is_last && !follows(VOWELS) && !precedes(VOWELS), // ć
        "ç" => precedes("aouãõ"),                              // ē
        "è" if is_last => !follows("aeio"),                    // č
        "è" => !(before.is_empty() || follows("aeo") || precedes(VOWELS) || precedes("k")),
        "ê" => !before.is_empty() && (precedes("mntv") || after == "s"), // ę
        "ë" | "ï" => follows(VOWELS),                                    // ė, ļ
        "ñ" => follows(VOWELS) && precedes(VOWELS),                      // ń
        "õ" => precedes("e"),                                            // ő
        "ø" => !follows(VOWELS) && !precedes("aeiáí"),                   // ř
        "œ" => precedes("u"),                                            // ś
        _ => false,
    }
}

/// Whether the word has a single character beyond ASCII. A wrongly decoded East Asian character turns into
/// two symbols.
fn has_one_non_ascii_character(word: &str) -> bool {
    word.chars().filter(|character| !character.is_ascii() && !character.is_whitespace()).count() == 1
}
