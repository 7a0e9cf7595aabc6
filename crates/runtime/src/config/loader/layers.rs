//! Merges the configuration layers in order of increasing precedence.
//!
//! Pure: the caller has read the file and the environment.

use std::ffi::{OsStr, OsString};

use toml::de::DeValue;

use super::document::{Document, MAX_CONFIG_BYTES, describe};
use super::location::{Location, SourceFile};
use super::report::ErrorList;
use super::schema::Schema;
use super::settings::Settings;
use crate::config::redact::{HIDDEN, quote};
use crate::config::syntax::value::{RawValue, without_line_ending};

/// The prefix of environment variables for settings, and the separator between section and key.
pub(in crate::config) const PREFIX: &str = "GCACHE__";
const SEPARATOR: &str = "__";

/// The variable for the seeds, read by all roles and operator commands. `GCACHE__CLUSTER__SEEDS` overrides it.
pub const SEEDS_VARIABLE: &str = "GCACHE_SEEDS";

/// The variable for the cluster name, read by all roles and operator commands. `GCACHE__CLUSTER__NAME` overrides it.
pub const NAME_VARIABLE: &str = "GCACHE_CLUSTER_NAME";

/// The shorthand variables, each with the `cluster` key that it sets.
const SHORT_VARIABLES: [(&str, &str); 2] = [(SEEDS_VARIABLE, "seeds"), (NAME_VARIABLE, "name")];

/// The defaults of every setting.
pub(in crate::config) const DEFAULTS: &str = include_str!("../../../../../config/default.toml");

/// The sources that override the defaults, in order of increasing precedence.
///
/// Not `Debug`: it may hold credentials.
#[derive(Clone, Default)]
pub struct Layers<'a> {
    /// The file of `--config`.
    pub file: Option<SourceFile<'a>>,
    /// The environment, as returned by `std::env::vars_os`. Only `GCACHE_SEEDS`, `GCACHE_CLUSTER_NAME` and
    /// `GCACHE__SECTION__KEY` are read.
    pub environment: Vec<(OsString, OsString)>,
    /// The `--set` arguments, each `section.key=value`. The last value for a key wins.
    pub sets: Vec<String>,
    /// Flags that each override one setting.
    pub flags: Vec<Flag>,
}

/// A dedicated flag for one setting, such as `--port` for `frontend.port`.
///
/// Not `Debug`: the value may hold credentials.
#[derive(Clone)]
pub struct Flag {
    /// The flag as it was typed, with its dashes.
    pub name: &'static str,
    /// The setting that the flag overrides, as `section.key`.
    pub setting: &'static str,
    /// The flag's argument.
    pub value: String,
}

/// Applies the defaults and then `layers`.
pub(in crate::config) fn apply_all(
    layers: &Layers<'_>,
    settings: &mut Settings,
    errors: &mut ErrorList,
) {
    let defaults = SourceFile {
        name: "config/default.toml",
        text: DEFAULTS,
    };
    apply_document(defaults, true, settings, errors);
    if let Some(file) = layers.file {
        apply_document(file, false, settings, errors);
    }
    apply_environment(&layers.environment, settings, errors);
    for set in &layers.sets {
        apply_set(set, settings, errors);
    }
    for flag in &layers.flags {
        let (section, key) = flag.setting.split_once('.').unwrap_or((flag.setting, ""));
        let location = Location::Flag(flag.name.to_owned());
        settings.apply(
            (section, key),
            RawValue::Untyped(flag.value.clone()),
            location,
            errors,
        );
    }
}

/// Applies a TOML file. Source positions are not recorded for the defaults.
fn apply_document(
    file: SourceFile<'_>,
    is_default: bool,
    settings: &mut Settings,
    errors: &mut ErrorList,
) {
    let Some(document) = Document::parse(file, MAX_CONFIG_BYTES, errors) else {
        return;
    };
    for (section, value) in &document.root {
        let offset = section.span().start;
        let name = section.get_ref().as_ref();
        if let (Some(_), DeValue::Table(table)) =
            (settings.schema.section_named(name), value.get_ref())
        {
            for (key, value) in table {
                let is_known = settings.row(name, key.get_ref()).is_some();
                // An unknown setting is reported at its key, and any other error at the value.
                let offset = if is_known {
                    value.span().start
                } else {
                    key.span().start
                };
                if !document.has_syntax_error_at(offset) {
                    let location = if is_default {
                        Location::Default
                    } else {
                        document.location(offset)
                    };
                    let raw = RawValue::from_toml(value.get_ref());
                    settings.apply((name, key.get_ref()), raw, location, errors);
                }
            }
        } else if !document.has_syntax_error_at(offset) {
            errors.push_with(|| {
                let (problem, remedy) = section_error(&settings.schema, name, value.get_ref());
                (document.location(offset), problem, remedy)
            });
        }
    }
}

/// Returns the problem and the remedy for a top-level key that is not a known section.
fn section_error(schema: &Schema, name: &str, value: &DeValue<'_>) -> (String, String) {
    if value.is_table() {
        return schema.unknown(name, "");
    }
    if schema.section_named(name).is_some() {
        let problem = format!("{name} is {}", describe(value));
        return (problem, format!("expected a section [{name}]"));
    }
    let problem = format!("{} is outside any section", quote(name));
    (problem, "expected a [section] line above it".to_owned())
}

