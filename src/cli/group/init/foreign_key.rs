//! The query of a one-to-many group: all rows that have a foreign key's value, as a JSON array. Pure.

use gcache_postgres::catalog::{Column, Table};
use gcache_types::keys::KeyType;
use gcache_types::sql_names::quote_identifier;

/// A lookup of rows by a foreign key.
pub(super) struct Lookup<'a> {
    pub(super) table: &'a Table,
    /// The foreign key's columns, whose types must be supported as keys.
    pub(super) key: &'a [&'a Column],
    /// The columns of each row; `None` for all.
    pub(super) columns: Option<&'a [&'a Column]>,
    /// A unique key that orders the rows. If it is empty, the rows are ordered by their text representation.
    pub(super) order: &'a [&'a Column],
}

impl Lookup<'_> {
    /// The group's `key_type`, if a query can take the key without a cast.
    pub(super) fn native_type(&self) -> Option<KeyType> {
        let [column] = self.key else {
            return None;
        };
        match column.builtin_type()? {
            "int2" | "int4" | "int8" => Some(KeyType::Bigint),
            "text" | "varchar" => Some(KeyType::Text),
            "uuid" => Some(KeyType::Uuid),
            "date" => Some(KeyType::Date),
            _ => None,
        }
    }

    /// Builds the SQL statement. A key without rows has the value NULL, which is served as 404.
    pub(super) fn query(&self) -> String {
        let row = self.columns.map_or_else(
            || "row_to_json(t.*)".to_owned(),
            |columns| {
                format!(
                    "(SELECT row_to_json(r.*) FROM (SELECT {}) AS r)",
                    list(columns)
                )
            },
        );
        let order = if self.order.is_empty() {
            format!("{row}::text COLLATE \"C\"")
        } else {
            list(self.order)
        };
        let condition = match self.native_type() {
            Some(_) => format!("{} = k.key", self.key[0].sql()),
            None => self.text_condition(),
        };
        format!(
            "SELECT k.key, (SELECT json_agg({row} ORDER BY {order}) FROM {} AS t WHERE {condition}) \
             FROM unnest($1) AS k (key)",
            self.table.qualified_name().sql()
        )
    }

    /// Builds the condition for a text key. The casts allow an index scan. The additional text comparison accepts only
    /// the canonical form of the key, as in a table group, so that one invalidation is sufficient.
    fn text_condition(&self) -> String {
        let (mut conditions, mut spellings) = (Vec::new(), Vec::new());
        for (column, number) in self.key.iter().zip(1..) {
            let mut part = "k.key".to_owned();
            let mut spelling = column.key_text().unwrap_or_default();
            if self.key.len() > 1 {
                part = format!(
                    "replace(replace(split_part(k.key, '/', {number}), '~1', '/'), '~0', '~')"
                );
                spelling = format!("replace(replace({spelling}, '~', '~0'), '/', '~1')");
            }
            let cast = match column.builtin_type() {
                Some("int2" | "int4") => "int8".to_owned(),
                Some(name) => name.to_owned(),
                None => [&column.type_schema, &column.type_name]
                    .map(|name| quote_identifier(name))
                    .join("."),
            };
            conditions.push(format!("{} = {part}::{cast}", column.sql()));
            spellings.push(spelling);
        }
        conditions.push(format!("k.key = {}", spellings.join(" || '/' || ")));
        conditions.join(" AND ")
    }
}

fn list(columns: &[&Column]) -> String {
    let names: Vec<_> = columns.iter().map(|column| column.sql()).collect();
    names.join(", ")
}
