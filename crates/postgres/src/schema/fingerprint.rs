//! Hashes the catalog rows that a followed group depends on, because logical replication does not report DDL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;
use serde::Deserialize;
use tokio_postgres::Client;

use super::relations::QualifiedName;
use crate::error::{PgError, statement_error, unavailable};
use crate::pool::catalog_path::catalog_query;
use crate::pool::one_shot::Parameter;

/// An object in a group's fingerprint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Watched {
    /// The publication and its guard.
    Publication,
    /// The applications' roles in the setup's record.
    Applications,
    /// Whether a role may use a schema, and has a security label.
    Access(u32, String),
    /// A table, view or composite type.
    Relation(u32),
    /// The set of relations with this name, in this schema or in the search path.
    Name(QualifiedName),
    Enum(u32),
    /// A function, or an operator, cast, domain or range, which selects functions. 0 is all text search configurations
    /// and dictionaries.
    Function(u32),
    /// A role's memberships and attributes, which select its row-level security policies. 0 is the session's role.
    Role(u32),
}

/// The state of some objects.
pub(crate) type CatalogState = BTreeMap<Watched, ObjectState>;

#[derive(Clone, Debug)]
pub struct ObjectState {
    /// Changes with every update of the object's catalog rows.
    pub hash: i64,
    /// `None` if the object does not exist, or any change of it can affect values.
    pub description: Option<Arc<Description>>,
}

/// The properties of a relation, enum or function that can affect values.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Description {
    /// `pg_class.relkind`.
    pub kind: char,
    pub(crate) is_parent: bool,
    /// Whether it is a partition without children, rules or row-level security.
    pub(crate) is_plain_partition: bool,
    /// The properties that must not change at all.
    pub fixed: String,
    /// The privileges to read or call it.
    pub grants: BTreeSet<String>,
    /// The partitions or inheritance children, each with the version of its link.
    pub children: Option<BTreeMap<u32, String>>,
    /// The columns' definitions by name. `None` for a partition.
    pub columns: Option<BTreeMap<String, String>>,
    pub labels: BTreeSet<String>,
}

/// The fingerprint of a group that depends on these objects.
pub(crate) fn of(catalog: &CatalogState) -> u64 {
    let sum: i128 = catalog.values().map(|state| i128::from(state.hash)).sum();
    sum.unsigned_abs() as u64
}

/// Reads the objects whose hash differs from the given one, using one statement that locks no user table.
pub(crate) async fn read_changed(
    client: &Client,
    known: &[(&Watched, Option<i64>)],
    publication: &str,
) -> Result<CatalogState, PgError> {
    let (mut kinds, mut oids, mut hashes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut schemas, mut names) = (Vec::new(), Vec::new());
    for (object, hash) in known {
        let (kind, oid, name) = match object {
            Watched::Applications => ("applications", 0, None),
            Watched::Access(role, schema) => ("access", *role, Some((schema, schema))),
            Watched::Publication => ("publication", 0, None),
            Watched::Relation(oid) => ("relation", *oid, None),
            Watched::Name(name) => ("name", 0, Some((&name.schema, &name.name))),
            Watched::Enum(oid) => ("enum", *oid, None),
            Watched::Function(oid) => ("function", *oid, None),
            Watched::Role(oid) => ("role", *oid, None),
        };
        kinds.push(kind);
        oids.push(oid);
        hashes.push(*hash);
        schemas.push(name.map(|(schema, _)| schema));
        names.push(name.map(|(_, name)| name));
    }
    let parameters: [Parameter<'_>; 6] = [
        (&kinds, Type::TEXT_ARRAY),
        (&oids, Type::OID_ARRAY),
        (&schemas, Type::TEXT_ARRAY),
        (&names, Type::TEXT_ARRAY),
        (&hashes, Type::INT8_ARRAY),
        (&publication, Type::TEXT),
    ];
    let text = catalog_query(include_str!("fingerprint.sql"));
    let rows = client.query_typed(&text, &parameters);
    let rows = rows.await.map_err(|error| statement_error(&error))?;
    let states = rows.iter().map(|row| {
        let (object, _) = known.get(usize::try_from(row.get::<_, i64>(0) - 1).ok()?)?;
        let description = row
            .get::<_, Option<&str>>(2)
            .map(serde_json::from_str::<Description>);
        let state = ObjectState {
            hash: row.get(1),
            description: description.transpose().ok()?.map(Arc::new),
        };
        Some(((*object).clone(), state))
    });
    let states: Option<CatalogState> = states.collect();
    states.ok_or_else(|| unavailable("unexpected result of the fingerprint query"))
}
