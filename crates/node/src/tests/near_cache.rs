//! Near-cache lease streams: fills, grants and the waits of invalidations.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use super::{GROUP, MAX_TRACKED_KEYS, ME, TestNode, call, members, node_with_max_age, status};
use crate::control_state::ControlState;
use crate::member::Renewer;
use crate::near_cache::{LeaseService, PipelineLease, ValiditySource};
use crate::request::invalidate::Invalidator;
use crate::request::read::{Dispatch, mark_lent};
use crate::topology_source::cover_fixed_view;
use gcache_core::near_cache::{Grant, Recall, Renewal, Update};
use gcache_core::topology::model::changes::{ChangesState, GroupProgress, Started};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::place;
use gcache_core::topology::view::View;
use gcache_core::topology::view::fixed::static_view;
use gcache_rpc::changes::{ChangedKey, MAX_BATCH_KEYS};
use gcache_rpc::near_cache::wire::{LeaseRequest, LeaseUpdate};
use gcache_rpc::near_cache::{FILL, RELEASED};
use gcache_rpc::proto::{Call, Op, Role, Status, Via};
use gcache_runtime::config::{SourceFile, parse_groups};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Gate;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::Span;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, Generation, Incarnation, Millis};

const ENABLED: &str = "near_cache = true";
const TERM_MS: u64 = 500;

/// Builds a view with one member, and one group with these options. All partitions are owned since `epoch`.
pub(super) fn view_with(options: &str, epoch: u64) -> Arc<View> {
    let text = &format!(
        "[groups.g]\ntable = 't'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '60s'\n{options}"
    );
    let specs = parse_groups(SourceFile {
        name: "groups",
        text,
    })
    .unwrap();
    let first = static_view(members(1), specs).unwrap();
    let groups = first
        .cache_groups()
        .map(|group| CacheGroup::clone(group))
        .collect();
    let table = place(&members(1), None, Epoch(epoch));
    let view = View::build("test", Epoch(epoch), members(1), &table, groups).unwrap();
    let progress = GroupProgress {
        definition: Epoch(1),
        started: Some(Started {
            id: 1,
            stream: 1,
            term: 1,
            fingerprint: 0,
            system_id: 0,
            timeline: 1,
            lsn: 0,
        }),
        restart_reason: None,
        retained_from: Generation(1),
        sequence: 1,
        resets: Vec::new(),
    };
    let is_followed = options.contains("follow");
    Arc::new(
        view.with_changes(ChangesState {
            term: 1,
            groups: is_followed
                .then_some((GROUP, progress))
                .into_iter()
                .collect(),
            ..ChangesState::default()
        }),
    )
}

fn hash(key: &str) -> KeyHash {
    KeyHash::of(GROUP, key.as_bytes())
}

fn changed(key: &str) -> ChangedKey {
    let key = Bytes::copy_from_slice(key.as_bytes());
    ChangedKey { group: GROUP, key }
}

/// A node with its lease service, which has cached `Tom`.
struct Node {
    test_node: TestNode,
    service: LeaseService,
    shutdown: Shutdown,
}

/// A pipeline and its lease stream.
struct Frontend {
    pipeline: PipelineLease,
    requests: mpsc::UnboundedSender<Result<LeaseRequest, tonic::Status>>,
    updates: BoxStream<'static, Result<LeaseUpdate, tonic::Status>>,
}

impl Node {
    async fn new(options: &str) -> Self {
        Self::with_max_age(options, Duration::ZERO).await
    }

    async fn with_max_age(options: &str, max_age: Duration) -> Self {
        let test_node = node_with_max_age(max_age, (1, 100), |_| ());
        test_node.views.send_replace(view_with(options, 1));
        cover_fixed_view(
            test_node.changes.coverage(),
            &test_node.path.view(),
            test_node.clock.now(),
        );
        let control_state = ControlState {
            from: std::net::Ipv4Addr::UNSPECIFIED.into(),
            gate: Gate::default(),
            me: ME.into(),
            view: test_node.views.subscribe(),
            node_lease: test_node.node_lease.clone(),
            renewer: None,
        };
        let (trackers, shutdown) = (test_node.path.trackers().clone(), Shutdown::new());
        let validity =
            ValiditySource::new(trackers.clone(), &control_state, test_node.changes.clone());
        let service = LeaseService::new(control_state.gate, trackers, validity, shutdown.clone());
        test_node.get("Tom").await;
        Self {
            test_node,
            service,
            shutdown,
        }
    }

