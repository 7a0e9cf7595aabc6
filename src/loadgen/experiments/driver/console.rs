//! How an experiment goes, on stderr: a line for each thing that happens.

use std::io::{IsTerminal, Write as _, stderr};

use crate::telemetry::complain;

/// Tells people who watch.
pub(crate) fn note(text: &str) {
    // Load may have left half a line.
    if stderr().is_terminal() {
        let _lost = stderr().write_all(b"\r\x1b[K");
    }
    complain(text);
}
