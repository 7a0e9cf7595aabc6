//! Tests of the near cache over real pipelines and lease streams with scripted updates.

use super::*;
use gcache_core::changes::After;
use gcache_core::near_cache::{Grant, Update};
use gcache_rpc::near_cache::wire::near_cache_server::NearCache as Service;
use gcache_rpc::near_cache::wire::{LeaseRequest, LeaseUpdate};
use gcache_rpc::near_cache::{FILL, LeaseId, RELEASED};
use gcache_rpc::proto::Detail;
use gcache_runtime::trace::Span;
use gcache_types::hash::content_hash;

/// A duration longer than any test.
const LONG_MS: u32 = 3_600_000;

/// A node's end of a lease stream.
pub(super) struct Lease {
    id: LeaseId,
    requests: Streaming<LeaseRequest>,
    updates: mpsc::UnboundedSender<Result<LeaseUpdate, tonic::Status>>,
    recalls: u64,
}

impl Lease {
    async fn request(&mut self, is_awaited: impl Fn(&LeaseRequest) -> bool) -> LeaseRequest {
        loop {
            let request = timeout(TIMEOUT, self.requests.message()).await;
            let request = request.unwrap().unwrap().expect("the stream has ended");
            if is_awaited(&request) {
                return request;
            }
        }
    }

    fn send(&self, update: Update) {
        let update = Update {
            recalls: self.recalls,
            ..update
        };
        self.updates.send(Ok(update.into())).unwrap();
    }

    /// Grants the next renewal, and waits until the frontend has applied the grant.
    async fn grant(&mut self) {
        let request = self.request(|request| request.renewal().is_some()).await;
        let grant = Grant {
            sent_at: request.renewal().unwrap().sent_at,
            term_ms: LONG_MS.into(),
            groups: Vec::new(),
        };
        self.send(Update {
            grant: Some(grant),
            ..Update::default()
        });
        self.recall(KeyHash(0)).await;
    }

    /// Recalls a key, and waits for the confirmation.
    async fn recall(&mut self, hash: KeyHash) {
        self.recalls += 1;
        self.send(Update {
            keys: vec![hash],
            ..Update::default()
        });
        let recalls = self.recalls;
        self.request(|request| request.confirmed == recalls).await;
    }
}

pub(super) struct Leases(pub(super) Option<mpsc::UnboundedSender<Lease>>);

#[tonic::async_trait]
impl Service for Leases {
    type LeaseStream = BoxStream<'static, Result<LeaseUpdate, tonic::Status>>;

    async fn lease(&self, request: Request<Streaming<LeaseRequest>>) -> Rpc<Self::LeaseStream> {
        let (updates, stream) = mpsc::unbounded_channel();
        let lease = Lease {
            id: LeaseId::read(request.metadata()).unwrap(),
            requests: request.into_inner(),
            updates,
            recalls: 0,
        };
        let _closed = self.0.as_ref().ok_or_else(unsupported)?.send(lease);
        Ok(Response::new(UnboundedReceiverStream::new(stream).boxed()))
    }
}

impl ReceivedCall {
    fn lend(&self) {
        self.reply(Answer {
            status: Status::Ok.into(),
            age_ms: 7_000,
            ttl_ms: LONG_MS.into(),
            lent_ms: u32::from(self.call.borrow_ms == FILL),
            ..Answer::default()
        });
    }
}

/// A cluster whose first group has `near_cache`, with an open lease stream to the first node.
struct LeasedCluster {
    cluster: Cluster,
    leases: tokio::sync::Mutex<mpsc::UnboundedReceiver<Lease>>,
    keys: Vec<Bytes>,
}

impl LeasedCluster {
    async fn start() -> (Self, Lease) {
        let (sender, leases) = mpsc::unbounded_channel();
        let settings = ["pipeline.reconnect_max=100ms"];
        let cluster = Cluster::start_with(&settings, Some(sender)).await;
        let leased = Self {
            keys: cluster.keys_owned_by(0).take(3).collect(),
            cluster,
            leases: leases.into(),
        };
        let lease = leased.open().await;
        (leased, lease)
    }

    /// Reads until a new lease stream is open at both ends.
    async fn open(&self) -> Lease {
        let (mut lookups, started_at) = (Lookups::new(&self.cluster.router), Instant::now());
        loop {
            assert!(started_at.elapsed() < TIMEOUT, "no lease stream was opened");
            let received = self.miss(&mut lookups, &self.keys[2]).await;
            received.serve();
            results(&mut lookups, 1).await;
            if received.call.borrow_ms == FILL {
                return self.leases.lock().await.try_recv().unwrap();
            }
        }
    }

    /// Starts a read that must reach a node.
    async fn miss(&self, lookups: &mut Lookups<'_>, key: &Bytes) -> ReceivedCall {
        self.cluster.read(lookups, [(0, key.clone())], TIMEOUT);
        self.cluster.received(lookups, 1).await.remove(0)
    }

    async fn fill(&self, key: &Bytes) {
        let mut lookups = Lookups::new(&self.cluster.router);
        self.miss(&mut lookups, key).await.lend();
        results(&mut lookups, 1).await;
    }

    fn local(&self, key: &[u8]) -> Option<Routed> {
        let mut reads = self.cluster.router.local_reads();
        reads.get(ReadMode::Normal, self.cluster.group(0), key, |_| true)
    }

    fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash::of(self.cluster.group(0).id, key)
    }
}

