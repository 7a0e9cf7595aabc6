//! Value types for the frontend's drain delay and access log settings.

use std::time::Duration;

use crate::config::syntax::rule::{Choice, DurationRange, Rule, explain_or_auto};
use crate::config::syntax::value::RawValue;

/// The keyword that selects automatic detection.
const AUTO: &str = "auto";

/// A duration, or `"auto"`, which parses as `None`.
pub(in crate::config) struct AutoDuration(pub(in crate::config) DurationRange);

impl Rule for AutoDuration {
    type Out = Option<Duration>;

    fn read(&self, raw: &RawValue) -> Option<Option<Duration>> {
        match self.0.read(raw) {
            Some(duration) => Some(Some(duration)),
            None => (raw.text()? == AUTO).then_some(None),
        }
    }

    fn expects(&self) -> String {
        format!("{}, or \"{AUTO}\"", self.0.expects())
    }

    fn explain(&self, raw: &RawValue) -> String {
        explain_or_auto(&self.0, raw)
    }

    fn show(&self, value: &Option<Duration>) -> String {
        match value {
            None => format!("{AUTO:?}"),
            Some(duration) => self.0.show(duration),
        }
    }
}

/// Selects the requests that are written to the access log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLog {
    /// No requests.
    Off,
    /// Failed requests: 5xx, and 4xx other than "no such key".
    Errors,
    /// Failed requests and a sample of the others.
    Sampled,
    /// All requests.
    All,
}

/// The rule for `frontend.access_log`.
pub(in crate::config) const ACCESS_LOG: Choice<AccessLog> = Choice(&[
    (AccessLog::Off, "off"),
    (AccessLog::Errors, "errors"),
    (AccessLog::Sampled, "sampled"),
    (AccessLog::All, "all"),
]);
