//! Keeps a statement's slow result across commits that changed no row which it can depend on.
//!
//! docs/internals/change-stream.md has the argument. Any failure here leads to an ordinary load.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_128;

use super::{LoaderState, PendingLoad};
use crate::cache::{Cache, Entry, Kind, LoadPermit, Phase, Role};
use crate::changes::KeyScope;
use crate::entry_key::EntryKind;
use crate::hash::KeyHash;
use crate::net::Caller;
use crate::node::change_tracker::ChangeTracker;
use crate::node::control_state::ControlState;
use crate::node::local_id::LocalId;
use crate::rpc::changes::statements::get_changed_rows;
use crate::rpc::changes::wire::{ChangedRowsRequest, ChangedRowsResponse};
use crate::rpc::pipeline::Target;
use crate::statements::keys::{ResultKey, Stamp};
use crate::statements::revalidation::{Checkpoint, Record, Records};
use crate::statements::row_filter::RowTest;
use crate::topology::model::group::CacheGroup;

/// The parts of a node that revalidation needs.
pub(in crate::node) struct Revalidator {
    me: LocalId,
    from: Caller,
    cache: Cache,
    tracker: ChangeTracker,
    records: Mutex<Records>,
}

impl Revalidator {
    pub(in crate::node) fn new(
        control: &ControlState,
        cache: &Cache,
        tracker: &ChangeTracker,
    ) -> Self {
        Self {
            me: control.me.clone(),
            from: control.from.clone(),
            cache: cache.clone(),
            tracker: tracker.clone(),
            records: Mutex::default(),
        }
    }
}

/// The load of a result that its owner will store.
pub(super) struct ResultLoad<'a> {
    shared: &'a LoaderState,
    parts: &'a Revalidator,
    group: &'a CacheGroup,
    key: ResultKey<'a>,
    hash: KeyHash,
    stamp: Stamp,
    /// The latest checkpoint before the load's query.
    checkpoint: Checkpoint,
}

impl<'a> ResultLoad<'a> {
    /// `None` for any other load, and before the group's first barrier.
    pub(super) fn of(
        shared: &'a LoaderState,
        group: &'a CacheGroup,
        pending: &PendingLoad,
        key: &'a [u8],
    ) -> Option<Self> {
        let permit = &pending.lead;
        if pending.kind != EntryKind::Result || permit.role() != Role::Owner {
            return None;
        }
        let key = ResultKey::parse(key)?;
        let (parts, hash) = (shared.revalidator.as_ref()?, permit.hash());
        let scope = KeyScope::of(&shared.view.borrow(), group.id, hash.partition())?;
        Some(Self {
            shared,
            parts,
            group,
            hash,
            key,
            stamp: key.stamp?,
            checkpoint: parts.tracker.coverage().checkpoint(&scope, 0)?,
        })
    }

    /// Remembers the loaded value, so that it can be revalidated.
    pub(super) fn record(&self, value: &[u8], load_time: Duration) {
        let record = Record {
            digest: self.stamp.digest,
            content: xxh3_128(value),
            checkpoint: self.checkpoint,
            load_time,
        };
        (self.parts.records.lock()).loaded(self.stamp.derivation, self.hash, record);
    }

    /// The cached result under earlier versions, if it is worth an attempt.
    pub(super) fn predecessor(&self, permit: &LoadPermit) -> Option<(Entry, Record)> {
        let record = self
            .parts
            .records
            .lock()
            .candidate(self.stamp.derivation, self.hash);
        let record = record.filter(|it| it.digest != self.stamp.digest)?;
        let key = ResultKey {
            stamp: Some(Stamp {
                digest: record.digest,
                ..self.stamp
            }),
            ..self.key
        };
        let entry = self
            .parts
            .cache
            .peek(self.group.id, &key.encode(), self.hash)?;
        let token = permit.token();
        let is_usable = (entry.generation(), entry.tenure()) == (token.generation, token.tenure)
            && entry.kind() == Kind::Value
            && entry.phase(self.shared.clock.now()) == Phase::Fresh
            && xxh3_128(entry.value()) == record.content;
        is_usable.then_some((entry, record))
    }

    /// Whether the predecessor equals the result of a query that starts now. Cancel-safe.
    pub(super) async fn revalidate(&mut self, key: &[u8], record: Record) -> bool {
        let started_at = Instant::now();
        let is_unaffected = match self.row_test(&record).await {
            Some(test) if test.sql.is_empty() => true,
            Some(test) => {
                let query = self.shared.origin.is_unaffected(self.group, key, &test);
                matches!(
                    timeout(self.shared.settings.timeout, query).await,
                    Ok(Ok(true))
                )
            }
            None => false,
        };
        (self.shared.metrics).add_revalidations(self.group, is_unaffected, 1);
        let (mut records, statement) = (self.parts.records.lock(), self.stamp.derivation);
        if is_unaffected {
            let record = Record {
                digest: self.stamp.digest,
                checkpoint: self.checkpoint,
                ..record
            };
            records.revalidated(statement, self.hash, record);
        } else {
            records.failed(statement, started_at.elapsed());
        }
        is_unaffected
    }

    /// Advances the checkpoint to a new barrier, and returns the test for at least the changes up to it.
    async fn row_test(&mut self, record: &Record) -> Option<RowTest> {
        let (tracker, view) = (&self.parts.tracker, &self.shared.view);
        let (group, partition) = (self.group.id, self.hash.partition());
        let scope = || KeyScope::of(&view.borrow(), group, partition);
        if !tracker
            .coverage()
            .is_group_current(&scope()?, self.shared.clock.now())
        {
            return None;
        }
        let request = tracker.request_barrier();
        let covered = || tracker.coverage().checkpoint(&scope()?, request);
        let deadline = Instant::now() + record.step_timeout();
        tracker.wait_until(deadline, |_| covered().is_some()).await;
        self.checkpoint = covered()?;
        // The barrier may be that of a later start, whose reader need not have all changes since the predecessor.
        let generation = view.borrow().cache_group(group)?.generation;
        if self.checkpoint.term != record.checkpoint.term || generation != self.group.generation {
            return None;
        }
        let request = ChangedRowsRequest {
            group: group.0,
            statement: self.key.request.split('/').next()?.to_owned(),
            id: self.stamp.derivation,
            term: record.checkpoint.term,
            since: record.checkpoint.lsn,
            max_bytes: record.max_bytes(),
        };
        let limit = record.step_timeout();
        let response = timeout(limit, self.ask_reader(request, limit)).await;
        let ChangedRowsResponse {
            is_complete,
            sql,
            rows,
        } = response.ok()??;
        is_complete.then_some(RowTest { sql, rows })
    }

    async fn ask_reader(
        &self,
        request: ChangedRowsRequest,
        limit: Duration,
    ) -> Option<ChangedRowsResponse> {
        let view = Arc::clone(&self.shared.view.borrow());
        let reader = view.member(view.changes().reader?.node)?;
        if reader.id == self.parts.me.get() {
            return Some(self.parts.tracker.changed_rows(request).await);
        }
        let target = Target::of(reader, &self.parts.from);
        get_changed_rows(&target, request, limit).await.ok()
    }
}
