//! The lease stream of one pipeline stream: opens it on demand, renews the lease, and applies and confirms recalls.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::entries::NearCache;
use super::lessee::{Lessee, Phase};
use crate::near_cache::wire::near_cache_client::NearCacheClient;
use crate::near_cache::wire::{Covered, LeaseRequest, LeaseUpdate};
use crate::near_cache::{MAX_HOT_KEYS, Offer, RELEASED};
use gcache_core::near_cache::{Holder, MAX_TERM_MS, Renewal};
use gcache_runtime::net::Connection;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// Renewals are frequent enough for a lease to survive one or two late grants.
const RENEWALS_PER_TERM: u64 = 4;

/// Limits the renewal rate when `hot.max_age` is very short.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(5);

/// Timeout for opening a lease stream, after which the pipeline reconnects. Reads do not wait for the lease stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection and parameters for opening a pipeline's lease stream.
pub(crate) struct Ticket {
    pub(crate) connection: Connection,
    pub(crate) offer: Offer,
}

/// Ties a lessee to one pipeline stream. Dropping it discards that stream's entries and notifies the node.
pub(crate) struct Session<'a> {
    lessee: &'a Lessee,
    ticket: Ticket,
    shutdown: &'a Shutdown,
    stream: Option<(Requests, Streaming<LeaseUpdate>)>,
}

impl<'a> Session<'a> {
    /// Creates the session of a new pipeline stream.
    ///
    /// Calls must already be routed to the new stream, or the node could track this session's fills on the previous
    /// stream. The previous session must have been dropped.
    pub(crate) fn new(lessee: &'a Lessee, ticket: Ticket, shutdown: &'a Shutdown) -> Self {
        if let Some(cache) = &lessee.cache {
            let mut state = lessee.state.lock();
            state.stream = state.stream.saturating_add(1);
            state.phase = Phase::Offered;
            state.lends_all_groups = cache.covers_all_groups() && ticket.offer.max_age_ms > 0;
            state.is_renewing = false;
        }
        Self {
            lessee,
            ticket,
            shutdown,
            stream: None,
        }
    }

    /// Returns when the lease stream ends. A node accepts one lease stream per pipeline stream, so the caller must then
    /// replace the pipeline stream.
    pub(crate) async fn run(mut self) -> Status {
        let Some(cache) = &self.lessee.cache else {
            return pending().await;
        };
        let Err(status) = self.lease(cache).await;
        status
    }

    async fn lease(&mut self, cache: &NearCache) -> Result<Infallible, Status> {
        let lessee = self.lessee;
        // The previous session may have left a notification.
        while matches!(lessee.state.lock().phase, Phase::Offered) {
            lessee.demand.notified().await;
        }
        let limits = [cache.max_age_ms, self.ticket.offer.max_age_ms].into_iter();
        let term_ms = limits.filter(|ms| *ms > 0).fold(MAX_TERM_MS, u64::min);
        let interval = Duration::from_millis(term_ms / RENEWALS_PER_TERM).max(MIN_RENEWAL_INTERVAL);

        let (requests, outbound) = Requests::channel(cache.id);
        let updates = open(&self.ticket, outbound).await?;
        let (requests, updates) = self.stream.insert((requests, updates));
        lessee.state.lock().phase = Phase::Open(Holder::default());

        let mut renew_at = None;
        loop {
            tokio::select! {
                update = updates.message() => {
                    let update = update?.ok_or_else(|| Status::unavailable("the node closed the stream"))?;
                    apply(lessee, cache, update, requests);
                    continue;
                }
                () = lessee.demand.notified() => {}
                () = sleep_until(renew_at.unwrap_or_else(Instant::now)), if renew_at.is_some() => {}
            }
            renew_at = needs_lease(lessee, cache).then(|| {
                let sent_at = cache.clock.now();
                requests.renew(Renewal { sent_at, term_ms });
                Instant::now() + interval
            });
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.lessee.state.lock().phase = Phase::Closed;
        let Some((requests, mut updates)) = self.stream.take() else {
            return;
        };
        // The holder has been dropped, so invalidations need not wait for the lease to expire.
        requests.confirm(RELEASED, Vec::new());
        // Drain the response stream, because dropping it would reset the stream and discard that confirmation. The
        // confirmation is useless once the lease has expired, hence the timeout.
        let draining = async move { while let Ok(Some(_)) = updates.message().await {} };
        self.shutdown.spawn(async move {
            let _timed_out = timeout(Duration::from_millis(MAX_TERM_MS), draining).await;
        });
    }
}

async fn open(
    ticket: &Ticket,
    outbound: impl Stream<Item = LeaseRequest> + Send + 'static,
) -> Result<Streaming<LeaseUpdate>, Status> {
    let mut request = tonic::Request::new(outbound);
    ticket.offer.id.write(request.metadata_mut());
    let mut client = NearCacheClient::new(ticket.connection.clone());
    match timeout(OPEN_TIMEOUT, client.lease(request)).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("timed out opening the stream")),
    }
}