/// Applies gcache's environment variables, sorted by name because the environment's order is arbitrary.
fn apply_environment(
    environment: &[(OsString, OsString)],
    settings: &mut Settings,
    errors: &mut ErrorList,
) {
    for (variable, key) in SHORT_VARIABLES {
        let mut set = environment.iter().filter(|(name, value)| {
            name == variable && !without_line_ending(&value.to_string_lossy()).is_empty()
        });
        let Some((_, text)) = set.next() else {
            continue;
        };
        // Invalid UTF-8 becomes U+FFFD, which the rules for seeds and names reject.
        let text = RawValue::Untyped(text.to_string_lossy().into_owned());
        let location = Location::Environment(variable.to_owned());
        settings.apply(("cluster", key), text, location, errors);
    }
    let mut prefixed: Vec<(String, &OsStr)> = environment
        .iter()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.as_os_str()))
        .filter(|(name, _)| name.starts_with(PREFIX))
        .collect();
    prefixed.sort();
    for (name, value) in prefixed {
        let location = Location::Environment(name.clone());
        let parts = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once(SEPARATOR));
        let Some((section, key)) = parts else {
            let remedy = format!("expected {PREFIX}SECTION{SEPARATOR}KEY");
            errors.push(location, "invalid variable name", remedy);
            continue;
        };
        let Some(value) = value.to_str() else {
            errors.push(location, "the value is not UTF-8", "expected UTF-8 text");
            continue;
        };
        // Require uppercase, so that two variables cannot name the same setting.
        if name.chars().any(char::is_lowercase) {
            let remedy = format!("expected {}", name.to_uppercase());
            errors.push(
                location,
                "the variable name contains lowercase letters",
                remedy,
            );
            continue;
        }
        let (section, key) = (section.to_lowercase(), key.to_lowercase());
        settings.apply(
            (&section, &key),
            RawValue::Untyped(value.to_owned()),
            location,
            errors,
        );
    }
}

/// Applies one `section.key=value` argument.
fn apply_set(set: &str, settings: &mut Settings, errors: &mut ErrorList) {
    // If the `=` is missing or mistyped, the apparent name includes the value, which may be a secret.
    let is_separator = |c: char| c == ' ' || c.is_ascii_punctuation() && !"._-".contains(c);
    let parts = set.split_once('=').and_then(|(name, value)| {
        let (section, key) = name.split_once('.')?;
        let (section, key) = (section.trim(), key.trim());
        let is_name = !section.contains(is_separator) && !key.contains(is_separator);
        is_name.then_some((section, key, value))
    });
    let Some((section, key, value)) = parts else {
        let redacted = match set.find(is_separator) {
            Some(index) => format!("{}{HIDDEN}", &set[..=index]),
            None => set.to_owned(),
        };
        errors.push(
            Location::Set(String::new()),
            format!("invalid argument {}", quote(&redacted)),
            "expected section.key=value",
        );
        return;
    };
    let location = Location::Set(display_name(&format!("{section}.{key}")));
    settings.apply(
        (section, key),
        RawValue::Untyped(value.to_owned()),
        location,
        errors,
    );
}

/// Formats a setting name from the command line. It is quoted if it must be escaped, truncated or redacted.
fn display_name(name: &str) -> String {
    let quoted = quote(name);
    let bare = &quoted[1..quoted.len() - 1];
    if bare == name {
        name.to_owned()
    } else {
        quoted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load_layers;

    #[test]
    fn the_seeds_have_a_variable_that_every_role_reads() {
        let mut layers = Layers::default();
        let seeds = |layers: &Layers<'_>| {
            let seeds = load_layers(layers).unwrap().config.cluster.seeds;
            let items: Vec<_> = seeds.iter().map(ToString::to_string).collect();
            items.join(",").replace(":8001", "")
        };
        layers.file = Some(SourceFile {
            name: "gcache.toml",
            text: "[cluster]\nseeds = '10.0.0.1'",
        });
        let env = |name: &str, value: &str| (name.into(), value.into());
        layers.environment = vec![env("GCACHE_SEEDS", "")];
        assert_eq!(seeds(&layers), "10.0.0.1");
        layers.environment = vec![env("GCACHE_SEEDS", "10.0.0.2,10.0.0.3")];
        assert_eq!(seeds(&layers), "10.0.0.2,10.0.0.3");
        layers
            .environment
            .push(env("GCACHE__CLUSTER__SEEDS", "10.0.0.4"));
        assert_eq!(seeds(&layers), "10.0.0.4");
        layers.flags = vec![Flag {
            name: "--seeds",
            setting: "cluster.seeds",
            value: "10.0.0.5".to_owned(),
        }];
        assert_eq!(seeds(&layers), "10.0.0.5");
        let invalid = Layers {
            environment: vec![env("GCACHE_SEEDS", "a b")],
            ..Layers::default()
        };
        let message = load_layers(&invalid).unwrap_err().to_string();
        assert!(message.contains("GCACHE_SEEDS"), "{message}");
    }
}
