//! From a group's source to the statement that loads it, checked against the database's catalog.
//!
//! What runs is the source's statement as a subquery: PostgreSQL then writes the value as text, and refuses a statement
//! that is not a SELECT. Nothing that is asked for a plan leaves a trace at the server.

use postgres_types::{ToSql, Type};

use super::keys::{Value, array_types, sample};
use super::one_shot::Parameter;
use crate::cache::{LoadError, LoadErrorKind};
use crate::origin::postgres::error::{bad_statement, of_statement};
use crate::origin::postgres::pool::connections::Connection;
use crate::origin::postgres::validate::columns::{Column, columns};
use crate::origin::postgres::validate::explain::explain;
use crate::origin::postgres::validate::scans::{Scan, locks_rows, scans};
use crate::topology::model::group::{Source, TableValue};
use crate::topology::model::keys::KeyType;

/// How a group is loaded.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::origin::postgres) struct Plan {
    /// The statement. Its parameters are the arrays of keys and the most bytes of a value; its columns are the key as text;
    /// the value, which is NULL if it is longer; the number of the value's own type, for a cast would hide that it has
    /// changed, and bytes would be served as their text; and the value's length.
    pub(in crate::origin::postgres) text: String,
    /// What keys are: the type of each part.
    pub(in crate::origin::postgres) key_types: Vec<KeyType>,
    /// The number of the value's own type.
    pub(in crate::origin::postgres) value_type: u32,
    /// The table has no index that begins with the key column.
    pub(in crate::origin::postgres) lacks_index: bool,
    /// There is at most one row for each key. Where that is not known, the rows of one key follow each other.
    pub(in crate::origin::postgres) is_unique: bool,
    /// The collations of a table's key columns treat only identical strings as equal. True for a query.
    pub(in crate::origin::postgres) is_exact: bool,
    /// PostgreSQL is to plan the statement for the keys of each load: only then it leaves out the partitions that
    /// have none of them.
    pub(in crate::origin::postgres) is_planned_anew: bool,
}

