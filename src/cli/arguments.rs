//! Keeps credentials in arguments out of the process list, which every user can read.
//!
//! The process executes itself again with each such argument redacted, and the original in its environment, which only
//! its own user can read.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::print::warn;
use gcache_runtime::config::redact;

/// The variable with the original of the argument at `index`.
fn variable(index: usize) -> String {
    format!("GCACHE_ARGUMENT_{index}")
}

/// Returns `None` if the argument has no credential.
fn redacted(argument: &OsStr) -> Option<OsString> {
    let text = argument.to_string_lossy();
    let redacted = redact(&text);
    (redacted != text).then(|| redacted.into())
}

/// The arguments as the user has passed them, with the program name.
pub(super) fn original() -> Vec<OsString> {
    let restore = |(index, visible): (usize, OsString)| {
        // A child process can inherit the variables, with other arguments.
        let hidden = env::var_os(variable(index));
        let hidden = hidden.filter(|it| redacted(it).as_ref() == Some(&visible));
        hidden.unwrap_or(visible)
    };
    env::args_os().enumerate().map(restore).collect()
}

/// Replaces this process if the process list shows a credential in its arguments.
pub(super) fn hide() {
    let arguments = original();
    let is_restored = env::args_os().ne(arguments.iter().cloned());
    if is_restored || arguments.iter().skip(1).all(|it| redacted(it).is_none()) {
        return;
    }
    // Executing /proc/self/exe would rename the process to "exe".
    let error = env::current_exe().map_or_else(
        |error| error,
        |program| {
            let mut command = Command::new(program);
            command.arg0(&arguments[0]);
            for (index, argument) in arguments.iter().enumerate().skip(1) {
                match redacted(argument) {
                    Some(visible) => command.env(variable(index), argument).arg(visible),
                    None => command.arg(argument),
                };
            }
            command.exec()
        },
    );
    warn(&format!(
        "failed to hide a credential in the arguments from other users: {error}"
    ));
}
