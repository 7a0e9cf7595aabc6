//! A table or view as PostgreSQL's catalog describes it. Pure.

use serde::Deserialize;

use crate::analysis::key_column::{BaseType, KeyColumn};
use gcache_sql::learning::secrets::{is_credential_table, is_secret_among};
use gcache_types::sql_names::{TableName, quote_identifier};

/// A table or view. Privileges are those of the role that read the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Table {
    /// `pg_class.oid`.
    pub oid: u32,
    /// The schema's name, unquoted.
    pub schema: String,
    /// The relation's name, unquoted and unqualified.
    pub name: String,
    /// Whether it is a table, a view or another kind of relation.
    pub kind: Kind,
    /// The root of the partition tree, if this table is a partition.
    pub root: Option<u32>,
    /// Sequential and index scans since the statistics were reset, including those of its partitions.
    pub scans: u64,
    /// Whether the unqualified name resolves through `search_path`.
    pub is_visible: bool,
    /// The role that read the catalog.
    pub role: String,
    /// Whether the role has USAGE on the schema.
    pub has_schema_usage: bool,
    /// False for a materialized view that has never been refreshed.
    pub is_populated: bool,
    /// Whether other tables inherit from it, so that its indexes do not cover all of its rows.
    pub is_inherited: bool,
    /// Whether it belongs to an extension.
    pub is_from_extension: bool,
    /// How row-level security affects the role's reads.
    pub row_security: RowSecurity,
    /// Its user columns, including those that the role cannot read.
    pub columns: Vec<Column>,
    /// Valid B-tree and hash indexes.
    pub indexes: Vec<Index>,
    /// The referencing column numbers of each foreign key.
    pub foreign_keys: Vec<Vec<i16>>,
}

/// `pg_class.relkind`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub enum Kind {
    /// An ordinary or partitioned table.
    #[default]
    #[serde(rename = "r", alias = "p")]
    Table,
    /// A view whose rows are stored until the next refresh.
    #[serde(rename = "m")]
    MaterializedView,
    /// A view that is evaluated by each query.
    #[serde(rename = "v")]
    View,
    /// A table of a foreign data wrapper.
    #[serde(rename = "f")]
    Foreign,
}

/// The effect of row-level security on a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowSecurity {
    /// Row-level security is not enabled.
    #[default]
    Off,
    /// Row-level security is enabled, so policies may hide rows.
    On,
    /// No policy lets the role read any row.
    HidesAll,
}

/// A column. The type of a domain is its base type.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Column {
    /// `pg_attribute.attnum`, starting at 1.
    pub number: i16,
    /// The column's name, unquoted.
    pub name: String,
    /// `pg_type.oid` of its type.
    pub type_oid: u32,
    /// The schema that contains its type.
    pub type_schema: String,
    /// The name of its type, without the schema.
    pub type_name: String,
    /// `pg_type.typcategory`, such as `B` for booleans, `D` for dates and times, `E` for enums and `N` for numbers.
    pub(crate) type_category: char,
    pub(crate) typmod: i32,
    /// Whether it can contain NULL.
    pub is_nullable: bool,
    /// Whether its collation, if any, treats only identical strings as equal.
    pub is_deterministic: bool,
    /// Whether the role has SELECT on it.
    pub is_readable: bool,
}

/// An index, or for a view a unique index of its table.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Index {
    /// The numbers of its key columns; 0 for an expression.
    pub columns: Vec<i16>,
    /// Whether it backs the primary key.
    pub is_primary: bool,
    /// Whether it rejects duplicate keys.
    pub is_unique: bool,
    /// Whether it has a `WHERE` predicate.
    pub is_partial: bool,
    /// Whether `REPLICA IDENTITY USING INDEX` names it.
    pub is_replica_identity: bool,
}

impl Table {
    /// The name with its schema.
    pub fn qualified_name(&self) -> TableName {
        TableName {
            schema: Some(self.schema.clone()),
            name: self.name.clone(),
        }
    }

    /// Whether one of its columns looks like a secret.
    pub fn is_secret(&self, column: &Column) -> bool {
        let columns = self.columns.iter().map(|it| (&*it.name, it.type_category));
        is_secret_among(columns, (&column.name, column.type_category))
    }

    /// Whether it looks like a table of credentials, or has such a column.
    pub fn has_secrets(&self) -> bool {
        is_credential_table(&self.name) || self.columns.iter().any(|it| self.is_secret(it))
    }

    /// The columns with these numbers, or `None` if one is an expression.
    pub fn columns_at(&self, numbers: &[i16]) -> Option<Vec<&Column>> {
        let find = |number: &i16| self.columns.iter().find(|column| column.number == *number);
        numbers.iter().map(find).collect()
    }

    /// A statement that returns the parts of a few existing keys as text, or `None` if `key` cannot be a key.
    pub fn sample_statement(&self, key: &[&Column]) -> Option<String> {
        let parts: Option<Vec<_>> = key.iter().map(|column| column.key_text()).collect();
        let columns: Vec<_> = key.iter().map(|column| column.sql()).collect();
        Some(format!(
            "SELECT ARRAY[{}] FROM {} AS t WHERE num_nulls({}) = 0 LIMIT 10",
            parts?.join(", "),
            self.qualified_name().sql(),
            columns.join(", ")
        ))
    }
}

impl Column {
    /// The column reference, qualified with the table alias `t`.
    pub fn sql(&self) -> String {
        format!("t.{}", quote_identifier(&self.name))
    }

    /// The SQL expression for the accepted spelling of this column as a key, or `None` if its type cannot be a key.
    pub fn key_text(&self) -> Option<String> {
        let column = KeyColumn::from_base_type(&BaseType {
            oid: self.type_oid,
            name: &self.type_name,
            schema: &self.type_schema,
            is_enum: self.type_category == 'E',
            typmod: self.typmod,
        });
        column.map(|column| column.key_text(&self.sql()))
    }

    /// The name of its type, if that is built into PostgreSQL.
    pub fn builtin_type(&self) -> Option<&str> {
        (self.type_schema == "pg_catalog").then_some(&self.type_name)
    }
}
