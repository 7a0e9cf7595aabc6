//! Error replies, whose prefix indicates whether a client should retry. Pure.

use http::StatusCode;

use crate::request::{Core, Outcome, Problem};

/// The maximum number of bytes of client input that an error quotes.
const EXCERPT_MAX_BYTES: usize = 64;

/// The maximum length of an error message, in characters.
const MESSAGE_MAX_CHARS: usize = 512;

/// A simple error. Its text has no control characters, so it cannot break the framing.
#[derive(Debug)]
pub(super) struct ErrorReply {
    /// The encoded line, including the leading `-` and the CRLF.
    line: String,
    /// The equivalent HTTP status, for metrics and logs.
    pub(super) status: StatusCode,
    /// The prefix that replaces `ERR` with `resp.distinct_errors`, if the error can be the reply to a read.
    distinct_prefix: Option<String>,
}

impl ErrorReply {
    /// A client error with this prefix.
    pub(super) fn new(prefix: &str, message: &str) -> Self {
        let printable = |char: char| if char.is_control() { ' ' } else { char };
        let mut line = format!("-{prefix} ");
        line.extend(message.chars().take(MESSAGE_MAX_CHARS).map(printable));
        line.push_str("\r\n");
        let status = StatusCode::BAD_REQUEST;
        Self {
            line,
            status,
            distinct_prefix: None,
        }
    }

    /// A client error with the prefix `ERR`.
    pub(super) fn generic(message: &str) -> Self {
        Self::new("ERR", message)
    }

    /// Sets the prefix that replaces `ERR` with `resp.distinct_errors` to `slug` in capitals, without hyphens.
    pub(super) fn distinct_as(self, slug: &str) -> Self {
        Self {
            distinct_prefix: Some(slug.replace('-', "").to_ascii_uppercase()),
            ..self
        }
    }

    /// Applies `resp.distinct_errors`. Some clients return the same value for `ERR` as for a missing row.
    pub(super) fn with_prefix_for(mut self, core: &Core) -> Self {
        if core.has_distinct_errors
            && let Some(prefix) = &self.distinct_prefix
            && let Some(message) = self.line.strip_prefix("-ERR ")
        {
            self.line = format!("-{prefix} {message}");
        }
        self
    }

    /// Whether the request itself is wrong, as opposed to its token or the state of the frontend.
    pub(super) fn is_invalid_input(&self) -> bool {
        matches!(self.status, StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND)
    }

    /// The reply for a problem. `key` identifies the failed key of a multi-key command.
    pub(super) fn from_problem(problem: &Problem, key: Option<&[u8]>) -> Self {
        let detail = Some(problem.detail()).filter(|detail| !detail.is_empty());
        let mut message = format!("{}: {}", problem.slug(), detail.unwrap_or(problem.title()));
        if let Some(key) = key {
            message = format!("{message} (key \"{}\")", excerpt(key));
        }
        Self {
            status: problem.status(),
            ..Self::new(prefix(problem), &message).distinct_as(problem.slug())
        }
    }

    /// Wraps the error in an `EXECABORT` reply, as the cause of a discarded transaction.
    pub(super) fn aborting(self) -> Self {
        let cause = self.line[1..].trim_end();
        let cause = cause.strip_prefix("ERR ").unwrap_or(cause);
        let message = format!("Transaction discarded because of: {cause}");
        Self {
            status: self.status,
            ..Self::new("EXECABORT", &message)
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        self.line.as_bytes()
    }

    pub(super) fn outcome(&self) -> Outcome {
        Outcome::from_status(self.status)
    }
}

impl From<Problem> for ErrorReply {
    fn from(problem: Problem) -> Self {
        Self::from_problem(&problem, None)
    }
}

/// Returns the error prefix. It is never `READONLY`, which makes go-redis drop the connection.
fn prefix(problem: &Problem) -> &'static str {
    match (problem.slug(), problem.status()) {
        ("no-token", _) => "NOAUTH",
        ("bad-token", _) => "WRONGPASS",
        ("not-allowed", _) => "NOPERM",
        ("no-topology" | "no-groups" | "no-nodes", _) => "LOADING",
        // Some libraries retry TRYAGAIN, which would add to the overload.
        ("overloaded", _) => "ERR",
        (_, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) => "TRYAGAIN",
        _ => "ERR",
    }
}

/// Returns the start of a client's text as printable ASCII.
pub(super) fn excerpt(text: &[u8]) -> String {
    let start = &text[..text.len().min(EXCERPT_MAX_BYTES)];
    let ellipsis = if start.len() < text.len() { "..." } else { "" };
    format!("{}{ellipsis}", start.escape_ascii())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::request::Refusal;
    use crate::route::RouteError;

    #[test]
    fn only_transient_failures_invite_a_retry() {
        let route_problem = |reason| Problem::from_route(reason, || Duration::ZERO);
        for (problem, start) in [
            (Problem::no_such_group("a"), "-ERR no-such-group: "),
            (Problem::values_too_large(), "-ERR values-too-large: "),
            (Problem::no_access(Refusal::Missing), "-NOAUTH no-token: "),
            (Problem::no_access(Refusal::Unknown), "-WRONGPASS bad-"),
            (Problem::no_access(Refusal::Group), "-NOPERM not-allowed: "),
            (Problem::no_topology(), "-LOADING no-topology: "),
            (Problem::no_groups(), "-LOADING no-groups: "),
            (
                route_problem(RouteError::Overloaded("a")),
                "-ERR overloaded: ",
            ),
            (route_problem(RouteError::Deadline), "-TRYAGAIN deadline: "),
            (route_problem(RouteError::Unreachable), "-TRYAGAIN owner-"),
        ] {
            let line = ErrorReply::from(problem).line;
            assert!(line.starts_with(start), "{line}");
        }
    }

    #[test]
    fn a_message_is_one_short_printable_line() {
        let text = "\r\n+OK\x1b\u{9b}".repeat(1_000);
        let problem = Problem::invalid_key(text.clone());
        for key in [None, Some(text.as_bytes())] {
            let line = ErrorReply::from_problem(&problem, key).line;
            let message = line.strip_suffix("\r\n").unwrap();
            assert!(!message.contains(char::is_control) && message.len() < 1_024);
        }
    }
}
