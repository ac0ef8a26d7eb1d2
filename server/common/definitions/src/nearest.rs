//! Finds the word that was probably meant.

/// Pairs of another system's word for a setting, and Tollgate's word.
const SYNONYMS: [(&str, &str); 12] = [
    ("amount", "slots"),
    ("count", "amount"),
    ("interval", "period"),
    ("limit", "amount"),
    ("limit", "slots"),
    ("max", "amount"),
    ("max", "slots"),
    ("quota", "amount"),
    ("requests", "amount"),
    ("type", "kind"),
    ("unit", "period"),
    ("window", "period"),
];

/// A suggestion needs more than this Jaro-Winkler similarity, which ranges from 0 to 1.
const SIMILARITY_THRESHOLD: f64 = 0.75;

/// The error for an unknown word. Suggests the nearest known word, or lists all of them.
pub fn unknown<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    format!("`{word}` is unknown; {}", did_you_mean(word, known))
}

/// Suggests the nearest known word, or lists all of them.
pub fn did_you_mean<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let known: Vec<&str> = known.collect();
    match nearest(word, known.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("expected one of `{}`", known.join("`, `")),
    }
}

/// The known word that is most like this one, if any is.
pub fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let word = normalise(word);
    let candidates: Vec<_> =
        known.map(|original| Candidate { original, normalised: normalise(original) }).collect();
    if let Some(exact) = find_exact(&candidates, &word) {
        return Some(exact);
    }

    // Try suffixes next, because similarity of spelling would not lead from `period` to `refill_period`.
    for Candidate { original, normalised } in &candidates {
        if ends_with_word(normalised, &word) || ends_with_word(&word, normalised) {
            return Some(original);
        }
    }

    for (synonym, meaning) in SYNONYMS {
        if synonym == word
            && let Some(found) = find_exact(&candidates, meaning)
        {
            return Some(found);
        }
    }

    // Otherwise take the most similar spelling, if it is similar enough.
    let scored =
        candidates.iter().map(|candidate| (strsim::jaro_winkler(&word, &candidate.normalised), candidate));
    let (similarity, best) = scored.max_by(|(first, _), (second, _)| first.total_cmp(second))?;
    if similarity > SIMILARITY_THRESHOLD { Some(best.original) } else { None }
}

/// A known word that may be suggested.
struct Candidate<'a> {
    original: &'a str,
    normalised: String,
}

fn find_exact<'a>(candidates: &[Candidate<'a>], word: &str) -> Option<&'a str> {
    let found = candidates.iter().find(|candidate| candidate.normalised == word)?;
    Some(found.original)
}

/// The name that differs from this one by one or two typos, if there is one: `hubspot/amce` is
/// `hubspot/acme`, and not `hubspot/beta`.
pub fn misspelt<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // A name under eight bytes may have only one typo.
    let typos_max = (name.len() / 4).clamp(1, 2);
    let with_typos = known.map(|known| (strsim::osa_distance(name, known), known));
    with_typos.filter(|(typos, _)| *typos <= typos_max).min().map(|(_, known)| known)
}

/// Whether two words differ in letter case and separators alone, as `ten_seconds` and `Ten-Seconds` do.
pub fn is_spelt_alike(first: &str, second: &str) -> bool {
    normalise(first) == normalise(second)
}

fn normalise(word: &str) -> String {
    word.trim().to_lowercase().replace(['-', ' ', '.'], "_")
}

/// Whether a name of several words, such as `refill_period`, ends with this one.
fn ends_with_word(name: &str, word: &str) -> bool {
    name.strip_suffix(word).is_some_and(|before| before.ends_with('_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_or_partial_keyword_gets_the_closest_valid_keyword_as_a_suggestion() {
        let words = || ["sliding_window", "refill_period", "token_bucket"].into_iter();
        for (word, near) in [
            ("Sliding Window", Some("sliding_window")),
            ("TOKEN-BUCKET", Some("token_bucket")),
            ("period", Some("refill_period")),
            ("slidingwindow", Some("sliding_window")),
            ("window", Some("sliding_window")),
            ("interval", None),
            ("x", None),
        ] {
            assert_eq!(nearest(word, words()), near, "{word}");
        }
    }

    #[test]
    fn a_name_is_suggested_only_within_two_typos() {
        let names = || ["hubspot/acme", "hubspot/beta", "salesforce/acme", "a"].into_iter();
        for (name, near) in [
            ("hubspot/amce", Some("hubspot/acme")),
            ("hubspto/acme", Some("hubspot/acme")),
            ("salesforce-acme", Some("salesforce/acme")),
            ("hubspot/gamma", None),
            ("zendesk/acme", None),
        ] {
            assert_eq!(misspelt(name, names()), near, "{name}");
        }
    }
}
