//! Queries and commands that run concurrently with the driver's loop, so that they do not delay the stream.

use std::sync::Arc;

use bytes::Bytes;

use super::error::ReaderError;
use super::group::StreamContext;
use crate::ids::{Epoch, GroupId};
use crate::origin::changes::{BlockingTransaction, Health, Probe};
use crate::origin::follow::{FollowError, MappingError, ResolvedGroup, SchemaVerdict};
use crate::task::boxed;
use crate::topology::model::follow::ResetReason;

/// A background operation. At most one of each kind is in flight, except for resets, which are limited to one per
/// group.
pub(super) enum Job {
    Probe,
    Health,
    ListBlocking,
    Flush,
    Fingerprints(Vec<(GroupId, Arc<ResolvedGroup>)>),
    Map(Mapping),
    Reset(GroupId, ResetReason),
}

/// One run of a mapping query.
pub(super) struct Mapping {
    pub(super) group: GroupId,
    pub(super) resolved: Arc<ResolvedGroup>,
    pub(super) index: u16,
    pub(super) inputs: Vec<Bytes>,
}

/// The result of the [`Job`] of the same name.
pub(super) enum Outcome {
    Probe(Result<Probe, ReaderError>),
    Health(Result<Health, ReaderError>),
    ListBlocking(Vec<BlockingTransaction>),
    Flush(Result<(), ReaderError>),
    Fingerprints(Result<Vec<Fingerprint>, FollowError>),
    Map(GroupId, Result<Vec<Bytes>, MappingError>),
    Reset(GroupId, Option<Epoch>),
}

/// The result of checking a group's fingerprint.
pub(super) struct Fingerprint {
    pub(super) group: GroupId,
    /// The rules that were checked, which may since have been replaced.
    pub(super) resolved: Arc<ResolvedGroup>,
    pub(super) verdict: SchemaVerdict,
}

impl Job {
    pub(super) async fn run(self, shared: Arc<StreamContext>) -> Outcome {
        let database = &shared.database;
        match self {
            Self::Probe => Outcome::Probe(database.probe().await),
            Self::Health => Outcome::Health(database.health().await),
            Self::ListBlocking => Outcome::ListBlocking(match database.probes().await {
                Ok(probes) => probes.blocking_transactions().await.unwrap_or_default(),
                Err(_) => Vec::new(),
            }),
            Self::Flush => Outcome::Flush(flush(&shared).await),
            Self::Fingerprints(groups) => {
                Outcome::Fingerprints(boxed(fingerprints(&shared, groups)).await)
            }
            Self::Map(mapping) => boxed(map(&shared, mapping)).await,
            Self::Reset(group, reason) => {
                let reset = boxed(shared.committer.reset(group, reason)).await;
                Outcome::Reset(group, reset.ok())
            }
        }
    }
}

async fn flush(shared: &StreamContext) -> Result<(), ReaderError> {
    Ok(shared.database.probes().await?.emit_message().await?)
}

async fn fingerprints(
    shared: &StreamContext,
    groups: Vec<(GroupId, Arc<ResolvedGroup>)>,
) -> Result<Vec<Fingerprint>, FollowError> {
    let resolved: Vec<_> = groups
        .iter()
        .map(|(_, resolved)| Arc::clone(resolved))
        .collect();
    let verdicts = boxed(shared.database.check_schemas(&resolved)).await?;
    let fingerprint = |((group, resolved), verdict)| Fingerprint {
        group,
        resolved,
        verdict,
    };
    Ok(groups.into_iter().zip(verdicts).map(fingerprint).collect())
}

async fn map(shared: &StreamContext, mapping: Mapping) -> Outcome {
    let keys = (shared.database).run_mapping(&mapping.resolved, mapping.index, &mapping.inputs);
    Outcome::Map(mapping.group, keys.await)
}
