//! Builds the statement of a table group from the system catalog.

use postgres_types::Type;

use super::key_column::{BaseType, EQUALS, KeyColumn, Operands, SUPPORTED};
use super::validate::columns::{Column, columns};
use crate::error::{PgError, bad_statement, statement_error};
use crate::pool::connections::Connection;
use crate::pool::one_shot::Parameter;
use gcache_core::topology::model::group::GroupValue;
use gcache_types::keys::{KeyFormat, KeyType};
use gcache_types::sql_names::{TableName, quote_identifier};

/// The definition of a table group.
pub(crate) struct Table<'a> {
    pub(crate) name: TableName,
    pub(crate) key_columns: &'a [String],
    pub(crate) value: &'a GroupValue,
    pub(crate) key_type: Option<KeyType>,
    /// Bit `i` is set if the group declares key column `i` to be a UUID.
    pub(crate) uuid_parts: u8,
}

/// A statement that returns rows of key and value for the arrays of keys in its parameters.
pub(crate) struct TableStatement {
    pub(crate) text: String,
    pub(crate) key_formats: Vec<KeyFormat>,
    pub(crate) value: Column,
    pub(crate) properties: TableProperties,
}

/// Catalog properties of a group's table and its key columns.
#[derive(Clone, Copy, Default)]
pub(crate) struct TableProperties {
    /// No index starts with a key column, so each load would read the whole table.
    pub(crate) lacks_index: bool,
    /// There is at most one row for each key.
    pub(crate) is_unique: bool,
    /// The table is partitioned.
    pub(crate) is_partitioned: bool,
    /// The key columns treat only identical strings as equal.
    pub(crate) is_exact: bool,
}