/// Applies an update, and then confirms its recalls.
fn apply(lessee: &Lessee, cache: &NearCache, mut update: LeaseUpdate, requests: &Requests) {
    let state = &mut *lessee.state.lock();
    let Phase::Open(holder) = &mut state.phase else {
        return;
    };
    let groups: Vec<_> = update.groups.iter().copied().map(GroupId).collect();
    let announced = std::mem::take(&mut update.covered);
    holder.recall_groups(&groups);
    if let Some(recalls) = holder.apply(update.into(), &cache.store) {
        requests.confirm(recalls, holder.take_hot_keys());
    }
    for (group, covered) in announced.into_iter().map(Covered::parts) {
        holder.cover(group, covered);
    }
    // A reset ends the lease, so the next entry must not wait for the next periodic renewal.
    state.is_renewing &= holder.needs_lease(cache.clock.now());
}

/// Whether to renew the lease. If not, the next entry wakes the session.
fn needs_lease(lessee: &Lessee, cache: &NearCache) -> bool {
    let state = &mut *lessee.state.lock();
    let now = cache.clock.now();
    state.is_renewing = matches!(&state.phase, Phase::Open(holder) if holder.needs_lease(now));
    state.is_renewing
}

/// The sending side of a lease stream, which ends on drop. It buffers one message, into which later ones are merged.
struct Requests {
    unsent: Arc<Mutex<Unsent>>,
    signal: mpsc::Sender<()>,
}

#[derive(Default)]
struct Unsent {
    renewal: Option<Renewal>,
    confirmed: u64,
    hot_keys: Vec<KeyHash>,
}

impl Requests {
    fn channel(frontend: u64) -> (Self, impl Stream<Item = LeaseRequest> + Send + 'static) {
        let unsent = Arc::new(Mutex::new(Unsent::default()));
        let (signal, signals) = mpsc::channel(1);
        let shared = Arc::clone(&unsent);
        let outbound = ReceiverStream::new(signals).map(move |()| {
            let mut unsent = shared.lock();
            let hot_keys = std::mem::take(&mut unsent.hot_keys);
            let request = LeaseRequest::new(unsent.renewal.take(), unsent.confirmed);
            LeaseRequest {
                frontend,
                ..request.with_hot_keys(hot_keys)
            }
        });
        (Self { unsent, signal }, outbound)
    }

    fn renew(&self, renewal: Renewal) {
        self.unsent.lock().renewal = Some(renewal);
        let _already_signalled = self.signal.try_send(());
    }

    fn confirm(&self, recalls: u64, hot_keys: Vec<KeyHash>) {
        let mut unsent = self.unsent.lock();
        unsent.confirmed = recalls;
        unsent.hot_keys.extend(hot_keys);
        unsent.hot_keys.truncate(MAX_HOT_KEYS);
        drop(unsent);
        let _already_signalled = self.signal.try_send(());
    }
}
