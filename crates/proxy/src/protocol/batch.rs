//! Recognizes the messages of a lone read, and writes the replies that the server would send for a result. Pure.

use std::borrow::Cow;

use serde::Deserialize;

use super::values::{Codec, checked_text};
use super::wire::{self, Bind, Description, Formats, Reader};

/// The most messages from a read's `Bind` to its `Sync`.
const MAX_MESSAGES: usize = 8;

/// The name of a column without one. A parameter's cast gives it another.
const UNNAMED_COLUMN: &[u8] = b"?column?";

/// A simple query, or the messages from a `Bind` of the unnamed portal to the next `Sync`.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) bytes: Vec<u8>,
    /// The name of its prepared statement. `None` for a simple query.
    pub(crate) statement: Option<Box<[u8]>>,
    row_limit: Option<usize>,
    closes_portal: bool,
    result_formats: Formats,
}

/// How the client's input continues at a `Query` or `Bind`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// With a lone read of this many bytes.
    Lone(usize),
    /// With the start of a batch. Some drivers send each message in its own packet.
    Incomplete,
    /// With a pipeline, a named portal, or a `Flush` whose replies the client may be waiting for.
    Other,
}

/// Whether `input` has a request that must not wait for gcache.
pub(crate) fn has_statement(mut input: &[u8]) -> bool {
    while let Some(kind) = input.first() {
        if b"BEFPQ".contains(kind) {
            return true;
        }
        if wire::take_message(&mut input).is_none() {
            break;
        }
    }
    false
}

/// Takes input that starts with a complete `Query` or `Bind`.
pub(crate) fn extent(input: &[u8]) -> Extent {
    let mut rest = input;
    let Some(first) = wire::take_message(&mut rest) else {
        return Extent::Other;
    };
    let mut names = Reader(first.body);
    let (portal, statement) = (names.string(), names.string());
    let (mut is_complete, mut is_executed, mut is_closed) = (first.kind == b'Q', false, false);
    let mut is_flushed = false;
    for _ in 0..MAX_MESSAGES {
        if is_complete || portal != Some(b"") {
            break;
        }
        let is_short = wire::header(rest).is_none_or(|(kind, length)| kind != b'B' && length < 128);
        let Some(message) = wire::take_message(&mut rest) else {
            return if is_short && !(is_flushed && rest.is_empty()) {
                Extent::Incomplete
            } else {
                Extent::Other
            };
        };
        match (message.kind, message.body, is_executed) {
            (b'D', b"P\0", false) => {}
            (b'H', [], _) => is_flushed = true,
            (b'D', [b'S', name @ .., 0], false) if Some(name) == statement => {}
            (b'E', [0, _, _, _, _], false) => is_executed = true,
            (b'C', b"P\0", true) if !is_closed => is_closed = true,
            (b'S', [], true) => is_complete = true,
            _ => break,
        }
    }
    if is_complete && !has_statement(rest) {
        Extent::Lone(input.len() - rest.len())
    } else {
        Extent::Other
    }
}

/// Like [`extent`], for a simple query, or a batch that starts with the `Parse` of its unnamed statement.
pub(crate) fn unnamed_extent(input: &[u8], max_bytes: usize) -> Extent {
    let mut rest = input;
    if wire::take_message(&mut rest).is_none_or(|it| it.kind != b'P') {
        return extent(input);
    }
    match wire::header(rest) {
        Some((b'B', length)) if length <= rest.len() => {}
        Some((kind, length)) if kind != b'B' || length > max_bytes => return Extent::Other,
        _ => return Extent::Incomplete,
    }
    let describes_statement = |it: wire::Message<'_>| it.kind == b'D' && it.body != b"P\0";
    match extent(rest) {
        _ if !rest[wire::HEADER_BYTES..].starts_with(b"\0\0") => Extent::Other,
        Extent::Lone(count) if wire::messages(&rest[..count]).any(describes_statement) => {
            Extent::Other
        }
        Extent::Lone(count) => Extent::Lone(input.len() - rest.len() + count),
        other => other,
    }
}

/// A result of `GCACHE.QUERY`.
#[derive(Deserialize)]
struct Table<'a> {
    #[serde(borrow)]
    columns: Vec<Column<'a>>,
    #[serde(borrow)]
    rows: Vec<Vec<Option<Text<'a>>>>,
}

#[derive(Deserialize)]
struct Column<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    #[serde(rename = "type")]
    type_oid: u32,
}

/// An `Option<Cow>` would always copy.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// How the columns of a result are sent.
#[derive(Debug)]
pub(crate) struct Encoding {
    pub(crate) description: Description,
    /// For each binary column.
    codecs: Vec<Option<Codec>>,
}

impl Batch {
    /// Takes the bytes of an [`Extent::Lone`]. `None` if the server would reject them.
    pub(crate) fn new(bytes: &[u8]) -> Option<Self> {
        let mut batch = Self {
            bytes: bytes.into(),
            ..Self::default()
        };
        for message in wire::messages(bytes) {
            match (message.kind, message.body) {
                (b'B', body) => {
                    batch.result_formats = Bind::parse(body)?.result_formats;
                    batch.statement = Some(Reader(body.get(1..)?).string()?.into());
                }
                (b'E', [_, limit @ ..]) => {
                    let limit = Reader(limit).u32()?.cast_signed();
                    batch.row_limit = usize::try_from(limit).ok().filter(|it| *it > 0);
                }
                (b'C', _) => batch.closes_portal = true,
                _ => {}
            }
        }
        Some(batch)
    }

