//! The queries with which the store asks about a client's session, and their results. Pure.
//!
//! They run in that session, so each name and operator is qualified.

use memchr::memmem;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use super::freshness::Sight;
use crate::check::queries::{self, row};
use crate::preparation::{CATCH_UP, literal};
use crate::protocol::wire::Reader;
use gcache_core::changes::Snapshot;
use gcache_types::sql_names::TableName;

/// A statement that stays prepared. Profiles with the same text share it.
#[derive(Debug)]
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) key: u128,
}

impl Statement {
    pub(super) fn new(sql: String) -> Self {
        let key = xxh3_128(sql.as_bytes());
        Self { sql, key }
    }
}

#[derive(Debug)]
pub(super) struct Probe {
    /// Describing it takes the read's locks.
    pub(super) locks: Statement,
    /// Outside a transaction, and inside one.
    pub(super) forms: [Statement; 2],
}

impl Probe {
    pub(super) fn new(
        tables: impl Iterator<Item = TableName>,
        privileges: &[String],
        settings: &[&str],
    ) -> Self {
        let tables = tables
            .enumerate()
            .map(|(index, it)| format!("{} t{index}", it.sql()));
        let forms = [false, true].map(|is_in_transaction| {
            Statement::new(format!(
                "SELECT {}{} AND {}, pg_catalog.pg_current_snapshot(), pg_catalog.pg_current_wal_insert_lsn()",
                if is_in_transaction { CATCH_UP } else { "" },
                privileges.join(" AND "),
                session_columns(is_in_transaction, settings)
            ))
        });
        let locks = Statement::new(format!(
            "SELECT 1 FROM {}",
            Vec::from_iter(tables).join(", ")
        ));
        Self { locks, forms }
    }
}

/// The columns of a [`Session`].
pub(super) fn session_columns(may_have_written: bool, settings: &[&str]) -> String {
    let mut sql = "pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'read committed'".to_owned();
    if may_have_written {
        sql += " AND pg_catalog.pg_current_xact_id_if_assigned() IS NULL";
    }
    sql += ", pg_catalog.current_schemas(true), current_user";
    for name in settings {
        sql += &format!(", pg_catalog.current_setting({}, true)", literal(name));
    }
    sql
}

/// What can differ between the sessions of one scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Session {
    /// Whether it reads the latest commits and none of its own writes, and has the privileges that were tested.
    pub(super) is_eligible: bool,
    /// A hash of its schemas and its role. `None` with a temporary schema, whose tables no one announces.
    pub(super) context: Option<u64>,
    pub(super) settings: u64,
}

impl Session {
    fn parse(columns: &[Option<&[u8]>]) -> Option<Self> {
        let [is_eligible, Some(schemas), Some(role), settings @ ..] = columns else {
            return None;
        };
        let mix = |seed, value: &Option<&[u8]>| xxh3_64_with_seed(value.unwrap_or_default(), seed);
        Some(Self {
            is_eligible: *is_eligible == Some(&[1]),
            context: (memmem::find(schemas, b"pg_temp_").is_none())
                .then(|| xxh3_64_with_seed(role, xxh3_64(schemas))),
            settings: settings.iter().fold(0, mix),
        })
    }
}

/// Takes a row whose columns after the first are a [`Session`].
pub(super) fn with_session(body: &[u8]) -> Option<(&[u8], Session)> {
    let columns = row(body)?;
    Some(((*columns.first()?)?, Session::parse(&columns[1..])?))
}

/// Takes the row of a probe.
pub(super) fn parse(body: &[u8]) -> Option<(Session, Sight)> {
    let columns = row(body)?;
    let (session, [Some(snapshot), Some(position)]) = columns.split_last_chunk()? else {
        return None;
    };
    let mut reader = Reader(snapshot);
    let count = reader.u32()?;
    let mut next = || reader.array().map(u64::from_be_bytes);
    let (_xmin, xmax) = (next()?, next()?);
    let running = (0..count).map(|_| next()).collect::<Option<_>>()?;
    let sight = Sight {
        snapshot: Snapshot::new(xmax, running),
        position: u64::from_be_bytes(Reader(position).array()?),
    };
    Some((Session::parse(session)?, sight))
}

pub(super) fn identity_query() -> String {
    format!("{}, {}", queries::IDENTITY, session_columns(false, &[]))
}

/// Takes the row of [`identity_query`] and the session's `BackendKeyData`. Returns the server's start time, the
/// database and the context, unless there is a pooler or a temporary schema.
pub(super) fn identity(body: &[u8], key: &[u8]) -> Option<((i64, u32), u64)> {
    let session = Session::parse(row(body)?.get(3..)?)?;
    Some((queries::identity(body, key).ok()?, session.context?))
}
