//! Warnings about input that is accepted but probably unintended, such as a misspelled environment variable.

use super::redact::arguments;
use gcache_runtime::config::{Environment, Layers};
use gcache_runtime::telemetry::complain;

/// Returns a warning for each `GCACHE_*` variable that neither `layers` nor the command line uses.
pub(super) fn ignored_variables(layers: &Layers<'_>) -> Vec<String> {
    let mut texts = arguments();
    texts.extend(layers.file.map(|file| file.text.to_owned()));
    let environment = Environment {
        variables: &layers.environment,
        texts: &texts,
    };
    environment.warnings()
}

/// Warns about misspelled environment variables, for a command that loads no settings.
pub(super) fn print_misspelled_variables() {
    let environment = Environment {
        variables: &std::env::vars_os().collect::<Vec<_>>(),
        texts: &arguments(),
    };
    print(&environment.command_warnings());
}

/// Prints warnings to stderr, for use before logging has started.
pub(super) fn print(warnings: &[String]) {
    for warning in warnings {
        complain(&format!("gcache: warning: {warning}"));
    }
}
