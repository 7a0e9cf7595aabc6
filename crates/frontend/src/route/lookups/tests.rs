//! Tests of batched reads over real pipelines to three nodes with scripted replies.

mod near;
mod reroute;

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Request, Response, Streaming};

use super::*;
use crate::isolation::Isolation;
use crate::nodes;
use gcache_core::topology::view::fixed::static_view;
use gcache_core::topology::{Member, MemberStatus, View};
use gcache_rpc::near_cache::lease::NearCache;
use gcache_rpc::near_cache::wire::near_cache_server::NearCacheServer;
use gcache_rpc::near_cache::{LeaseId, Offer};
use gcache_rpc::proto::cache_server::{Cache, CacheServer};
use gcache_rpc::proto::{self, Answer, Call, PipelineReply, PipelineRequest};
use gcache_rpc::wire;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{Layers, SourceFile, load_layers, parse_groups};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Cores};
use gcache_runtime::shutdown::Shutdown;

const TIMEOUT: Duration = Duration::from_secs(30);

const GROUPS: &str = "[groups.a]\ntable = 'a'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '1h'\n\
                      [groups.b]\ntable = 'b'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '1h'\n";

type Rpc<T> = Result<Response<T>, tonic::Status>;
type Replies = mpsc::UnboundedSender<Result<PipelineReply, tonic::Status>>;

/// A call that a node has received.
struct ReceivedCall {
    node: usize,
    call: Call,
    key: Bytes,
    replies: Replies,
}

impl ReceivedCall {
    /// Replies with the key as the value.
    fn reply(&self, response: Answer) {
        let response = Answer {
            id: self.call.id,
            value_bytes: self.key.len() as u32,
            ..response
        };
        let message = PipelineReply {
            answers: vec![response],
            values: self.key.clone(),
            ..PipelineReply::default()
        };
        self.replies.send(Ok(message)).unwrap();
    }

    fn serve(&self) {
        self.reply(Answer {
            status: Status::Ok.into(),
            ..Answer::default()
        });
    }
}

/// A scripted node. Without leases it accepts only one pipeline, so that it stays unreachable once that pipeline has
/// failed.
struct Node {
    index: usize,
    serves_leases: bool,
    calls: Mutex<Option<mpsc::UnboundedSender<ReceivedCall>>>,
}

#[tonic::async_trait]
impl Cache for Node {
    type PipelineStream = BoxStream<'static, Result<PipelineReply, tonic::Status>>;
    type HandOverStream = BoxStream<'static, Result<proto::HandOverReply, tonic::Status>>;

    async fn pipeline(
        &self,
        request: Request<Streaming<PipelineRequest>>,
    ) -> Rpc<Self::PipelineStream> {
        let calls = self.calls.lock().take().ok_or_else(unsupported)?;
        *self.calls.lock() = self.serves_leases.then(|| calls.clone());
        let (node, mut requests) = (self.index, request.into_inner());
        let (replies, stream) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok(Some(message)) = requests.message().await {
                let _closed = replies.send(Ok(PipelineReply {
                    pong: message.ping,
                    ..PipelineReply::default()
                }));
                for (call, key, _) in wire::calls(message).unwrap() {
                    let replies = replies.clone();
                    let _closed = calls.send(ReceivedCall {
                        node,
                        call,
                        key,
                        replies,
                    });
                }
            }
        });
        let mut response = Response::new(UnboundedReceiverStream::new(stream).boxed());
        let (id, max_age_ms) = (LeaseId::random(), 0);
        Offer { id, max_age_ms }.write(response.metadata_mut());
        Ok(response)
    }

    async fn get(&self, _: Request<proto::GetRequest>) -> Rpc<proto::GetReply> {
        Err(unsupported())
    }

    async fn explain(&self, _: Request<proto::ExplainRequest>) -> Rpc<proto::ExplainReply> {
        Err(unsupported())
    }

    async fn demand(&self, _: Request<proto::DemandRequest>) -> Rpc<proto::DemandReply> {
        Err(unsupported())
    }

    async fn hand_over(
        &self,
        _: Request<Streaming<proto::HandOverMessage>>,
    ) -> Rpc<Self::HandOverStream> {
        Err(unsupported())
    }
}

