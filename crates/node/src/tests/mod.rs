//! Tests of the read path and the loader, with a mock origin.

mod batches;
mod group_checks;
mod hits;
mod inspect;
mod leases;
mod loads;
mod near_cache;
mod reads;
mod reloads;
mod standby;
mod statements;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use super::state::change_tracker::ChangeTracker;
use super::state::lease::SharedLease;
use crate::diagnostics::metrics::ReadMetrics;
use crate::near_cache::{Settings, Trackers};
use crate::request::loader::{self, Loader};
use crate::request::read::{self, Caller, Dispatch, ReadPath};
use crate::state::fencing::Fencing;
use gcache_core::cache::{Cache, Limits, LoadError, LoadErrorKind};
use gcache_core::near_cache::Tracker;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_core::topology::view::fixed::static_view;
use gcache_core::topology::{Member, place};
use gcache_postgres::{Administration, BoxFuture, Loading, Row, RowCallback};
use gcache_rpc::pipeline::unsent::Unsent;
use gcache_rpc::proto::{Call, Op, Role, Status};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{SourceFile, parse_groups};
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::Span;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, NodeId};

const GROUPS: &str = "
[groups.g]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"60s\"

[groups.other]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"60s\"

[groups.refusing]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"60s\"
on_isolated = \"refuse\"

[groups.strict]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"60s\"
on_isolated = \"origin\"

[groups.two-copies]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"1s\"
ttl_jitter = 0.0
stale_if_error = \"60s\"
copies = 2

[groups.with-stale]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"1s\"
ttl_jitter = 0.0
stale = \"1s\"
";
const GROUP: GroupId = GroupId(1);
/// Less than the maximum key length, because the mock origin returns the key as the value.
const MAX_VALUE_BYTES: usize = 400;
/// Exceeds the limit on concurrently waiting deletes.
const MAX_TRACKED_KEYS: usize = 40_000;
const ME: NodeId = NodeId(1);

/// The mock origin's behavior.
#[derive(Clone, Copy, Default)]
enum Behavior {
    /// Returns each key as its own value, and no row for `absent`.
    #[default]
    Healthy,
    Panics,
    OmitsRow,
    Unavailable,
}

/// A mock origin that waits for permits, records its calls and injects failures.
struct MockOrigin {
    permits: Semaphore,
    called: Notify,
    calls: Mutex<Vec<Vec<Bytes>>>,
    behavior: Mutex<Behavior>,
}

impl std::fmt::Debug for MockOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MockOrigin")
    }
}

impl Loading for MockOrigin {
    fn load<'a>(
        &'a self,
        _: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            self.calls.lock().push(keys.to_vec());
            self.called.notify_one();
            self.permits.acquire().await.expect("open").forget();
            let behavior = *self.behavior.lock();
            let row = |key: &Bytes| Ok((key != "absent").then(|| key.clone()));
            let mut rows: Vec<Row> = keys.iter().map(row).collect();
            match behavior {
                Behavior::Healthy => {}
                Behavior::Panics => panic!("injected origin panic"),
                Behavior::OmitsRow => drop(rows.pop()),
                Behavior::Unavailable => {
                    return Err(LoadError::new(LoadErrorKind::Unavailable, "down"));
                }
            }
            let rows = rows.into_iter().enumerate();
            rows.for_each(|(index, row)| on_row(index, row));
            Ok(())
        })
    }
}

impl Administration for MockOrigin {
    fn check<'a>(&'a self, _: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    fn describe(&self) -> String {
        "mock".into()
    }
}

/// A node without its sockets.
struct TestNode {
    path: ReadPath,
    cache: Cache,
    origin: Arc<MockOrigin>,
    views: watch::Sender<Arc<View>>,
    node_lease: SharedLease,
    trackers: Trackers,
    changes: ChangeTracker,
    clock: Clock,
    registry: Registry,
}

pub(super) fn members(count: u64) -> Vec<Member> {
    let member = |id| Member::up(id, "z");
    (1..=count).map(member).collect()
}

pub(super) fn groups() -> Vec<(String, gcache_core::topology::model::group::GroupDefinition)> {
    parse_groups(SourceFile {
        name: "groups",
        text: GROUPS,
    })
    .unwrap()
}

/// The view of `count` members at `epoch`, with all partitions assigned in that epoch.
fn view(count: u64, epoch: u64) -> Arc<View> {
    cluster_view("test", count, epoch)
}

