//! Collects and formats configuration errors, with credentials redacted.
//!
//! Every parser in `config` adds its errors to one [`ErrorList`] and continues, so that one run reports all of them.

use std::fmt;

use super::location::Location;

/// The maximum number of errors that a report lists. Further errors are only counted.
const MAX_LISTED: usize = 100;

/// One configuration error, with its location and remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The source location.
    pub place: Location,
    /// The problem, without credentials.
    pub what: String,
    /// The remedy, or the expected value.
    pub right: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.place, self.what, self.right)
    }
}

/// All errors in a configuration or a groups file.
///
/// The input must be corrected; a retry cannot succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    mistakes: Vec<Diagnostic>,
    unlisted: usize,
}

impl ConfigError {
    /// The errors, ordered by layer and file position. The list is capped; `Display` also counts the omitted errors.
    #[must_use]
    pub fn mistakes(&self) -> &[Diagnostic] {
        &self.mistakes
    }
}

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.mistakes.len() + self.unlisted {
            1 => f.write_str("1 configuration error:")?,
            count => write!(f, "{count} configuration errors:")?,
        }
        for error in &self.mistakes {
            write!(f, "\n  {error}")?;
        }
        if self.unlisted > 0 {
            write!(f, "\n  and {} more", self.unlisted)?;
        }
        Ok(())
    }
}

/// Accumulates errors during parsing.
#[derive(Default)]
pub(in crate::config) struct ErrorList {
    listed: Vec<Diagnostic>,
    unlisted: usize,
}

impl ErrorList {
    pub(in crate::config) fn push(
        &mut self,
        location: Location,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.push_with(|| (location, problem.into(), remedy.into()));
    }

    /// Adds an error lazily. Beyond the list's limit the closure is not called, which keeps a large invalid file cheap.
    pub(in crate::config) fn push_with(
        &mut self,
        make_error: impl FnOnce() -> (Location, String, String),
    ) {
        if self.listed.len() < MAX_LISTED {
            let (location, problem, remedy) = make_error();
            self.listed.push(Diagnostic {
                place: location,
                what: problem,
                right: remedy,
            });
        } else {
            self.unlisted += 1;
        }
    }

    /// Returns `value` if there are no errors, and otherwise the sorted errors.
    pub(in crate::config) fn into_result<T>(mut self, value: T) -> Result<T, ConfigError> {
        if self.listed.is_empty() {
            return Ok(value);
        }
        self.listed.sort_by_key(|error| error.place.order());
        Err(ConfigError {
            mistakes: self.listed,
            unlisted: self.unlisted,
        })
    }
}

/// The remedy for an unknown name.
pub(in crate::config) fn expected_one_of<'k>(known: impl Iterator<Item = &'k str>) -> String {
    format!("expected one of {}", known.collect::<Vec<_>>().join(", "))
}

/// Finds characters that look like valid syntax, so that a parser's error would not reveal the cause. Returns their
/// description and the remedy.
pub(in crate::config) fn lookalike(line: &str) -> Option<(&'static str, &'static str)> {
    // These characters are harmless in strings and comments, so only the text before the first quote or `#` is checked.
    let syntax = line.split(['"', '\'', '#']).next().unwrap_or(line);
    let is_invisible = |c: char| {
        !c.is_ascii() && c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}')
    };
    if syntax.contains(is_invisible) {
        Some((
            "a no-break space or an invisible character",
            "retype the line",
        ))
    } else if syntax.contains(['“', '”', '„', '‘', '’']) {
        Some(("typographic quotes", "use straight quotes"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_bounded_and_counts_the_rest() {
        let mut errors = ErrorList::default();
        for n in 0..250 {
            errors.push(Location::Default, format!("mistake {n}"), "expected none");
        }
        let error = errors.into_result(()).unwrap_err();
        assert_eq!(error.mistakes().len(), MAX_LISTED);
        let text = error.to_string();
        assert!(text.starts_with("250 configuration errors"), "{text}");
        assert!(text.ends_with("and 150 more"), "{text}");
    }

    #[test]
    fn lookalike_characters_are_named_in_toml_and_yaml() {
        use crate::config::{Prices, SourceFile, from_toml, parse_groups};

        for (text, cause) in [
            ("[groups.a]\nttl =\u{a0}\"1s\"\n", "no-break space"),
            ("[groups.a]\n\u{200b}ttl = \"1s\"\n", "invisible character"),
            ("[groups.a]\nttl = “1s”\n", "typographic quotes"),
        ] {
            let error = parse_groups(SourceFile { name: "a", text }).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
            let error = from_toml::<toml::Table>(text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        let error = Prices::read("groups:\n  - name:\u{a0}a\n    rules: []\n").unwrap_err();
        assert!(error.contains("line 2 has a no-break space"), "{error}");
        assert_eq!(lookalike("a = \"“b”\u{a0}\" c"), None);
    }
}
