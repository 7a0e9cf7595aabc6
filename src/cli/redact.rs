//! Removes credentials from errors that repeat a command-line argument.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use gcache_runtime::config::{HIDDEN, redact, redact_rejected};
use gcache_types::escape;

/// An argument that contains one of these strings may be followed by a secret that the shell split into its own
/// argument.
const SECRET_WORDS: [&str; 5] = ["password", "token", "bundle", "key", "://"];

/// The arguments of this process, without the program name.
pub(super) fn arguments() -> Vec<String> {
    let words = super::arguments::original().into_iter().skip(1);
    words
        .map(|word| word.to_string_lossy().into_owned())
        .collect()
}

/// Redacts and escapes the argument or value that a parser error quotes.
pub(super) fn parser_error(mut error: clap::Error) -> clap::Error {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(argument)) = error.get(kind) else {
        return error;
    };
    let is_unexpected = error.kind() == ErrorKind::UnknownArgument;
    let redacted = if is_unexpected && follows_secret(argument, &arguments()) {
        HIDDEN.to_owned()
    } else {
        escape::line(&redact_rejected(argument))
    };
    if redacted != *argument {
        error.insert(kind, ContextValue::String(redacted));
        // clap's suggestions would repeat the unredacted argument.
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Whether the unexpected `argument` could be a secret, as in `--set origin.password VALUE`.
fn follows_secret(argument: &str, arguments: &[String]) -> bool {
    let is_flag =
        argument.starts_with('-') && argument.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let mut earlier = arguments.iter().take_while(|word| *word != argument);
    !is_flag && earlier.any(|word| SECRET_WORDS.iter().any(|marker| word.contains(marker)))
}

/// Redacts every argument and `GCACHE_` variable that `message` repeats, such as a URL with a password.
pub(super) fn message(message: String) -> String {
    let variables = std::env::vars_os()
        .filter(|(name, _)| name.to_string_lossy().starts_with("GCACHE_"))
        .map(|(_, value)| value.to_string_lossy().into_owned());
    let inputs = arguments().into_iter().chain(variables);
    inputs.fold(message, |message, input| redact_input(&input, message))
}

fn redact_input(input: &str, message: String) -> String {
    let flag = input.split_once('=').filter(|_| input.starts_with("--"));
    // Messages quote a base URL without its trailing slash.
    let value = flag.map_or(input, |(_, value)| value).trim_end_matches('/');
    let redacted = redact(value);
    if redacted == value {
        return message;
    }
    let escaped = format!("{value:?}");
    let escaped = &escaped[1..escaped.len() - 1];
    message
        .replace(value, &redacted)
        .replace(escaped, &redacted)
}
