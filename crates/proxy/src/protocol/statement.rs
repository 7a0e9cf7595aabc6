//! Classifies a client's SQL, and spells the declared types of a read's parameters as casts. Pure.
//!
//! The classification only selects candidates. gcache decides whether a text is cached, and PostgreSQL whether the
//! session may be served.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::values::cast_name;
use gcache_sql::matching::shape::Shape;
use gcache_types::ids::as_millis;
use gcache_types::sql_lexer::{Kind, Token, tokenize};
use gcache_types::sql_names::MAX_IDENTIFIER_BYTES;

/// The OID with which a client may leave a type to the server, besides 0.
const UNKNOWN: u32 = 705;

/// With one of these words, a query writes, locks rows or has several statements.
const EFFECTS: [&str; 6] = [";", "into", "insert", "update", "delete", "merge"];

/// About the memory that a connection needs for a prepared statement, apart from its text.
pub(crate) const ENTRY_BYTES: usize = 192;

/// What a client's SQL is to the proxy.
#[derive(Clone, Debug)]
pub(crate) enum Statement {
    Read(Arc<Read>),
    /// A read that cannot be looked up, because of its size or a parameter's type.
    UnsupportedRead,
    Begin,
    /// `DEALLOCATE` of one name.
    Deallocate(Box<[u8]>),
    /// With the name, if it creates a table that outlasts the transaction.
    CreateTemporary(Option<Box<str>>),
    /// `DROP TABLE` of one name without a schema.
    DropTable(Box<str>),
    /// A `DO` block that may run a command without event triggers, such as `ALTER ROLE`.
    AdministrativeBlock,
    Other,
}

/// A `SELECT` that gcache may have.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) source: Arc<Source>,
    /// When the server last analyzed the text, in milliseconds of the proxy's clock.
    parsed_at_ms: AtomicU64,
    /// When the client has sent it.
    pub(crate) first_parsed_at: Duration,
}

/// The part of a [`Read`] that connections can share.
#[derive(Debug)]
pub(crate) struct Source {
    /// The client's text.
    pub(crate) sql: Box<str>,
    /// The declared types of its parameters.
    pub(crate) types: Vec<u32>,
    /// The text with casts, if it needs any.
    typed: Option<Box<str>>,
    /// Identifies the texts that differ only in their values.
    pub(crate) shape: Arc<str>,
    /// Whether its shape is only a guess, and its casts are missing.
    pub(crate) is_presumed: bool,
}

impl Statement {
    pub(crate) fn classify(sql: &[u8], types: Vec<u32>, now: Duration) -> Self {
        let Ok(sql) = str::from_utf8(sql) else {
            return Self::Other;
        };
        if Self::may_be_read(sql)
            && let Some(read) = Self::as_read(sql, types, now)
        {
            return read;
        }
        let mut later = memchr::memchr_iter(b';', sql.as_bytes()).map(|it| &sql[it + 1..]);
        let may_be_block = |it: &str| {
            let start = it.trim_ascii_start().get(..2).unwrap_or_default();
            ["do", "--", "/*"]
                .iter()
                .any(|it| it.eq_ignore_ascii_case(start))
        };
        let words = ["begin", "start", "deallocate", "create", "do", "drop", ""];
        if starts_with_any(sql, &words) || later.any(may_be_block) {
            Self::as_command(sql)
        } else {
            Self::Other
        }
    }

    pub(crate) fn may_be_read(sql: &str) -> bool {
        starts_with_any(sql, &["select", "with", ""])
    }

