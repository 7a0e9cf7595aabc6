//! Determines the key and value types of a statement without executing it.

use postgres_types::{Kind, Type};
use tokio_postgres::Row;

use crate::analysis::key_column;
use crate::error::{PgError, bad_statement, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_core::cache::LoadErrorKind;
use gcache_types::keys::KeyType;

/// The type of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    /// The type's OID, which changes if the type is recreated.
    pub(crate) oid: u32,
    /// The type name for messages. For a domain, the name of its base type.
    pub(crate) name: String,
    /// The base type, if it is built in.
    builtin: Option<Type>,
    is_enum: bool,
}

/// Resolves user-defined types: the base type of a domain, and the element type of an array.
const USER_TYPES: &str = "WITH RECURSIVE up (place, oid, depth) AS ( \
       SELECT t.place, t.oid, 0 FROM unnest($1) WITH ORDINALITY AS t (oid, place) \
       UNION ALL SELECT up.place, t.typbasetype, up.depth + 1 \
         FROM up JOIN pg_catalog.pg_type t ON t.oid = up.oid WHERE t.typtype = 'd') \
     SELECT DISTINCT ON (up.place) t.oid, t.typtype = 'e', \
       coalesce((SELECT e.typname::text || '[]' FROM pg_catalog.pg_type e \
         WHERE e.oid = t.typelem AND t.typcategory = 'A'), t.typname::text) \
     FROM up JOIN pg_catalog.pg_type t ON t.oid = up.oid ORDER BY up.place, up.depth DESC";

/// Returns the types of the `count` columns of `statement`: the key columns, then the value.
///
/// # Errors
/// The statement is not a valid subquery with `count` columns, or PostgreSQL is unavailable.
pub(crate) async fn columns(
    connection: &Connection,
    statement: &str,
    keys: &[Parameter<'_>],
    count: usize,
) -> Result<Vec<Column>, PgError> {
    let names: Vec<_> = (0..count)
        .map(|index| format!("own_column_{index}"))
        .collect();
    let types = names
        .iter()
        .map(|name| format!("pg_catalog.pg_typeof(q.{name})::pg_catalog.oid"));
    // `LEFT JOIN … ON false` yields a row of typed NULLs without executing the statement.
    let text = format!(
        "SELECT ARRAY[{}], \
         (SELECT pg_catalog.count(*) FROM pg_catalog.jsonb_object_keys(pg_catalog.to_jsonb(ROW(q.*)))) \
         FROM (SELECT 1) AS one LEFT JOIN (\n{statement}\n) AS q ({}) ON false",
        types.collect::<Vec<_>>().join(", "),
        names.join(", ")
    );
    let rows = connection.rows(&text, keys).await;
    let rows = rows.map_err(|error| statement_error(&error))?;
    let row = rows
        .first()
        .ok_or_else(|| bad_statement("failed to determine the statement's column types"))?;
    let column_count: i64 = row.get(1);
    if usize::try_from(column_count) != Ok(count) {
        return Err(bad_statement(format!(
            "the query returns {column_count} columns; expected two: key and value"
        )));
    }
    let oids: Vec<u32> = row.get(0);
    let builtin: Option<Vec<Type>> = oids.iter().copied().map(Type::from_oid).collect();
    if let Some(builtin) = builtin {
        return Ok(builtin.into_iter().map(Column::builtin).collect());
    }
    let user_defined = connection
        .catalog_rows(USER_TYPES, &[(&oids, Type::OID_ARRAY)])
        .await;
    let user_defined = user_defined.map_err(|error| statement_error(&error))?;
    if user_defined.len() != oids.len() {
        // A type was dropped between the two statements.
        let message = "a column type changed while the statement was being checked";
        return Err(PgError::new(LoadErrorKind::Unavailable, message));
    }
    let columns = oids.iter().zip(&user_defined);
    Ok(columns
        .map(|(oid, row)| Column::user_defined(*oid, row))
        .collect())
}

impl Column {
    fn builtin(builtin: Type) -> Self {
        Self {
            oid: builtin.oid(),
            name: match builtin.kind() {
                Kind::Array(element) => format!("{}[]", element.name()),
                _ => builtin.name().to_owned(),
            },
            builtin: Some(builtin),
            is_enum: false,
        }
    }

    fn user_defined(oid: u32, row: &Row) -> Self {
        Self {
            oid,
            name: row.get(2),
            builtin: Type::from_oid(row.get(0)),
            is_enum: row.get(1),
        }
    }

    /// Returns the type that a group can declare for keys in this column, if there is one.
    pub(crate) fn key_type(&self) -> Option<KeyType> {
        key_column::key_type(self.builtin.as_ref()?)
    }

    /// Returns the SQL cast that converts this type to a cached value; empty for `bytea`.
    ///
    /// # Errors
    /// The type is not supported as a value.
    pub(crate) fn value_cast(&self) -> Result<&'static str, PgError> {
        const TEXT_FORM: [Type; 22] = [
            Type::TEXT,
            Type::VARCHAR,
            Type::BPCHAR,
            Type::NAME,
            Type::JSON,
            Type::JSONB,
            Type::INT2,
            Type::INT4,
            Type::INT8,
            Type::OID,
            Type::FLOAT4,
            Type::FLOAT8,
            Type::NUMERIC,
            Type::BOOL,
            Type::UUID,
            Type::DATE,
            Type::TIME,
            Type::TIMETZ,
            Type::TIMESTAMP,
            Type::TIMESTAMPTZ,
            Type::INTERVAL,
            Type::XML,
        ];
        match &self.builtin {
            Some(builtin) if *builtin == Type::BYTEA => Ok(""),
            Some(builtin) if TEXT_FORM.contains(builtin) => Ok("::pg_catalog.text"),
            _ if self.is_enum => Ok("::pg_catalog.text"),
            _ => Err(bad_statement(format!(
                "the value column has unsupported type {}; use a query that converts it to text or json",
                self.name
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_a_text_form_or_is_refused_by_name() {
        let cast = |builtin| Column::builtin(builtin).value_cast();
        assert_eq!(cast(Type::BYTEA), Ok(""));
        assert_eq!(cast(Type::TIMESTAMPTZ), Ok("::pg_catalog.text"));
        let error = cast(Type::INT4_ARRAY).unwrap_err();
        assert!(error.message.contains("type int4[];"), "{error}");
    }
}
