//! Reads the [`Profile`] of a vendor from TOML: how its responses state limits and errors.
//!
//! `[[header]]` says what a figure in a header means, and `[[field]]` does so for a JSON body. `[[limited]]`
//! recognises a refusal because of a limit, and `[[error]]` says what is to blame for an error.
//!
//! ```toml
//! [[header]]
//! name = "zendesk-ratelimit-tickets-index"
//! item = "resets"                  # one item of a list `total=100; remaining=99; resets=41`
//! gives = "reset"
//! limit = "tickets-index"
//! format = "seconds"
//! unknown = "-1"                   # the value by which the vendor says that it has no figure
//! only_if = { header = "x-kind", is = "tickets" }
//!
//! [[limited]]
//! status = 403
//! code = "REQUEST_LIMIT_EXCEEDED"
//! limit = "daily"
//! wait = "2s"                      # the documented minimum wait
//! default_wait = "1m"              # the wait if the response states none; see also `guessed_wait`
//!
//! [[limited]]
//! status = 429
//! except_codes = ["lock_timeout"]  # this 429 is about something else
//!
//! [[limited]]
//! status = 403
//! code_contains = "rate limit"     # part of a code or message, without regard to case
//!
//! [[limited]]
//! status = 503
//! header = { header = "Retry-After" }   # without `is`, any value of the header matches
//! concerns = ["operation"]              # pauses calls with the same operation; `[]`: all calls with the key
//! presumed_limit = "message"            # assume that this limit is exhausted, if it counts the refused call
//! time_follows = "Retry after"          # in a message, the time to retry follows these words
//!
//! [[error]]
//! status = 429                          # if omitted, any status from 400 on matches
//! codes = ["too_large"]                 # any of these codes matches; `code_contains` works as above
//! blame = "call"                        # or key, permission, credit, vendor, limit
//! not_performed = true                  # the vendor has done no work, so a write may be repeated
//! ```
//!
//! If no `[[limited]]` table has the status 429, a 429 counts as a refusal, as in HTTP.
//!
//! The functions here read all keys of a table before they give up with `?`, so that the reader collects
//! every fault.

use http::HeaderName;
use tollgate_definitions::toml_reader::{Reader, Section};
use tollgate_model::{CallLabel, Dimension, LimitName};

use crate::{
    Condition, ErrorPattern, FieldRule, FigureMeaning, HeaderRule, Profile, RefusalPattern, TimeFormat,
    blame::BLAMES,
};

const TOO_MANY_REQUESTS: u16 = 429;

/// The value of `gives`, which selects a [`FigureMeaning`].
#[derive(Clone, Copy)]
enum MeaningKind {
    RetryAfter,
    Limit,
    Remaining,
    UsedOfLimit,
    Reset,
    Cost,
}

const MEANING_KINDS: [(&str, MeaningKind); 6] = [
    ("retry_after", MeaningKind::RetryAfter),
    ("limit", MeaningKind::Limit),
    ("remaining", MeaningKind::Remaining),
    ("used_of_limit", MeaningKind::UsedOfLimit),
    ("reset", MeaningKind::Reset),
    ("cost", MeaningKind::Cost),
];

pub const CALL_LABELS: [(&str, CallLabel); 3] =
    [("operation", CallLabel::Operation), ("consumer", CallLabel::Consumer), ("subject", CallLabel::Subject)];

/// The words for the formats of times.
pub const FORMATS: [(&str, TimeFormat); 9] = [
    ("seconds", TimeFormat::Seconds),
    ("milliseconds", TimeFormat::Milliseconds),
    ("epoch_seconds", TimeFormat::EpochSeconds),
    ("epoch_milliseconds", TimeFormat::EpochMilliseconds),
    ("duration", TimeFormat::Length),
    ("rfc3339", TimeFormat::Rfc3339),
    ("http_date", TimeFormat::HttpDate),
    ("javascript_date", TimeFormat::JavaScriptDate),
    ("any", TimeFormat::Any),
];

