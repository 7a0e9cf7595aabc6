//! Chooses a replica identity that makes PostgreSQL log the old values of a group's key columns. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::schema::quote::{identifier, literal};
use crate::schema::relations::{Column, IdentityKind, Index, QualifiedName, Relation};
use gcache_types::sql_names::TableName;

/// PostgreSQL's limit on the columns of an index.
const MAX_INDEX_COLUMNS: usize = 32;

/// The largest type modifier of a string column that is added to an index. A B-tree rejects entries above 2,704 bytes,
/// which would make the application's writes fail.
const MAX_INDEXED_TYPMOD: i32 = 260;

/// The maximum length of the table name prefix in a new index name, which must fit in 63 bytes.
const INDEX_PREFIX_BYTES: usize = 40;

/// Separates the table's name from the hash in the name of a generated index.
const INDEX_INFIX: &str = "_gcache_";

/// The replica identity that a table gets if its primary key lacks a followed column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IdentityPreference {
    /// `FULL`, or an existing unique index where `FULL` would break writes.
    #[default]
    Safe,
    /// `FULL`, even if an earlier script used `--index-identity`, or a statement could avoid its high cost.
    Full,
    /// A unique index, which is built if necessary. A new index can make the application's statements fail.
    Index,
}

/// A table's `REPLICA IDENTITY`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Identity {
    Default,
    Nothing,
    Full,
    Index(String),
}

impl Identity {
    pub(crate) fn for_table(table: &Relation) -> Self {
        match table.identity {
            IdentityKind::Default => Self::Default,
            IdentityKind::Nothing => Self::Nothing,
            IdentityKind::Full => Self::Full,
            // PostgreSQL treats USING INDEX as NOTHING if the index was dropped.
            IdentityKind::Index => {
                let index = table.indexes.iter().find(|index| index.is_identity);
                index.map_or(Self::Nothing, |index| Self::Index(index.name.clone()))
            }
        }
    }

    /// The columns that this identity logs in `table`. `None` if UPDATE and DELETE would fail while the table is
    /// published.
    pub(crate) fn columns<'a>(&self, table: &'a Relation) -> Option<Vec<&'a str>> {
        let index = match self {
            Self::Full => return Some(table.columns.iter().map(|column| &*column.name).collect()),
            Self::Nothing => return None,
            Self::Default => table.primary_key()?,
            Self::Index(name) => candidates(table).find(|index| index.name == *name)?,
        };
        Some(index.columns.iter().map(String::as_str).collect())
    }

    /// The name of the identity's index, if gcache generated that index.
    pub(crate) fn generated_index(&self) -> Option<&String> {
        let Self::Index(name) = self else {
            return None;
        };
        let (_, hash) = name.rsplit_once(INDEX_INFIX)?;
        (hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(name)
    }

    pub(crate) fn statement(&self, table: &QualifiedName) -> String {
        let clause = match self {
            Self::Default => "DEFAULT".to_owned(),
            Self::Nothing => "NOTHING".to_owned(),
            Self::Full => "FULL".to_owned(),
            Self::Index(name) => format!("USING INDEX {}", identifier(name)),
        };
        let table = table.sql();
        format!("ALTER TABLE ONLY {table} REPLICA IDENTITY {clause};")
    }
}

/// A new replica identity for a table.
#[derive(Debug)]
pub(crate) struct IdentityChange {
    pub(crate) oid: u32,
    pub(crate) table: QualifiedName,
    pub(crate) previous: Identity,
    /// Whether `previous` is `NOTHING` only because its index was dropped. A dump has `DEFAULT` for that.
    pub(crate) has_lost_index: bool,
    pub(crate) next: Identity,
    /// The columns that `next` logs.
    pub(crate) columns: Vec<String>,
    /// The index of `next`, if it has to be built.
    pub(crate) new_index: Option<NewIndex>,
}

#[derive(Debug)]
pub(crate) struct NewIndex {
    pub(crate) name: String,
    /// An earlier build failed and left an invalid index.
    is_leftover: bool,
}

