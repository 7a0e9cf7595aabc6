//! The reads of one group that were sent to one owner together.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{BatchParams, Read};
use crate::route::{FillMode, call, near_cache_key};
use gcache_core::topology::view::MemberIndex;
use gcache_rpc::near_cache::lease::Fill;
use gcache_rpc::pipeline::inbox::Inbox;
use gcache_rpc::pipeline::{self, Pipeline};
use gcache_rpc::proto::Role;
use gcache_rpc::wire::{CallItem, Reply};
use gcache_types::hash::KeyHash;
use gcache_types::overload::permits::Permits;

/// A read, from its push until its result.
#[derive(Clone)]
pub(super) struct QueuedRead {
    pub(super) tag: u64,
    pub(super) hash: KeyHash,
    /// The key's byte range in the key buffer of its flush.
    pub(super) key: Range<usize>,
    pub(super) fill_mode: FillMode,
}

/// Reads that hold permits and share their [`BatchParams`].
pub(super) struct Reads<'a> {
    pub(super) params: BatchParams,
    /// The keys of the whole flush.
    pub(super) keys: Bytes,
    pub(super) reads: Vec<QueuedRead>,
    /// One permit for each read that is still in the batch.
    pub(super) permits: Permits<'a>,
}

impl<'a> Reads<'a> {
    /// Moves the read at `index` out of the batch.
    pub(super) fn detach(&mut self, index: usize) -> Read<'a> {
        let read = &self.reads[index];
        Read {
            tag: read.tag,
            key: self.keys.slice(read.key.clone()),
            hash: read.hash,
            fill_mode: read.fill_mode,
            params: self.params.clone(),
            _permit: self.permits.split_one().expect("each read has a permit"),
        }
    }
}

/// Reads in flight. Dropping the batch cancels them and releases their permits.
pub(super) struct Batch<'a> {
    pub(super) reads: Reads<'a>,
    pub(super) owner: MemberIndex,
    /// Bit `i` is set while the read at index `i` has no result.
    pending: u64,
    /// The near-cache fill of each read, or empty if no read requests a fill.
    fills: Vec<Option<Fill>>,
    calls: pipeline::Batch,
}

impl<'a> Batch<'a> {
    /// Sends at most [`pipeline::MAX_BATCH_CALLS`] reads. Their results arrive in `inbox` with the tags from `first_tag`.
    pub(super) fn send(
        reads: Reads<'a>,
        owner: MemberIndex,
        pipeline: &Pipeline,
        inbox: &Arc<Inbox>,
        first_tag: u64,
    ) -> Self {
        let (params, queued_reads) = (&reads.params, &reads.reads);
        let mut plain_call = call(
            params.mode.call(Role::Owner),
            &params.group,
            &params.routing,
        );
        params.mode.allow_wait(&mut plain_call, &params.group);
        let (mut fill_call, mut fills) = (plain_call, Vec::new());
        let wants_fill = |read: &QueuedRead| read.fill_mode == FillMode::Lease;
        if queued_reads.iter().any(wants_fill) {
            let mut lessee = pipeline.lessee().fills();
            fills.extend(queued_reads.iter().map(|read| {
                let begin =
                    || lessee.begin(&mut fill_call, &params.group, read.hash, params.started_at);
                wants_fill(read).then(begin).flatten()
            }));
        }
        let calls = queued_reads.iter().enumerate().map(|(index, read)| {
            let has_fill = fills.get(index).is_some_and(Option::is_some);
            let mut call = if has_fill { fill_call } else { plain_call };
            let key = reads.keys.slice(read.key.clone());
            CallItem {
                key: params.mode.attach(&mut call, key),
                call,
                trace: None,
                until: params.deadline,
            }
        });
        let calls = pipeline.begin_all(inbox, first_tag, params.group.id, calls);
        Self {
            pending: u64::MAX >> (pipeline::MAX_BATCH_CALLS - queued_reads.len()),
            reads,
            owner,
            fills,
            calls,
        }
    }

    /// Marks the read at `index` as complete, and stores a reply that fills the near cache.
    #[inline]
    pub(super) fn complete(&mut self, index: usize, reply: Option<&Reply>) {
        self.pending &= !(1 << index);
        if self.is_complete() {
            self.calls.complete();
        }
        let Some(reply) = reply else {
            return;
        };
        if let Some(Some(fill)) = self.fills.get(index) {
            let Reads {
                params,
                keys,
                reads,
                ..
            } = &self.reads;
            let key = &keys[reads[index].key.clone()];
            let key = near_cache_key(&params.group, key, reads[index].hash);
            self.calls.lessee().finish(*fill, &key, reply);
        }
        self.calls.record_latency(index);
    }

    pub(super) fn is_complete(&self) -> bool {
        self.pending == 0
    }

    /// The tags of the reads that have no result.
    pub(super) fn pending(&self) -> impl Iterator<Item = u64> {
        let reads = self.reads.reads.iter().enumerate();
        let waiting = reads.filter(|(index, _)| self.pending >> index & 1 == 1);
        waiting.map(|(_, read)| read.tag)
    }
}