/// Reads `[[header]]`, `[[field]]`, `[[limited]]`, `[[error]]`, `per_model` and `success_codes`.
pub fn profile<'i>(reader: &mut Reader<'i>, root: &mut Section<'_, 'i>) -> Profile {
    let headers = reader.sections(root, "header");
    let refusals = reader.sections(root, "limited");
    let headers = headers.into_iter().filter_map(|section| header(reader, section)).collect();
    let mut refusals: Vec<_> = refusals.into_iter().map(|section| refusal_pattern(reader, section)).collect();
    if !refusals.iter().any(|pattern| pattern.status == TOO_MANY_REQUESTS) {
        refusals.push(RefusalPattern::status(TOO_MANY_REQUESTS));
    }
    let errors = errors(reader, root);
    let is_per_model = reader.boolean(root, "per_model").unwrap_or(false);
    let reads_standard_headers = reader.boolean(root, "standard_headers").unwrap_or(false);
    let fields = reader.sections(root, "field");
    let fields = fields.into_iter().filter_map(|section| field(reader, section)).collect();
    let success_codes = reader.texts(root, "success_codes").unwrap_or_default();
    Profile {
        success_codes,
        headers,
        fields,
        refusal_patterns: refusals,
        errors,
        is_per_model,
        reads_standard_headers,
        ..Profile::default()
    }
}

/// Reads the `[[error]]` tables of a preset or a route.
pub fn errors<'i>(reader: &mut Reader<'i>, parent: &mut Section<'_, 'i>) -> Vec<ErrorPattern> {
    let sections = reader.sections(parent, "error");
    sections.into_iter().filter_map(|section| error(reader, section)).collect()
}

fn error<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<ErrorPattern> {
    let status = reader.integer(&mut section, "status");
    let codes = reader.texts(&mut section, "codes").unwrap_or_default();
    let code_contains = reader.text(&mut section, "code_contains").filter(|part: &String| !part.is_empty());
    let has_code = !codes.is_empty() || code_contains.is_some();
    // A 2xx response can be an error only if a code in its body says so.
    let lowest_status = if has_code { 200 } else { 300 };
    if status.is_some_and(|status| !(lowest_status..600).contains(&status)) {
        let problem =
            "must be the HTTP status of an error: 300 to 599, or 200 to 299 with `codes` or `code_contains`";
        reader.reject(&section, "status", problem);
    }
    if !section.has("status") && !has_code {
        reader.reject(&section, "status", "is required, unless you give `codes` or `code_contains`");
    }
    if !section.has("blame") {
        let words = BLAMES.map(|(word, _)| word).join(", ");
        reader.reject(&section, "blame", format_args!("is required: one of {words}"));
    }
    let blame = reader.word(&mut section, "blame", &BLAMES);
    let is_not_performed = reader.boolean(&mut section, "not_performed").unwrap_or(false);
    reader.finish(section);
    Some(ErrorPattern { status, codes, code_contains, blame: blame?, is_not_performed })
}

fn header<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<HeaderRule> {
    let name = header_name(reader, &mut section, "name");
    let meaning = meaning(reader, &mut section);
    let item = reader.text(&mut section, "item");
    let unknown = reader.text(&mut section, "unknown");
    let only_if = condition(reader, &mut section, "only_if");
    // `finish` reports unread keys as unknown. Which keys are read depends on the meaning, so skip it if that
    // is invalid.
    if meaning.is_some() {
        reader.finish(section);
    }
    Some(HeaderRule { name: name?, item, unknown, only_if, meaning: meaning? })
}

fn field<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> Option<FieldRule> {
    if !section.has("at") {
        reader.reject(&section, "at", "is required: a JSON pointer such as /meta/remaining");
    }
    let at = reader.text(&mut section, "at");
    let unknown = reader.text(&mut section, "unknown");
    let meaning = meaning(reader, &mut section);
    let only_if = condition(reader, &mut section, "only_if");
    // As in `header`, an invalid meaning leaves valid keys unread.
    if meaning.is_some() {
        reader.finish(section);
    }
    Some(FieldRule { at: at?, unknown, only_if, meaning: meaning? })
}

