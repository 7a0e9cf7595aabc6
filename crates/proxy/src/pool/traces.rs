//! Follows what the client of a pooled connection may leave behind, and keeps the greeting for the next. Pure.

use memchr::memmem;

use crate::prepared::reserved::is_reserved;
use crate::protocol::wire::{self, IDLE, Reader};
use gcache_types::sql_lexer::tokenize;

/// These commands call no function, and prepare no statement.
const PLAIN_COMMANDS: &str =
    "abort begin commit deallocate discard end release reset rollback savepoint set show start";

/// These keep state that neither `DISCARD ALL` resets, nor every role can see.
const STATEFUL_FUNCTIONS: [&[u8]; 2] = [b"pg_backup_start", b"pg_replication_origin_session"];

/// Only this much of a text is searched for DDL.
const MAX_COMMAND_BYTES: usize = 1 << 10;

pub(crate) struct Traces {
    /// The messages of the login, other than the following.
    preamble: Vec<u8>,
    /// The body of the last `ParameterStatus` of each setting.
    parameters: Vec<Box<[u8]>>,
    /// The body of the server's `BackendKeyData`, which no client gets.
    pub(crate) server_key: Box<[u8]>,
    /// The client's statements, other than plain commands.
    pub(crate) statements: u64,
    /// Whether the server has the statements of the [reset](super::reset).
    pub(super) has_reset: bool,
    /// Whether no reset would make the session like a new one.
    pub(crate) is_spoiled: bool,
}

impl Traces {
    /// Takes the server's messages of a login, without the requests for a password.
    pub(crate) fn new(greeting: &[u8]) -> Self {
        let mut traces = Self {
            preamble: Vec::new(),
            parameters: Vec::new(),
            server_key: Box::default(),
            statements: 0,
            has_reset: false,
            is_spoiled: false,
        };
        for message in wire::messages(greeting) {
            match message.kind {
                b'S' => traces.note_reply(b'S', message.body),
                b'K' => traces.server_key = message.body.into(),
                b'Z' => {}
                kind => wire::write(&mut traces.preamble, kind, &[message.body]),
            }
        }
        traces
    }

    /// The messages of a login, with this `BackendKeyData`.
    pub(crate) fn greeting(&self, key: &[u8]) -> Vec<u8> {
        let mut out = self.preamble.clone();
        for body in &self.parameters {
            wire::write(&mut out, b'S', &[body]);
        }
        wire::write(&mut out, b'K', &[key]);
        wire::write(&mut out, b'Z', &[&[IDLE]]);
        out
    }

    /// Takes a message of the client's, or its start. Returns whether it needs a database without other sessions.
    pub(crate) fn note_request(&mut self, kind: u8, body: &[u8]) -> bool {
        let mut reader = Reader(body);
        let (name, sql) = match kind {
            b'P' => (reader.string().unwrap_or(body), reader.string()),
            b'Q' => (&b""[..], reader.string()),
            b'F' => (&b""[..], None),
            _ => return false,
        };
        self.statements += u64::from(!name.is_empty() || !sql.is_some_and(is_plain_command));
        let text = body.to_ascii_lowercase();
        self.is_spoiled |= is_reserved(name)
            || (STATEFUL_FUNCTIONS.iter()).any(|it| memmem::find(&text, it).is_some());
        // After a rollback, only its buffers show that a session has had a temporary table.
        self.is_spoiled |= sql.is_some_and(|it| has_command(it, "temp temporary"));
        sql.is_some_and(|it| has_command(it, "database"))
    }

    /// Takes a message of the server's. Its body is empty if it was too long.
    pub(crate) fn note_reply(&mut self, kind: u8, body: &[u8]) {
        match (kind, body) {
            (b'S', []) | (b'C', b"LOAD\0") => self.is_spoiled = true,
            (b'S', _) => {
                let is_same = |it: &&mut Box<[u8]>| Reader(it).string() == Reader(body).string();
                match self.parameters.iter_mut().find(is_same) {
                    Some(known) => *known = body.into(),
                    None => self.parameters.push(body.into()),
                }
            }
            (b'C', b"DISCARD ALL\0" | b"DEALLOCATE ALL\0") => self.has_reset = false,
            _ => {}
        }
    }
}

fn first_word(sql: &[u8]) -> &[u8] {
    let mut words = (sql.trim_ascii_start()).split(|it| !it.is_ascii_alphabetic());
    words.next().unwrap_or_default()
}

fn is_listed(list: &str, word: &[u8]) -> bool {
    (list.split(' ')).any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
}

/// Also true for the queries with which drivers test a connection.
fn is_plain_command(sql: &[u8]) -> bool {
    let sql = sql.trim_ascii();
    let sql = sql.strip_suffix(b";").unwrap_or(sql);
    sql.is_empty()
        || sql.eq_ignore_ascii_case(b"select 1")
        || is_listed(PLAIN_COMMANDS, first_word(sql)) && !sql.contains(&b';')
}

/// Whether it alters, creates or drops one of these kinds of objects.
fn has_command(sql: &[u8], objects: &str) -> bool {
    const VERBS: &str = "alter create drop";
    let start = &sql[..sql.len().min(MAX_COMMAND_BYTES)];
    let verb = first_word(start);
    // A text without a first word starts with a comment.
    (verb.is_empty() || is_listed(VERBS, verb))
        && (tokenize(&String::from_utf8_lossy(start)).array_windows()).any(|[verb, object]| {
            is_listed(objects, object.text.as_bytes()) && is_listed(VERBS, verb.text.as_bytes())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_unnamed_command_is_known_to_leave_no_statement_or_plan() {
        let counts = |kind, body: &str| {
            let mut traces = Traces::new(&[]);
            traces.note_request(kind, body.as_bytes());
            traces.statements == 1
        };
        for plain in ["\0", " Begin ;\0", "SET a = 1\0", "SELECT 1\0"] {
            assert!(!counts(b'Q', plain), "{plain}");
        }
        for other in ["SET a = 1; SELECT f()\0", "SELECT 1, f()\0", "SET a = 'cut"] {
            assert!(counts(b'Q', other), "{other}");
        }
        assert!(counts(b'P', "name\0BEGIN\0") && !counts(b'P', "\0BEGIN\0") && counts(b'F', ""));
    }

    #[test]
    fn commands_on_a_database_are_found_behind_comments() {
        let changes_database = |sql: &[u8]| has_command(sql, "database");
        assert!(changes_database(b"/* a */ -- b\n drop\tDATABASE a"));
        assert!(changes_database(b"CREATE DATABASE a TEMPLATE b"));
        assert!(!changes_database(
            b"/* DROP DATABASE */ CREATE TABLE database ()"
        ));
    }
}