    fn as_read(sql: &str, types: Vec<u32>, now: Duration) -> Option<Self> {
        let typed = with_casts(sql, &types);
        let shape = Shape::of(typed.as_deref().unwrap_or(sql))?.text;
        let mut words = shape.split('\0').skip_while(|it| *it == "(");
        words.next().filter(|it| matches!(*it, "select" | "with"))?;
        let (mut has_table, mut last) = (false, "");
        for word in words {
            let is_lock = word == "share" && matches!(last, "for" | "key");
            if last != "." && (is_lock || EFFECTS.contains(&word)) {
                return None;
            }
            (has_table, last) = (has_table || word == "from", word);
        }
        has_table.then_some(())?;
        let typed = match typed {
            Some(Cow::Borrowed(_)) => None,
            Some(Cow::Owned(typed)) => Some(typed.into()),
            None => return Some(Self::UnsupportedRead),
        };
        let source = Arc::new(Source {
            sql: sql.into(),
            types,
            typed,
            shape: shape.into(),
            is_presumed: false,
        });
        Some(Self::Read(Arc::new(Read::new(source, now))))
    }

    fn as_command(sql: &str) -> Self {
        let mut tokens = tokenize(sql);
        while tokens.pop_if(|it| it.is(";")).is_some() {}
        let mut commands = tokens.split(|it| it.is(";"));
        let has_block = commands.any(|it| it.first().is_some_and(|it| it.is("do")));
        match &tokens[..] {
            _ if has_block && has_administrative_words(sql) => Self::AdministrativeBlock,
            [create, words @ ..] if create.is("create") => {
                if words
                    .iter()
                    .take(2)
                    .any(|it| it.is_any(&["temp", "temporary"]))
                {
                    let lasting = table_name(&words[1..])
                        .filter(|(_, rest)| !rest.iter().any(|it| it.is("drop")));
                    Self::CreateTemporary(lasting.map(|(name, _)| name))
                } else {
                    Self::Other
                }
            }
            [drop, words @ ..] if drop.is("drop") => match table_name(words) {
                Some((name, [])) => Self::DropTable(name),
                _ => Self::Other,
            },
            _ if tokens.iter().any(|it| it.is(";")) => Self::Other,
            [first, ..] if first.is_any(&["begin", "start"]) => Self::Begin,
            [first, .., name] if first.is("deallocate") => name
                .identifier()
                .map_or(Self::Other, |it| Self::Deallocate(it.into_bytes().into())),
            _ => Self::Other,
        }
    }

    /// The memory that remembering it takes.
    pub(crate) fn size(&self) -> usize {
        let text = match self {
            Self::Read(read) => read.source.size(),
            Self::Deallocate(name) => name.len(),
            Self::CreateTemporary(Some(name)) | Self::DropTable(name) => name.len(),
            _ => 0,
        };
        text + ENTRY_BYTES
    }
}

impl Deref for Read {
    type Target = Source;

    fn deref(&self) -> &Source {
        &self.source
    }
}

impl Source {
    /// Whether a `Parse` with this text and these types would yield it.
    pub(crate) fn is(&self, sql: &[u8], types: &[u32]) -> bool {
        self.sql.as_bytes() == sql && self.types == types
    }

    pub(crate) fn size(&self) -> usize {
        let texts = self.sql.len() + self.typed.as_deref().map_or(0, str::len) + self.shape.len();
        texts + 4 * self.types.len() + size_of::<[Self; 2]>()
    }
}

impl Read {
    pub(crate) fn new(source: Arc<Source>, now: Duration) -> Self {
        Self {
            source,
            parsed_at_ms: as_millis(now).into(),
            first_parsed_at: now,
        }
    }

    pub(crate) fn presumed(sql: &str, types: Vec<u32>, shape: Arc<str>, now: Duration) -> Self {
        let source = Source {
            sql: sql.into(),
            types,
            typed: None,
            shape,
            is_presumed: true,
        };
        Self::new(Arc::new(source), now)
    }

    /// The text for gcache, in which each parameter has the type that the server gives it.
    pub(crate) fn text(&self) -> &str {
        self.typed.as_deref().unwrap_or(&self.sql)
    }

