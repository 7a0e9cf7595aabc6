//! Tells apart the sessions in which a text may mean something else, or should have another plan. Pure.
//!
//! It follows only what the connection shows. The settings that the server reports are exact. No result depends on the
//! others: a guard fails, and a probe shows it, in a session that differs.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::LazyLock;

use foldhash::quality::RandomState;

use super::reason::Reason;
use crate::protocol::startup::Login;
use crate::protocol::wire::Reader;
use gcache_types::sql_lexer::{Kind, Token, tokenize};

/// A longer text is not searched for `SET`.
const MAX_COMMAND_BYTES: usize = 2 << 10;

/// Further settings are ignored.
const MAX_SETTINGS: usize = 64;

const MIN_SERVER_VERSION: u32 = 15;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// Where the value of a setting comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Source {
    Reported,
    Session,
    Transaction,
}

#[derive(Default)]
pub(crate) struct Scope {
    /// The database and the user, and the other parameters of the startup message.
    login: (Box<[u8]>, Box<[u8]>, u64),
    settings: BTreeMap<(Source, String), String>,
    /// The hashes of the login, and of everything.
    hashes: Option<(u64, u64)>,
    /// Whether a setting has had a value that only a `Bind` shows. Each of its values would make a guard fail.
    pub(super) is_unknown: bool,
}

impl Scope {
    pub(super) fn new(login: &Login) -> Self {
        Self {
            login: (login.database.clone(), login.user.clone(), login.options),
            ..Self::default()
        }
    }

    /// The hashes of the database and user, and of the whole scope.
    pub(crate) fn hashes(&mut self) -> (u64, u64) {
        let (login, hasher) = (&self.login, &*HASHER);
        *(self.hashes).get_or_insert_with(|| {
            (
                hasher.hash_one((&login.0, &login.1)),
                hasher.hash_one((login, &self.settings)),
            )
        })
    }

    fn reported(&self, name: &str) -> &str {
        let found = self.settings.iter().find(|((_, it), _)| it == name);
        found
            .filter(|((it, _), _)| *it == Source::Reported)
            .map_or("", |(_, value)| value)
    }

    pub(super) fn check_server(&self) -> Result<(), Reason> {
        let major = self
            .reported("server_version")
            .split(|it: char| !it.is_ascii_digit())
            .next();
        let is_supported = major.and_then(|it| it.parse().ok()) >= Some(MIN_SERVER_VERSION);
        is_supported.then_some(()).ok_or(Reason::Server)
    }

    pub(super) fn is_standby(&self) -> bool {
        self.reported("in_hot_standby") == "on"
    }

    /// Whether the server reads UTF-8 as it is.
    pub(super) fn is_unicode(&self) -> bool {
        ["client_encoding", "server_encoding"]
            .iter()
            .all(|it| self.reported(it) == "UTF8")
    }

    /// Whether the server splits this text as the proxy's parser does.
    pub(crate) fn reads_as_parser(&self, sql: &str) -> bool {
        (sql.is_ascii() || self.is_unicode())
            && (!sql.contains('\\') || self.reported("standard_conforming_strings") == "on")
    }

    fn set(&mut self, source: Source, name: &str, value: String) {
        let name = name.trim_matches(['"', '\'']).to_ascii_lowercase();
        // These can have a new value for each request, and change no plan.
        let is_ignored = name.contains('.')
            || name.ends_with("timeout")
            || matches!(&*name, "application_name" | "transaction" | "constraints");
        if !is_ignored && (source == Source::Reported || self.settings.len() < MAX_SETTINGS) {
            self.is_unknown |= source != Source::Reported && value.starts_with('$');
            self.settings.insert((source, name), value);
            self.hashes = None;
        }
    }

    fn forget(&mut self, is_forgotten: impl Fn(Source, &str) -> bool) {
        let count = self.settings.len();
        self.settings
            .retain(|(source, name), _| !is_forgotten(*source, name));
        self.hashes = self.hashes.filter(|_| self.settings.len() == count);
    }

    /// Takes the body of a `ParameterStatus`.
    pub(super) fn note_report(&mut self, body: &[u8]) {
        let mut reader = Reader(body);
        let mut next = || String::from_utf8_lossy(reader.string().unwrap_or_default());
        let (name, value) = (next(), next());
        self.set(Source::Reported, &name, value.into_owned());
    }

