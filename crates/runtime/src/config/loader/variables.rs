//! Finds `GCACHE_*` environment variables that have no effect. Pure.

use std::ffi::OsString;

use super::layers::{NAME_VARIABLE, PREFIX, SEEDS_VARIABLE};
use crate::config::redact::quote;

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
pub struct Environment<'a> {
    /// Names and values, which need not be UTF-8.
    pub variables: &'a [(OsString, OsString)],
    /// The command-line arguments and configuration files. A variable that they mention, as in `env:NAME`, is in use.
    pub texts: &'a [String],
}

impl Environment<'_> {
    /// Returns a warning for each variable that a command with settings ignores.
    pub fn warnings(&self) -> Vec<String> {
        let warn = |name: String| {
            format!(
                "unknown environment variable {} is ignored; settings are named {PREFIX}SECTION__KEY",
                quote(&name)
            )
        };
        self.unused().into_iter().map(warn).collect()
    }

    /// Returns the warnings for a command that loads no settings. It may share its environment with an application, so
    /// only near misses of its own variables are reported.
    pub fn command_warnings(&self) -> Vec<String> {
        let warn = |name: String| {
            let distance = |known: &&str| strsim::damerau_levenshtein(&name.to_uppercase(), known);
            let nearest = COMMAND_VARIABLES.into_iter().min_by_key(distance);
            let (intended, name) = (nearest.filter(|it| distance(it) <= 2)?, quote(&name));
            Some(format!(
                "unknown environment variable {name} is ignored; did you mean {intended}?"
            ))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(variables: &[(&str, &str)], text: &str) -> Vec<String> {
        let variables = variables.iter();
        let variables: Vec<_> = variables
            .map(|(name, value)| (OsString::from(name), OsString::from(value)))
            .collect();
        let environment = Environment {
            variables: &variables,
            texts: &[text.to_owned()],
        };
        environment.warnings()
    }

    #[test]
    fn a_variable_without_effect_causes_a_warning() {
        for name in [
            "GCACHE_NODE_MEMORY",
            "GCACHE_FRONTEND__ACCESS",
            "gcache__node__memory",
            "GCACHE_PORT",
            "GCACHE_SEED",
        ] {
            let expected = format!(
                "unknown environment variable {name:?} is ignored; settings are named GCACHE__SECTION__KEY"
            );
            assert_eq!(warnings(&[(name, "1")], ""), [expected]);
        }
    }

    #[test]
    fn variables_that_are_in_use_cause_no_warning() {
        let variables = [
            ("PATH", "/bin"),
            ("GCACHE", "./gcache"),
            ("GCACHE__NODE__MEMORY", "1GiB"),
            ("GCACHE_SEEDS", "a"),
            ("GCACHE_TEST_POSTGRES", "18"),
            ("GCACHE_TLS_BUNDLE", "env:GCACHE_SECRET"),
            ("GCACHE_SECRET", "x"),
            ("GCACHE_TOKENS", "x"),
            ("GCACHE_SERVICE_HOST", "10.0.0.1"),
            ("GCACHE_SERVICE_PORT", "9999"),
            ("GCACHE_SERVICE_PORT_HTTP", "9999"),
            ("GCACHE_PORT", "tcp://10.0.0.1:9999"),
            ("GCACHE_FRONTEND_PORT", "tcp://10.0.0.1:9999"),
            ("GCACHE_PORT_9999_TCP", "tcp://10.0.0.1:9999"),
            ("GCACHE_NODE_PORT_8001_TCP_ADDR", "10.0.0.1"),
        ];
        let warnings = warnings(&variables, "env = \"GCACHE_TOKENS\"");
        assert_eq!(warnings, Vec::<String>::new());
    }

    #[test]
    fn the_variables_in_the_command_reference_are_known() {
        let reference = include_str!("../../../../../docs/reference/cli.md");
        let words = reference.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names: Vec<_> = words.filter(|word| word.starts_with("GCACHE_")).collect();
        assert!(names.contains(&"GCACHE_TOKEN"));
        for name in names {
            assert!(is_known(name), "add {name} to COMMAND_VARIABLES");
        }
    }
}
