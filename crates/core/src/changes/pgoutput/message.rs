//! The messages of a replication stream, and parsers for those that are small enough to buffer. Pure.
//!
//! The formats are in "Logical Replication Message Formats" in the PostgreSQL manual.

use std::collections::BTreeSet;

use crate::changes::Lsn;

/// Why a replication stream cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The server sent an error with this SQLSTATE.
    #[error("error from PostgreSQL: {message} ({code})")]
    Server {
        /// The five-character SQLSTATE.
        code: String,
        /// The primary message of the error.
        message: String,
    },
    /// The server ended the stream in an orderly way, as it does when it shuts down.
    #[error("the server ended the replication stream")]
    Ended,
    /// A message violates the protocol in the way described.
    #[error("malformed replication stream: {0}")]
    Malformed(&'static str),
    /// A message has this unexpected type byte.
    #[error("unexpected message type {0:#04x} in the replication stream")]
    UnknownMessage(u8),
    /// The table descriptions exceed the memory limit. This includes dropped tables, because the stream does not report
    /// drops.
    #[error("the replication stream has described too many tables")]
    TooManyRelations,
}

pub(super) const TRUNCATED: DecodeError = DecodeError::Malformed("a message is too short");

/// The prefix of the logical decoding message with which the guard announces a migration.
pub const MIGRATION_PREFIX: &str = "gcache.guard";

/// In that message, the OID that stands for every object.
pub const ALL_OBJECTS: u32 = u32::MAX;
/// The most OIDs in each list of a [`MIGRATION_PREFIX`] message.
pub const MAX_ANNOUNCED_OBJECTS: usize = 256;

/// The largest size of that message: its flags, LSN, terminated prefix and length, and two lists of decimal OIDs.
pub(super) const MIGRATION_BYTES: usize =
    9 + MIGRATION_PREFIX.len() + 5 + 2 * 11 * MAX_ANNOUNCED_OBJECTS;

/// The objects that the guard names for a statement with DDL. An older guard names none.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Migration {
    /// The objects that it has changed, or whose name it has given to another.
    pub altered: BTreeSet<u32>,
    /// The objects in whose place a query may now use another.
    pub overloaded: BTreeSet<u32>,
}

/// A message, or a part of one.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// `CopyBothResponse`.
    Started,
    Keepalive {
        position: Lsn,
        is_reply_requested: bool,
    },
    Begin {
        xid: u32,
    },
    Commit {
        end: Lsn,
    },
    /// A block of changes of a transaction that is still open.
    StreamStart {
        xid: u32,
    },
    StreamStop,
    StreamCommit {
        xid: u32,
        end: Lsn,
    },
    StreamAbort {
        xid: u32,
        subxid: u32,
    },
    Relation(Relation),
    /// The start of an insert, update or delete.
    RowStart {
        relation: u32,
    },
    RowEnd,
    /// One table of a `TRUNCATE`.
    Truncate {
        relation: u32,
    },
    /// The guard's announcement that the current transaction has DDL.
    Migration(Migration),
}

/// A table description, which applies to all subsequent rows of the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Relation {
    pub(super) oid: u32,
    pub(super) columns: Vec<Column>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Column {
    /// Not necessarily UTF-8 in a `SQL_ASCII` database.
    pub(super) name: Box<[u8]>,
    /// The column is in the replica identity, so updates and deletes carry its old value.
    pub(super) is_identity: bool,
}

/// Reads big-endian fields from the front of a buffer.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(super) fn skip(&mut self, bytes: usize) -> Result<&mut Self, DecodeError> {
        self.0 = self.0.get(bytes..).ok_or(TRUNCATED)?;
        Ok(self)
    }

    pub(super) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_be_bytes)
    }

    fn lsn(&mut self) -> Result<Lsn, DecodeError> {
        self.array().map(u64::from_be_bytes).map(Lsn)
    }

    fn string(&mut self) -> Result<&'a [u8], DecodeError> {
        let end = self.0.iter().position(|byte| *byte == 0).ok_or(TRUNCATED)?;
        let string = &self.0[..end];
        self.0 = &self.0[end + 1..];
        Ok(string)
    }
}

/// Parses a primary keepalive message, after its type.
pub(super) fn keepalive(mut fields: Fields<'_>) -> Result<Message, DecodeError> {
    Ok(Message::Keepalive {
        position: fields.lsn()?,
        // Skip the server's timestamp.
        is_reply_requested: fields.skip(8)?.u8()? != 0,
    })
}

/// Parses a `pgoutput` message that delimits a transaction or describes a table. Inside a streamed block, a table's
/// description starts with an xid.
pub(super) fn control(
    tag: u8,
    mut fields: Fields<'_>,
    is_streaming: bool,
) -> Result<Message, DecodeError> {
    // The flags and the start of the commit record.
    const BEFORE_END_LSN: usize = 9;
    Ok(match tag {
        // Skip the commit's LSN and timestamp.
        b'B' => Message::Begin {
            xid: fields.skip(16)?.u32()?,
        },
        b'C' => Message::Commit {
            end: fields.skip(BEFORE_END_LSN)?.lsn()?,
        },
        b'S' => Message::StreamStart { xid: fields.u32()? },
        b'E' => Message::StreamStop,
        b'c' => Message::StreamCommit {
            xid: fields.u32()?,
            end: fields.skip(BEFORE_END_LSN)?.lsn()?,
        },
        b'A' => Message::StreamAbort {
            xid: fields.u32()?,
            subxid: fields.u32()?,
        },
        b'R' => Message::Relation(relation(fields.skip(if is_streaming { 4 } else { 0 })?)?),
        other => return Err(DecodeError::UnknownMessage(other)),
    })
}

/// Recognizes the guard's announcement by the first [`MIGRATION_BYTES`] of a logical decoding message.
pub(super) fn migration(start: &[u8]) -> Option<Message> {
    const TRANSACTIONAL: u8 = 1;
    let rest = start.get(9..)?.strip_prefix(MIGRATION_PREFIX.as_bytes())?;
    let content = String::from_utf8_lossy(rest.strip_prefix(&[0])?.get(4..)?);
    let (altered, overloaded) = content.split_once(';').unwrap_or_default();
    let oids = |list: &str| list.split(' ').filter_map(|it| it.parse().ok()).collect();
    (start[0] & TRANSACTIONAL != 0).then(|| {
        Message::Migration(Migration {
            altered: oids(altered),
            overloaded: oids(overloaded),
        })
    })
}

fn relation(fields: &mut Fields<'_>) -> Result<Relation, DecodeError> {
    let oid = fields.u32()?;
    let (_schema, _name, _identity) = (fields.string()?, fields.string()?, fields.u8()?);
    let mut columns = Vec::new();
    for _ in 0..fields.u16()? {
        columns.push(Column {
            is_identity: fields.u8()? & 1 != 0,
            name: fields.string()?.into(),
        });
        // Skip the type and its modifier. The group's fingerprint detects changes to them.
        fields.skip(8)?;
    }
    Ok(Relation { oid, columns })
}

/// Parses an `ErrorResponse`, which may be cut short. The detail and context are left out, since they can quote a row.
pub(super) fn server_error(body: &[u8]) -> DecodeError {
    let field = |tag: u8| {
        let mut fields = body.split(|byte| *byte == 0);
        let text = fields.find_map(|field| field.strip_prefix(&[tag]));
        String::from_utf8_lossy(text.unwrap_or_default()).replace(char::is_control, " ")
    };
    DecodeError::Server {
        code: field(b'C'),
        message: field(b'M'),
    }
}