    /// Forgets what the client has set.
    pub(super) fn reset(&mut self) {
        self.forget(|source, _| source != Source::Reported);
        self.is_unknown = false;
    }

    pub(super) fn end_transaction(&mut self) {
        if (self.settings.last_key_value()).is_some_and(|((it, _), _)| *it == Source::Transaction) {
            self.forget(|source, _| source == Source::Transaction);
        }
    }

    /// Takes the text of any statement, as it is sent.
    pub(super) fn note_text(&mut self, sql: &[u8]) {
        let mut start = sql.trim_ascii_start();
        if start.starts_with(b"/*") && sql.len() <= MAX_COMMAND_BYTES {
            let end = start.windows(2).position(|it| it == b"*/");
            start = start[end.map_or(0, |it| it + 2)..].trim_ascii_start();
        }
        let has = |word: &&str| {
            (start.get(..word.len())).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
        };
        let starts = [
            "set",
            "reset",
            "discard",
            "begin;",
            "select set_config",
            "select pg_catalog.set_config",
        ];
        if sql.len() <= MAX_COMMAND_BYTES
            && starts.iter().any(has)
            && let Ok(sql) = str::from_utf8(sql)
        {
            tokenize(sql)
                .split(|it| it.is(";"))
                .for_each(|it| self.note_command(it));
        }
    }

    fn note_command(&mut self, tokens: &[Token<'_>]) {
        // `SET a = b` and `SET a TO b` are the same.
        let join = |tokens: &[Token<'_>]| {
            let parts = tokens.iter().filter(|it| !it.is_any(&["=", "to"]));
            Vec::from_iter(parts.map(|it| it.text)).join(" ")
        };
        let source = |is_local| {
            if is_local {
                Source::Transaction
            } else {
                Source::Session
            }
        };
        match tokens {
            [verb, all] if verb.is_any(&["reset", "discard"]) && all.is("all") => {
                self.forget(|source, name| {
                    source != Source::Reported && (name != "role" || verb.is("discard"))
                });
            }
            [verb, name, ..] if verb.is("reset") => {
                self.forget(|source, it| source != Source::Reported && name.is(it));
            }
            [verb, first, rest @ ..] if verb.is("set") => {
                let (name, value) = match rest {
                    [name, value @ ..] if first.is_any(&["local", "session"]) => (name, value),
                    _ => (first, rest),
                };
                if !value.first().is_some_and(|it| it.is(".")) {
                    self.set(source(first.is("local")), name.text, join(value));
                }
            }
            _ => {
                for [function, _, name, _, value, _, is_local] in tokens.array_windows() {
                    if function.is("set_config") && name.kind == Kind::Literal {
                        self.set(
                            source(is_local.is("true")),
                            name.text,
                            value.text.to_owned(),
                        );
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_can_change_a_plan_change_the_scope() {
        let after = |texts: &[&str]| {
            let mut scope = Scope::default();
            for text in texts {
                scope.hashes();
                match *text {
                    "COMMIT" => scope.end_transaction(),
                    _ => scope.note_text(text.as_bytes()),
                }
            }
            scope.hashes().1
        };
        for texts in [
            &[
                "SET app.tenant = 1",
                "SET LOCAL lock_timeout = 5",
                "SELECT set_config('a.b', '1', true)",
            ][..],
            &["BEGIN; SET LOCAL enable_seqscan = off", "COMMIT"],
            &["SET ROLE a", "RESET ROLE"],
            &["SET ROLE a; SET search_path = b", "DISCARD ALL"],
        ] {
            assert_eq!(after(texts), after(&[]), "{texts:?}");
        }
        assert_eq!(
            after(&["SET search_path = a", "SET SESSION search_path TO b"]),
            after(&["SET search_path = b"])
        );
        for text in [
            "SET LOCAL jit = off",
            "/* b */ SET ROLE a",
            "SELECT set_config('search_path', 'a', false)",
        ] {
            assert_ne!(after(&[text]), after(&[]), "{text}");
        }
    }
}
