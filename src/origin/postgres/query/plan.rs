//! From a group's source to the statement that loads it, checked against the database's catalog.
//!
//! What runs is the source's statement as a subquery: PostgreSQL then writes the value as text, and refuses a statement
//! that is not a SELECT. Nothing that is asked for a plan leaves a trace at the server.

use postgres_types::{ToSql, Type};

use super::keys::{Value, array_types};
use super::one_shot::Parameter;
use super::table::{Facts, Table};
use crate::cache::{LoadError, LoadErrorKind};
use crate::origin::postgres::error::bad_statement;
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::validate::columns::{Column, columns};
use crate::origin::postgres::validate::query_check::check_query;
use crate::origin::postgres::validate::{hidden_rows, lock_handlers};
use crate::topology::model::group::{GroupSpec, Source};
use crate::topology::model::keys::{KeyFormat, KeyType};
use crate::topology::model::names::TableName;

/// How a group is loaded.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::origin::postgres) struct Plan {
    /// The statement. Its parameters are the arrays of keys and the most bytes of a value; its columns are the key as text;
    /// the value, which is NULL if it is longer; the number of the value's own type, for a cast would hide that it has
    /// changed, and bytes would be served as their text; and the value's length.
    pub(in crate::origin::postgres) text: String,
    /// What keys are: the type of each part.
    pub(in crate::origin::postgres) key_types: Vec<KeyFormat>,
    /// The number of the value's own type.
    pub(in crate::origin::postgres) value_type: u32,
    /// The table has no index that begins with the key column.
    pub(in crate::origin::postgres) lacks_index: bool,
    /// There is at most one row for each key. Where that is not known, the rows of one key follow each other.
    pub(in crate::origin::postgres) is_unique: bool,
    /// A table's key columns treat only identical strings as equal; otherwise only the stored spelling is served. True
    /// for a query.
    pub(in crate::origin::postgres) is_exact: bool,
    /// PostgreSQL is to plan the statement for the keys of each load: only then it leaves out the partitions that
    /// have none of them.
    pub(in crate::origin::postgres) is_planned_anew: bool,
    /// A key's result can depend on the other keys, so each statement must have one key.
    pub(in crate::origin::postgres) is_batch_dependent: bool,
    /// A function could turn a lock timeout into a value, so the statement must run without one.
    pub(in crate::origin::postgres) catches_lock_timeouts: bool,
    /// Problems that do not prevent the use of the plan, for `group plan`, the log and the readiness probe.
    pub(in crate::origin::postgres) warnings: Vec<String>,
}

impl Plan {
    /// Makes the plan of a group on `connection`.
    ///
    /// # Errors
    /// What is wrong with the table, the columns, the query or the role's rights; or that PostgreSQL cannot be asked.
    pub(in crate::origin::postgres) async fn of_spec(
        connection: &Connection,
        spec: &GroupSpec,
    ) -> Result<Self, LoadError> {
        let made = match &spec.source {
            Source::Table {
                table,
                key_columns,
                value,
                key_type,
            } => {
                let table = Table {
                    name: TableName::of(table),
                    key_columns,
                    value: value.selection(),
                    key_type: *key_type,
                    uuid_parts: spec.uuid_parts(),
                };
                Self::of_table(connection, &table).await?
            }
            Source::Query {
                statement,
                key_type,
            } => Self::of_query(connection, statement, *key_type).await?,
        };
        let cast = made.value.value_cast()?;
        // By bytes, so that no two keys count as the same.
        let order = match made.facts.is_unique {
            true => "",
            false => " ORDER BY q.k COLLATE \"C\"",
        };
        // A comment at the end of the query ends with its line. With OFFSET 0 a value is made text once, and not
        // once for each time that it is named outside.
        let bytes = array_types(&made.key_types).len() + 1;
        let text = format!(
            "SELECT q.k, CASE WHEN octet_length(q.t) <= ${bytes} THEN q.t END, q.y, octet_length(q.t) \
             FROM (SELECT q.k::text AS k, q.v{cast} AS t, pg_catalog.pg_typeof(q.v)::oid AS y \
             FROM (\n{}\n) AS q (k, v) OFFSET 0) AS q{order}",
            made.statement
        );
        let is_batch_dependent = made.batch_warning.is_some();
        let mut warnings = hidden_rows::warnings(connection, &made.statement).await?;
        let lock_warning = lock_handlers::warning(connection, &made.statement).await?;
        let catches_lock_timeouts = lock_warning.is_some();
        warnings.extend(lock_warning);
        warnings.extend(made.batch_warning);
        Ok(Self {
            text,
            key_types: made.key_types,
            value_type: made.value.oid,
            lacks_index: made.facts.lacks_index,
            is_unique: made.facts.is_unique,
            is_exact: made.facts.is_exact,
            is_planned_anew: made.is_planned_anew,
            is_batch_dependent,
            catches_lock_timeouts,
            warnings,
        })
    }