impl Table<'_> {
    /// Checks the group against the catalog, and builds its statement.
    ///
    /// # Errors
    /// The table or a column is invalid, the role lacks a privilege, or the connection was lost.
    pub(crate) async fn statement(
        &self,
        connection: &Connection,
    ) -> Result<TableStatement, PgError> {
        let mut properties = self.properties(connection).await?;
        let table = format!("{} AS t", self.name.sql());
        let keys: Vec<_> = self.key_columns.iter().map(|key| qualified(key)).collect();
        let (value, lateral) = value_sql(self.value);
        let select = format!("SELECT {}, {value} FROM {table}{lateral}", keys.join(", "));
        let mut types = columns(connection, &select, &[], keys.len() + 1).await?;
        let value_type = types.pop().expect("the value is the last column");
        let mut key_columns = Vec::new();
        for (index, column) in types.iter().enumerate() {
            let key_column = self.key_column(connection, index, column).await?;
            key_columns.push(self.as_declared(index, key_column, column)?);
        }
        // A join prunes partitions at run time and returns the key as it was requested. If neither is needed, the first
        // form is about 10% faster.
        let text = match (&keys[..], &key_columns[..]) {
            ([key], [KeyColumn::BuiltIn(KeyFormat::Plain(_) | KeyFormat::Date)])
                if !properties.is_partitioned && properties.is_exact =>
            {
                format!("{select} WHERE {key} {EQUALS} ANY($1)")
            }
            _ => {
                let (unnest, whole) = unnest_sql(keys.len());
                let condition = |(index, column): (usize, &KeyColumn)| {
                    column.condition(&Operands {
                        table: &table,
                        column: &keys[index],
                        key: &format!("a.k{}", index + 1),
                        is_deterministic: properties.is_exact,
                    })
                };
                let on: Vec<_> = key_columns.iter().enumerate().map(condition).collect();
                let on = on.join(" AND ");
                format!("SELECT {whole}, {value} FROM {unnest} JOIN {table} ON {on}{lateral}")
            }
        };
        let is_citext = |column: &KeyColumn| matches!(column, KeyColumn::Citext { .. });
        properties.is_exact &= !key_columns.iter().any(is_citext);
        Ok(TableStatement {
            text,
            key_formats: key_columns.iter().map(KeyColumn::format).collect(),
            value: value_type,
            properties,
        })
    }

    /// Classifies the key column at `index`, whose type is `column`.
    async fn key_column(
        &self,
        connection: &Connection,
        index: usize,
        column: &Column,
    ) -> Result<KeyColumn, PgError> {
        // Of a column and its nested domains, only the innermost can have a modifier.
        const TEXT: &str = "WITH RECURSIVE chain (oid, typmod) AS ( \
               SELECT a.atttypid, a.atttypmod FROM pg_catalog.pg_attribute a \
                 WHERE a.attrelid = pg_catalog.to_regclass($1) AND a.attname = $2 \
               UNION ALL SELECT t.typbasetype, t.typtypmod \
                 FROM chain JOIN pg_catalog.pg_type t ON t.oid = chain.oid WHERE t.typtype = 'd') \
             SELECT t.oid, t.typname::text, n.nspname::text, t.typtype = 'e', chain.typmod \
             FROM chain JOIN pg_catalog.pg_type t ON t.oid = chain.oid \
             JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace WHERE t.typtype <> 'd'";
        match column.key_type() {
            Some(KeyType::Date) => return Ok(KeyColumn::BuiltIn(KeyFormat::Date)),
            Some(key_type) => return Ok(KeyColumn::BuiltIn(KeyFormat::Plain(key_type))),
            None => {}
        }
        let (table, name) = (self.name.sql(), &self.key_columns[index]);
        let parameters: [Parameter<'_>; 2] = [(&table, Type::TEXT), (name, Type::TEXT)];
        let rows = connection.catalog_rows(TEXT, &parameters).await;
        let rows = rows.map_err(|error| statement_error(&error))?;
        let key_column = rows.first().and_then(|row| {
            KeyColumn::from_base_type(&BaseType {
                oid: row.get(0),
                name: row.get(1),
                schema: row.get(2),
                is_enum: row.get(3),
                typmod: row.get(4),
            })
        });
        key_column.ok_or_else(|| {
            bad_statement(format!(
                "the key column {name:?} has unsupported type {}; keys must be {SUPPORTED}; for other types, \
                 use a query that casts the key to text",
                column.name
            ))
        })
    }

    /// Checks a key column against the type that the group declares for it, and narrows it to that type.
    fn as_declared(
        &self,
        index: usize,
        key_column: KeyColumn,
        column: &Column,
    ) -> Result<KeyColumn, PgError> {
        let mismatch = |declaration: String| {
            let (name, type_name) = (&self.key_columns[index], &column.name);
            bad_statement(format!(
                "the key column {name:?} has type {type_name}, but {declaration}"
            ))
        };
        match (self.key_type, key_column.format()) {
            (None, _) if self.uuid_parts & (1 << index) != 0 && !key_column.is_uuid() => {
                Err(mismatch("the group lists it in uuid_columns".to_owned()))
            }
            (None, _) => Ok(key_column),
            // Invalidations are checked against the declared type, and loads must agree with them.
            (Some(KeyType::Date), KeyFormat::Date) => Ok(KeyColumn::BuiltIn(KeyType::Date.into())),
            (Some(declared), KeyFormat::Plain(actual)) if actual == declared => Ok(key_column),
            (Some(declared), KeyFormat::Plain(actual))
                if actual.is_integer() && declared.is_integer() =>
            {
                Ok(KeyColumn::BuiltIn(KeyFormat::Plain(declared)))
            }
            (Some(declared), _) => Err(mismatch(format!(
                "the group's key_type is {}; remove key_type to use the column's type",
                declared.name()
            ))),
        }
    }

    /// Reads the table's indexes and collations, and checks that the names in a column list exist.
    async fn properties(&self, connection: &Connection) -> Result<TableProperties, PgError> {
        // Views and foreign tables have no indexes, and a table's indexes do not cover its inheritance children.
        // Servers before version 12 have no collisdeterministic.
        const TEXT: &str = "SELECT c.relkind IN ('r', 'p', 'm') \
               AND NOT coalesce(bool_or(i.indkey[0] = ANY (k.numbers)), false), \
             coalesce(bool_or(i.indisunique AND i.indimmediate AND (i.indkey::int2[])[0:i.indnkeyatts - 1] <@ k.numbers), false) \
               AND NOT (c.relkind = 'r' AND c.relhassubclass), \
             c.relkind = 'p', coalesce(k.is_exact, true), \
             (SELECT min(listed) FROM unnest($3) AS listed WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_attribute a \
               WHERE a.attrelid = c.oid AND a.attname = listed AND a.attnum > 0)) \
             FROM pg_catalog.pg_class c CROSS JOIN LATERAL ( \
               SELECT pg_catalog.array_agg(a.attnum) AS numbers, \
                 bool_and((pg_catalog.to_jsonb(o) ->> 'collisdeterministic')::bool) AS is_exact \
               FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_collation o ON o.oid = a.attcollation \
               WHERE a.attrelid = c.oid AND a.attname = ANY ($2)) AS k \
             LEFT JOIN pg_catalog.pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indpred IS NULL \
             WHERE c.oid = pg_catalog.to_regclass($1) \
             GROUP BY c.oid, c.relkind, c.relhassubclass, k.is_exact";
        let listed: &[String] = match self.value {
            GroupValue::Columns(names) => names,
            GroupValue::Column(_) | GroupValue::Row => &[],
        };
        let table = self.name.sql();
        let parameters: [Parameter<'_>; 3] = [
            (&table, Type::TEXT),
            (&self.key_columns, Type::TEXT_ARRAY),
            (&listed, Type::TEXT_ARRAY),
        ];
        let rows = connection.catalog_rows(TEXT, &parameters).await;
        let rows = rows.map_err(|error| statement_error(&error))?;
        // The next statement reports a missing table.
        let Some(row) = rows.first() else {
            return Ok(TableProperties::default());
        };
        // PostgreSQL would interpret `t.to_json` as a function call on the whole row.
        if let Some(unknown) = row.get::<_, Option<&str>>(4) {
            return Err(bad_statement(format!(
                "columns lists {unknown:?}, but the table {} has no such column; names are case-sensitive",
                self.name
            )));
        }
        Ok(TableProperties {
            lacks_index: row.get(0),
            is_unique: row.get(1),
            is_partitioned: row.get(2),
            is_exact: row.get(3),
        })
    }
}