#[tokio::test]
async fn an_entry_is_served_from_its_grant_until_its_recall() {
    let (leased, mut lease) = LeasedCluster::start().await;
    let (cluster, keys) = (&leased.cluster, &leased.keys);
    leased.fill(&keys[0]).await;
    assert!(leased.local(&keys[0]).is_none());
    lease.grant().await;

    let mut lookups = Lookups::new(&cluster.router);
    cluster.read(&mut lookups, [(5, keys[0].clone())], TIMEOUT);
    assert_eq!(cluster.router.gate.permits_in_use(), 0);
    let expected = [served(5, Role::Owner, &keys[0])];
    assert_eq!(results(&mut lookups, 0).await, expected);
    let response = leased.local(&keys[0]).unwrap().reply.answer;
    assert_eq!(response.detail(), Detail::Hot);
    let lifetime_ms = response.age_ms.checked_add_signed(response.ttl_ms);
    assert_eq!(lifetime_ms, Some(7_000 + u64::from(LONG_MS)));

    // Neither a read of another group nor a read with a consistency requirement uses the entry.
    let after = ReadMode::Normal.after(Some(After::Now));
    lookups.push(0, cluster.group(0), keys[0].clone(), after);
    lookups.push(1, cluster.group(1), keys[0].clone(), ReadMode::Normal);
    lookups.flush(Instant::now() + TIMEOUT, WhenFull::Shed);
    for received in cluster.received(&mut lookups, 2).await {
        assert_eq!(received.call.borrow_ms, 0);
        received.serve();
    }
    results(&mut lookups, 2).await;

    // A response that arrives after its key's recall is returned, but not stored.
    let overtaken = leased.miss(&mut lookups, &keys[1]).await;
    lease.recall(leased.hash(&keys[1])).await;
    overtaken.lend();
    let expected = [served(0, Role::Owner, &keys[1])];
    assert_eq!(results(&mut lookups, 1).await, expected);
    assert!(leased.local(&keys[1]).is_none());

    assert!(leased.local(&keys[0]).is_some());
    lease.recall(leased.hash(&keys[0])).await;
    assert!(leased.local(&keys[0]).is_none());
}

#[tokio::test]
async fn a_large_value_from_a_single_read_is_shared_and_has_its_hash() {
    let (leased, mut lease) = LeasedCluster::start().await;
    let cluster = &leased.cluster;
    let (span, value) = (Span::default(), Bytes::from(vec![7; 256 << 10]));
    let get = async || {
        let (target, key) = ((ReadMode::Normal, &**cluster.group(0)), &leased.keys[0]);
        let ctx = (Instant::now() + TIMEOUT, &span);
        cluster
            .router
            .get(target, key.clone(), ctx, WhenFull::Shed)
            .await
            .unwrap()
    };
    let node = async {
        let mut received = cluster.calls.lock().await.recv().await.unwrap();
        received.key = value.clone();
        received.lend();
    };
    assert_eq!(tokio::join!(get(), node).0.content_hash, None);
    lease.grant().await;
    let (first, second) = (get().await, get().await);
    assert!(first.reply.value == value);
    assert_eq!(first.reply.value.as_ptr(), second.reply.value.as_ptr());
    assert_eq!(first.content_hash, Some(content_hash(&value)));
}

#[tokio::test]
async fn a_failed_lease_stream_is_replaced_without_its_entries_or_fills_and_fails_no_read() {
    let (leased, mut lease) = LeasedCluster::start().await;
    let keys = &leased.keys;
    leased.fill(&keys[0]).await;
    lease.grant().await;
    let mut lookups = Lookups::new(&leased.cluster.router);
    let in_flight = leased.miss(&mut lookups, &keys[1]).await;

    lease.updates.send(Err(unsupported())).unwrap();
    wait_until(|| leased.local(&keys[0]).is_none()).await;
    let mut next = leased.open().await;
    assert_ne!(next.id, lease.id);

    // Fill numbers restart with each stream: this is the third fill of both streams, and is for the same key.
    leased.fill(&keys[2]).await;
    let mut later = Lookups::new(&leased.cluster.router);
    let _pending = leased.miss(&mut later, &keys[1]).await;
    in_flight.lend();
    let expected = [served(0, Role::Owner, &keys[1])];
    assert_eq!(results(&mut lookups, 1).await, expected);
    next.grant().await;
    let is_local = |index: usize| leased.local(&keys[index]).is_some();
    assert_eq!([0, 1, 2].map(is_local), [false, false, true]);
}

#[tokio::test]
async fn a_lease_stream_that_the_node_closes_is_replaced() {
    let (leased, mut lease) = LeasedCluster::start().await;
    leased.fill(&leased.keys[0]).await;
    lease.grant().await;
    drop(lease.updates);
    wait_until(|| leased.local(&leased.keys[0]).is_none()).await;
    assert_ne!(leased.open().await.id, lease.id);
}

#[tokio::test]
async fn a_stopping_node_loses_its_entries_and_a_stopping_frontend_releases_its_lease() {
    let (leased, mut lease) = LeasedCluster::start().await;
    let keys = &leased.keys;
    leased.fill(&keys[0]).await;
    lease.grant().await;
    let mut lookups = Lookups::new(&leased.cluster.router);
    let in_flight = leased.miss(&mut lookups, &keys[1]).await;
    let draining = PipelineReply {
        draining: true,
        ..PipelineReply::default()
    };
    in_flight.replies.send(Ok(draining)).unwrap();
    wait_until(|| leased.local(&keys[0]).is_none()).await;

    leased.cluster.shutdown.begin();
    lease.request(|request| request.confirmed == RELEASED).await;
}
