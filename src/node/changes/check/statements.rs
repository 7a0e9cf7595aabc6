//! Checks of a statement group. No change deletes a result, so one is wrong only if its versions survive a barrier.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use tokio::time::Instant;

// Import cycle with the parent module: this file holds more methods of `ConsistencyChecker`.
use super::{BARRIER_TIMEOUT, CheckResults, ConsistencyChecker};
use crate::cache::Entry;
use crate::changes::KeyScope;
use crate::hash::KeyHash;
use crate::ids::GroupId;
use crate::rpc::changes::statements::peek_versions;
use crate::rpc::changes::wire::{PeekVersionsRequest, PeekVersionsResponse};
use crate::rpc::pipeline::Target;
use crate::statements::keys::ResultKey;
use crate::statements::request::Request;
use crate::statements::rows::sorted_rows;
use crate::statements::versions::{Version, Versions};
use crate::topology::model::group::CacheGroup;

/// The limit of keys per call, which keeps it within the size limit of a message.
const MAX_KEYS: usize = 4_096;

/// The timeout of a call, apart from its barrier.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

impl ConsistencyChecker {
    /// Drops the results of a statement group that no read can reach any more, and counts those that cannot be checked.
    pub(super) async fn without_obsolete(
        &self,
        group: &CacheGroup,
        entries: Vec<Entry>,
        awaits_barrier: bool,
        results: &mut CheckResults,
    ) -> Vec<Entry> {
        if group.definition.statements().is_none() {
            return entries;
        }
        let needs = |entry: &Entry| {
            let (key, request) = parse(group, entry)?;
            Some((key.stamp?.digest, request.version_keys()?.1))
        };
        let keys = entries
            .iter()
            .filter_map(needs)
            .flat_map(|(_, keys)| keys)
            .collect();
        let current = match Box::pin(self.read_versions(group.id, keys, awaits_barrier)).await {
            Ok(current) => current,
            Err(cause) => {
                entries.iter().for_each(|_| results.fail(&cause));
                return Vec::new();
            }
        };
        let is_reachable = |entry: &Entry| {
            let ((digest, keys), mut versions) = (needs(entry)?, Versions::default());
            for key in keys {
                versions.add(Version::decode(current.get(&key)?)?);
            }
            Some(versions.digest() == digest)
        };
        entries
            .into_iter()
            .filter(|entry| is_reachable(entry) == Some(true))
            .collect()
    }

    async fn read_versions(
        &self,
        group: GroupId,
        keys: BTreeSet<Bytes>,
        awaits_barrier: bool,
    ) -> Result<BTreeMap<Bytes, Bytes>, String> {
        let (view, mut by_owner) = (self.view(), BTreeMap::<_, Vec<Bytes>>::new());
        for key in keys {
            let owner = view
                .route(KeyHash::of(group, &key))
                .owner
                .ok_or("a version key has no owner")?;
            by_owner.entry(owner).or_default().push(key);
        }
        let mut calls = Vec::new();
        for (owner, keys) in &by_owner {
            for keys in keys.chunks(MAX_KEYS) {
                let (owner, request) = (
                    view.at(*owner),
                    PeekVersionsRequest {
                        group: group.0,
                        keys: keys.to_vec(),
                        awaits_barrier,
                    },
                );
                calls.push(async move {
                    let response = if owner.id == self.node.me.get() {
                        self.peek_versions(request).await?
                    } else {
                        let (target, timeout) = (
                            Target::of(owner, &self.node.from),
                            CALL_TIMEOUT + BARRIER_TIMEOUT * awaits_barrier.into(),
                        );
                        peek_versions(&target, request, timeout)
                            .await
                            .map_err(|error| error.to_string())?
                    };
                    Ok::<Vec<_>, String>(keys.iter().cloned().zip(response.values).collect())
                });
            }
        }
        Ok(try_join_all(calls).await?.into_iter().flatten().collect())
    }

    /// Implements `Changes.PeekVersions`. Cancel-safe.
    pub(in crate::node::changes) async fn peek_versions(
        &self,
        request: PeekVersionsRequest,
    ) -> Result<PeekVersionsResponse, &'static str> {
        let (group, deadline) = (GroupId(request.group), Instant::now() + BARRIER_TIMEOUT);
        let awaited = request.keys.iter().filter(|_| request.awaits_barrier);
        let partitions: BTreeSet<_> = awaited
            .map(|key| KeyHash::of(group, key).partition())
            .collect();
        let barriers = partitions.into_iter().map(|partition| {
            self.node.tracker.periodic_barrier(
                move || KeyScope::of(&self.view(), group, partition),
                deadline,
            )
        });
        if join_all(barriers).await.contains(&false) {
            return Err("the change stream is behind; see gcache changes status");
        }
        let view = self.view();
        let values = request.keys.iter().map(|key| {
            let entry = self.node.cache.peek(group, key, KeyHash::of(group, key));
            let is_version = view.cache_group(group).is_some_and(|it| it.is_version(key));
            let entry = entry.filter(|entry| is_version && self.is_served(&view, entry));
            entry.map_or_else(Bytes::new, |entry| Bytes::copy_from_slice(entry.value()))
        });
        Ok(PeekVersionsResponse {
            values: values.collect(),
        })
    }
}

fn parse<'a>(group: &'a CacheGroup, entry: &'a Entry) -> Option<(ResultKey<'a>, Request<'a>)> {
    let (statements, key) = (
        group.definition.statements()?,
        ResultKey::parse(entry.key())?,
    );
    Some((
        key,
        Request::parse(
            statements,
            group.derivation.as_deref(),
            key.request.as_bytes(),
        )
        .ok()?,
    ))
}

/// Whether the same data can yield both a cached result and `loaded`: in another order, or with other ties at a limit.
pub(super) fn is_equivalent(group: &CacheGroup, entry: &Entry, loaded: &[u8]) -> bool {
    parse(group, entry).is_some_and(|(key, request)| {
        let rows = sorted_rows(key.format, entry.value()).zip(sorted_rows(key.format, loaded));
        rows.is_some_and(|(cached, loaded)| {
            cached == loaded || cached.len() == loaded.len() && request.may_omit_ties(cached.len())
        })
    })
}
