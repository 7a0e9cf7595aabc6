//! Decides which generated groups get `follow`, and lists the setup steps for the others. Pure.

use super::Options;
use gcache_postgres::setup::{Readiness, Setup};
use gcache_types::escape;

/// The maximum number of lines of a script that is included in a summary.
const MAX_SCRIPT_LINES: usize = 40;

/// When generated groups get `follow`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum FollowMode {
    /// Only if `group apply` would accept the group without further database setup.
    WhenReady,
    /// Even if the database must be set up first.
    Always,
}

/// Whether a group gets `follow`.
#[derive(PartialEq, Eq)]
pub(super) enum Decision {
    Follows,
    /// The database must be set up first.
    NotReady,
    /// The generated group does not support `follow`, for this reason.
    Unsupported(String),
}

/// The decision for each group, and the notices for the user.
pub(super) struct Outcome {
    pub(super) decisions: Vec<Decision>,
    pub(super) notices: Vec<String>,
}

/// Decides for each group whether it gets `follow`. `command` is the [`init_command`] for the same groups.
pub(super) fn decide(setup: &Setup, mode: FollowMode, command: &str) -> Outcome {
    let (mut decisions, mut unready) = (Vec::new(), 0);
    for (index, readiness) in setup.groups.iter().enumerate() {
        decisions.push(match readiness {
            Readiness::Unsupported(reason) => Decision::Unsupported(reason.replace('\n', "; ")),
            _ if setup.is_ready(index) => Decision::Follows,
            _ => {
                unready += 1;
                match mode {
                    FollowMode::Always => Decision::Follows,
                    FollowMode::WhenReady => Decision::NotReady,
                }
            }
        });
    }
    let warnings = setup.wal_warnings.iter();
    let mut notices: Vec<String> = warnings.map(|it| escape::line(it)).collect();
    if unready > 0 {
        let plural = if unready == 1 { "" } else { "s" };
        notices.push(format!(
            "the database is not ready for `follow` in {unready} group{plural}; to invalidate keys automatically:"
        ));
        let errors = setup.server_errors.iter();
        notices.extend(errors.map(|error| format!("  {}", escape::line(error))));
        notices.extend(setup_steps(&setup.script, mode, command));
    }
    Outcome { decisions, notices }
}

/// The commands that run `script`, and the script itself if it is short and safe to print.
fn setup_steps(script: &str, mode: FollowMode, command: &str) -> Vec<String> {
    if script.is_empty() {
        return Vec::new();
    }
    let mut steps = Vec::new();
    if mode == FollowMode::WhenReady {
        steps.push(format!("  {} > groups.toml", escape::line(command)));
    }
    steps.push(
        "  gcache changes sql groups.toml --origin URL > follow.sql && psql -v ON_ERROR_STOP=1 -f follow.sql OWNER_URL".into(),
    );
    let is_printable = script.lines().all(|line| escape::line(line) == line);
    if is_printable && script.lines().count() <= MAX_SCRIPT_LINES {
        steps.push(format!("that runs this SQL:\n{}", script.trim_end()));
    }
    if script.lines().any(|line| line.starts_with("ALTER ROLE ")) {
        steps.push("OWNER_URL must connect as a superuser, to grant REPLICATION".into());
    }
    steps.push(
        "then run `gcache group apply groups.toml`, or restart `gcache dev` or `gcache serve`"
            .into(),
    );
    steps
}

/// The `group init --follow` command that generates the same groups.
pub(super) fn init_command(tables: &[String], options: &Options) -> String {
    let mut words = vec!["gcache group init --follow --origin URL".to_owned()];
    let flags = [
        (options.unique_keys, "--unique-keys"),
        (options.foreign_keys, "--foreign-keys"),
        (options.include_secrets, "--include-secrets"),
    ];
    let enabled = flags.into_iter().filter(|(is_set, _)| *is_set);
    words.extend(enabled.map(|(_, flag)| flag.to_owned()));
    let schemas = options.schema.iter();
    words.extend(schemas.map(|schema| format!("--schema={}", shell_word(schema))));
    let ttl = options.ttl.iter();
    words.extend(ttl.map(|ttl| format!("--ttl={}", shell_word(ttl))));
    words.extend(
        tables
            .iter()
            .map(|table| format!("--tables={}", shell_word(table))),
    );
    words.join(" ")
}

pub(in crate::cli) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-' | '/');
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