    /// The number of values that a `Bind` must have.
    pub(crate) fn parameter_count(&self) -> usize {
        let tokens = if self.sql.contains('$') {
            tokenize(&self.sql)
        } else {
            Vec::new()
        };
        let parameters = tokens.iter().filter(|it| it.kind == Kind::Parameter);
        let numbers = parameters.filter_map(|it| it.text[1..].parse().ok());
        numbers.fold(self.types.len(), usize::max)
    }

    pub(crate) fn parsed_at(&self) -> Duration {
        Duration::from_millis(self.parsed_at_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn set_parsed_at(&self, now: Duration) {
        self.parsed_at_ms.store(as_millis(now), Ordering::Relaxed);
    }
}

/// An empty word is a comment or a parenthesis.
fn starts_with_any(sql: &str, words: &[&str]) -> bool {
    let mut parts = sql
        .trim_ascii_start()
        .split(|it: char| !it.is_ascii_alphabetic());
    let first = parts.next().unwrap_or_default();
    words.iter().any(|it| it.eq_ignore_ascii_case(first))
}

fn has_administrative_words(sql: &str) -> bool {
    let text = sql.to_ascii_lowercase();
    let words = text.split(|it: char| !it.is_alphanumeric() && it != '_');
    let words = Vec::from_iter(words.filter(|it| !it.is_empty()));
    words.array_windows().any(|[verb, object]| {
        matches!(*verb, "alter" | "drop")
            && matches!(*object, "database" | "event" | "group" | "role" | "user")
    })
}

/// The name after `[TEMP] TABLE [IF [NOT] EXISTS]`, and the tokens that follow it.
fn table_name<'a, 'b>(words: &'a [Token<'b>]) -> Option<(Box<str>, &'a [Token<'b>])> {
    let keywords = ["temp", "temporary", "table", "if", "not", "exists"];
    let (before, rest) = words.split_at(words.iter().position(|it| !it.is_any(&keywords))?);
    let name = rest[0]
        .identifier()
        .filter(|it| it.len() <= MAX_IDENTIFIER_BYTES)?;
    (before.iter().any(|it| it.is("table"))).then(|| (name.into(), &rest[1..]))
}

/// `None` if a declared type has no cast that means the same.
fn with_casts<'a>(sql: &'a str, types: &[u32]) -> Option<Cow<'a, str>> {
    let is_declared = |oid: &u32| !matches!(*oid, 0 | UNKNOWN);
    if !types.iter().any(is_declared) {
        return Some(sql.into());
    }
    let (tokens, mut text, mut end) = (tokenize(sql), String::new(), 0);
    for (index, token) in tokens.iter().enumerate() {
        let number = (token.kind == Kind::Parameter).then(|| token.text[1..].parse::<usize>());
        let declared = number.and_then(|it| types.get(it.ok()?.checked_sub(1)?));
        let Some(oid) = declared.filter(|it| is_declared(it)) else {
            continue;
        };
        let (name, rest) = (cast_name(*oid)?, &tokens[index + 1..]);
        if is_subsumed(&name, rest) {
            continue;
        }
        // A subscript would belong to the type, and `OFFSET … ROWS` takes no operator.
        let is_enclosed = (rest.first()).is_some_and(|it| it.is_any(&["[", ".", "row", "rows"]));
        let (open, close) = if is_enclosed { ("(", ")") } else { ("", "") };
        text.extend([&sql[end..token.start], open, token.text, "::", &name, close]);
        end = token.end();
    }
    Some((text + &sql[end..]).into())
}

