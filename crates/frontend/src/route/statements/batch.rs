//! Reads a request's versions with one batch of calls for each owner.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::timeout_at;

use super::StatementRead;
use crate::nodes::Routing;
use crate::route::{FillMode, RouteError, Routed, call, near_cache_key};
use gcache_core::topology::view::MemberIndex;
use gcache_rpc::near_cache::lease::Fill;
use gcache_rpc::pipeline::inbox::{Delivery, Inbox};
use gcache_rpc::pipeline::{Batch, MAX_BATCH_CALLS, Pipeline};
use gcache_rpc::proto::{Role, Status};
use gcache_rpc::wire::{CallItem, Reply};
use gcache_sql::model::keys::cached_hash;
use gcache_types::hash::KeyHash;

/// A key that is sent to its owner.
struct Remote<'a> {
    index: usize,
    hash: KeyHash,
    owner: MemberIndex,
    pipeline: &'a Pipeline,
    fill_mode: FillMode,
    fill: Option<Fill>,
}

impl StatementRead<'_> {
    /// Returns the same as [`entry`](Self::entry) would for each key. Only a key that its owner does not serve at the
    /// first attempt takes that path. Cancel-safe.
    pub(super) async fn entries(&self, keys: &[Bytes]) -> Result<Vec<Routed>, RouteError> {
        let (routing, now) = (self.router.routing(), self.router.clock.now());
        let (mut replies, mut remote) = (Vec::with_capacity(keys.len()), Vec::new());
        for (index, key) in keys.iter().enumerate() {
            let hash = cached_hash(self.group.id, key);
            let nearby = match self.local_hit(self.mode, key) {
                Some(routed) => Ok(routed),
                None => self.near_hit(self.mode, key, hash, now),
            };
            // A traced call needs its own span.
            if let Err(fill_mode) = nearby
                && !self.ctx.1.is_traced()
                && let Some(owner) = routing.view.route(hash).owner
                && let Some(pipeline) = routing.reachable(owner)
            {
                remote.push(Remote {
                    index,
                    hash,
                    owner,
                    pipeline,
                    fill_mode,
                    fill: None,
                });
            }
            replies.push(nearby.ok());
        }
        if !remote.is_empty() {
            (self.router.budget).count_first_attempts(now, remote.len() as u64);
            let exchange = self.exchange(&routing, keys, &mut remote, &mut replies);
            (timeout_at(self.ctx.0, exchange).await).map_err(|_| RouteError::Deadline)?;
        }
        if replies.iter().all(Option::is_some) {
            return Ok(replies.into_iter().flatten().collect());
        }
        let reads = keys.iter().zip(replies).map(|(key, reply)| async move {
            match reply {
                Some(routed) => Ok(routed),
                None => self.entry(self.mode, key).await,
            }
        });
        let reads: Vec<_> = reads.collect();
        try_join_all(reads).await
    }

    /// Stores the owners' final responses in `replies`.
    async fn exchange(
        &self,
        routing: &Routing,
        keys: &[Bytes],
        remote: &mut [Remote<'_>],
        replies: &mut [Option<Routed>],
    ) {
        let inbox = Arc::<Inbox>::default();
        let mut batches = self.send(routing, keys, remote, &inbox);
        let (mut deliveries, mut outstanding) = (Vec::new(), remote.len());
        poll_fn(|cx| {
            inbox.take(&mut deliveries, cx.waker());
            for Delivery { tag, result } in deliveries.drain(..) {
                outstanding -= 1;
                let Some(routed) = result.ok().and_then(|reply| self.final_response(reply)) else {
                    continue;
                };
                let (read, tag) = (&mut remote[tag as usize], tag as usize);
                if let Some(fill) = read.fill.take() {
                    let key = near_cache_key(self.group, &keys[read.index], read.hash);
                    read.pipeline.lessee().finish(fill, &key, &routed.reply);
                }
                let (first_tag, batch) = &batches[batches.partition_point(|it| it.0 <= tag) - 1];
                batch.record_latency(tag - first_tag);
                replies[read.index] = Some(routed);
            }
            if outstanding == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        batches.iter_mut().for_each(|(_, batch)| batch.complete());
    }

    /// `None` if the read must fail over, or be held by an isolated frontend.
    fn final_response(&self, reply: Reply) -> Option<Routed> {
        let is_owner = reply.answer.status() != Status::NotOwner;
        let outcome = Ok(Routed::new(reply, Role::Owner));
        let is_final = is_owner && !self.router.holds(&outcome);
        outcome.ok().filter(|_| is_final)
    }

    /// Sorts `remote` by owner, and sends it. A call's tag is its index there. Returns each batch with its first tag.
    fn send(
        &self,
        routing: &Routing,
        keys: &[Bytes],
        remote: &mut [Remote<'_>],
        inbox: &Arc<Inbox>,
    ) -> Vec<(usize, Batch)> {
        let (router, group) = (self.router, self.group);
        let mut template = call(self.mode.call(Role::Owner), group, routing);
        self.mode.allow_wait(&mut template, group);
        remote.sort_by_key(|read| read.owner);
        let (mut batches, mut calls, mut first_tag) = (Vec::new(), Vec::new(), 0);
        let runs = remote.chunk_by_mut(|previous, next| previous.owner == next.owner);
        for reads in runs.flat_map(|run| run.chunks_mut(MAX_BATCH_CALLS)) {
            let pipeline = reads[0].pipeline;
            // Not lazily, because the pipeline consumes its calls under a lock.
            calls.extend(reads.iter_mut().map(|read| {
                let mut call = template;
                read.fill =
                    router.begin_fill(read.fill_mode, pipeline, &mut call, group, read.hash);
                CallItem {
                    key: self.mode.attach(&mut call, keys[read.index].clone()),
                    call,
                    trace: None,
                    until: self.ctx.0,
                }
            }));
            let batch = pipeline.begin_all(inbox, first_tag as u64, group.id, calls.drain(..));
            batches.push((first_tag, batch));
            first_tag += reads.len();
        }
        batches
    }
}
