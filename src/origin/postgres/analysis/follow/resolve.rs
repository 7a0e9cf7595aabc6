//! The reader's view of a followed group. All functions are cancel-safe.

use std::sync::Arc;

use bytes::Bytes;
use postgres_types::Type;
use tokio_postgres::Client;

use super::analyze::analyze;
use super::error::{FollowError, Rejection};
use super::fingerprint::{self, CatalogState};
use super::identity::IdentityPreference;
use super::impact::{self, Impact};
use super::mapping::{Mapping, MappingError};
use super::publish::Missing;
use super::server::Server;
use super::session::Session;
use super::statements;
use super::usage::Usage;
use super::writers::Writers;
use crate::changes::reader::MappingFailure;
use crate::changes::rules::{DependencyId, RuleAction, TableRule};
use crate::origin::postgres::pool::one_shot::Parameter;
use crate::statements::comparison::Comparison;
use crate::statements::{Derivation, Statements};
use crate::task::boxed;
use crate::topology::model::group::GroupDefinition;

/// A group whose publication and replica identity prerequisites are met, unless it has a `problem`.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedGroup {
    pub(crate) rules: Vec<TableRule>,
    /// The hash of the catalog rows that the rules depend on. It is the same on every node and on physical replicas.
    pub(crate) fingerprint: u64,
    /// Whether a wrong entry proves that the stream has missed a change.
    pub(crate) is_deterministic: bool,
    /// Set if only some partitions are ready, with the remedy. The rules then cover those, and the group must not start.
    pub(crate) problem: Option<String>,
    /// Set for a statement group. The fingerprint covers it, so a reader that derives another one restarts the group.
    pub(crate) derivation: Option<Arc<Derivation>>,
    mappings: Vec<Mapping>,
    pub(super) catalog: CatalogState,
    usage: Usage,
    pub(super) publication: String,
}

/// The result of comparing a [`ResolvedGroup`] with the catalog.
#[derive(Clone, Debug)]
pub(crate) enum SchemaVerdict {
    Unchanged,
    /// Only the fingerprint has changed. This is the group with the new one.
    Equivalent(Arc<ResolvedGroup>),
    /// The values may be unaffected, but the group must be resolved again. This is the group with its earlier rules and
    /// the new state of its objects, for later comparisons.
    NeedsAnalysis(Arc<ResolvedGroup>),
    /// The values may have changed.
    Changed,
}

impl ResolvedGroup {
    /// Adds the settings of a statement group's loads to the result of [`resolve`], and updates what has its hash.
    pub(crate) fn with_comparison(mut self, comparison: Option<Arc<Comparison>>) -> Self {
        if let (Some(derivation), Some(comparison)) = (&mut self.derivation, comparison) {
            Arc::make_mut(derivation).attach(comparison);
            self.fingerprint = fingerprint::of(&self.catalog) ^ derivation.hash;
            for rule in &mut self.rules {
                if let RuleAction::Version { of, .. } = &mut rule.action
                    && let DependencyId::Indexed {
                        derivation: hash, ..
                    } = of
                {
                    *hash = derivation.hash;
                }
            }
        }
        self
    }

    /// Compares the group with `changed`, which has at least those of its objects that have changed.
    pub(super) fn compare(&self, changed: &CatalogState) -> SchemaVerdict {
        let changes = self.catalog.iter().filter_map(|(object, old)| {
            let new = changed.get(object).filter(|new| new.hash != old.hash)?;
            Some((object, old, new))
        });
        let impacts = changes
            .clone()
            .map(|(_, old, new)| impact::of_object(old, new, &self.usage));
        let updated = || {
            let mut group = self.clone();
            (group.catalog).extend(changes.map(|(object, _, new)| (object.clone(), new.clone())));
            group.fingerprint = fingerprint::of(&group.catalog) ^ hash(group.derivation.as_deref());
            Arc::new(group)
        };
        match impacts.max() {
            None => SchemaVerdict::Unchanged,
            Some(Impact::None) => SchemaVerdict::Equivalent(updated()),
            Some(Impact::Rules) => SchemaVerdict::NeedsAnalysis(updated()),
            Some(Impact::Values) => SchemaVerdict::Changed,
        }
    }

    /// The tables that the group has gained since `earlier`. Its values are unaffected if these
    /// [are empty](are_empty). `None` if they may have changed anyway, or the group cannot be followed.
    pub(crate) fn added_tables(&self, earlier: &Self) -> Option<Vec<u32>> {
        let usages = [&earlier.usage, &self.usage];
        impact::added_tables(&earlier.catalog, &self.catalog, usages).filter(|_| {
            self.problem.is_none()
                && hash(self.derivation.as_deref()) == hash(earlier.derivation.as_deref())
        })
    }

    /// The number of mappings. The rules refer to them by zero-based index.
    pub(crate) fn mapping_count(&self) -> usize {
        self.mappings.len()
    }

    /// The OIDs of the tables whose changes matter.
    pub(crate) fn relations(&self) -> Vec<u32> {
        let rules = self.rules.iter();
        rules.flat_map(|rule| rule.relations.clone()).collect()
    }
}