/// Whether `rest` starts with a cast that gives every value of the declared type the same meaning by itself.
fn is_subsumed(declared: &str, rest: &[Token<'_>]) -> bool {
    const INTEGERS: [&str; 7] = [
        "int2", "smallint", "int4", "integer", "int", "int8", "bigint",
    ];
    let [cast, name, after @ ..] = rest else {
        return false;
    };
    let is_plain = !(after.first()).is_some_and(|it| it.is_any(&["(", "[", ".", "array"]));
    let narrowest = INTEGERS.iter().position(|it| *it == declared);
    let is_wider = narrowest.is_some_and(|index| name.is_any(&INTEGERS[index..]));
    let is_text = ["text", "varchar"].contains(&declared) && name.is_any(&["text", "varchar"]);
    cast.is("::") && is_plain && (is_wider || is_text || declared == "uuid" && name.is("uuid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(sql: &str, types: &[u32]) -> String {
        match Statement::classify(sql.as_bytes(), types.into(), Duration::ZERO) {
            Statement::Read(read) => read.text().to_owned(),
            Statement::Deallocate(name) => String::from_utf8(name.into()).unwrap(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn only_single_reads_of_tables_are_candidates() {
        for sql in [
            "/* a */ (SELECT t.update FROM t);",
            "with a as (table t) select * from a",
        ] {
            assert_eq!(classify(sql, &[]), sql);
        }
        for (sql, expected) in [
            ("SELECT 1", "Other"),
            ("SELECT * FROM t FOR KEY SHARE", "Other"),
            ("SELECT * INTO u FROM t", "Other"),
            (
                "WITH a AS (DELETE FROM t RETURNING *) SELECT * FROM a",
                "Other",
            ),
            ("SELECT * FROM t; SELECT 1", "Other"),
            ("BEGIN; DELETE FROM t", "Other"),
            ("/**/ BEGIN READ ONLY;", "Begin"),
            ("DEALLOCATE PREPARE A1", "a1"),
            (
                "CREATE LOCAL TEMP TABLE t ()",
                r#"CreateTemporary(Some("t"))"#,
            ),
            ("CREATE TEMP VIEW t AS TABLE u", "CreateTemporary(None)"),
            (
                "DO $$ BEGIN ALTER  ROLE a LOGIN; END $$",
                "AdministrativeBlock",
            ),
            (
                "BEGIN; DO 'BEGIN DROP ROLE a; END'; COMMIT",
                "AdministrativeBlock",
            ),
            ("SET a = 1;do 'DROP ROLE a'", "AdministrativeBlock"),
            ("DROP TABLE t; /**/ DO 'DROP ROLE a'", "AdministrativeBlock"),
            ("CREATE TABLE t (); DO 'DROP ROLE a'", "AdministrativeBlock"),
            (
                "SELECT a FROM t; -- b\nDO 'DROP ROLE a'",
                "AdministrativeBlock",
            ),
            ("INSERT INTO t VALUES ('; DO DROP ROLE a')", "Other"),
            ("DO $$ BEGIN CREATE TABLE a (role text); END $$", "Other"),
            ("DROP TABLE IF EXISTS T;", r#"DropTable("t")"#),
            (
                "CREATE TEMP TABLE t () ON COMMIT DROP",
                "CreateTemporary(None)",
            ),
            ("DROP TABLE t, u", "Other"),
            ("DROP TABLE t.u", "Other"),
        ] {
            assert_eq!(classify(sql, &[]), expected, "{sql}");
        }
    }

    #[test]
    fn declared_types_become_casts() {
        for (condition, types, expected) in [
            (
                "a = $1 AND b = $2 OR '$1'",
                &[23, 0][..],
                "a = $1::int4 AND b = $2 OR '$1'",
            ),
            (
                "$1[1] OFFSET $2 ROWS",
                &[1007, 20],
                "($1::int4[])[1] OFFSET ($2::int8) ROWS",
            ),
            (
                "$1::INTEGER, $2::int2",
                &[21, 23],
                "$1::INTEGER, $2::int4::int2",
            ),
            (
                "$1::VARCHAR, $1::varchar(2)",
                &[25],
                "$1::VARCHAR, $1::text::varchar(2)",
            ),
        ] {
            let [sql, expected] =
                [condition, expected].map(|it| format!("SELECT FROM t WHERE {it}"));
            assert_eq!(classify(&sql, types), expected);
        }
        // `::bit` has a length of 1.
        assert_eq!(classify("SELECT $1 FROM t", &[1560]), "UnsupportedRead");
    }
}
