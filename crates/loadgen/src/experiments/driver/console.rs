//! Progress messages of an experiment, on stderr.

use std::io::{IsTerminal, Write as _, stderr};

use gcache_runtime::telemetry::complain;

/// Prints a progress message.
pub(crate) fn note(text: &str) {
    // Clear the load's unterminated progress line.
    if stderr().is_terminal() {
        let _ignored = stderr().write_all(b"\r\x1b[K");
    }
    complain(text);
}