fn unsupported() -> tonic::Status {
    tonic::Status::unimplemented("not scripted")
}

struct Cluster {
    router: Router,
    view: Arc<View>,
    views: watch::Sender<Arc<View>>,
    calls: tokio::sync::Mutex<mpsc::UnboundedReceiver<ReceivedCall>>,
    shutdown: Shutdown,
}

impl Cluster {
    async fn start(settings: &[&str]) -> Self {
        Self::start_with(settings, None).await
    }

    /// With `leases`, the nodes serve lease streams and the first group has `near_cache`.
    async fn start_with(
        settings: &[&str],
        leases: Option<mpsc::UnboundedSender<near::Lease>>,
    ) -> Self {
        let sets = settings
            .iter()
            .chain(&["pipeline.ping_timeout=60s", "pipeline.connect_timeout=10s"]);
        let layers = Layers {
            sets: sets.map(|&set| set.to_owned()).collect(),
            ..Layers::default()
        };
        let config = load_layers(&layers).unwrap().config;
        let (sender, calls) = mpsc::unbounded_channel();
        let mut members = Vec::new();
        for (index, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            members.push(Member {
                name: name.into(),
                grpc_port: listener.local_addr().unwrap().port(),
                ..Member::up(index as u64 + 1, name)
            });
            let node = CacheServer::new(Node {
                index,
                serves_leases: leases.is_some(),
                calls: Mutex::new(Some(sender.clone())),
            });
            let server = tonic::transport::Server::builder()
                .add_service(node)
                .add_service(NearCacheServer::new(near::Leases(leases.clone())));
            tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        }
        let fields = format!("[groups.a]\nnear_cache = {}", leases.is_some());
        let (name, text) = ("groups", &GROUPS.replace("[groups.a]", &fields));
        let groups = parse_groups(SourceFile { name, text }).unwrap();
        let view = Arc::new(static_view(members, groups).unwrap());
        let (registry, shutdown) = (Registry::new(), Shutdown::new());
        let caller = Caller::from(Ipv4Addr::LOCALHOST);
        let near_cache = Arc::new(NearCache::new(&config.hot, Clock::pausable(), &registry));
        let views = watch::Sender::new(Arc::clone(&view));
        let routings = nodes::start(
            views.subscribe(),
            nodes::LocalProcess {
                caller: caller.clone(),
                zone: String::new(),
                node: None,
                near_cache: Arc::clone(&near_cache),
            },
            (&config.pipeline).into(),
            registry.clone(),
            (Cores::default(), shutdown.clone()),
        );
        wait_until(|| routings.reachability().0 == (3, 3)).await;
        let isolation = Isolation::start(routings.last(), caller, &shutdown);
        let router = crate::router(&config, routings.last(), isolation, near_cache, &registry);
        Self {
            router,
            view,
            views,
            calls: calls.into(),
            shutdown,
        }
    }

    fn group(&self, index: usize) -> &Arc<CacheGroup> {
        self.view.cache_groups().nth(index).unwrap()
    }

    /// Keys of the first group that `node` owns.
    fn keys_owned_by(&self, node: usize) -> impl Iterator<Item = Bytes> {
        let keys = (0..).map(|number: u32| Bytes::from(number.to_string()));
        keys.filter(move |key| {
            let route = self.view.route(KeyHash::of(self.group(0).id, key));
            route.owner.unwrap().get() == node
        })
    }

    /// Starts reads of the first group.
    fn read(
        &self,
        lookups: &mut Lookups<'_>,
        keys: impl IntoIterator<Item = (u64, Bytes)>,
        wait: Duration,
    ) {
        for (tag, key) in keys {
            lookups.push(tag, self.group(0), key, ReadMode::Normal);
        }
        lookups.flush(Instant::now() + wait, WhenFull::Shed);
    }

