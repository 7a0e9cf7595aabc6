//! Builds a group's load statement from its source, and validates it against the catalog.
//!
//! The source's statement is wrapped as a subquery, so that PostgreSQL converts the value to text and rejects anything
//! but a SELECT. Planning leaves no state on the server.

use postgres_types::{ToSql, Type};

use super::keys::{Value, array_types};
use super::table::{Table, TableProperties};
use super::validate::columns::{Column, columns};
use super::validate::query_check::check_query;
use super::validate::{hidden_rows, lock_handlers};
use crate::error::{PgError, bad_statement};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_core::cache::LoadErrorKind;
use gcache_core::topology::model::group::{GroupDefinition, GroupSource};
use gcache_types::keys::{KeyFormat, KeyType};
use gcache_types::sql_lexer::{Kind, Token, tokenize};
use gcache_types::sql_names::TableName;

/// A group's load statement and its properties.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// The SQL text. Its parameters are the key arrays and the value size limit. It returns the key as text, the value
    /// (NULL if over the limit), the OID of the value's type, and the value's length. The OID reveals a type change
    /// that the cast would hide, after which `bytea` could be served in its text form.
    pub text: String,
    /// The same statement for arrays of one key. See [`for_single_key`].
    pub(crate) single_key_text: String,
    /// The format of each key part.
    pub key_types: Vec<KeyFormat>,
    /// The OID of the value's type.
    pub(crate) value_type: u32,
    /// The table has no index that begins with the key column.
    pub(crate) lacks_index: bool,
    /// Each key is known to have at most one row. Otherwise the result is sorted by key.
    pub is_unique: bool,
    /// A table's key columns treat only identical strings as equal; otherwise only the stored spelling is served. True
    /// for a query.
    pub is_exact: bool,
    /// The statement needs a custom plan for each load, so that PostgreSQL can prune partitions by the keys.
    pub(crate) needs_custom_plan: bool,
    /// A key's result can depend on the other keys, so each statement must have one key.
    pub(crate) is_batch_dependent: bool,
    /// A function could turn a lock timeout into a value, so the statement must run without one.
    pub(crate) catches_lock_timeouts: bool,
    /// Problems that do not prevent the use of the plan, for `group plan`, the log and the readiness probe.
    pub warnings: Vec<String>,
}

impl Plan {
    /// Builds the plan of a group on `connection`.
    ///
    /// # Errors
    /// The table, columns or query are invalid, the role lacks a privilege, or PostgreSQL is unavailable.
    pub async fn build(
        connection: &Connection,
        definition: &GroupDefinition,
    ) -> Result<Self, PgError> {
        let base = match &definition.source {
            GroupSource::Table {
                table,
                key_columns,
                value,
                key_type,
            } => {
                let table = Table {
                    name: TableName::parse_or_literal(table),
                    key_columns,
                    value,
                    key_type: *key_type,
                    uuid_parts: definition.uuid_parts(),
                };
                Self::for_table(connection, &table).await?
            }
            GroupSource::Query {
                statement,
                key_type,
            } => Self::for_query(connection, statement, *key_type).await?,
            GroupSource::Statements(_) => {
                return Err(bad_statement("a statement group has no batch plan"));
            }
        };
        let cast = base.value.value_cast()?;
        // Sort bytewise, so that distinct keys never compare as equal.
        let order = if base.properties.is_unique {
            ""
        } else {
            " ORDER BY q.k COLLATE \"C\""
        };
        // The newline ends a trailing comment in the query. OFFSET 0 makes PostgreSQL convert each value to text once,
        // instead of once per outer reference.
        let bytes = array_types(&base.key_types).len() + 1;
        let text = format!(
            "SELECT q.k, CASE WHEN pg_catalog.octet_length(q.t) OPERATOR(pg_catalog.<=) ${bytes} THEN q.t END, q.y, \
             pg_catalog.octet_length(q.t) \
             FROM (SELECT q.k::pg_catalog.text AS k, q.v{cast} AS t, pg_catalog.pg_typeof(q.v)::pg_catalog.oid AS y \
             FROM (\n{}\n) AS q (k, v) OFFSET 0) AS q{order}",
            base.statement
        );
        let is_batch_dependent = base.batch_warning.is_some();
        let mut warnings = hidden_rows::warnings(connection, &base.statement).await?;
        let lock_warning = lock_handlers::warning(connection, &base.statement).await?;
        let catches_lock_timeouts = lock_warning.is_some();
        warnings.extend(lock_warning);
        warnings.extend(base.batch_warning);
        Ok(Self {
            single_key_text: for_single_key(&text, bytes - 1),
            text,
            key_types: base.key_types,
            value_type: base.value.oid,
            lacks_index: base.properties.lacks_index,
            is_unique: base.properties.is_unique,
            is_exact: base.properties.is_exact,
            needs_custom_plan: base.needs_custom_plan,
            is_batch_dependent,
            catches_lock_timeouts,
            warnings,
        })
    }

