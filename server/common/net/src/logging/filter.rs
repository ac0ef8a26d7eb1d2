//! Parses the log filter: a level, or directives by module.

use tollgate_definitions::nearest::nearest;
use tracing_subscriber::EnvFilter;

const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];

/// Level names that other programs use, each with the level that it maps to.
const ALIASES: [(&str, &str); 5] = [
    ("warning", "warn"),
    ("err", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("information", "info"),
];

/// Validates a filter such as `warn` or `info,tollgate_replica=debug`, and translates level aliases to the
/// names that `tracing` uses.
///
/// # Errors
///
/// Fails on a bare word that is not a level, unless another directive sets the default level. `tracing` would
/// treat the word as a module name, and silence all other modules.
pub fn log_filter(text: &str) -> Result<String, String> {
    // Pass a filter with `tracing` span directives (`[...]`) on unchanged. They can contain commas and equals
    // signs, which `normalize_directives` would split at.
    let filter = if text.contains('[') { text.to_owned() } else { normalize_directives(text)? };
    match EnvFilter::try_new(&filter) {
        Ok(_) => Ok(filter),
        Err(problem) => Err(format!("must be {}, or directives by module: {problem}", level_choices())),
    }
}

/// Translates the level aliases in comma-separated directives. Rejects a word that looks like a misspelled
/// level.
fn normalize_directives(text: &str) -> Result<String, String> {
    let directives: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    let sets_default_level = directives.iter().any(|directive| parse_level(directive).is_some());
    let is_module = |word: &str| word.contains("::") || word.contains('=') || word.starts_with("tollgate");
    if !sets_default_level && let Some(word) = directives.iter().find(|word| !is_module(word)) {
        let mut problem = format!("must be {}, not `{word}`", level_choices());
        if let Some(similar) = nearest(word, LEVELS.into_iter()) {
            problem += &format!("; did you mean `{similar}`?");
        }
        return Err(problem);
    }
    let translated = directives.into_iter().map(|directive| match directive.split_once('=') {
        Some((module, level)) => format!("{module}={}", parse_level(level).unwrap_or(level)),
        None => parse_level(directive).unwrap_or(directive).to_owned(),
    });
    Ok(translated.collect::<Vec<_>>().join(","))
}

fn parse_level(word: &str) -> Option<&'static str> {
    if let Some(level) = LEVELS.into_iter().find(|level| level.eq_ignore_ascii_case(word)) {
        return Some(level);
    }
    ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(word)).map(|(_, level)| *level)
}

/// Lists the levels, except `off`, for an error message.
fn level_choices() -> String {
    let [error, warn, info, debug, trace, _off] = LEVELS;
    format!("{error}, {warn}, {info}, {debug} or {trace}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_aliases_and_upper_case_are_accepted() {
        for (text, filter) in [
            ("warning", "warn"),
            ("WARN", "warn"),
            ("Info", "info"),
            ("off", "off"),
            ("info,tollgate_replica=Warning", "info,tollgate_replica=warn"),
            ("info, h2", "info,h2"),
            ("tollgate_replica", "tollgate_replica"),
            ("tollgate_server::grpc=debug", "tollgate_server::grpc=debug"),
            ("tollgate_server[call]=debug,info", "tollgate_server[call]=debug,info"),
        ] {
            assert_eq!(log_filter(text).as_deref(), Ok(filter));
        }
    }

    #[test]
    fn an_unknown_level_is_an_error_instead_of_silencing_the_log() {
        for (text, problem) in [
            ("inf", "must be error, warn, info, debug or trace, not `inf`; did you mean `info`?"),
            ("verbose", "not `verbose`"),
            ("wran,tollgate_replica=debug", "not `wran`; did you mean `warn`?"),
            ("a=b=c", "must be error, warn"),
        ] {
            let error = log_filter(text).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