    /// Waits for the next `count` calls at any nodes. No read may finish meanwhile.
    async fn received(&self, lookups: &mut Lookups<'_>, count: usize) -> Vec<ReceivedCall> {
        let (mut calls, mut received) = (self.calls.lock().await, Vec::new());
        let receiving = poll_fn(|cx| {
            lookups.poll(cx, |tag, outcome| panic!("{tag} finished: {outcome:?}"));
            while received.len() < count {
                received.extend(std::task::ready!(calls.poll_recv(cx)));
            }
            Poll::Ready(())
        });
        timeout(TIMEOUT, receiving).await.unwrap();
        received
    }
}

async fn wait_until(is_met: impl Fn() -> bool) {
    let waiting = async {
        while !is_met() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap();
}

type TaggedResult = (u64, Result<(Role, Bytes), RouteError>);

/// Waits until at least `count` reads have finished, and returns all finished reads, sorted by tag.
async fn results(lookups: &mut Lookups<'_>, count: usize) -> Vec<TaggedResult> {
    let mut results = Vec::new();
    let finishing = poll_fn(|cx| {
        let before = results.len();
        let reported = lookups.poll(cx, |tag, outcome| {
            results.push((tag, outcome.map(|routed| (routed.role, routed.reply.value))));
        });
        assert_eq!(before + reported, results.len());
        if results.len() < count {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    });
    // The timeout is polled first, so that its wake-up cannot mask a lost wake-up.
    tokio::select! {
        biased;
        () = sleep(TIMEOUT) => panic!("the reads did not finish"),
        () = finishing => {}
    }
    results.sort_by_key(|(tag, _)| *tag);
    results
}

fn served(tag: u64, role: Role, key: &Bytes) -> TaggedResult {
    (tag, Ok((role, key.clone())))
}

#[tokio::test]
async fn replies_in_any_order_reach_their_tags_and_a_slow_key_holds_only_its_own_slot() {
    let cluster = Cluster::start(&[]).await;
    let mut lookups = Lookups::new(&cluster.router);
    let keys: Vec<Bytes> = (0..300)
        .map(|number| format!("{number:03}").into())
        .collect();
    for (tag, key) in (0..).zip(&keys) {
        let group = cluster.group(tag as usize / 7 % 2);
        lookups.push(tag, group, key.clone(), ReadMode::Normal);
        if tag % 100 == 99 {
            lookups.flush(Instant::now() + TIMEOUT, WhenFull::Shed);
        }
    }
    let mut calls = cluster.received(&mut lookups, 300).await;
    assert_eq!(cluster.router.gate.permits_in_use(), 300);
    for (node, group) in (0..3).flat_map(|node| [(node, 0), (node, 1)]) {
        let node_calls = calls.iter().filter(|received| received.node == node);
        let node_calls =
            node_calls.filter(|received| received.call.group == cluster.group(group).id.0);
        assert!(node_calls.map(|received| &received.key).is_sorted());
    }
    calls.sort_by_key(|received| received.key.clone());
    for (number, received) in calls.iter().enumerate() {
        assert_eq!(received.call.group, cluster.group(number / 7 % 2).id.0);
    }
    calls[1..].iter().rev().for_each(ReceivedCall::serve);
    let expected: Vec<_> = (0..)
        .zip(&keys)
        .map(|(tag, key)| served(tag, Role::Owner, key))
        .collect();
    assert_eq!(results(&mut lookups, 299).await, expected[1..]);
    assert_eq!(cluster.router.gate.permits_in_use(), 1);
    calls[0].serve();
    assert_eq!(results(&mut lookups, 1).await, expected[..1]);
    assert_eq!(cluster.router.gate.permits_in_use(), 0);
    assert!(lookups.sent.capacity() <= IDLE_BATCHES);
    assert!(lookups.queued.capacity() <= IDLE_CAPACITY);
    assert!(lookups.deliveries.capacity() <= IDLE_CAPACITY);
}

#[tokio::test]
async fn each_flush_has_its_deadline_and_a_late_reply_reaches_no_other_read() {
    let cluster = Cluster::start(&[]).await;
    let mut lookups = Lookups::new(&cluster.router);
    let keys: Vec<_> = cluster.keys_owned_by(0).take(4).collect();
    for (tag, minutes) in [(0, 1), (1, 2), (2, 3)] {
        let key = keys[tag as usize].clone();
        cluster.read(&mut lookups, [(tag, key)], Duration::from_mins(minutes));
    }
    let calls = cluster.received(&mut lookups, 3).await;
    calls[0].serve();
    assert_eq!(
        results(&mut lookups, 1).await,
        [served(0, Role::Owner, &keys[0])]
    );

    // The timer is still armed for the first read. Advance the clock only once, because a second jump could time out an
    // HTTP/2 keepalive ping.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(130)).await;
    tokio::time::resume();
    let expired = results(&mut lookups, 1).await;
    assert_eq!(expired, [(1, Err(RouteError::Deadline))]);
    assert_eq!(cluster.router.gate.permits_in_use(), 1);

    cluster.read(&mut lookups, [(1, keys[3].clone())], Duration::from_mins(5));
    let last = cluster.received(&mut lookups, 1).await;
    calls[1..].iter().chain(&last).for_each(ReceivedCall::serve);
    let expected = [
        served(1, Role::Owner, &keys[3]),
        served(2, Role::Owner, &keys[2]),
    ];
    assert_eq!(results(&mut lookups, 2).await, expected);
}

#[tokio::test]
async fn only_the_keys_of_a_lost_or_rejecting_owner_go_to_standbys_without_a_retry() {
    let cluster = Cluster::start(&[
        "frontend.retry_ratio=0",
        "frontend.retry_floor_per_second=0",
    ])
    .await;
    let mut lookups = Lookups::new(&cluster.router);
    let keys: Vec<_> = (0..3)
        .map(|node| cluster.keys_owned_by(node).next().unwrap())
        .collect();
    cluster.read(&mut lookups, (0..).zip(keys.clone()), TIMEOUT);
    let mut calls = cluster.received(&mut lookups, 3).await;
    calls.sort_by_key(|received| received.node);

    calls[1].reply(Answer {
        status: Status::NotOwner.into(),
        epoch: 1,
        ..Answer::default()
    });
    let standby = cluster.received(&mut lookups, 1).await.remove(0);
    assert_eq!(
        (standby.call.role(), &standby.key),
        (Role::Standby, &keys[1])
    );
    standby.serve();
    assert_eq!(
        results(&mut lookups, 1).await,
        [served(1, Role::Standby, &keys[1])]
    );

    calls[0].replies.send(Err(unsupported())).unwrap();
    // The second time, the owner is known to be unreachable at the flush.
    for tag in [0, 3] {
        if tag == 3 {
            cluster.read(&mut lookups, [(tag, keys[0].clone())], TIMEOUT);
        }
        let standby = cluster.received(&mut lookups, 1).await.remove(0);
        assert_eq!(
            (standby.call.role(), &standby.key),
            (Role::Standby, &keys[0])
        );
        assert_eq!(cluster.router.gate.permits_in_use(), 2);
        standby.serve();
        assert_eq!(
            results(&mut lookups, 1).await,
            [served(tag, Role::Standby, &keys[0])]
        );
    }
    calls[2].serve();
    assert_eq!(
        results(&mut lookups, 1).await,
        [served(2, Role::Owner, &keys[2])]
    );
    assert_eq!(cluster.router.gate.permits_in_use(), 0);
}

#[tokio::test]
async fn limits_reject_only_the_excess_and_dropping_frees_every_slot() {
    let cluster = Cluster::start(&[
        "frontend.max_waiting_per_group=3",
        "pipeline.max_in_flight_per_group=2",
    ])
    .await;
    for _ in 0..2 {
        let mut lookups = Lookups::new(&cluster.router);
        cluster.read(&mut lookups, (0..4).zip(cluster.keys_owned_by(0)), TIMEOUT);
        let refused = [
            (
                2,
                Err(RouteError::Overloaded("pipeline.max_in_flight_per_group")),
            ),
            (
                3,
                Err(RouteError::Overloaded("frontend.max_waiting_per_group")),
            ),
        ];
        assert_eq!(results(&mut lookups, 2).await, refused);
        cluster.received(&mut lookups, 2).await;
        assert_eq!(cluster.router.gate.permits_in_use(), 2);
        drop(lookups);
        assert_eq!(cluster.router.gate.permits_in_use(), 0);
    }
}