impl Plan {
    /// Makes the plan of `source` on `connection`.
    ///
    /// # Errors
    /// What is wrong with the table, the columns, the query or the role's rights; or that PostgreSQL cannot be asked.
    pub(in crate::origin::postgres) async fn make(
        connection: &Connection,
        source: &Source,
    ) -> Result<Self, LoadError> {
        let made = match source {
            Source::Table {
                table,
                key_columns,
                value,
                key_type,
            } => Self::of_table(connection, (table, key_columns), value, *key_type).await?,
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
        Ok(Self {
            text,
            key_types: made.key_types,
            value_type: made.value.oid,
            lacks_index: made.facts.lacks_index,
            is_unique: made.facts.is_unique,
            is_exact: made.facts.is_exact,
            is_planned_anew: made.is_planned_anew,
        })
    }

    async fn of_table(
        connection: &Connection,
        (table, key_columns): (&str, &[String]),
        value: &TableValue,
        declared: Option<KeyType>,
    ) -> Result<Made, LoadError> {
        let name = quoted(table);
        let keys: Vec<_> = key_columns
            .iter()
            .map(|key| format!("t.\"{key}\""))
            .collect();
        let value = match value {
            TableValue::Column(column) => format!("t.\"{column}\""),
            TableValue::Row => "pg_catalog.row_to_json(t.*)".to_owned(),
        };
        let all = format!("SELECT {}, {value} FROM {name} AS t", keys.join(", "));
        let mut columns = columns(connection, &all, &[], keys.len() + 1).await?;
        let value_column = columns.pop().expect("there is one for the value");
        let own = columns.iter().zip(key_columns).map(|(column, key)| {
            column.key_type().ok_or_else(|| {
                bad_statement(format!(
                    "the key column {key:?} has unsupported type {}; keys must be text, varchar, uuid, date \
                     or an integer type; for other types, use a query that casts the key to text",
                    column.name
                ))
            })
        });
        let mut key_types: Vec<KeyType> = own.collect::<Result<_, _>>()?;
        if let ([own], Some(declared)) = (&mut key_types[..], declared) {
            check_key(&columns[0], declared)?;
            *own = declared;
        }
        let facts = facts(connection, &name, key_columns).await?;
        // A join finds out by itself which partitions have a key, and which key a row is for, where several ways to
        // write a text are equal. Without need for that, the other form is a tenth faster.
        let statement = match &keys[..] {
            [key] if !facts.is_partitioned && facts.is_exact => {
                format!("{all} WHERE {key} = ANY($1)")
            }
            keys => joined_with(keys, &value, &name),
        };
        Ok(Made {
            statement,
            key_types,
            value: value_column,
            facts,
            is_planned_anew: false,
        })
    }

    async fn of_query(
        connection: &Connection,
        statement: &str,
        key_type: KeyType,
    ) -> Result<Made, LoadError> {
        let key_types = vec![key_type];
        let keys = sample(&key_types);
        let keys = with_types(&keys, &key_types);
        // By itself, so that nothing but a whole statement gets through.
        let (explained, plannable) = explain(connection, None, statement, &keys).await?;
        if locks_rows(&explained) {
            return Err(bad_statement(
                "the query locks rows, but gcache is read-only: remove FOR UPDATE and FOR SHARE",
            ));
        }
        let columns = columns(connection, &plannable, &keys, 2).await;
        let columns: Result<[Column; 2], _> = columns.map_err(whole)?.try_into();
        let [key, value] = columns.expect("two were asked for");
        check_key(&key, key_type)?;
        let is_planned_anew = has_partition(connection, &scans(&explained)).await?;
        Ok(Made {
            statement: statement.to_owned(),
            key_types,
            value,
            facts: Facts {
                is_exact: true,
                ..Facts::default()
            },
            is_planned_anew,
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

    /// Returns PostgreSQL's plan for a key, as JSON, with every index that can be used in use: where a whole table is
    /// read even so, there is none.
    ///
    /// # Errors
    /// What PostgreSQL says.
    pub(in crate::origin::postgres) async fn explain(
        &self,
        connection: &Connection,
    ) -> Result<String, LoadError> {
        let keys = sample(&self.key_types);
        let parameters = self.parameters(&keys, &0);
        let begin = "BEGIN READ ONLY; SET LOCAL enable_seqscan = off";
        let (plan, _) = explain(connection, Some(begin), &self.text, &parameters).await?;
        Ok(plan)
    }
}

/// What a plan is made of.
struct Made {
    statement: String,
    key_types: Vec<KeyType>,
    value: Column,
    facts: Facts,
    is_planned_anew: bool,
}

/// The statement that joins a table with the keys, which are parameters from `$1` on. Of several columns the key itself is
/// the last parameter.
fn joined_with(keys: &[String], value: &str, table: &str) -> String {
    let numbers = 1..=keys.len();
    let mut parameters: Vec<_> = numbers.clone().map(|at| format!("${at}")).collect();
    let mut names: Vec<_> = numbers.map(|at| format!("k{at}")).collect();
    let equal = keys
        .iter()
        .zip(&names)
        .map(|(key, name)| format!("{key} = a.{name}"));
    let equal = equal.collect::<Vec<_>>().join(" AND ");
    if keys.len() > 1 {
        parameters.push(format!("${}", keys.len() + 1));
        names.push("whole".to_owned());
    }
    let whole = names.last().map_or("", String::as_str);
    format!(
        "SELECT a.{whole}, {value} FROM unnest({}) AS a ({}) JOIN {table} AS t ON {equal}",
        parameters.join(", "),
        names.join(", ")
    )
}

/// Arrays of keys with their types.
fn with_types<'a>(arrays: &'a [Value], key_types: &[KeyType]) -> Vec<Parameter<'a>> {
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
    use KeyType::{Bigint, Integer, Smallint};
    match (key.key_type(), key_type) {
        (Some(own), declared) if own == declared => return Ok(()),
        // Numbers are equal whatever their width is.
        (Some(Smallint | Integer | Bigint), Smallint | Integer | Bigint) => return Ok(()),
        _ => {}
    }
    Err(bad_statement(format!(
        "the query returns keys of type {}, but the group's key_type is {}",
        key.name,
        key_type.name()
    )))
}

/// `schema.table` with each part quoted: the groups file lets nothing but identifiers through.
pub(in crate::origin::postgres) fn quoted(table: &str) -> String {
    let parts: Vec<_> = table.split('.').map(|part| format!("\"{part}\"")).collect();
    parts.join(".")
}

/// What the catalog says of a group's table and its key column.
#[derive(Clone, Copy, Default)]
struct Facts {
    /// There is no index that begins with the key column, so that each load would read all of the table.
    lacks_index: bool,
    /// There is at most one row for each key.
    is_unique: bool,
    /// The rows are in other tables, of which a load needs few.
    is_partitioned: bool,
    /// Keys are equal only if they are the same.
    is_exact: bool,
}

async fn facts(
    connection: &Connection,
    name: &str,
    key_columns: &[String],
) -> Result<Facts, LoadError> {
    // Views and foreign tables have no indexes of their own, and those of a table say nothing of the tables that
    // inherit from it. Servers before version 12 know no collation for which different texts are equal.
    const TEXT: &str = "SELECT c.relkind IN ('r', 'p', 'm') \
           AND NOT coalesce(bool_or(i.indkey[0] = ANY (k.numbers)), false), \
         coalesce(bool_or(i.indisunique AND i.indimmediate AND (i.indkey::int2[])[0:i.indnkeyatts - 1] <@ k.numbers), false) \
           AND NOT (c.relkind = 'r' AND c.relhassubclass), \
         c.relkind = 'p', coalesce(k.is_exact, true) \
         FROM pg_catalog.pg_class c CROSS JOIN LATERAL ( \
           SELECT pg_catalog.array_agg(a.attnum) AS numbers, \
             bool_and((pg_catalog.to_jsonb(o) ->> 'collisdeterministic')::bool) AS is_exact \
           FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_collation o ON o.oid = a.attcollation \
           WHERE a.attrelid = c.oid AND a.attname = ANY ($2)) AS k \
         LEFT JOIN pg_catalog.pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indpred IS NULL \
         WHERE c.oid = pg_catalog.to_regclass($1) \
         GROUP BY c.oid, c.relkind, c.relhassubclass, k.is_exact";
    let parameters: [Parameter<'_>; 2] = [(&name, Type::TEXT), (&key_columns, Type::TEXT_ARRAY)];
    let rows = connection.rows(TEXT, &parameters).await;
    let rows = rows.map_err(|error| of_statement(&error))?;
    Ok(rows.first().map_or_else(Facts::default, |row| Facts {
        lacks_index: row.get(0),
        is_unique: row.get(1),
        is_partitioned: row.get(2),
        is_exact: row.get(3),
    }))
}

/// Whether one of the tables is a partition.
async fn has_partition(connection: &Connection, scans: &[Scan]) -> Result<bool, LoadError> {
    const TEXT: &str = "SELECT coalesce(bool_or(c.relispartition), false) \
         FROM unnest($1, $2) AS t (s, r) JOIN pg_catalog.pg_namespace n ON n.nspname = t.s \
         JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.r";
    let named = scans
        .iter()
        .map(|scan| (scan.schema.as_str(), scan.table.as_str()));
    let (schemas, tables): (Vec<&str>, Vec<&str>) = named.unzip();
    let parameters: [Parameter<'_>; 2] =
        [(&schemas, Type::TEXT_ARRAY), (&tables, Type::TEXT_ARRAY)];
    let rows = connection.rows(TEXT, &parameters).await;
    let rows = rows.map_err(|error| of_statement(&error))?;
    Ok(rows.first().is_some_and(|row| row.get(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_quoted_one_by_one() {
        assert_eq!(quoted("App.user"), "\"App\".\"user\"");
        assert_eq!(quoted("select"), "\"select\"");
    }

    #[test]
    fn a_row_is_known_again_by_its_whole_key() {
        let keys = ["t.a".to_owned(), "t.b".to_owned()];
        assert_eq!(
            joined_with(&keys[..1], "t.v", "x"),
            "SELECT a.k1, t.v FROM unnest($1) AS a (k1) JOIN x AS t ON t.a = a.k1"
        );
        assert_eq!(
            joined_with(&keys, "t.v", "x"),
            "SELECT a.whole, t.v FROM unnest($1, $2, $3) AS a (k1, k2, whole) JOIN x AS t ON t.a = a.k1 AND t.b = a.k2"
        );
    }
}
