//! What a frontend does at its end, and what it writes of requests.

use std::time::Duration;

use super::rule::{Rule, Span, Text, explain_or_auto};
use super::value::Given;

/// How a setting says that the process finds out by itself.
const AUTO: &str = "auto";

/// A duration, or one that the process finds out.
pub(super) struct AutoSpan(pub(super) Span);

impl Rule for AutoSpan {
    type Out = Option<Duration>;

    fn read(&self, given: &Given) -> Option<Option<Duration>> {
        match self.0.read(given) {
            Some(span) => Some(Some(span)),
            None => (given.text()? == AUTO).then_some(None),
        }
    }

    fn expects(&self) -> String {
        format!("{}, or \"{AUTO}\"", self.0.expects())
    }

    fn explain(&self, given: &Given) -> String {
        explain_or_auto(&self.0, given)
    }

    fn show(&self, value: &Option<Duration>) -> String {
        match value {
            None => format!("{AUTO:?}"),
            Some(span) => self.0.show(span),
        }
    }
}

/// Requests that have a line in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLog {
    /// None.
    Off,
    /// Those that were not answered as asked: 4xx but "no such key", and 5xx.
    Errors,
    /// These, and a share of the others.
    Sampled,
    /// All.
    All,
}

impl AccessLog {
    const WORDS: [(Self, &'static str); 4] = [
        (Self::Off, "off"),
        (Self::Errors, "errors"),
        (Self::Sampled, "sampled"),
        (Self::All, "all"),
    ];
}

/// These requests, as a setting.
pub(super) const ACCESS_LOG: Text<AccessLog> = Text {
    expects: "\"off\", \"errors\", \"sampled\" or \"all\"",
    read: |text| {
        let known = AccessLog::WORDS.iter().find(|(_, word)| *word == text);
        known.map(|(choice, _)| *choice)
    },
    write: |choice| {
        let known = AccessLog::WORDS.iter().find(|(known, _)| known == choice);
        known.map_or("", |(_, word)| word).to_owned()
    },
};
