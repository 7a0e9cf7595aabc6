//! Checks the followed groups for schema changes, at a cost that depends on what has happened.
//!
//! Each level runs only if the one before has changed: the snapshot, a digest of all watched catalog rows, and the hash of
//! each object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use postgres_types::{ToSql, Type};

use super::error::FollowError;
use super::resolve::{ResolvedGroup, SchemaVerdict};
use crate::error::{PgError, statement_error, unavailable};
use crate::pool::catalog_path::catalog_query;
use crate::replication::probe::ProbeConnection;
use crate::schema::fingerprint::{self, ObjectState, Watched};
use gcache_core::changes::Snapshot;

static DIGEST: LazyLock<String> = LazyLock::new(|| catalog_query(include_str!("digest.sql")));

/// The parameters of `digest.sql`.
const DIGEST_TYPES: [Type; 9] = [
    Type::OID_ARRAY,
    Type::OID_ARRAY,
    Type::OID_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::OID_ARRAY,
    Type::OID_ARRAY,
    Type::OID_ARRAY,
    Type::TEXT,
];

/// The state of the checks on one server.
#[derive(Default)]
pub struct SchemaMonitor {
    groups: Vec<Arc<ResolvedGroup>>,
    scope: Scope,
    /// The last digest, if all groups were unchanged.
    verified: Option<Digest>,
    /// Whether the last two digests had the same snapshot. One is not enough: a commit is visible to snapshots just
    /// before it reaches the catalog caches.
    is_idle: bool,
}

#[derive(PartialEq, Eq)]
struct Digest {
    snapshot: Snapshot,
    hash: i64,
}

/// The objects of all groups, as the parameters of `digest.sql`.
#[derive(Default)]
struct Scope {
    relations: Vec<u32>,
    detailed: Vec<u32>,
    parents: Vec<u32>,
    names: Vec<String>,
    schemas: Vec<String>,
    enums: Vec<u32>,
    functions: Vec<u32>,
    roles: Vec<u32>,
}

impl SchemaMonitor {
    /// Compares each group with the catalog, without waiting for a lock on a user table. The groups must have been
    /// resolved for the same publication. Cancel-safe.
    ///
    /// # Errors
    /// The database is unavailable.
    pub async fn check(
        &mut self,
        connection: &ProbeConnection,
        groups: &[Arc<ResolvedGroup>],
    ) -> Result<Vec<SchemaVerdict>, FollowError> {
        let Some(publication) = groups.first().map(|group| &group.publication) else {
            return Ok(Vec::new());
        };
        if !self
            .groups
            .iter()
            .map(Arc::as_ptr)
            .eq(groups.iter().map(Arc::as_ptr))
        {
            *self = Self {
                groups: groups.to_vec(),
                scope: Scope::of(groups),
                ..Self::default()
            };
        }
        let mut verdicts = vec![SchemaVerdict::Unchanged; groups.len()];
        if let Some(verified) = self.verified.as_ref().filter(|_| self.is_idle) {
            let probe = connection.probe().await;
            let probe = probe.map_err(|error| FollowError::Transient(error.to_string()))?;
            if probe.snapshot == verified.snapshot {
                return Ok(verdicts);
            }
        }
        let digest = self.scope.digest(connection, publication).await?;
        let previous = self.verified.take();
        self.is_idle = previous.as_ref() == Some(&digest);
        if previous.is_none_or(|previous| previous.hash != digest.hash) {
            let changed =
                fingerprint::read_changed(connection.client(), &known_hashes(groups), publication)
                    .await?;
            verdicts = groups.iter().map(|group| group.compare(&changed)).collect();
        }
        let is_unchanged = verdicts
            .iter()
            .all(|verdict| matches!(verdict, SchemaVerdict::Unchanged));
        self.verified = is_unchanged.then_some(digest);
        Ok(verdicts)
    }
}

/// Each object once, with its hash if all groups know the same one.
fn known_hashes(groups: &[Arc<ResolvedGroup>]) -> Vec<(&Watched, Option<i64>)> {
    let mut known = BTreeMap::new();
    for (object, state) in objects(groups) {
        let hash = known.entry(object).or_insert(Some(state.hash));
        hash.take_if(|hash| *hash != state.hash);
    }
    known.into_iter().collect()
}

fn objects(groups: &[Arc<ResolvedGroup>]) -> impl Iterator<Item = (&Watched, &ObjectState)> {
    groups.iter().flat_map(|group| &group.catalog)
}

impl Scope {
    fn of(groups: &[Arc<ResolvedGroup>]) -> Self {
        let (mut scope, mut schemas) = (Self::default(), BTreeSet::new());
        let distinct: BTreeMap<_, _> = objects(groups).collect();
        for (object, state) in distinct {
            let description = state.description.as_deref();
            match object {
                Watched::Publication | Watched::Applications => {}
                Watched::Access(_, schema) => _ = schemas.insert(schema),
                Watched::Relation(oid) => {
                    scope.relations.push(*oid);
                    scope.detailed.extend(
                        description
                            .is_none_or(|it| !it.is_plain_partition)
                            .then_some(oid),
                    );
                    scope
                        .parents
                        .extend(description.is_some_and(|it| it.is_parent).then_some(oid));
                }
                Watched::Name(name) => {
                    scope.names.push(name.name.clone());
                    schemas.insert(&name.schema);
                }
                Watched::Enum(oid) => scope.enums.push(*oid),
                Watched::Function(oid) => scope.functions.push(*oid),
                Watched::Role(oid) => scope.roles.push(*oid),
            }
        }
        scope.schemas = schemas.into_iter().cloned().collect();
        scope
    }

    async fn digest(
        &self,
        connection: &ProbeConnection,
        publication: &str,
    ) -> Result<Digest, PgError> {
        let parameters: [&(dyn ToSql + Sync); 9] = [
            &self.relations,
            &self.detailed,
            &self.parents,
            &self.names,
            &self.schemas,
            &self.enums,
            &self.functions,
            &self.roles,
            &publication,
        ];
        let client = connection.client();
        let query = async {
            let prepare = || client.prepare_typed(&DIGEST, &DIGEST_TYPES);
            let statement = connection.schema_digest.get_or_try_init(prepare).await?;
            client.query_one(statement, &parameters).await
        };
        let row = query.await.map_err(|error| statement_error(&error))?;
        let snapshot = row.get::<_, &str>(0).parse();
        Ok(Digest {
            snapshot: snapshot.map_err(|_| unavailable("unexpected result of the schema check"))?,
            hash: row.get(1),
        })
    }
}