fn qualified(column: &str) -> String {
    format!("t.{}", quote_identifier(column))
}

/// Returns the value's expression, and any join that it requires at the end of the FROM clause.
fn value_sql(value: &GroupValue) -> (String, String) {
    match value {
        GroupValue::Column(name) => (qualified(name), String::new()),
        GroupValue::Row => ("pg_catalog.row_to_json(t.*)".to_owned(), String::new()),
        GroupValue::Columns(names) => {
            let list: Vec<_> = names.iter().map(|name| qualified(name)).collect();
            let lateral = format!(" CROSS JOIN LATERAL (SELECT {}) AS r", list.join(", "));
            ("pg_catalog.row_to_json(r.*)".to_owned(), lateral)
        }
    }
}

/// Returns the FROM item with the key parts `a.k1`, `a.k2` and so on, and the column that has the whole key. For a
/// composite key that is an additional parameter.
fn unnest_sql(parts: usize) -> (String, String) {
    let mut names: Vec<_> = (1..=parts).map(|part| format!("k{part}")).collect();
    if parts > 1 {
        names.push("whole".to_owned());
    }
    let parameters: Vec<_> = (1..=names.len())
        .map(|number| format!("${number}"))
        .collect();
    // The form with several arrays is special syntax, which always calls the catalog's function.
    let schema = if parts == 1 { "pg_catalog." } else { "" };
    let unnest = format!(
        "{schema}unnest({}) AS a ({})",
        parameters.join(", "),
        names.join(", ")
    );
    (unnest, format!("a.{}", names[names.len() - 1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_identified_by_its_whole_key() {
        assert_eq!(
            unnest_sql(1),
            ("pg_catalog.unnest($1) AS a (k1)".into(), "a.k1".into())
        );
        let composite = "unnest($1, $2, $3) AS a (k1, k2, whole)";
        assert_eq!(unnest_sql(2), (composite.into(), "a.whole".into()));
    }
}