    async fn of_table(connection: &Connection, table: &Table<'_>) -> Result<Made, LoadError> {
        let statement = table.statement(connection).await?;
        Ok(Made {
            statement: statement.text,
            key_types: statement.key_formats,
            value: statement.value,
            facts: statement.facts,
            is_planned_anew: false,
            batch_warning: None,
        })
    }

    async fn of_query(
        connection: &Connection,
        statement: &str,
        key_type: KeyType,
    ) -> Result<Made, LoadError> {
        let key_types = vec![KeyFormat::Plain(key_type)];
        let checked = check_query(connection, statement, &array_types(&key_types)[0]).await?;
        let columns = columns(connection, &checked.plannable, &[], 2).await;
        let columns: Result<[Column; 2], _> = columns.map_err(whole)?.try_into();
        let [key, value] = columns.expect("two were asked for");
        check_key(&key, key_type)?;
        Ok(Made {
            statement: statement.to_owned(),
            key_types,
            value,
            facts: Facts {
                is_exact: true,
                ..Facts::default()
            },
            is_planned_anew: checked.reads_partitions,
            batch_warning: checked.batch_warning,
        })
    }

    /// Returns the statement's parameters: the arrays of keys, and the most bytes of a value.
    pub(in crate::origin::postgres) fn parameters<'a>(
        &self,
        arrays: &'a [Value],
        max_bytes: &'a i64,
    ) -> Vec<Parameter<'a>> {
        let mut parameters = with_types(arrays, &self.key_types);
        parameters.push((max_bytes, Type::INT8));
        parameters
    }
}

/// What a plan is made of.
struct Made {
    statement: String,
    key_types: Vec<KeyFormat>,
    value: Column,
    facts: Facts,
    is_planned_anew: bool,
    batch_warning: Option<String>,
}

/// Arrays of keys with their types.
fn with_types<'a>(arrays: &'a [Value], key_types: &[KeyFormat]) -> Vec<Parameter<'a>> {
    let arrays = arrays.iter().map(|array| &**array as &(dyn ToSql + Sync));
    arrays.zip(array_types(key_types)).collect()
}

/// The operator's statement stands alone, but not in another.
fn whole(error: LoadError) -> LoadError {
    match error.kind {
        LoadErrorKind::BadStatement if error.message.starts_with("PostgreSQL") => {
            bad_statement(format!(
                "the query must be a single SELECT that is valid as a subquery: {}",
                error.message
            ))
        }
        _ => error,
    }
}

fn check_key(key: &Column, key_type: KeyType) -> Result<(), LoadError> {
    // Integers are equal whatever their width is.
    let matches = |own: KeyType| own == key_type || (own.is_integer() && key_type.is_integer());
    if key.key_type().is_some_and(matches) {
        return Ok(());
    }
    Err(bad_statement(format!(
        "the query returns keys of type {}, but the group's key_type is {}",
        key.name,
        key_type.name()
    )))
}
