//! Asks the owners of a statement group's versions which cached results a read can still reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::cache::{Cache, Entry, Retention, Role, StampValidity};
use gcache_core::changes::KeyScope;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::{self, View};
use gcache_rpc::changes::statements::peek_versions;
use gcache_rpc::changes::wire::{PeekVersionsRequest, PeekVersionsResponse};
use gcache_rpc::pipeline::Target;
use gcache_runtime::clock::Clock;
use gcache_runtime::net::Caller;
use gcache_sql::matching::request::Request;
use gcache_sql::model::keys::ResultKey;
use gcache_sql::model::versions::{Version, Versions};
use gcache_types::entry_key::{EntryKind, id_of};
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// The limit of keys per call, which keeps it within the size limit of a message.
const MAX_KEYS: usize = 4_096;

/// The timeout of a call, apart from its barrier.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of that barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// Both ends of `Changes.PeekVersions`. It creates no version and records no access.
#[derive(Clone)]
pub(super) struct VersionLookup {
    pub(super) me: LocalId,
    pub(super) cache: Cache,
    pub(super) view: watch::Receiver<Arc<View>>,
    pub(super) clock: Clock,
    pub(super) from: Caller,
    pub(super) tracker: ChangeTracker,
}

/// Cached results, by whether their versions still exist.
pub(super) struct Reachability {
    pub(super) reachable: Vec<Entry>,
    pub(super) obsolete: Vec<Entry>,
}

impl VersionLookup {
    fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Sorts results of `group`. With `awaits_barrier`, all earlier commits are applied first. It omits the results of a
    /// withdrawn statement, which may return with them, and those whose long arguments are forgotten. Cancel-safe.
    ///
    /// # Errors
    /// Why an owner did not respond.
    pub(super) async fn classify(
        &self,
        group: &CacheGroup,
        mut results: Vec<Entry>,
        awaits_barrier: bool,
    ) -> Result<Reachability, String> {
        let view = self.view();
        let group = view.cache_group(group.id).map_or(group, |it| &**it);
        results.retain(|it| is_covered(&view, group.id, it.key()) || !is_waiting(group, it));
        results.retain(|it| !lacks_arguments(group, it));
        let needs = results.iter().map(|entry| {
            let (key, request) = parse_result(group, entry)?;
            let (stamp, versions) = (key.stamp?, request.version_keys()?);
            (stamp.derivation == versions.id).then_some((stamp.digest, versions.keys))
        });
        let needs: Vec<_> = needs.collect();
        let keys = needs.iter().flatten().flat_map(|(_, keys)| keys.clone());
        let current = self.read(group.id, keys.collect(), awaits_barrier).await?;
        let digest_of = |keys: &[Bytes]| {
            let mut versions = Versions::default();
            for key in keys {
                versions.add(Version::decode(current.get(key)?)?);
            }
            Some(versions.digest())
        };
        let (mut reachable, mut obsolete) = (Vec::new(), Vec::new());
        // A withdrawal deletes no version.
        let latest = self.view();
        for (entry, need) in results.into_iter().zip(needs) {
            let need = need.filter(|_| is_covered(&latest, group.id, entry.key()));
            if need.is_some_and(|(digest, keys)| digest_of(&keys) == Some(digest)) {
                reachable.push(entry);
            } else {
                obsolete.push(entry);
            }
        }
        Ok(Reachability {
            reachable,
            obsolete,
        })
    }

    async fn read(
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
                    let response = if owner.id == self.me.get() {
                        self.peek(request).await?
                    } else {
                        let (target, timeout) = (
                            Target::of(owner, &self.from),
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
    pub(super) async fn peek(
        &self,
        request: PeekVersionsRequest,
    ) -> Result<PeekVersionsResponse, &'static str> {
        let (group, deadline) = (GroupId(request.group), Instant::now() + BARRIER_TIMEOUT);
        let awaited = request.keys.iter().filter(|_| request.awaits_barrier);
        let partitions: BTreeSet<_> = awaited
            .map(|key| KeyHash::of(group, key).partition())
            .collect();
        let barriers = partitions.into_iter().map(|partition| {
            self.tracker.periodic_barrier(
                move || KeyScope::of(&self.view(), group, partition),
                deadline,
            )
        });
        if join_all(barriers).await.contains(&false) {
            return Err("the change stream is behind; see gcache changes status");
        }
        let view = self.view();
        let values = request.keys.iter().map(|key| {
            let entry = self.owned_version(&view, group, key);
            entry.map_or_else(Bytes::new, |entry| Bytes::copy_from_slice(entry.value()))
        });
        Ok(PeekVersionsResponse {
            values: values.collect(),
        })
    }

    /// Includes a version from before a gap, whose bits the next read keeps.
    fn owned_version(&self, view: &View, id: GroupId, key: &[u8]) -> Option<Entry> {
        let group = view
            .cache_group(id)
            .filter(|it| it.entry_kind(key) == EntryKind::Version && is_covered(view, id, key))?;
        let entry = self.cache.peek(id, key, KeyHash::of(id, key))?;
        let placement = view.standing(self.me.get(), entry.partition());
        let stamps = placement.stamps_of(group);
        let retained = Retention::for_group(view, id).stamps_for(&entry, &stamps, self.clock.now());
        let validity = entry.worth(&retained.unwrap_or(stamps), Some(Role::Owner));
        (placement.role == view::Role::Owner && validity == StampValidity::Valid).then_some(entry)
    }
}

/// Whether the ID in a version or result key is current in `view`.
fn is_covered(view: &View, group: GroupId, key: &[u8]) -> bool {
    let found = view.cache_group(group).zip(id_of(key));
    found.is_some_and(|(group, id)| group.admits(id))
}

fn lacks_arguments(group: &CacheGroup, result: &Entry) -> bool {
    let shortened = ResultKey::parse(result.key()).filter(ResultKey::is_shortened);
    let found = shortened.zip(group.statements());
    found.is_some_and(|(key, statements)| statements.long_requests.get(key.request).is_none())
}

fn is_waiting(group: &CacheGroup, result: &Entry) -> bool {
    parse_result(group, result).is_some_and(|(_, request)| request.id().is_none())
}

/// The key and the request of a cached result.
pub(super) fn parse_result<'a>(
    group: &'a CacheGroup,
    entry: &'a Entry,
) -> Option<(ResultKey<'a>, Request<'a>)> {
    let (statements, key) = (group.statements()?, ResultKey::parse(entry.key())?);
    let derivation = group.derivation.as_deref();
    let request = Request::of_result(statements, derivation, key);
    Some((key, request.ok()?))
}
