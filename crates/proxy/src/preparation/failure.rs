//! Judges the error of one of the proxy's own requests for a read, and rewords it as the read's. Pure.

use super::analysis::Analysis;
use crate::protocol::wire::{self, Reader};
use gcache_types::sql_lexer::tokenize;

const CANCELED_BY_USER: &str = "canceling statement due to user request";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A cancellation, a timeout, a deadlock or a lack of resources. The original must not be tried as well.
    Final,
    /// The client's own value is invalid, so the original will fail too.
    Argument,
    /// The session has lost its prepared statements.
    Deallocated,
    /// The tables, the privileges or the settings have changed.
    Change,
}

impl Failure {
    /// `is_read` is false for a query whose time the original would not have spent.
    pub(crate) fn of(error: &[u8], is_read: bool) -> Self {
        let field = |it| wire::error_field(error, it).unwrap_or_default();
        match field(b'C') {
            // Only its message tells a timeout from `pg_cancel_backend()`.
            b"57014" if !is_read && field(b'M') != CANCELED_BY_USER.as_bytes() => Self::Change,
            [b'4', b'0', ..] | [b'5', b'3' | b'7', ..] | b"55P03" => Self::Final,
            [b'2', b'2', ..] | b"08P01" => Self::Argument,
            b"26000" => Self::Deallocated,
            _ => Self::Change,
        }
    }
}

pub(crate) fn write_cancellation(out: &mut Vec<u8>) {
    wire::write_error(out, "ERROR", "57014", CANCELED_BY_USER);
}

/// Appends an error without its position in the proxy's text.
///
/// The parser gives a wait for a lock the position of its table in `sql`, which is known if the read has only one.
pub(crate) fn write_as_read(
    out: &mut Vec<u8>,
    error: &[u8],
    sql: &str,
    analysis: Option<&Analysis>,
) {
    let start = wire::begin(out, b'E');
    let mut fields = Reader(error);
    while let Some(field) = fields.string().filter(|it| !it.is_empty()) {
        if field[0] != b'P' {
            out.extend(field.iter().chain(b"\0"));
        }
    }
    if let Some(b"55P03" | b"40P01") = wire::error_field(error, b'C')
        && let Some([(_, place)]) = analysis.map(|it| &it.tables[..])
        && let Some(token) = tokenize(sql).get(*place)
    {
        out.extend(format!("P{}\0", sql[..token.start].chars().count() + 1).bytes());
    }
    out.push(0);
    wire::end(out, start);
}