fn cluster_view(cluster: &str, count: u64, epoch: u64) -> Arc<View> {
    let first = static_view(members(count), groups()).unwrap();
    let table = place(&members(count), None, Epoch(epoch));
    let groups = first
        .cache_groups()
        .map(|group| CacheGroup::clone(group))
        .collect();
    Arc::new(View::build(cluster, Epoch(epoch), members(count), &table, groups).unwrap())
}

fn test_node(count: u64, permits: usize) -> TestNode {
    test_node_with(count, permits, |_| ())
}

fn test_node_with(
    count: u64,
    permits: usize,
    change: impl FnOnce(&mut loader::Settings),
) -> TestNode {
    node_with_max_age(Duration::ZERO, (count, permits), change)
}

/// Builds a test node with the given `hot.max_age`.
fn node_with_max_age(
    max_age: Duration,
    (count, permits): (u64, usize),
    change: impl FnOnce(&mut loader::Settings),
) -> TestNode {
    let mut settings = loader::Settings {
        timeout: Duration::from_secs(5),
        max_batch: 128,
        max_concurrent_loads: 4,
        max_concurrent_refreshes: 1,
        miss_queue: 1000,
        miss_queue_timeout: Duration::from_secs(60),
        refresh_queue: 1000,
        transport_bytes: 8 << 20,
    };
    change(&mut settings);
    let origin = Arc::new(MockOrigin {
        permits: Semaphore::new(permits),
        called: Notify::new(),
        calls: Mutex::default(),
        behavior: Mutex::default(),
    });
    let (views, view) = watch::channel(view(count, 1));
    let cache = Cache::new(Limits {
        memory_bytes: 1 << 20,
        max_waiters_per_key: 1000,
        max_waiters_per_group: 1000,
        max_waiters: 2000,
    });
    let (clock, registry, node_lease) =
        (Clock::pausable(), Registry::new(), SharedLease::unlimited());
    let dyn_origin: Arc<dyn Loading> = Arc::<MockOrigin>::clone(&origin);
    let loader = Loader::new(
        (dyn_origin, Fencing::default()),
        view.clone(),
        clock,
        settings,
        (&registry, Unsent::new(1 << 30)),
        Shutdown::new(),
        (None, None),
    );
    let read_settings = read::Settings {
        epoch_wait: Duration::from_millis(200),
        max_deadline: Duration::from_secs(10),
        max_value_bytes: MAX_VALUE_BYTES,
        barrier_wait: Duration::from_millis(100),
    };
    let metrics = ReadMetrics::register(&registry);
    let trackers = Trackers::new(
        Settings {
            max_age,
            tracking_bytes: (MAX_TRACKED_KEYS * Tracker::BYTES_PER_KEY) as u64,
        },
        Epoch(1),
        clock,
        &registry,
    );
    let changes = ChangeTracker::new(clock);
    let path = ReadPath::new(
        read::NodeState {
            me: ME.into(),
            node_lease: node_lease.clone(),
            trackers: trackers.clone(),
            changes: changes.clone(),
        },
        cache.clone(),
        loader,
        view,
        clock,
        read_settings,
        metrics,
    );
    TestNode {
        path,
        cache,
        origin,
        views,
        node_lease,
        trackers,
        changes,
        clock,
        registry,
    }
}

impl TestNode {
    async fn request(&self, call: Call, key: &str) -> ResponseItem {
        match self.path.begin(
            call,
            Bytes::copy_from_slice(key.as_bytes()),
            &self.path.view(),
            Span::default(),
        ) {
            Dispatch::Now(item) => item,
            Dispatch::Deferred(deferred) => deferred.response(Caller::Frontend).await,
        }
    }

    async fn get(&self, key: &str) -> ResponseItem {
        self.request(call(Op::Get, Role::Owner), key).await
    }
}

fn call(op: Op, role: Role) -> Call {
    Call {
        op: op.into(),
        role: role.into(),
        group: GROUP.0,
        epoch: 1,
        ..Call::default()
    }
}

fn status(item: &ResponseItem) -> Status {
    item.answer.status()
}

/// A key for which member 1 of three has `role`.
fn key_where(view: &View, role: gcache_core::topology::Role) -> String {
    (0..10_000)
        .map(|i| format!("key-{i}"))
        .find(|key| view.role_of(ME, KeyHash::of(GROUP, key.as_bytes()).partition()) == role)
        .expect("each role is common")
}
