//! Tables and views as `relations.sql` describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use postgres_types::Type;
use serde::{Deserialize, Serialize};

use super::quote::identifier;
use super::session::Session;
use crate::analysis::key_column::{BaseType, KeyColumn};
use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::replication::old_minor::LOST_DEFAULT_VERSIONS;
use gcache_types::sql_names::{TableName, spelling};

/// Objects with lower OIDs are part of PostgreSQL itself.
const FIRST_USER_OID: u32 = 16_384;

/// An SQL expression for the OIDs of the user relations that the current transaction has locked.
pub(crate) const LOCKED_RELATIONS: &str = "ARRAY(SELECT DISTINCT l.relation FROM pg_catalog.pg_locks l \
    WHERE l.pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid() AND l.locktype OPERATOR(pg_catalog.=) 'relation' \
    AND l.relation OPERATOR(pg_catalog.>=) 16384)";

/// The name of a table or an index, with its schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct QualifiedName {
    pub schema: String,
    pub name: String,
}

impl QualifiedName {
    pub fn sql(&self) -> String {
        format!("{}.{}", identifier(&self.schema), identifier(&self.name))
    }

    /// Another name in the same schema, such as that of the table's index.
    pub(crate) fn sibling(&self, name: &str) -> Self {
        Self {
            schema: self.schema.clone(),
            name: name.to_owned(),
        }
    }
}

impl From<&QualifiedName> for TableName {
    fn from(table: &QualifiedName) -> Self {
        Self {
            schema: Some(table.schema.clone()),
            name: table.name.clone(),
        }
    }
}

/// The name as written in a groups file.
impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", spelling(&self.schema), spelling(&self.name))
    }
}

/// `pg_class.relkind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Kind {
    #[serde(rename = "r")]
    Table,
    #[serde(rename = "p")]
    Partitioned,
    #[serde(rename = "v")]
    View,
    #[serde(rename = "m")]
    MaterializedView,
    #[serde(rename = "f")]
    Foreign,
}

/// `pg_class.relreplident`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum IdentityKind {
    #[serde(rename = "d")]
    Default,
    #[serde(rename = "n")]
    Nothing,
    #[serde(rename = "f")]
    Full,
    #[serde(rename = "i")]
    Index,
}

/// `pg_attribute.attgenerated`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Deserialize)]
pub(crate) enum Generated {
    #[default]
    #[serde(rename = "")]
    No,
    #[serde(rename = "s")]
    Stored,
    #[serde(rename = "v")]
    Virtual,
}

#[derive(Clone, Debug, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent catalog flags")]
pub(crate) struct Relation {
    pub(crate) oid: u32,
    pub(crate) table: QualifiedName,
    pub(crate) kind: Kind,
    is_logged: bool,
    pub(crate) identity: IdentityKind,
    pub(crate) has_row_security: bool,
    /// Whether it or one of its columns has a security label, such as a masking rule.
    pub(crate) has_label: bool,
    /// Whether it is a view that reads its tables with the caller's privileges.
    pub(crate) is_security_invoker: bool,
    /// The positions of the requested names that resolve to this relation.
    named_at: Vec<usize>,
    /// Its direct partitions or inheritance children.
    pub(crate) children: Vec<u32>,
    /// The ancestors in the partition tree.
    pub(crate) ancestors: Vec<u32>,
    pub(crate) columns: Vec<Column>,
    /// The columns that are required, indexed or generated, with these properties. [`Relations::read`] moves them to
    /// `columns`.
    column_flags: Vec<(String, bool, bool, Generated)>,
    /// The columns whose old value the stream may replace with NULL, or whose text can hide a change.
    unreliable_columns: Vec<String>,
    /// The unique indexes.
    pub(crate) indexes: Vec<Index>,
    pub(crate) memberships: Vec<Membership>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    #[serde(skip)]
    pub(crate) is_nullable: bool,
    #[serde(skip)]
    pub(crate) generated: Generated,
    /// Whether the collation is deterministic: only identical strings compare equal.
    pub(crate) is_deterministic: bool,
    /// Whether a B-tree index already contains all values of the column.
    #[serde(skip)]
    pub(crate) is_indexed: bool,
    pub(crate) base: ColumnType,
}