    fn connect(&self) -> Frontend {
        let pipeline = PipelineLease::new(self.test_node.path.trackers());
        let (requests, received) = mpsc::unbounded_channel();
        let opened = self
            .service
            .open(pipeline.offer().id, UnboundedReceiverStream::new(received));
        let updates = opened.unwrap();
        Frontend {
            pipeline,
            requests,
            updates,
        }
    }

    /// A frontend that holds `Tom` under a full lease.
    async fn holder(&self) -> Frontend {
        let mut frontend = self.connect();
        assert!(self.fill(&frontend.pipeline, "Tom"));
        assert_eq!(frontend.renew().await.unwrap().term_ms, TERM_MS);
        frontend
    }

    /// Reads a key for the near cache. Returns whether it is lent.
    fn fill(&self, pipeline: &PipelineLease, key: &str) -> bool {
        let call = Call {
            borrow_ms: FILL,
            ..call(Op::Cached, Role::Owner)
        };
        let (path, key) = (&self.test_node.path, Bytes::copy_from_slice(key.as_bytes()));
        let is_tracked = path.track(
            &call,
            &key,
            &path.view(),
            pipeline.stream().map(Arc::as_ref),
        );
        let Dispatch::Now(mut item) = path.begin(call, key, &path.view(), Span::default()) else {
            return false;
        };
        if is_tracked {
            mark_lent(&mut item);
        }
        item.answer.lent_ms != 0
    }

    /// Deletes a key. Returns the milliseconds until the acknowledgment.
    async fn delete(&self, key: &str) -> u64 {
        let started_at = self.test_node.clock.now();
        let response = self
            .test_node
            .request(call(Op::Delete, Role::Owner), key)
            .await;
        assert_eq!(status(&response), Status::Ok);
        self.test_node.clock.now().since(started_at)
    }

    /// Publishes a view, and resolves when it may be reported as applied.
    fn apply(&self, view: Arc<View>) -> impl Future<Output = ()> {
        let epoch = view.epoch();
        self.test_node.views.send_replace(view);
        self.test_node.trackers.apply_view(epoch, &Recall::All)
    }

    fn invalidator(&self) -> Invalidator {
        Invalidator::new(self.test_node.path.clone(), &Registry::new())
    }
}

impl Frontend {
    fn send(&self, request: LeaseRequest) {
        self.requests.send(Ok(request)).unwrap();
    }

    async fn update(&mut self) -> Update {
        self.updates.next().await.unwrap().unwrap().into()
    }

    /// Requests a longer term than any node grants.
    async fn renew(&mut self) -> Option<Grant> {
        let renewal = Renewal {
            sent_at: Millis(7),
            term_ms: 60_000,
        };
        self.send(LeaseRequest::new(Some(renewal), 0));
        sleep(Duration::from_millis(1)).await;
        self.update().now_or_never()?.grant
    }

    /// Receives an update, and confirms it after `delay_ms`.
    async fn confirm_after(&mut self, delay_ms: u64) -> Update {
        let update = self.update().await;
        sleep(Duration::from_millis(delay_ms)).await;
        self.send(LeaseRequest::new(None, update.recalls));
        update
    }
}

fn is_one_term(ms: u64) -> bool {
    (TERM_MS..TERM_MS + 30).contains(&ms)
}

