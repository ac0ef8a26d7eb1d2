//! Guesses the encoding of a file that is not Unicode, and refuses a doubtful guess.
//!
//! `chardetng` always names an encoding. It is often wrong if the only evidence is a few personal names, and
//! it knows neither Mac Roman nor the Latin code pages of DOS. So its guess counts only if the decoded words
//! look like words. Any guess but Windows-1252 also needs many words.

use std::{
    collections::BTreeSet,
    io::{BufReader, Read},
    str::FromStr,
};

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{
    GBK, MACINTOSH, SHIFT_JIS, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252, WINDOWS_1253, WINDOWS_1254,
    WINDOWS_1257,
};

use crate::{Result, spelling, temp_file_error};

/// The most words that are examined, and the length at which a word is split.
const WORDS_MAX: usize = 2_000;
const WORD_BYTES_MAX: usize = 1_000;

/// The fewest different words that can show an encoding other than Windows-1252.
const WORDS_MIN: usize = 30;

/// One in this many words of a Western file may have a foreign spelling.
const FOREIGN_ONE_IN: usize = 10;

/// The most characters of a word that an error shows.
const SAMPLE_CHARS_MAX: usize = 24;

/// The encodings that an error offers after the guess.
const COMMON_ENCODINGS: [&encoding_rs::Encoding; 9] = [
    WINDOWS_1252,
    WINDOWS_1250,
    WINDOWS_1254,
    WINDOWS_1257,
    MACINTOSH,
    WINDOWS_1251,
    WINDOWS_1253,
    SHIFT_JIS,
    GBK,
];

/// The character encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding(pub(crate) &'static encoding_rs::Encoding);

impl FromStr for Encoding {
    type Err = String;

    fn from_str(label: &str) -> Result<Encoding> {
        // The Encoding Standard lacks some labels that Python and iconv use.
        let compact = label.to_ascii_lowercase().replace(['-', '_', ' '], "");
        let alias = match compact.as_str() {
            "macroman" => "macintosh",
            "maccyrillic" => "x-mac-cyrillic",
            "cp874" => "windows-874",
            "cp932" => "shift_jis",
            "cp936" => "gbk",
            "cp949" => "euc-kr",
            "cp950" => "big5",
            other => other,
        };
        for spelling in [label, &label.replace('_', "-"), alias] {
            if let Some(encoding) = encoding_rs::Encoding::for_label_no_replacement(spelling.as_bytes()) {
                return Ok(Encoding(encoding));
            }
        }
        Err(format!(
            "`{label}` is not a supported encoding, such as windows-1250, macroman or shift_jis; save the file as CSV UTF-8"
        ))
    }
}

impl Encoding {
    /// Guesses the encoding of a file that is not UTF-8. The error lets the user choose an encoding.
    pub(crate) fn guess(file: impl Read) -> Result<Encoding> {
        let words = non_ascii_words(file)?;
        let western = Encoding(WINDOWS_1252);
        let foreign = western.misspelt_words(&words, spelling::is_western);

        // Bias the detector towards Windows-1252 by passing the French top-level domain.
        if looks_western(&words, &foreign) && detect(words.iter(), Some(b"fr")) == western {
            return Ok(western);
        }
        let guess = detect(words.iter(), None);
        if guess != western && guess.is_evident(&words) {
            return Ok(guess);
        }
        let sample = foreign.first().copied().or(words.first().map(Vec::as_slice));
        Err(guess.describe_doubt(sample.unwrap_or_default()))
    }

    /// Whether there are many words, all are well formed in this encoding, and each half of them leads to the
    /// same guess.
    fn is_evident(self, words: &[Vec<u8>]) -> bool {
        words.len() >= WORDS_MIN
            && self.misspelt_words(words, spelling::is_well_formed).is_empty()
            && (0..2).all(|half| detect(words.iter().skip(half).step_by(2), None) == self)
    }

    /// The words that this encoding cannot decode, or whose text fails `is_correct`.
    fn misspelt_words(self, words: &[Vec<u8>], is_correct: fn(&str) -> bool) -> Vec<&[u8]> {
        let words = words.iter().map(Vec::as_slice);
        words.filter(|word| !self.decode(word).is_some_and(|text| is_correct(&text))).collect()
    }

    /// Builds the error that shows a word in this encoding and in the common ones, so that the user can
    /// choose.
    fn describe_doubt(self, word: &[u8]) -> String {
        let mut message = "the file is not UTF-8, and its encoding is uncertain; save it as CSV UTF-8, or pass the --encoding that shows this word correctly:".to_owned();
        let others = COMMON_ENCODINGS.into_iter().map(Encoding).filter(|other| *other != self);
        for encoding in [self].into_iter().chain(others) {
            if let Some(text) = encoding.decode(word) {
                let sample: String = text.chars().take(SAMPLE_CHARS_MAX).collect();
                message += &format!("\n  --encoding {:<14}{sample}", encoding.0.name().to_lowercase());
            }
        }
        message
    }

    /// Returns `None` if the word is not printable text in this encoding.
    fn decode(self, word: &[u8]) -> Option<String> {
        let text = self.0.decode_without_bom_handling_and_without_replacement(word)?;
        if text.contains(char::is_control) { None } else { Some(text.into_owned()) }
    }
}