fn meaning<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<FigureMeaning> {
    if !section.has("gives") {
        let words = MEANING_KINDS.map(|(word, _)| word).join(", ");
        reader.reject(section, "gives", format_args!("is required: one of {words}"));
    }
    Some(match reader.word(section, "gives", &MEANING_KINDS)? {
        MeaningKind::RetryAfter => FigureMeaning::RetryAfter(time_format(reader, section)?),
        MeaningKind::Limit => FigureMeaning::Limit(required_limit(reader, section)?),
        MeaningKind::Remaining => FigureMeaning::Remaining(required_limit(reader, section)?),
        MeaningKind::UsedOfLimit => FigureMeaning::UsedOfLimit(required_limit(reader, section)?),
        MeaningKind::Reset => {
            FigureMeaning::Reset(optional_limit(reader, section, "limit"), time_format(reader, section)?)
        }
        MeaningKind::Cost => cost_meaning(reader, section)?,
    })
}

/// With `gives = "cost"`, the figure is the call's cost, or its amount of a `dimension` if the table names
/// one.
fn cost_meaning<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<FigureMeaning> {
    let Some(name) = reader.text::<String>(section, "dimension") else { return Some(FigureMeaning::Cost) };
    match Dimension::new(&name) {
        Ok(dimension) => Some(FigureMeaning::Amount(dimension)),
        Err(problem) => {
            reader.reject(section, "dimension", problem);
            None
        }
    }
}

fn time_format<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<TimeFormat> {
    if !section.has("format") {
        let words = FORMATS.map(|(word, _)| word).join(", ");
        reader.reject(section, "format", format_args!("is required: one of {words}"));
    }
    reader.word(section, "format", &FORMATS)
}

fn required_limit<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<LimitName> {
    if !section.has("limit") {
        reader.reject(section, "limit", "is required: the name of a limit");
    }
    optional_limit(reader, section, "limit")
}

fn optional_limit<'i>(
    reader: &mut Reader<'i>,
    section: &mut Section<'_, 'i>,
    key: &str,
) -> Option<LimitName> {
    let name: String = reader.text(section, key)?;
    let limit = LimitName::new(&name);
    limit.map_err(|problem| reader.reject(section, key, problem)).ok()
}

fn header_name<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>, key: &str) -> Option<HeaderName> {
    if !section.has(key) {
        reader.reject(section, key, "is required: the name of a header");
    }
    reader.text(section, key)
}

fn condition<'i>(reader: &mut Reader<'i>, parent: &mut Section<'_, 'i>, key: &str) -> Option<Condition> {
    let mut section = reader.section(parent, key)?;
    let header = header_name(reader, &mut section, "header");
    let value = reader.text(&mut section, "is");
    reader.finish(section);
    Some(Condition { header: header?, value })
}

fn refusal_pattern<'i>(reader: &mut Reader<'i>, mut section: Section<'_, 'i>) -> RefusalPattern {
    // A missing status becomes 0, which is rejected.
    let status = reader.integer(&mut section, "status").unwrap_or(0);
    if !(100..600).contains(&status) {
        reader.reject(&section, "status", "must be an HTTP status: 100 to 599");
    }
    let pattern = RefusalPattern {
        status,
        code: reader.text(&mut section, "code"),
        code_contains: reader.text(&mut section, "code_contains"),
        except_codes: reader.texts(&mut section, "except_codes").unwrap_or_default(),
        header: condition(reader, &mut section, "header"),
        limit: optional_limit(reader, &mut section, "limit"),
        presumed_limit: optional_limit(reader, &mut section, "presumed_limit"),
        time_follows: reader.text(&mut section, "time_follows"),
        wait: reader.duration(&mut section, "wait"),
        default_wait: reader.duration(&mut section, "default_wait"),
        guessed_wait: reader.duration(&mut section, "guessed_wait"),
        scope: concerned_labels(reader, &mut section),
        is_not_performed: reader.boolean(&mut section, "not_performed").unwrap_or(false),
    };
    reader.finish(section);
    pattern
}

/// Reads `concerns`: the labels that other calls must share with a refused call to be paused too.
fn concerned_labels<'i>(reader: &mut Reader<'i>, section: &mut Section<'_, 'i>) -> Option<Vec<CallLabel>> {
    let words = reader.texts(section, "concerns")?;
    let label = |word: &String| CALL_LABELS.iter().find(|(known, _)| known == word).map(|(_, label)| *label);
    let labels = words.iter().map(label).collect::<Option<Vec<_>>>();
    if labels.is_none() {
        let known = CALL_LABELS.map(|(word, _)| word).join(", ");
        reader.reject(section, "concerns", format_args!("must be a list of {known}"));
    }
    labels
}