/// Checks a followed group against the catalog. It uses transactions, so nothing else may use `client` meanwhile.
///
/// # Errors
/// The group cannot be followed, or the check failed transiently.
pub(crate) async fn resolve(
    client: &Client,
    definition: &GroupDefinition,
    publication: &str,
) -> Result<ResolvedGroup, FollowError> {
    let session = Session::Dedicated(client);
    // Fails early on a server that is too old for the other statements.
    let server = Server::read(session, publication, None).await?;
    // Take the fingerprint before reading the catalog for the rules, so that any later change is detected. This
    // requires a first pass to find the objects.
    let watched = boxed(analyze(session, definition, Some(&server)))
        .await?
        .watched;
    let unknown: Vec<_> = watched.iter().map(|object| (object, None)).collect();
    let catalog = fingerprint::read_changed(client, &unknown, publication).await?;
    let server = Server::read(session, publication, None).await?;
    let analysis = boxed(analyze(session, definition, Some(&server))).await?;
    if analysis.watched != watched {
        let reason = "the schema changed while the group was being checked";
        return Err(FollowError::Transient(reason.to_owned()));
    }
    let (relations, needs) = (&analysis.relations, &analysis.rules.needs);
    let missing = Missing::find(&server, relations, needs, IdentityPreference::Safe);
    let (problems, mut rules) = (missing.problems(&server), analysis.rules.rules);
    let problem = (!problems.is_empty()).then(|| FollowError::from(Rejection::Invalid(problems)));
    if let Some(problem) = &problem {
        let ready = missing.ready_tables(&server, relations, needs);
        let ready = ready.ok_or_else(|| problem.clone())?;
        for rule in &mut rules {
            rule.relations.retain(|oid| ready.contains(oid));
            // Otherwise each change of another partition would reset the group.
            rule.partition_shape = None;
        }
    }
    Ok(ResolvedGroup {
        rules,
        is_deterministic: analysis.is_deterministic,
        problem: problem.map(|problem| problem.to_string()),
        fingerprint: fingerprint::of(&catalog) ^ hash(analysis.derivation.as_deref()),
        derivation: analysis.derivation,
        mappings: analysis.rules.mappings,
        catalog,
        usage: analysis.usage,
        publication: server.publication_name,
    })
}

fn hash(derivation: Option<&Derivation>) -> u64 {
    derivation.map_or(0, |derivation| derivation.hash)
}

/// Whether a statement that `derivation` refuses is acceptable now. Uses transactions, like [`resolve`].
///
/// # Errors
/// The database is unavailable, or a table is locked.
pub(crate) async fn has_recovered(
    client: &Client,
    listed: &Statements,
    derivation: &Derivation,
    publication: &str,
) -> Result<bool, FollowError> {
    let mut refused = listed.texts().clone();
    refused.retain(|name, _| derivation.statements.get(name).is_some_and(Result::is_err));
    let session = Session::Dedicated(client);
    let server = Server::read(session, publication, None).await?;
    let derived = statements::derive(session, &refused, Some(&server)).await?;
    Ok(derived.derivation.statements.values().any(Result::is_ok))
}

/// Whether the tables have no rows, committed or not, and have never been truncated, vacuumed or analyzed.
/// Uses a transaction, like [`resolve`].
///
/// # Errors
/// The database is unavailable, or a table is locked.
pub(crate) async fn are_empty(client: &Client, tables: &[u32]) -> Result<bool, FollowError> {
    const USED: &str = "SELECT FROM pg_catalog.unnest($1) AS t (oid) WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_class c \
        WHERE c.oid = t.oid AND c.relfilenode = t.oid AND c.reltuples < 0 AND pg_catalog.pg_relation_size(t.oid) = 0) LIMIT 1";
    let parameters: [Parameter<'_>; 1] = [(&tables, Type::OID_ARRAY)];
    Ok(Session::Dedicated(client)
        .rows(USED, &parameters)
        .await?
        .is_empty())
}

/// Lists the transactions that are writing to the group's tables, with one statement.
///
/// # Errors
/// The database is unavailable.
pub(crate) async fn writers(
    client: &Client,
    group: &ResolvedGroup,
) -> Result<Writers, FollowError> {
    let relations = group.relations();
    Writers::default()
        .with_table_writers(client, &relations)
        .await
}

/// Runs a mapping query for `inputs` and returns the distinct keys. Uses a transaction, like [`resolve`].
///
/// # Errors
/// The query failed, or exceeded its limit on time, keys or bytes.
pub(crate) async fn run_mapping(
    client: &Client,
    group: &ResolvedGroup,
    mapping: u16,
    inputs: &[Bytes],
) -> Result<Vec<Bytes>, MappingError> {
    let Some(mapping_query) = group.mappings.get(usize::from(mapping)) else {
        let reason = format!("the group has no mapping {mapping}");
        return Err(MappingError::new(MappingFailure::Permanent, reason));
    };
    mapping_query.run(Session::Dedicated(client), inputs).await
}
