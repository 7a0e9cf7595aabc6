//! Finds `GCACHE_*` environment variables that have no effect, and suggests the intended name. Pure.

#[cfg(test)]
mod tests;

use std::ffi::OsString;

use super::layers::{NAME_VARIABLE, PREFIX, SEEDS_VARIABLE};
use super::report::quote;
use super::suggest::nearest;
use crate::config::sections::SCHEMA;

const PRODUCT: &str = "GCACHE";

/// The variables that commands read, other than settings.
const COMMAND_VARIABLES: [&str; 9] = [
    SEEDS_VARIABLE,
    NAME_VARIABLE,
    "GCACHE_FRONTEND_TLS_BUNDLE",
    "GCACHE_GRAFANA_URL",
    "GCACHE_READER",
    "GCACHE_READER_PASSWORD",
    "GCACHE_RUNBOOK_URL",
    "GCACHE_TLS_BUNDLE",
    "GCACHE_TOKEN",
];

/// The variables of the project's deployments, example clients and tests, without `GCACHE_`. `*` matches any suffix.
const TOOL_VARIABLES: [&str; 23] = [
    "ALB",
    "ARGUMENT_*",
    "BLESS",
    "BUDGET_NODES",
    "COMMIT",
    "DATABASE_CA",
    "DEPLOY_POLL",
    "ECS_LOCAL",
    "ENV_DIR",
    "FRONTEND",
    "FROZEN_SECONDS",
    "FUZZ*",
    "GROUPS",
    "HEDGE_MS",
    "HISTORIES",
    "OPERATIONS",
    "OPERATOR",
    "PROBE",
    "ROLLOVERS",
    "SIM_*",
    "SIMULATED_VERSION",
    "SOAK_*",
    "TEST*",
];

/// The environment of a process, and the other input that may refer to its variables.
pub(crate) struct Environment<'a> {
    pub(crate) variables: &'a [(OsString, OsString)],
    /// The command-line arguments and configuration files. A variable that they mention, as in `env:NAME`, is in use.
    pub(crate) texts: &'a [String],
}

impl Environment<'_> {
    /// Returns a warning for each variable that a command with settings ignores.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let warn = |name: String| match suggestion(&name) {
            Some(intended) => misspelled(&name, &intended),
            None => format!(
                "unknown environment variable {} is ignored; settings are named {PREFIX}SECTION__KEY",
                quote(&name)
            ),
        };
        self.unused().into_iter().map(warn).collect()
    }

    /// Returns the warnings for a command that loads no settings. Such a command may share its environment with an
    /// application, so only misspellings of [`COMMAND_VARIABLES`] are reported.
    pub(crate) fn command_warnings(&self) -> Vec<String> {
        let warn = |name: String| {
            let intended = closest(&name, &COMMAND_VARIABLES.map(str::to_owned))?;
            Some(misspelled(&name, &intended))
        };
        self.unused().into_iter().filter_map(warn).collect()
    }

    /// Returns the sorted names of the unused variables that start with `GCACHE`, ignoring case.
    fn unused(&self) -> Vec<String> {
        let prefixed: Vec<_> = self
            .variables
            .iter()
            .map(|(name, value)| (name.to_string_lossy(), value.to_string_lossy()))
            .filter(|(name, _)| name.to_uppercase().starts_with(PRODUCT))
            .collect();
        let is_mentioned = |name: &str| {
            let values = prefixed.iter().map(|(_, value)| &**value);
            let texts = self.texts.iter().map(String::as_str).chain(values);
            let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
            texts
                .flat_map(|text| text.split(is_separator))
                .any(|word| word == name)
        };
        let mut names: Vec<_> = prefixed
            .iter()
            .filter(|(name, value)| !is_known(name) && !is_service_link(name, value))
            .map(|(name, _)| name.to_string())
            .filter(|name| !is_mentioned(name))
            .collect();
        names.sort();
        names
    }
}

fn misspelled(name: &str, intended: &str) -> String {
    let name = quote(name);
    format!("unknown environment variable {name} is ignored; did you mean {intended}?")
}

/// Names with the `GCACHE__` prefix count as known, because `load` rejects invalid settings. `GCACHE` itself is also
/// known: scripts use it for the path of the executable.
fn is_known(name: &str) -> bool {
    let is_tool = |rest: &str| {
        TOOL_VARIABLES
            .iter()
            .any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => rest.starts_with(prefix),
                None => rest == *pattern,
            })
    };
    name.starts_with(PREFIX)
        || name.eq_ignore_ascii_case(PRODUCT)
        || COMMAND_VARIABLES.contains(&name)
        || name.strip_prefix("GCACHE_").is_some_and(is_tool)
}

/// Whether Kubernetes sets the variable for a service named `gcache` or `gcache-SOMETHING`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_protocol = |word: &str| ["TCP", "UDP", "SCTP"].contains(&&*word.to_uppercase());
    let words: Vec<_> = name.split('_').collect();
    let is_port = |words: &[&str]| words[0] == "PORT" && is_protocol(words[2]);
    let scheme = value.split_once("://").map(|(scheme, _)| scheme);
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && scheme.is_some_and(is_protocol)
        || words.windows(3).any(is_port)
}

/// Returns the variable that `name` probably stands for, or several joined by "or".
pub(in crate::config) fn suggestion(name: &str) -> Option<String> {
    let settings = SCHEMA.sections.iter().flat_map(|section| {
        section.keys.iter().map(|key| {
            let variable = format!("{PREFIX}{}__{}", section.name, key.name);
            (key.name, variable.to_uppercase())
        })
    });
    let (keys, mut known): (Vec<_>, Vec<_>) = settings.unzip();
    // The section may be missing, as in `GCACHE_MEMORY`.
    let with_key = |key: &str| {
        let matching = keys
            .iter()
            .zip(&known)
            .filter(|(candidate, _)| stem(candidate) == key);
        let variables: Vec<_> = matching.map(|(_, variable)| variable.as_str()).collect();
        (!variables.is_empty()).then(|| variables.join(" or "))
    };
    let name_stem = stem(name);
    let is_complete = known.iter().any(|variable| stem(variable) == name_stem);
    let exact_key = with_key(&name_stem).filter(|_| !is_complete);
    let stems: Vec<_> = keys.iter().map(|key| stem(key)).collect();
    let near_key = nearest(&name_stem, stems.iter().map(String::as_str)).and_then(with_key);
    known.extend(COMMAND_VARIABLES.map(str::to_owned));
    exact_key.or_else(|| closest(name, &known)).or(near_key)
}

/// The nearest of `known`, ignoring case, underscores and the common prefix.
fn closest(name: &str, known: &[String]) -> Option<String> {
    let stems: Vec<_> = known.iter().map(|name| stem(name)).collect();
    let matched = nearest(&stem(name), stems.iter().map(String::as_str))?;
    let index = stems.iter().position(|stem| stem == matched)?;
    Some(known[index].clone())
}

/// Returns `NODEMEMORY` for `GCACHE__NODE__MEMORY`.
fn stem(name: &str) -> String {
    let name = name.to_uppercase();
    let rest = name.strip_prefix(PRODUCT).unwrap_or(&name);
    rest.chars().filter(|c| c.is_alphanumeric()).collect()
}