/// A column's type after resolving domains.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ColumnType {
    oid: u32,
    pub(crate) name: String,
    pub(crate) schema: String,
    is_enum: bool,
    pub(crate) typmod: i32,
    pub(crate) is_fixed_length: bool,
    pub(crate) has_array_type: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Index {
    pub name: String,
    pub is_primary: bool,
    pub(crate) is_identity: bool,
    /// Whether the index is valid, not deferrable, not partial, and has no expression.
    pub is_usable: bool,
    pub columns: Vec<String>,
}

/// One way in which a publication includes a table.
#[derive(Clone, Debug, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent catalog flags")]
pub(crate) struct Membership {
    pub(crate) publication: String,
    /// The table that the publication lists: the relation itself or an ancestor. `None` for a whole schema or database.
    pub(crate) through: Option<u32>,
    pub(crate) is_filtered: bool,
    pub(crate) has_column_list: bool,
    /// Whether the publication includes UPDATE or DELETE, which then fail without a replica identity.
    pub(crate) needs_identity: bool,
    pub(crate) has_generated_columns: bool,
}

impl Column {
    /// `None` if its type is not supported as a key.
    pub(crate) fn key_column(&self) -> Option<KeyColumn> {
        KeyColumn::from_base_type(&BaseType {
            oid: self.base.oid,
            name: &self.base.name,
            schema: &self.base.schema,
            is_enum: self.base.is_enum,
            typmod: self.base.typmod,
        })
    }
}

impl Relation {
    fn apply_column_flags(&mut self) {
        let flags = std::mem::take(&mut self.column_flags);
        for column in &mut self.columns {
            let found = flags.iter().find(|(name, ..)| *name == column.name);
            (column.is_nullable, column.is_indexed, column.generated) = match found {
                Some(&(_, is_required, is_indexed, generated)) => {
                    (!is_required, is_indexed, generated)
                }
                None => (true, false, Generated::No),
            };
        }
    }

    pub(crate) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Whether the same stored row always reads the same. A policy can depend on the time, and the output of a type from
    /// an extension, an object identifier or `money` on more than the row.
    pub(crate) fn has_deterministic_rows(&self) -> bool {
        let is_deterministic = |column: &Column| {
            let name = column.base.name.trim_start_matches('_');
            let is_built_in =
                column.base.schema == "pg_catalog" && column.base.oid < FIRST_USER_OID;
            let has_context = name.starts_with("reg") || matches!(name, "aclitem" | "money");
            column.base.is_enum || (is_built_in && !has_context)
        };
        matches!(self.kind, Kind::Table | Kind::Partitioned)
            && !self.has_row_security
            && self.columns.iter().all(is_deterministic)
    }

    /// The primary key, unless it is deferrable and therefore unusable as a replica identity.
    pub(crate) fn primary_key(&self) -> Option<&Index> {
        let mut indexes = self.indexes.iter();
        indexes.find(|index| index.is_primary && index.is_usable)
    }

    pub(crate) fn is_in(&self, publication: &str) -> bool {
        let mut memberships = self.memberships.iter();
        memberships.any(|membership| membership.publication == publication)
    }

    /// Describes the kind of relation if PostgreSQL cannot publish changes to its rows.
    pub(crate) fn unpublishable_kind(&self) -> Option<&'static str> {
        match self.kind {
            Kind::MaterializedView => Some("a materialized view"),
            Kind::Foreign => Some("a foreign table"),
            Kind::Table | Kind::Partitioned if !self.is_logged => Some("an unlogged table"),
            Kind::Table | Kind::Partitioned | Kind::View => None,
        }
    }
}

/// Relations by OID, with all their descendants.
#[derive(Debug, Default)]
pub(crate) struct Relations {
    by_oid: BTreeMap<u32, Arc<Relation>>,
    /// The OID for the position of each requested name.
    named: BTreeMap<usize, u32>,
}