#[tokio::test(start_paused = true)]
async fn a_delete_waits_for_every_holder_and_for_no_other_key() {
    let node = Node::new(ENABLED).await;
    let (mut quick, mut slow) = (node.holder().await, node.holder().await);
    assert_eq!(node.test_node.path.trackers().count(hash("Tom")), 2);
    assert_eq!(node.delete("Ada").now_or_never(), Some(0));
    let (elapsed_ms, first, second) = tokio::join!(
        node.delete("Tom"),
        quick.confirm_after(10),
        slow.confirm_after(100)
    );
    assert!((100..110).contains(&elapsed_ms), "{elapsed_ms} ms");
    assert_eq!([first.keys, second.keys], [[hash("Tom")]; 2]);
    assert_eq!(node.test_node.path.trackers().count(hash("Tom")), 0);
    assert_eq!(node.delete("Tom").now_or_never(), Some(0));
}

#[tokio::test(start_paused = true)]
async fn deletes_wait_one_term_for_a_frontend_that_renews_but_never_confirms() {
    let node = Node::new(ENABLED).await;
    let mut frontend = node.holder().await;
    // An eviction at the node changes nothing.
    node.test_node.cache.clear();
    let renewing = async {
        for _ in 0..8 {
            sleep(Duration::from_millis(100)).await;
            frontend.renew().await;
        }
    };
    let (first, second, ()) = tokio::join!(node.delete("Tom"), node.delete("Tom"), renewing);
    assert!(
        is_one_term(first) && is_one_term(second),
        "{first}, {second}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_entry_reimported_while_a_delete_waits_for_a_frontend_is_dropped_too() {
    let node = Node::new(ENABLED).await;
    let (_frontend, test_node) = (node.holder().await, &node.test_node);
    let older = test_node.get("Tom").await.value.unwrap();
    // Other members may still act for the key and transfer their entry.
    test_node.node_lease.set(Millis(u64::MAX), Epoch(0));
    let reimport = async {
        sleep(Duration::from_millis(100)).await;
        assert!(test_node.cache.put(&older));
        test_node.node_lease.set(Millis(u64::MAX), Epoch(1));
    };
    tokio::join!(node.delete("Tom"), reimport);
    assert_eq!(test_node.get("Tom").await.answer.via(), Via::Miss);
}

#[tokio::test(start_paused = true)]
async fn an_ended_stream_is_waited_for_unless_its_frontend_has_released_it() {
    let node = Node::new(ENABLED).await;
    drop(node.holder().await);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(node.delete("Ada").await, 0, "it never held this key");
    assert!(is_one_term(node.delete("Tom").await));

    node.test_node.get("Tom").await;
    let mut frontend = node.holder().await;
    frontend.send(LeaseRequest::new(None, RELEASED));
    assert!(frontend.update().await.is_reset);
    assert!(frontend.updates.next().await.is_none());
    assert!(!node.fill(&frontend.pipeline, "Tom"));
    assert_eq!(node.delete("Tom").await, 0);
    assert_eq!(
        node.test_node.path.trackers().max_keys_per_stream(),
        MAX_TRACKED_KEYS
    );
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_has_one_lease_stream_and_gets_nothing_before_it() {
    let node = Node::new(ENABLED).await;
    let open = |id| {
        let opened = node.service.open(id, futures_util::stream::pending());
        opened.map(drop).map_err(|status| status.code())
    };
    let pipeline = PipelineLease::new(node.test_node.path.trackers());
    assert!(!node.fill(&pipeline, "Tom"));
    assert_eq!(open(pipeline.offer().id), Ok(()));
    assert!(node.fill(&pipeline, "Tom"));
    assert_eq!(open(pipeline.offer().id), Err(Code::FailedPrecondition));
    let ended = PipelineLease::new(node.test_node.path.trackers())
        .offer()
        .id;
    assert_eq!(open(ended), Err(Code::FailedPrecondition));
}

#[tokio::test(start_paused = true)]
async fn only_an_acting_owner_lends_and_only_enabled_groups() {
    let max_age = Duration::from_millis(200);
    for (options, max_age, is_lent) in [
        ("", Duration::ZERO, false),
        ("", max_age, true),
        ("follow = true", max_age, true),
        ("follow = true\nconsistency = 'strict'", max_age, false),
    ] {
        let node = Node::with_max_age(options, max_age).await;
        assert_eq!(
            node.fill(&node.connect().pipeline, "Tom"),
            is_lent,
            "{options}"
        );
        assert_eq!(
            node.test_node.path.trackers().tracked_keys(),
            usize::from(is_lent),
            "{options}"
        );
    }
    let node = Node::with_max_age(ENABLED, max_age).await;
    let mut frontend = node.connect();
    assert_eq!(frontend.renew().await.unwrap().term_ms, 200);
    assert!(!node.fill(&frontend.pipeline, "not cached"));
    node.test_node.node_lease.set(Millis(u64::MAX), Epoch(0));
    assert!(!node.fill(&frontend.pipeline, "Tom"), "not settled");
    node.test_node.node_lease.set(Millis(0), Epoch(1));
    assert!(!node.fill(&frontend.pipeline, "Tom"), "isolated");
    assert_eq!(frontend.renew().await, None);
}

#[tokio::test(start_paused = true)]
async fn deletes_wait_for_the_reset_of_a_view_that_disables_the_near_cache() {
    let node = Node::new(ENABLED).await;
    let mut frontend = node.holder().await;
    let applying = node.apply(view_with("", 2));
    assert_eq!(frontend.renew().await, None, "a grant before the reset");
    let started_at = node.test_node.clock.now();
    let applying = applying.map(|()| node.test_node.clock.now().since(started_at));
    let (delete_ms, report_ms, update) =
        tokio::join!(node.delete("Tom"), applying, frontend.confirm_after(100));
    assert!(update.is_reset);
    assert!((100..110).contains(&delete_ms), "{delete_ms} ms");
    assert!((100..110).contains(&report_ms), "{report_ms} ms");
    assert!(
        !node
            .test_node
            .path
            .trackers()
            .may_be_held(&node.test_node.path.view(), GROUP)
    );
}

#[tokio::test(start_paused = true)]
async fn a_delete_recalls_again_if_its_partition_has_left_and_returned() {
    let node = Node::new(ENABLED).await;
    let mut frontend = node.holder().await;
    let mut delete = pin!(node.delete("Tom"));
    assert_eq!((&mut delete).now_or_never(), None);
    tokio::join!(node.apply(view_with(ENABLED, 2)), frontend.confirm_after(0));
    // The old entry returns with the partition and is lent. The forwarded delete then removes it.
    node.test_node.get("Tom").await;
    assert!(node.fill(&frontend.pipeline, "Tom"));
    frontend.renew().await.unwrap();
    node.test_node.cache.delete(GROUP, b"Tom", hash("Tom"));
    assert_eq!((&mut delete).now_or_never(), None);
    let (_, update) = tokio::join!(delete, frontend.confirm_after(0));
    assert_eq!(update.keys, [hash("Tom")]);
}

#[tokio::test(start_paused = true)]
async fn the_lease_of_a_followed_group_ends_with_its_coverage() {
    let node = Node::new("near_cache = true\nfollow = true\nmax_staleness = '1s'").await;
    let mut frontend = node.connect();
    assert_eq!(frontend.renew().await.unwrap().groups, []);
    sleep(Duration::from_millis(800)).await;
    let groups = frontend.renew().await.unwrap().groups;
    assert!(matches!(groups[..], [(GROUP, 100..200)]), "{groups:?}");
    sleep(Duration::from_millis(200)).await;
    assert_eq!(frontend.renew().await.unwrap().groups, [(GROUP, 0)]);
    assert!(!node.fill(&frontend.pipeline, "Tom"), "behind");
}

#[tokio::test(start_paused = true)]
async fn a_bulk_change_does_not_wait_for_a_frozen_frontend() {
    let node = Node::new(ENABLED).await;
    let frontend = node.holder().await;
    let keys: Vec<String> = (1..MAX_TRACKED_KEYS).map(|key| key.to_string()).collect();
    for key in &keys {
        node.fill(&frontend.pipeline, key);
    }
    let invalidator = node.invalidator();
    for keys in keys.chunks(MAX_BATCH_KEYS) {
        let mut batch = invalidator.invalidate(7, keys.iter().map(|key| changed(key)).collect());
        let first = batch.next().now_or_never().flatten().unwrap();
        assert_eq!((first.failed, first.late), (vec![], vec![]));
    }
    assert_eq!(node.test_node.path.trackers().count(hash("1")), 0);
}

#[tokio::test(start_paused = true)]
async fn a_bulk_change_yields_between_many_streams_and_acknowledges_nothing_early() {
    let node = Node::new(ENABLED).await;
    let _others: Vec<Frontend> = (0..8).map(|_| node.connect()).collect();
    let mut last = node.holder().await;
    let others = (1..MAX_BATCH_KEYS).map(|key| changed(&key.to_string()));
    let keys = [changed("Tom")].into_iter().chain(others).collect();
    let mut batch = node.invalidator().invalidate(7, keys);
    assert_eq!(node.test_node.path.trackers().count(hash("Tom")), 1);
    assert_eq!(batch.next().await.unwrap().late.len(), MAX_BATCH_KEYS);
    assert!(batch.next().await.unwrap().late.is_empty());
    assert_eq!(node.test_node.path.trackers().count(hash("Tom")), 0);
    assert_eq!(last.confirm_after(10).await.keys, [hash("Tom")]);
}

#[tokio::test(start_paused = true)]
async fn a_change_reloads_only_the_lent_keys_that_a_frontend_reports_as_hot() {
    let node = Node::new("near_cache = true\nfollow = true\non_change = 'refresh'").await;
    let mut frontend = node.holder().await;
    node.test_node.get("Ada").await;
    assert!(node.fill(&frontend.pipeline, "Ada"));
    node.test_node.origin.calls.lock().clear();
    let mut batch = node
        .invalidator()
        .invalidate(7, ["Ada", "unlent", "Tom"].map(changed).into());
    assert!(batch.next().await.unwrap().late.is_empty());
    let recalls = frontend.update().await.recalls;
    frontend.send(LeaseRequest::new(None, recalls).with_hot_keys([hash("Tom")]));
    assert!(batch.next().await.is_none());
    sleep(Duration::from_millis(100)).await;
    assert_eq!(*node.test_node.origin.calls.lock(), [[Bytes::from("Tom")]]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_stream_shrinks_to_its_share_when_another_one_opens() {
    let node = Node::new(ENABLED).await;
    let (mut first, trackers) = (node.connect(), node.test_node.path.trackers());
    for key in 0..MAX_TRACKED_KEYS + 10 {
        node.fill(&first.pipeline, &key.to_string());
    }
    assert_eq!(trackers.tracked_keys(), MAX_TRACKED_KEYS);
    let _second = node.connect();
    let mut recalled = 0;
    while let Ok(update) = timeout(Duration::from_secs(1), first.update()).await {
        assert!(!update.is_reset);
        recalled += update.keys.len();
    }
    assert_eq!(trackers.tracked_keys(), MAX_TRACKED_KEYS / 2);
    assert_eq!(recalled, MAX_TRACKED_KEYS / 2 + 10);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_ends_its_leases_and_waits_only_for_the_pipeline() {
    let node = Node::new(ENABLED).await;
    let mut frontend = node.holder().await;
    node.shutdown.begin();
    assert!(frontend.update().await.is_reset);
    assert_eq!(frontend.renew().await, None);
    assert!(!node.fill(&frontend.pipeline, "Tom"));
    drop(frontend.pipeline);
    assert!(node.shutdown.finish(Duration::from_millis(10)).await);
    assert!(frontend.updates.next().await.is_none());
    assert!(node.delete("Tom").await > 450, "the reset is not confirmed");
}

#[tokio::test(start_paused = true)]
async fn only_a_restarted_member_waits_for_the_leases_of_an_earlier_start() {
    let clock = gcache_runtime::clock::Clock::pausable();
    for (incarnation, expected_ms) in [(1, 0..1), (2, 300..330)] {
        let renewer = Renewer::new(clock, &Registry::new());
        renewer.begin(ME, Incarnation(incarnation));
        // The election counts toward the wait.
        sleep(Duration::from_millis(200)).await;
        let started_at = clock.now();
        renewer.wait_for_earlier_leases().await;
        assert!(expected_ms.contains(&clock.now().since(started_at)));
    }
}
