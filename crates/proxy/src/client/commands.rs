//! Encodes the proxy's RESP commands, and interprets their replies. Pure.

use std::hash::Hash;
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use gcache_core::resp_reply::{Malformed, Token, next_token};
use gcache_sql::usage::Outcome;
use gcache_types::ids::as_millis;

/// Values of `detail` in a status that permit an outdated result.
const OUTDATED: [&str; 4] = ["behind", "isolated", "replica", "stale-if-error"];

/// A probe loads nothing, but its `WAIT` must cover the way to another node.
const PROBE_WAIT_MS: &str = "1000";

/// A `GCACHE.QUERY`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lookup {
    pub(crate) sql: String,
    pub(crate) arguments: Vec<Option<String>>,
    pub(crate) zone: Option<String>,
    pub(crate) interval_style: Option<String>,
    /// A WAL token, or `now`.
    pub(crate) after: String,
    /// The longest wait for a load.
    pub(crate) wait: Duration,
}

/// What a [`Lookup`] is sent for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Read,
    /// Loads nothing. The reply shows whether the statement matches, and whether its result is being loaded.
    Probe,
}

/// Encodes a command.
pub(crate) fn command(words: &[&str]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        for part in [
            "$",
            itoa::Buffer::new().format(word.len()),
            "\r\n",
            word,
            "\r\n",
        ] {
            out.extend_from_slice(part.as_bytes());
        }
    }
    out
}

impl Lookup {
    /// A probe that only asks whether gcache has the statement.
    pub(crate) fn without_values(sql: &str, argument_count: usize) -> Self {
        Self {
            sql: sql.to_owned(),
            arguments: vec![None; argument_count],
            ..Self::default()
        }
    }

    /// Is the same for lookups of the same result. A collision only makes one wait for the other.
    pub(super) fn key(&self) -> u64 {
        let mut hasher = Xxh3::new();
        (&self.sql, &self.arguments, &self.zone, &self.interval_style).hash(&mut hasher);
        hasher.digest()
    }

    pub(crate) fn encode(&self, group: &str, mode: Mode) -> Vec<u8> {
        let wait = as_millis(self.wait).max(1).to_string();
        let nulls = (1..).zip(&self.arguments).filter(|(_, it)| it.is_none());
        let nulls: Vec<String> = nulls
            .map(|(position, _): (usize, _)| position.to_string())
            .collect();
        let nulls = Some(nulls.join(",")).filter(|it| !it.is_empty());
        let mut words = vec!["GCACHE.QUERY", group, &self.sql];
        match mode {
            Mode::Read => words.extend(["AFTER", &self.after, "STATUS", "WAIT", &wait]),
            Mode::Probe => words.extend(["STATUS", "CACHED", "WAIT", PROBE_WAIT_MS]),
        }
        for (option, value) in [
            ("ZONE", &self.zone),
            ("INTERVALS", &self.interval_style),
            ("NULLS", &nulls),
        ] {
            words.extend(value.iter().flat_map(|value| [option, value]));
        }
        words.push("ARGS");
        words.extend(
            self.arguments
                .iter()
                .map(|it| it.as_deref().unwrap_or_default()),
        );
        command(&words)
    }
}

/// A reply of gcache.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) value: Option<Vec<u8>>,
    /// The `Cache-Status` of a query that has matched.
    pub(crate) status: Option<String>,
    pub(crate) error: Option<String>,
}

/// gcache's advice to send reads to the database for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    Arguments,
    Statement,
    Briefly,
}

impl Reply {
    /// Decodes the only reply in `input`. `None` if it is incomplete.
    pub(crate) fn decode(mut input: &[u8]) -> Result<Option<Self>, Malformed> {
        let (mut tokens, mut count) = (Vec::new(), 1);
        while tokens.len() < count {
            let Some((token, length)) = next_token(input)? else {
                return Ok(None);
            };
            count += if matches!((&token, count), (Token::Array(3), 1)) {
                3
            } else {
                0
            };
            tokens.push(token);
            input = &input[length..];
        }
        let text = |bytes: &[u8]| Some(String::from_utf8_lossy(bytes).into_owned());
        let (value, status, error) = match tokens[..] {
            _ if !input.is_empty() => return Err(Malformed),
            [Token::Simple] => (None, None, None),
            [Token::Error(message)] => (None, None, text(message)),
            [Token::Value(value)] => (value, None, None),
            [_, Token::Value(value), Token::Value(Some(status)), _] => (value, text(status), None),
            _ => return Err(Malformed),
        };
        let value = value.map(<[u8]>::to_vec);
        Ok(Some(Self {
            value,
            status,
            error,
        }))
    }

    /// The value of a parameter of the status, which is empty for a flag.
    fn parameter(&self, name: &str) -> Option<&str> {
        let parameters = self.status.as_ref()?.split("; ");
        let mut pairs = parameters.map(|it| it.split_once('=').unwrap_or((it, "")));
        pairs.find(|(it, _)| *it == name).map(|(_, value)| value)
    }

    /// The result of a query, if it reflects every commit before its token.
    pub(crate) fn result(&self) -> Option<&[u8]> {
        let is_outdated = self
            .parameter("detail")
            .is_some_and(|it| OUTDATED.contains(&it));
        self.value
            .as_deref()
            .filter(|_| self.status.is_some() && !is_outdated)
    }

    /// Whether gcache does not accept the connection's token.
    pub(crate) fn is_unauthorized(&self) -> bool {
        let prefix = self.error.as_ref().and_then(|it| it.split(' ').next());
        matches!(prefix, Some("NOAUTH" | "NOPERM" | "WRONGPASS"))
    }

    /// Whether a [probe](Mode::Probe) has found a running load.
    pub(crate) fn is_loading(&self) -> bool {
        self.parameter("collapsed").is_some()
    }

    pub(crate) fn skip(&self) -> Option<Skip> {
        match self.parameter("skip") {
            Some("statement") => Some(Skip::Statement),
            Some("briefly") => Some(Skip::Briefly),
            Some(_) => Some(Skip::Arguments),
            None => self.result().is_none().then_some(Skip::Arguments),
        }
    }

    pub(crate) fn outcome(&self) -> Outcome {
        match self.result() {
            Some(_) if self.parameter("hit").is_some() => Outcome::Hit,
            Some(_) if self.parameter("reload").is_some() => Outcome::Invalidated,
            Some(_) => Outcome::Miss,
            None if self.status.is_none() && self.error.is_none() => Outcome::Unmatched,
            None => Outcome::Declined,
        }
    }
}