impl Relations {
    /// Reads the relations with these OIDs or names. Nonexistent relations are omitted.
    pub(crate) async fn read(
        session: Session<'_>,
        oids: &[u32],
        tables: &[TableName],
    ) -> Result<Self, PgError> {
        let schemas = tables.iter().map(|table| table.schema.as_deref());
        let schemas: Vec<&str> = schemas.map(Option::unwrap_or_default).collect();
        let names: Vec<&str> = tables.iter().map(|table| &*table.name).collect();
        let versions = &LOST_DEFAULT_VERSIONS[..];
        let parameters: [Parameter<'_>; 4] = [
            (&oids, Type::OID_ARRAY),
            (&schemas, Type::TEXT_ARRAY),
            (&names, Type::TEXT_ARRAY),
            (&versions, Type::INT4_ARRAY),
        ];
        let relations = session.documents(include_str!("relations.sql"), &parameters);
        let mut relations: Vec<Relation> = relations.await?;
        let roots = relations
            .iter()
            .filter(|it| it.kind == Kind::Partitioned && it.ancestors.is_empty());
        let roots: BTreeMap<u32, Vec<Column>> =
            roots.map(|root| (root.oid, root.columns.clone())).collect();
        for relation in &mut relations {
            if let Some(columns) = relation.ancestors.iter().find_map(|oid| roots.get(oid)) {
                relation.columns.clone_from(columns);
            }
            relation.apply_column_flags();
        }
        let mut read = Self::default();
        for relation in relations {
            let positions = relation.named_at.iter();
            read.named
                .extend(positions.map(|position| (*position, relation.oid)));
            read.by_oid.insert(relation.oid, Arc::new(relation));
        }
        Ok(read)
    }

    /// What [`read`](Self::read) would return for `oids` and the names of the tables in `named`.
    pub(crate) fn subset(&self, oids: &[u32], named: &[u32]) -> Self {
        let roots: BTreeSet<&u32> = oids.iter().chain(named).collect();
        let below = roots.into_iter().flat_map(|oid| self.tree(*oid));
        let wanted = below.flat_map(|it| it.ancestors.iter().chain([&it.oid]));
        let found = wanted.filter_map(|oid| Some((*oid, Arc::clone(self.by_oid.get(oid)?))));
        Self {
            by_oid: found.collect(),
            named: named.iter().copied().enumerate().collect(),
        }
    }

    pub(crate) fn get(&self, oid: u32) -> Option<&Relation> {
        self.by_oid.get(&oid).map(Arc::as_ref)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Relation> {
        self.by_oid.values().map(Arc::as_ref)
    }

    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Relation> {
        self.by_oid.values_mut().map(Arc::make_mut)
    }

    /// The relation with the name at `position` in the call of [`read`](Self::read).
    pub(crate) fn named(&self, position: usize) -> Option<&Relation> {
        self.get(*self.named.get(&position)?)
    }

    /// A relation and its descendants, by OID.
    pub(crate) fn tree(&self, root: u32) -> Vec<&Relation> {
        let (mut visited, mut pending) = (BTreeSet::new(), vec![root]);
        while let Some(oid) = pending.pop() {
            if let Some(relation) = self.get(oid).filter(|_| visited.insert(oid)) {
                pending.extend(&relation.children);
            }
        }
        visited
            .into_iter()
            .filter_map(|oid| self.get(oid))
            .collect()
    }

    /// The relations in a [`tree`](Self::tree) that store rows.
    pub(crate) fn leaves(&self, root: u32) -> Vec<&Relation> {
        let mut tree = self.tree(root);
        tree.retain(|relation| !matches!(relation.kind, Kind::Partitioned | Kind::View));
        tree
    }

    /// The columns whose values in the stream are unreliable, in the table or in any of its descendants.
    pub(crate) fn unreliable_columns(&self, root: u32) -> BTreeSet<&str> {
        let names = self
            .leaves(root)
            .into_iter()
            .flat_map(|it| &it.unreliable_columns);
        names.map(String::as_str).collect()
    }

    /// Adds the relations of another read, without their names.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.by_oid.extend(other.by_oid.clone());
    }
}