    async fn for_table(
        connection: &Connection,
        table: &Table<'_>,
    ) -> Result<BaseStatement, PgError> {
        let statement = table.statement(connection).await?;
        Ok(BaseStatement {
            statement: statement.text,
            key_types: statement.key_formats,
            value: statement.value,
            properties: statement.properties,
            needs_custom_plan: false,
            batch_warning: None,
        })
    }

    async fn for_query(
        connection: &Connection,
        statement: &str,
        key_type: KeyType,
    ) -> Result<BaseStatement, PgError> {
        let key_types = vec![KeyFormat::Plain(key_type)];
        let checked = check_query(connection, statement, &array_types(&key_types)[0]).await?;
        let columns = columns(connection, &checked.plannable, &[], 2).await;
        let columns: Result<[Column; 2], _> = columns.map_err(subquery_error)?.try_into();
        let [key, value] = columns.expect("two columns were requested");
        check_key(&key, key_type)?;
        Ok(BaseStatement {
            statement: statement.to_owned(),
            key_types,
            value,
            properties: TableProperties {
                is_exact: true,
                ..TableProperties::default()
            },
            needs_custom_plan: checked.reads_partitions,
            batch_warning: checked.batch_warning,
        })
    }

    /// The text to prepare for a batch of `keys` keys.
    pub(crate) fn prepared_text(&self, keys: usize) -> &str {
        if keys == 1 {
            &self.single_key_text
        } else {
            &self.text
        }
    }

    /// Returns the statement's parameters: the key arrays and the value size limit.
    pub fn parameters<'a>(&self, arrays: &'a [Value], max_bytes: &'a i64) -> Vec<Parameter<'a>> {
        let mut parameters = with_types(arrays, &self.key_types);
        parameters.push((max_bytes, Type::INT8));
        parameters
    }

    /// The types of the [`parameters`](Self::parameters). With the text, they identify the prepared statement.
    pub(crate) fn parameter_types(&self) -> Vec<Type> {
        let mut types = array_types(&self.key_types);
        types.push(Type::INT8);
        types
    }
}

/// A source's statement and its properties, before it is wrapped.
struct BaseStatement {
    statement: String,
    key_types: Vec<KeyFormat>,
    value: Column,
    properties: TableProperties,
    needs_custom_plan: bool,
    batch_warning: Option<String>,
}

/// Rewrites the first `arrays` parameters as arrays that visibly have one element.
///
/// A generic plan assumes ten elements in an array parameter. It then looks costlier than a custom plan for one key, so
/// PostgreSQL would plan each load again, which takes longer than an index lookup.
fn for_single_key(text: &str, arrays: usize) -> String {
    let is_array = |token: &Token<'_>| {
        token.kind == Kind::Parameter && token.text[1..].parse().is_ok_and(|n: usize| n <= arrays)
    };
    let (mut rewritten, mut end) = (String::new(), 0);
    for token in tokenize(text).into_iter().filter(is_array) {
        rewritten.extend([&text[end..token.start], "(ARRAY[", token.text, "[1]])"]);
        end = token.end();
    }
    rewritten + &text[end..]
}

/// Arrays of keys with their types.
fn with_types<'a>(arrays: &'a [Value], key_types: &[KeyFormat]) -> Vec<Parameter<'a>> {
    let arrays = arrays.iter().map(|array| &**array as &(dyn ToSql + Sync));
    arrays.zip(array_types(key_types)).collect()
}

/// Adds context to the error of a query that is valid by itself but not as a subquery.
fn subquery_error(error: PgError) -> PgError {
    match error.kind {
        LoadErrorKind::BadStatement if error.cause.is_response() => bad_statement(format!(
            "the query must be a single SELECT that is valid as a subquery: {}",
            error.message
        )),
        _ => error,
    }
}

fn check_key(key: &Column, key_type: KeyType) -> Result<(), PgError> {
    // Integer types of any width are compatible.
    let matches =
        |actual: KeyType| actual == key_type || (actual.is_integer() && key_type.is_integer());
    if key.key_type().is_some_and(matches) {
        return Ok(());
    }
    Err(bad_statement(format!(
        "the query returns keys of type {}, but the group's key_type is {}",
        key.name,
        key_type.name()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_arrays_are_rewritten_for_a_single_key() {
        let text = "SELECT '$1', $$ $1 $$, $3 FROM unnest($1::int[], $2) -- $1";
        let expected =
            "SELECT '$1', $$ $1 $$, $3 FROM unnest((ARRAY[$1[1]])::int[], (ARRAY[$2[1]])) -- $1";
        assert_eq!(for_single_key(text, 2), expected);
    }
}
