//! Tells the change reader which unmatched statements repeat, and which learned ones are in use. A request that fails
//! is lost, and later reads repeat it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::nodes::Routing;
use gcache_rpc::changes::statements::learn;
use gcache_rpc::changes::wire::{LearnRequest, learn_request};
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::{boxed, join_all};
use gcache_sql::learning::sightings::Sightings;
use gcache_sql::learning::variants;
use gcache_sql::matching::shape::Shape;
use gcache_sql::{Derivation, MAX_STATEMENTS, Statements};
use gcache_types::ids::{GroupId, Millis};

/// The pause after sending, in which further offers are collected.
const PAUSE: Duration = Duration::from_millis(500);

/// The limits of the offers in one request.
const MAX_OFFERS: usize = 128;
const MAX_OFFER_BYTES: usize = 1 << 20;

/// A statement's reads are reported once in each such period.
const READ_PERIOD_MS: u64 = 60_000;

const READ_SLOTS: usize = 8_192;

/// The requests that have not been sent.
pub(super) struct Offers {
    sightings: Mutex<Sightings>,
    pending: Mutex<HashMap<GroupId, LearnRequest>>,
    added: Notify,
    /// By the hash of a name: that hash combined with the period of its last report. It saves reads the lock.
    reported: Box<[AtomicU64]>,
}

impl Default for Offers {
    fn default() -> Self {
        Self {
            sightings: Mutex::default(),
            pending: Mutex::default(),
            added: Notify::new(),
            reported: (0..READ_SLOTS).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

impl Offers {
    /// Sends requests until shutdown.
    pub(super) fn start(
        self: Arc<Self>,
        routing: watch::Receiver<Arc<Routing>>,
        caller: Caller,
        shutdown: &Shutdown,
    ) {
        shutdown.spawn_critical_loop("offer forwarder", async move {
            boxed(self.forward(routing, caller)).await;
        });
    }

    /// Records SQL that matches no statement of a group that learns.
    pub(super) fn unmatched(
        &self,
        group: GroupId,
        (known, derivation): (&Statements, &Derivation),
        sql: &str,
        now: Millis,
    ) {
        let is_full = |it: &LearnRequest| {
            let texts = it.offers.iter().flat_map(|it| &it.variants);
            it.offers.len() >= MAX_OFFERS
                || texts.map(String::len).sum::<usize>() >= MAX_OFFER_BYTES
        };
        if self.pending.lock().get(&group).is_some_and(is_full) {
            return;
        }
        let hash = Shape::of(sql).map(|it| xxh3_64_with_seed(it.text.as_bytes(), group.0.into()));
        if hash.is_some_and(|it| self.sightings.lock().record(it, now)) {
            let variants = variants(sql, known, derivation);
            if !variants.is_empty() {
                self.add(group, |it| {
                    it.offers.push(learn_request::Offer { variants })
                });
            }
        }
    }

    /// Records a read of a statement in a group that learns.
    pub(super) fn read(&self, group: GroupId, name: &str, now: Millis) {
        let hash = xxh3_64_with_seed(name.as_bytes(), group.0.into());
        let (slot, mark) = (
            &self.reported[hash as usize % READ_SLOTS],
            hash ^ (now.0 / READ_PERIOD_MS),
        );
        if slot.load(Ordering::Relaxed) != mark {
            slot.store(mark, Ordering::Relaxed);
            self.add(group, |it| {
                if it.read.len() < 2 * MAX_STATEMENTS && it.read.iter().all(|known| known != name) {
                    it.read.push(name.to_owned());
                }
            });
        }
    }

    fn add(&self, group: GroupId, change: impl FnOnce(&mut LearnRequest)) {
        change(self.pending.lock().entry(group).or_default());
        self.added.notify_one();
    }

    async fn forward(&self, routing: watch::Receiver<Arc<Routing>>, caller: Caller) {
        loop {
            self.added.notified().await;
            let pending = std::mem::take(&mut *self.pending.lock());
            let view = Arc::clone(&routing.borrow().view);
            if let Some(reader) = view.changes().reader.and_then(|it| view.member(it.node)) {
                let target = Target::of(reader, &caller);
                let calls = (pending.into_iter()).map(|(group, it)| {
                    learn(
                        &target,
                        LearnRequest {
                            group: group.0,
                            ..it
                        },
                    )
                });
                for error in join_all(calls).await.into_iter().filter_map(Result::err) {
                    tracing::debug!(%error, "failed to offer statements to the change reader");
                }
            }
            sleep(PAUSE).await;
        }
    }
}
