//! The reader's view of a followed group. All functions are cancel-safe.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio_postgres::Client;

use super::analyze::analyze;
use super::error::{FollowError, Rejection};
use super::fingerprint::{self, Watched};
use super::identity::IdentityPreference;
use super::mapping::{Mapping, MappingError};
use super::publish::Missing;
use super::server::Server;
use super::session::Session;
use super::writers::Writers;
use crate::changes::reader::MappingFailure;
use crate::changes::rules::TableRule;
use crate::topology::model::group::GroupDefinition;

/// A group whose publication and replica identity prerequisites are met, unless it has a `problem`.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedGroup {
    pub(crate) rules: Vec<TableRule>,
    /// The rules are valid while [`fingerprints`] returns this value, which is the same on every node and on physical
    /// replicas.
    pub(crate) fingerprint: u64,
    /// Whether a wrong entry proves that the stream has missed a change.
    pub(crate) is_deterministic: bool,
    /// Set if only some partitions are ready, with the remedy. The rules then cover those, and the group must not start.
    pub(crate) problem: Option<String>,
    mappings: Vec<Mapping>,
    watched: BTreeSet<Watched>,
    publication: String,
}

impl ResolvedGroup {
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
    Server::read(session, publication, None).await?;
    // Take the fingerprint before reading the catalog for the rules, so that any later change is detected. This
    // requires a first pass to find the objects.
    let watched = analyze(session, definition).await?.watched;
    let fingerprint = fingerprint::read(client, &[&watched], publication).await?[0];
    let server = Server::read(session, publication, None).await?;
    let analysis = analyze(session, definition).await?;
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
        fingerprint,
        mappings: analysis.rules.mappings,
        watched,
        publication: server.publication_name,
    })
}

/// Returns the current fingerprint of each group, with one statement that waits for no lock on a user table. The groups
/// must have been resolved for the same publication.
///
/// # Errors
/// The database is unavailable.
pub(crate) async fn fingerprints(
    client: &Client,
    groups: &[&ResolvedGroup],
) -> Result<Vec<u64>, FollowError> {
    let Some(first) = groups.first() else {
        return Ok(Vec::new());
    };
    let watched: Vec<_> = groups.iter().map(|group| &group.watched).collect();
    Ok(fingerprint::read(client, &watched, &first.publication).await?)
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