/// Whether few enough of `words` are `foreign`, which means misspelt when they are read as Windows-1252.
fn looks_western(words: &[Vec<u8>], foreign: &[&[u8]]) -> bool {
    // Count separately the words that read differently in similar encodings, and allow at most a third of
    // them to look foreign. Most Hungarian or Turkish words are the same in Windows-1252, so the overall
    // count would hide the errors.
    let ambiguous_count = words.iter().filter(|word| is_ambiguous(word)).count();
    let ambiguous_foreign_count = foreign.iter().filter(|word| is_ambiguous(word)).count();
    foreign.len() <= words.len() / FOREIGN_ONE_IN && ambiguous_foreign_count <= ambiguous_count / 3
}

/// Whether a word reads differently in the encodings that are closest to Windows-1252.
fn is_ambiguous(word: &[u8]) -> bool {
    let western = Encoding(WINDOWS_1252).decode(word);
    [WINDOWS_1250, WINDOWS_1254].into_iter().any(|other| Encoding(other).decode(word) != western)
}

fn detect<'w>(words: impl Iterator<Item = &'w Vec<u8>>, domain: Option<&[u8]>) -> Encoding {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    const MORE_FOLLOWS: bool = false;
    const END_OF_INPUT: bool = true;
    for word in words {
        detector.feed(word, MORE_FOLLOWS);
        detector.feed(b" ", MORE_FOLLOWS);
    }
    detector.feed(b"", END_OF_INPUT);
    Encoding(detector.guess(domain, Utf8Detection::Deny))
}

/// The different words with bytes beyond ASCII. A word that each row repeats is no better evidence than a
/// single word.
fn non_ascii_words(file: impl Read) -> Result<Vec<Vec<u8>>> {
    let mut words = BTreeSet::new();
    let mut word = Vec::<u8>::new();
    // The added newline ends the last word.
    for byte in BufReader::new(file.chain(&b"\n"[..])).bytes() {
        let byte = byte.map_err(temp_file_error)?;
        // In East Asian encodings, a character's second byte can look like ASCII punctuation.
        let may_be_second_byte = byte >= b'@' && word.last().is_some_and(|last| !last.is_ascii());
        let is_in_word = byte.is_ascii_alphanumeric() || !byte.is_ascii() || may_be_second_byte;
        if is_in_word {
            word.push(byte);
        }
        if !is_in_word || word.len() == WORD_BYTES_MAX {
            if !word.is_ascii() {
                words.insert(word.clone());
            }
            word.clear();
        }
        if words.len() == WORDS_MAX {
            break;
        }
    }
    Ok(Vec::from_iter(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(text: &str, label: &str) -> Result<Encoding> {
        let encoding: Encoding = label.parse().unwrap();
        let (bytes, ..) = encoding.0.encode(text);
        Encoding::guess(&*bytes)
    }

    #[test]
    fn windows_1252_is_detected_from_a_single_western_european_word() {
        let words = "Zoë Müller MÜLLER José Muñoz François Søren Åsa João Hélène Straße Niccolò €5 5€ “quoted” O’Brien it’s £20 Acme® – 20°C m²";
        for word in words.split(' ').chain([words]) {
            assert_eq!(guess(word, "cp1252"), Ok(Encoding(WINDOWS_1252)), "{word}");
        }
    }

    #[test]
    fn a_single_word_in_another_legacy_encoding_causes_an_error_that_suggests_the_encoding_flag() {
        for (label, words) in [
            ("windows-1250", "Łukasz Wałęsa Dąbrowska Kamiński Jiří Dvořák Kučera Němec Petrović Győr"),
            ("cp1254", "Yılmaz Şahin Doğan İpek"),
            ("cp1257", "Bērziņš Jānis Eglė Šarūnas"),
            ("cp1251", "Иван Ян"),
            ("cp1253", "Νίκος"),
            ("shift_jis", "田中 林"),
            ("gbk", "王伟 李"),
            ("macroman", "José Müller Jörg García López Muñoz Zoë O’Brien Álvarez"),
        ] {
            for word in words.split(' ') {
                let message = guess(word, label).expect_err(word);
                assert!(message.contains("--encoding") && message.contains(word), "{word}: {message}");
            }
        }
    }

    #[test]
    fn a_hungarian_file_is_not_misdetected_as_windows_1252() {
        let names = "Kovács Tóth Szabó Horváth Molnár Németh Takács Juhász Mészáros Oláh Rácz Gergő";
        assert!(guess(names, "cp1250").unwrap_err().contains("Gergő"));
    }

    #[test]
    fn a_file_in_a_latin_dos_code_page_is_refused() {
        for word in [&b"M\x81ller"[..], b"Jos\x82", b"J\x94rg", b"Garc\xA1a", b"S\xA0nchez", b"Stra\xE1e"] {
            assert!(Encoding::guess(word).is_err(), "{word:?}");
        }
    }

    #[test]
    fn detecting_a_cyrillic_encoding_requires_many_distinct_words() {
        let stems = "Иван Петр Сидор Смирн Кузнец Поп Сокол Михайл Новик Федор Мороз Волк Павл Козл Орл";
        let names: String = stems.split(' ').map(|stem| format!("{stem}ов,{stem}ова\n")).collect();
        for label in ["cp1251", "koi8_u", "cp866"] {
            assert_eq!(guess(&names, label), label.parse());
        }
        assert!(guess(&"Иванов\n".repeat(100), "cp1251").is_err());
    }
}