impl IdentityChange {
    /// The change to `REPLICA IDENTITY FULL`.
    pub(crate) fn full(table: &Relation) -> Self {
        let columns = table.columns.iter().map(|column| column.name.clone());
        Self {
            oid: table.oid,
            table: table.table.clone(),
            previous: Identity::for_table(table),
            has_lost_index: has_lost_index(table),
            next: Identity::Full,
            columns: columns.collect(),
            new_index: None,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.next == Identity::Full
    }

    /// Returns the cheapest identity that logs the `needed` columns, or `None` if the current identity already logs
    /// them.
    ///
    /// The new identity keeps the columns of the current identity, on which other subscribers and groups may depend.
    pub(crate) fn choose(
        table: &Relation,
        needed: &BTreeSet<&str>,
        prefers_full: bool,
    ) -> Option<Self> {
        let previous = Identity::for_table(table);
        let current = previous.columns(table);
        let has_needed = |columns: &Vec<&str>| needed.iter().all(|name| columns.contains(name));
        if current.as_ref().is_some_and(has_needed) {
            return None;
        }
        let mut usable: Vec<&Index> = candidates(table).collect();
        usable.retain(|index| index.is_primary || !prefers_full);
        usable.sort_by_key(|index| (!index.is_primary, index.columns.len()));
        let covers = |index: &&&Index| {
            let mut required = needed.iter().chain(current.iter().flatten());
            required.all(|name| index.columns.iter().any(|column| column == name))
        };
        let (next, columns, new_index) = if let Some(index) = usable.iter().find(covers) {
            let next = if index.is_primary {
                Identity::Default
            } else {
                Identity::Index(index.name.clone())
            };
            (next, index.columns.clone(), None)
        } else {
            let first = usable.first().map(|index| &index.columns);
            let unique = current.or_else(|| Some(first?.iter().map(String::as_str).collect()));
            let unique = unique.filter(|_| !prefers_full);
            let Some(columns) = unique.and_then(|unique| extended(table, needed, &unique)) else {
                return Some(Self::full(table));
            };
            let name = index_name(table, &columns);
            let is_leftover = table.indexes.iter().any(|index| index.name == name);
            let next = Identity::Index(name.clone());
            (next, columns, Some(NewIndex { name, is_leftover }))
        };
        Some(Self {
            oid: table.oid,
            table: table.table.clone(),
            previous,
            has_lost_index: has_lost_index(table),
            next,
            columns,
            new_index,
        })
    }

    /// A PL/pgSQL statement that fails unless the new index was built. PostgreSQL accepts an invalid index as the
    /// replica identity, and then rejects UPDATE and DELETE.
    pub(crate) fn index_check(&self) -> Option<String> {
        let index = TableName {
            schema: Some(self.table.schema.clone()),
            name: self.new_index.as_ref()?.name.clone(),
        };
        Some(format!(
            "IF NOT indisvalid FROM pg_catalog.pg_index \
             WHERE indexrelid OPERATOR(pg_catalog.=) {}::pg_catalog.regclass THEN \
             RAISE 'invalid index: run gcache changes sql again'; END IF;",
            literal(&index.sql())
        ))
    }

    /// The statements that build the new index without blocking writes. They cannot run in a transaction block.
    pub(crate) fn index_statements(&self) -> Vec<String> {
        let Some(index) = &self.new_index else {
            return Vec::new();
        };
        let mut statements = Vec::new();
        if index.is_leftover {
            let index = self.table.sibling(&index.name).sql();
            statements.push(format!("DROP INDEX CONCURRENTLY IF EXISTS {index};"));
        }
        let columns: Vec<_> = self.columns.iter().map(|name| identifier(name)).collect();
        statements.push(format!(
            "CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS {} ON {} ({});",
            identifier(&index.name),
            self.table.sql(),
            columns.join(", ")
        ));
        statements
    }
}

pub(super) fn has_lost_index(table: &Relation) -> bool {
    table.identity == IdentityKind::Index && Identity::for_table(table) == Identity::Nothing
}

/// The indexes that PostgreSQL accepts as a replica identity.
fn candidates(table: &Relation) -> impl Iterator<Item = &Index> {
    let is_not_null = |name: &String| table.column(name).is_some_and(|column| !column.is_nullable);
    let indexes = table.indexes.iter();
    indexes.filter(move |index| index.is_usable && index.columns.iter().all(is_not_null))
}

/// The `needed` columns followed by those of a `unique` key, if an index on them accepts every row.
fn extended(table: &Relation, needed: &BTreeSet<&str>, unique: &[&str]) -> Option<Vec<String>> {
    let added: Vec<&str> = (needed.iter().copied())
        .filter(|name| !unique.contains(name))
        .collect();
    let columns = added.iter().chain(unique);
    // Values that each fit in an index row can be too long together.
    let is_variable = |name: &&&str| {
        table
            .column(name)
            .is_some_and(|column| !column.base.is_fixed_length)
    };
    let fits = added.len() + unique.len() <= MAX_INDEX_COLUMNS
        && columns.clone().filter(is_variable).count() <= 1
        && (added.iter()).all(|name| table.column(name).is_some_and(is_indexable));
    fits.then(|| columns.map(|name| (*name).to_owned()).collect())
}

fn is_indexable(column: &Column) -> bool {
    let base = &column.base;
    let is_bounded = base.is_fixed_length
        || column.is_indexed
        || (base.name == "numeric" && base.typmod >= 0)
        || (0..=MAX_INDEXED_TYPMOD).contains(&base.typmod);
    // Every key type has a B-tree operator class.
    !column.is_nullable && is_bounded && column.key_column().is_some()
}

/// A deterministic index name, so that rerunning the script finds the existing index.
fn index_name(table: &Relation, columns: &[String]) -> String {
    let name = &table.table.name;
    let hash = xxh3_64(format!("{name}\0{}", columns.join("\0")).as_bytes());
    let ends = (0..=INDEX_PREFIX_BYTES).rev();
    let prefix = ends.filter_map(|end| name.get(..end)).next();
    format!(
        "{}{INDEX_INFIX}{:08x}",
        prefix.unwrap_or_default(),
        hash >> 32
    )
}
