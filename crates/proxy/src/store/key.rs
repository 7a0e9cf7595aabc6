//! Derives from the messages of a read everything in them that can affect its reply. Pure.

use memchr::memmem;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::preparation::{Text, has_clock_word};
use crate::protocol::statement::Read;
use crate::protocol::wire::{self, Bind, Message, Reader};

/// How a read names its statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form<'a> {
    Simple,
    /// It starts with a `Parse` of the unnamed statement, which has this body.
    Unnamed(&'a [u8]),
    /// The server has its statement, by this name.
    Parsed(&'a [u8]),
}

/// A [lone read](crate::protocol::batch::Extent::Lone).
pub(super) struct Request<'a> {
    pub(super) form: Form<'a>,
    pub(super) sql: &'a str,
    pub(super) types: Vec<u32>,
    /// The body of its `Bind`.
    bind: Option<&'a [u8]>,
    /// The messages after that.
    rest: &'a [u8],
}

impl<'a> Request<'a> {
    /// `statement` is that of a read that starts with `Bind`.
    pub(super) fn new(mut bytes: &'a [u8], statement: Option<&'a Read>) -> Option<Self> {
        let Message { kind, body } = wire::take_message(&mut bytes)?;
        let mut reader = Reader(body);
        let (form, sql, types, bind) = match (kind, reader.string()?) {
            (b'Q', sql) => (Form::Simple, reader.finish(sql)?, Vec::new(), None),
            (b'P', b"") => {
                let (sql, types) = (reader.string()?, reader.list(Reader::u32)?);
                let bind = reader.finish(wire::take_message(&mut bytes)?.body);
                (Form::Unnamed(body), sql, types, Some(bind?))
            }
            (b'B', b"") => {
                let (name, read) = (reader.string()?, statement?);
                (
                    Form::Parsed(name),
                    read.sql.as_bytes(),
                    read.types.clone(),
                    Some(body),
                )
            }
            _ => return None,
        };
        Some(Self {
            form,
            sql: str::from_utf8(sql).ok()?,
            types,
            bind,
            rest: bytes,
        })
    }

    /// Starts a key with the login role and the scope, which are the same for all that share a reply or a profile.
    fn prefix(&self, login: &[u8], scope: u64, capacity: usize) -> Vec<u8> {
        let mut key = Vec::with_capacity(login.len() + 32 + capacity);
        key.extend_from_slice(login);
        key.push(0);
        key.extend(scope.to_be_bytes());
        wire::write_types(&mut key, &self.types);
        key
    }

    /// Reads with the same key have the same reply in the same state of the database and the session.
    pub(super) fn key(&self, login: &[u8], scope: u64) -> Vec<u8> {
        let bind = self.bind.unwrap_or_default();
        let mut key = self.prefix(login, scope, self.sql.len() + bind.len());
        // A tracer can give each execution another comment.
        let has_comment = [b"/*", b"--"].map(|it| memmem::find(self.sql.as_bytes(), it).is_some());
        let text = has_comment.contains(&true).then(|| Text::new(self.sql));
        match text.flatten().filter(|it| it.refusal.is_none()) {
            Some(text) => key.extend_from_slice(text.sql(0, 0).0.as_bytes()),
            None => key.extend_from_slice(self.sql.as_bytes()),
        }
        key.extend([0, u8::from(matches!(self.form, Form::Parsed(_)))]);
        let arguments = bind.splitn(3, |it| *it == 0).nth(2);
        wire::write_value(&mut key, |it| {
            it.extend_from_slice(arguments.unwrap_or_default())
        });
        for Message { kind, body } in wire::messages(self.rest) {
            key.push(kind);
            // Only `Describe` can name the statement.
            key.extend_from_slice(if kind == b'D' { &body[..1] } else { body });
        }
        key
    }

    /// Identifies the reads that have the same names.
    pub(super) fn shape_key(&self, text: &Text<'_>, login: &[u8], scope: u64, seed: u64) -> u128 {
        let mut key = self.prefix(login, scope, text.skeleton.len());
        key.extend_from_slice(text.skeleton.as_bytes());
        xxh3_128_with_seed(&key, seed)
    }

    pub(super) fn bind(&self) -> Option<Bind<'a>> {
        Bind::parse(self.bind?)
    }

    /// Whether the unnamed portal outlasts it inside a transaction.
    pub(super) fn keeps_portal(&self) -> bool {
        self.bind.is_some() && wire::messages(self.rest).all(|it| it.kind != b'C')
    }

    /// Whether a hit in a transaction needs a description of its portal, which its reply lacks.
    pub(super) fn is_undescribed(&self) -> bool {
        matches!(self.form, Form::Unnamed(_))
            && wire::messages(self.rest).all(|it| !matches!(it.kind, b'C' | b'D'))
    }

    /// Whether the input of a date or time could evaluate one of its values as the current one.
    pub(super) fn may_read_clock(&self, text: &Text<'_>) -> bool {
        // Arrays, ranges and escape strings have their own quoting.
        let has_word =
            |value: &[u8]| has_clock_word(&String::from_utf8_lossy(value).replace(['\\', '"'], ""));
        let has_code =
            |it: &str| it.starts_with(['e', 'E']) && it.replace("\\\\", "").contains('\\');
        let mut arguments = self.bind().into_iter().flat_map(|it| it.values).flatten();
        (text.literals.iter()).any(|it| has_word(it.text.as_bytes()) || has_code(it.text))
            || text.has_adjacent_literals()
            || arguments.any(has_word)
    }

    /// Whether the server may have converted a literal with an earlier `array_nulls` or `timezone_abbreviations`.
    pub(super) fn may_have_old_constant(&self, text: &Text<'_>) -> bool {
        let is_affected = |it: &str| {
            let has_zone =
                it.matches(char::is_numeric).count() > 2 && it.contains(char::is_alphabetic);
            has_zone || it.contains('{') && it.to_ascii_lowercase().contains("null")
        };
        matches!(self.form, Form::Parsed(_)) && text.literals.iter().any(|it| is_affected(it.text))
    }
}