    fn bind(&self) -> Option<Bind<'_>> {
        Bind::parse(wire::messages(&self.bytes).find(|it| it.kind == b'B')?.body)
    }

    pub(crate) fn argument_count(&self) -> usize {
        self.bind().map_or(0, |it| it.values.len())
    }

    /// Whether the unnamed portal outlasts the batch inside a transaction.
    pub(crate) fn keeps_portal(&self) -> bool {
        self.statement.is_some() && !self.closes_portal
    }

    /// The arguments in the text format, and how to send the result. `None` if a type or value is not supported.
    pub(crate) fn convert(
        &self,
        description: Description,
        text_types: &[u32],
    ) -> Option<(Vec<Option<String>>, Encoding)> {
        let (formats, values) =
            (self.bind()).map_or_else(Default::default, |it| (it.formats, it.values));
        let is_valid = values.len() == description.parameters.len()
            && self.result_formats.fit(description.fields.len());
        is_valid.then_some(())?;
        let typed = values.into_iter().zip(&description.parameters).enumerate();
        let arguments = typed.map(|(index, (value, oid))| match value {
            None => Some(None),
            Some(value) if formats.is_binary(index) => {
                Codec::of(*oid, text_types)?.to_text(value).map(Some)
            }
            Some(value) => checked_text(*oid, value).map(Some),
        });
        let codecs = description.fields.iter().enumerate().map(|(index, field)| {
            if self.result_formats.is_binary(index) {
                Codec::of(field.type_oid, text_types).map(Some)
            } else {
                Some(None)
            }
        });
        let (arguments, codecs) = (
            arguments.collect::<Option<_>>()?,
            codecs.collect::<Option<_>>()?,
        );
        Some((
            arguments,
            Encoding {
                description,
                codecs,
            },
        ))
    }

    /// The reply to a `Describe` of its portal.
    pub(crate) fn portal_description(&self, encoding: &Encoding) -> Vec<u8> {
        let mut out = Vec::new();
        encoding
            .description
            .write_fields(&mut out, &self.result_formats);
        out
    }

    /// All replies before `ReadyForQuery`. `None` if the result does not fit the description, or if the client could
    /// fetch further rows.
    pub(crate) fn replies(
        &self,
        result: &[u8],
        encoding: &Encoding,
        is_in_transaction: bool,
    ) -> Option<Vec<u8>> {
        let (table, description) = (
            serde_json::from_slice::<Table<'_>>(result).ok()?,
            &encoding.description,
        );
        let is_same = table.columns.len() == description.fields.len()
            && table
                .columns
                .iter()
                .zip(&description.fields)
                .all(|(column, field)| {
                    column.type_oid == field.type_oid
                        && [column.name.as_bytes(), UNNAMED_COLUMN].contains(&&*field.name)
                });
        let limit = self.row_limit.filter(|it| *it <= table.rows.len());
        let may_continue = limit.is_some() && is_in_transaction && self.keeps_portal();
        (is_same && !may_continue).then_some(())?;
        let mut out = Vec::with_capacity(2 * result.len());
        for message in wire::messages(&self.bytes) {
            match (message.kind, message.body.first()) {
                (b'B', _) => wire::write(&mut out, b'2', &[]),
                (b'C', _) => wire::write(&mut out, b'3', &[]),
                (b'D', Some(b'S')) => {
                    description.write_parameters(&mut out);
                    description.write_fields(&mut out, &Formats::default());
                }
                (b'D' | b'Q', _) => description.write_fields(&mut out, &self.result_formats),
                _ => {}
            }
            if matches!(message.kind, b'E' | b'Q') {
                for row in table.rows.iter().take(limit.unwrap_or(usize::MAX)) {
                    encoding.write_row(row, &mut out)?;
                }
                match limit {
                    Some(_) => wire::write(&mut out, b's', &[]),
                    None => wire::write(
                        &mut out,
                        b'C',
                        &[format!("SELECT {}\0", table.rows.len()).as_bytes()],
                    ),
                }
            }
        }
        Some(out)
    }
}

impl Encoding {
    fn write_row(&self, row: &[Option<Text<'_>>], out: &mut Vec<u8>) -> Option<()> {
        (row.len() == self.codecs.len()).then_some(())?;
        let start = wire::begin(out, b'D');
        out.extend((row.len() as u16).to_be_bytes());
        for (value, codec) in row.iter().zip(&self.codecs) {
            match (value, codec) {
                (None, _) => out.extend(wire::NULL),
                (Some(Text(text)), None) => {
                    wire::write_value(out, |out| out.extend_from_slice(text.as_bytes()))
                }
                (Some(Text(text)), Some(codec)) => {
                    wire::write_value(out, |out| codec.write_binary(text, out))?
                }
            }
        }
        wire::end(out, start);
        Some(())
    }
}
