//! Validates `process.log`. Pure.
//!
//! `tracing-subscriber` treats any word that is not a level as a module name, and logs nothing from other modules. A
//! misspelled level would therefore turn logging off.

use crate::config::redact::quote_part;
use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Name prefixes of the crates that log.
const CRATES: [&str; 15] = [
    "gcache",
    "aws",
    "deadpool",
    "h2",
    "hyper",
    "log",
    "mio",
    "opentelemetry",
    "postgres",
    "raft",
    "rustls",
    "tokio",
    "tonic",
    "tower",
    "tracing",
];

/// A log filter as a setting. Directives on spans are left to `telemetry`.
pub(in crate::config) struct LogFilter;

impl Rule for LogFilter {
    type Out = String;

    fn read(&self, raw: &RawValue) -> Option<String> {
        normalize(raw.text()?)
            .ok()
            .filter(|filter| !filter.is_empty())
    }

    fn expects(&self) -> String {
        "a filter such as \"info\" or \"info,gcache::raft=debug\"".to_owned()
    }

    fn explain(&self, raw: &RawValue) -> String {
        let cause = raw.text().and_then(|text| normalize(text).err());
        cause.unwrap_or_else(|| format!("expected {}", Rule::expects(self)))
    }

    fn show(&self, value: &String) -> String {
        toml::Value::String(crate::config::redact(value)).to_string()
    }
}

/// Returns `word` as `tracing-subscriber` spells it, if it is a level. That includes the numbers 0 to 5.
fn level(word: &str) -> Option<&str> {
    if word.eq_ignore_ascii_case("warning") {
        return Some("warn");
    }
    let is_name = LEVELS.iter().any(|name| word.eq_ignore_ascii_case(name));
    (is_name || word.parse::<usize>().is_ok_and(|number| number <= 5)).then_some(word)
}

/// Whether `directive` sets the default level, or selects spans or a known module.
fn is_effective(directive: &str) -> bool {
    let name = directive.split('=').next().unwrap_or(directive).trim();
    // `trac` is a misspelled level, although it also selects the crate `tracing`.
    let is_abbreviation = !LEVELS.iter().any(|level| level.starts_with(name));
    let is_known =
        |known: &&str| name.starts_with(*known) || (is_abbreviation && known.starts_with(name));
    level(directive).is_some() || name.contains('[') || CRATES.iter().any(is_known)
}

/// Returns the filter without whitespace around its parts, and with `warn` for `warning`.
fn normalize(filter: &str) -> Result<String, String> {
    let directives = filter
        .split(',')
        .map(str::trim)
        .filter(|directive| !directive.is_empty());
    // An unknown module name has no effect, so it is rejected only if no other directive enables logging.
    let logs_anything = directives.clone().any(is_effective);
    let covers_gcache = directives
        .clone()
        .any(|directive| level(directive).is_some() || directive.starts_with("gcache"));
    let normalize = |directive: &str| {
        if directive.contains(['[', ']']) {
            return Ok(directive.to_owned());
        }
        let Some((module, word)) = directive.split_once('=') else {
            let is_module = covers_gcache || is_effective(directive);
            let valid = level(directive).or(is_module.then_some(directive));
            return valid
                .map(str::to_owned)
                .ok_or_else(|| unknown_level(filter, directive));
        };
        let (module, word) = (module.trim(), word.trim());
        if !logs_anything {
            return Err(format!(
                "unknown module {} and no default level, so nothing would be logged: start the filter with a level, \
                 as in \"info,gcache::raft=debug\"",
                quote_part(filter, module)
            ));
        }
        // `module=` enables every level.
        match level(word).or(word.is_empty().then_some(word)) {
            Some(level) => Ok(format!("{module}={level}")),
            None => Err(unknown_level(filter, word)),
        }
    };
    let directives: Result<Vec<_>, _> = directives.map(normalize).collect();
    Ok(directives?.join(","))
}

fn unknown_level(filter: &str, word: &str) -> String {
    let (word, levels) = (quote_part(filter, word), LEVELS.join(", "));
    format!("unknown log level {word}: use one of {levels}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn working_filters_are_unchanged() {
        for filter in [
            "info",
            "DEBUG",
            "3",
            "gcache",
            "hyper_util,h2=warn",
            "gcache::raft=debug",
            "gcache=",
            "off,other_crate",
            "gcache=debug,sqlx=warn",
            "gcache=debug,sqlx",
            "h2=debug,sqlx=warn",
            "info,[request{key=a}]=debug",
        ] {
            assert_eq!(normalize(filter).as_deref(), Ok(filter));
        }
    }

    #[test]
    fn whitespace_and_the_level_warning_are_accepted() {
        for (filter, expected) in [
            ("warning", "warn"),
            (" info ", "info"),
            ("WARNING, gcache = warning,", "warn,gcache=warn"),
        ] {
            assert_eq!(normalize(filter).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn a_filter_that_would_silence_the_log_is_refused() {
        for (filter, cause) in [
            ("verbose", "\"verbose\": use one of off, error"),
            ("trac", "unknown log level \"trac\""),
            ("inof", "unknown log level \"inof\""),
            ("h2=warn,degub", "use one of off, error"),
            ("info,gcache=debgu", "unknown log level \"debgu\""),
            ("gcahce=debug", "unknown module \"gcahce\""),
            ("level=info", "unknown module \"level\""),
        ] {
            let error = normalize(filter).unwrap_err();
            assert!(error.contains(cause), "{filter}: {error}");
        }
    }
}
