//! Describes a statement's result columns without running it.

use std::error::Error;

use bytes::BytesMut;
use postgres_types::{Format as WireFormat, IsNull, ToSql, Type, to_sql_checked};

use crate::error::{PgError, statement_error, unavailable};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_sql::model::rows::Column;
use gcache_sql::parameter_count;

/// The array of the column names of the row `r`.
const NAMES: &str = "ARRAY(SELECT pg_catalog.json_object_keys(pg_catalog.row_to_json(r.*)))";

/// An argument in text format, whose type PostgreSQL infers.
#[derive(Debug)]
pub(crate) struct Untyped(pub(crate) Option<String>);

impl Untyped {
    pub(crate) fn nulls(count: usize) -> Vec<Parameter<'static>> {
        static NULL: Untyped = Untyped(None);
        vec![NULL.parameter(); count]
    }

    pub(crate) fn parameter(&self) -> Parameter<'_> {
        (self, Type::UNKNOWN)
    }
}

impl ToSql for Untyped {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        self.0.to_sql(&Type::TEXT, out)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> WireFormat {
        WireFormat::Text
    }

    to_sql_checked!();
}

/// A `FROM` clause with one row of NULLs in the columns of `sql`, which is analyzed but never runs.
pub(crate) fn without_rows(sql: &str) -> String {
    format!("(SELECT) AS one LEFT JOIN (\n{sql}\n) AS q ON false")
}

/// A query for the array of the names of a statement's result columns.
pub(crate) fn column_names_query(sql: &str) -> String {
    format!(
        "SELECT {NAMES} FROM (SELECT q.* FROM {}) AS r",
        without_rows(sql)
    )
}

/// The column types in the binary form of a record of NULLs, if all are built in. Any other type may be a domain.
fn built_in_types(record: &[u8]) -> Option<Vec<u32>> {
    // The number of columns precedes the OID and the length of each.
    let oids = record.as_chunks::<4>().0.iter().skip(1).step_by(2);
    oids.map(|it| Some(Type::from_oid(u32::from_be_bytes(*it))?.oid()))
        .collect()
}

/// Describes a statement's result. The driver would do so with named statements, which a pooler may not support.
pub(crate) async fn describe_columns(
    connection: &Connection,
    sql: &str,
) -> Result<Vec<Column>, PgError> {
    let (nulls, source) = (Untyped::nulls(parameter_count(sql)), without_rows(sql));
    let only_row = |rows: Result<Vec<_>, _>| {
        rows.map_err(|error| statement_error(&error))?
            .pop()
            .ok_or_else(|| unavailable("the server described no columns"))
    };
    let text =
        format!("SELECT {NAMES}, pg_catalog.record_send(r.*) FROM (SELECT q.* FROM {source}) AS r");
    let row: tokio_postgres::Row = only_row(connection.rows(&text, &nulls).await)?;
    let names: Vec<String> = row.get(0);
    let with_types = |types: Vec<u32>| {
        let columns = names.iter().cloned().zip(types);
        columns
            .map(|(name, type_oid)| Column { name, type_oid })
            .collect()
    };
    if let Some(types) = built_in_types(row.get(1)) {
        return Ok(with_types(types));
    }
    // COALESCE resolves a domain to its base type, as the protocol does.
    let columns = (0..names.len()).map(|it| {
        (
            format!("c{it}"),
            format!("pg_catalog.pg_typeof(COALESCE(c{it}, NULL))"),
        )
    });
    let (aliases, types): (Vec<_>, Vec<_>) = columns.unzip();
    let text = format!(
        "SELECT ARRAY[{}]::pg_catalog.oid[] FROM (SELECT q.* FROM {source}) AS r ({})",
        types.join(", "),
        aliases.join(", ")
    );
    let types: Vec<u32> = only_row(connection.rows(&text, &nulls).await)?.get(0);
    Ok(with_types(types))
}
