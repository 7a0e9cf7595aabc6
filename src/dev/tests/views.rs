//! Tests routing while nodes and frontends have different views, as during a topology change.

use http::{Method, StatusCode};

use super::*;
use gcache_core::topology::place;
use gcache_postgres::from_csv;
use gcache_postgres::memory::Faults;
use gcache_runtime::client::{HttpResponse, ask, key_url};
use gcache_runtime::config::{Layers, SourceFile, load_layers, parse_groups};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId};

const GROUPS: &str =
    "[groups.g]\ntable = \"t\"\nkey_column = \"k\"\nvalue_column = \"v\"\nttl = \"60s\"\n";

/// Two nodes and a frontend. The first node owns all partitions at epoch 1, and each owns half at epoch 2.
struct Cluster {
    old: Arc<View>,
    new: Arc<View>,
    frontend: watch::Sender<Arc<View>>,
    http: SocketAddr,
    registry: Registry,
    shutdown: Shutdown,
}

fn views(members: &[Member]) -> (Arc<View>, Arc<View>) {
    let groups = parse_groups(SourceFile {
        name: "groups",
        text: GROUPS,
    })
    .unwrap();
    // The old view lists both nodes, so that frontends have both addresses. The second node is not up yet.
    let mut before = members.to_vec();
    before[1].status = MemberStatus::Down;
    let old = static_view(before.clone(), groups).unwrap();
    let old_table = place(&before, None, Epoch(1));
    let table = place(members, Some(&old_table), Epoch(2));
    let groups = old
        .cache_groups()
        .map(|group| gcache_core::topology::CacheGroup::clone(group))
        .collect();
    let new = View::build(old.cluster(), Epoch(2), members.to_vec(), &table, groups).unwrap();
    (Arc::new(old), Arc::new(new))
}

async fn cluster() -> Cluster {
    cluster_with_views([NEW, NEW], OLD).await
}

/// Selects the old or the new view.
type ViewSelector = fn(&Arc<View>, &Arc<View>) -> Arc<View>;

const OLD: ViewSelector = |old, _| Arc::clone(old);
const NEW: ViewSelector = |_, new| Arc::clone(new);

/// Starts a cluster in which each node and the frontend begin with the selected view.
async fn cluster_with_views(nodes: [ViewSelector; 2], frontends: ViewSelector) -> Cluster {
    let config = load_layers(&Layers::default()).unwrap().config;
    let host = IpAddr::from([127, 0, 0, 1]);
    let listeners = [(); 2].map(|()| listen((host, 0).into(), "gRPC", BACKLOG).unwrap());
    let members: Vec<Member> = (1..)
        .zip(&listeners)
        .map(|(number, listener)| member(number, host, listener.local_addr().unwrap()))
        .collect();
    let (old, new) = views(&members);
    let (frontend, frontend_view) = watch::channel(frontends(&old, &new));
    let rows: String = (0..100).map(|i| format!("key-{i},{i}\n")).collect();
    let (shutdown, registry) = (Shutdown::new(), Registry::new());
    let fixture = |view| Fixture {
        config: &config,
        view,
        origin: from_csv("t", &format!("k,v\n{rows}"), Faults::default()).unwrap(),
        registry: registry.clone(),
        clock: Clock::pausable(),
        shutdown: shutdown.clone(),
    };
    for ((member, listener), node) in members.iter().zip(listeners).zip(nodes) {
        fixture(watch::channel(node(&old, &new)).1).node(member, listener);
    }
    let listener = listen((host, 0).into(), "HTTP", BACKLOG).unwrap();
    let http = listener.local_addr().unwrap();
    let ready = fixture(frontend_view).frontend(listener);
    until_ready(&ready).await.unwrap();
    Cluster {
        old,
        new,
        frontend,
        http,
        registry: registry.clone(),
        shutdown: shutdown.clone(),
    }
}

impl Cluster {
    /// A key that the second node owns at epoch 2, and its value.
    fn moved_key(&self) -> (String, String) {
        let is_moved = |key: &str| {
            let partition = KeyHash::of(GroupId(1), key.as_bytes()).partition();
            self.old.is_owner(NodeId(1), partition) && self.new.is_owner(NodeId(2), partition)
        };
        let number = (0..100)
            .find(|i| is_moved(&format!("key-{i}")))
            .expect("half of the keys move");
        (format!("key-{number}"), number.to_string())
    }

    async fn wait_for_refresh(&self) {
        let sample = "gcache_frontend_refreshes_total{node=\"frontend\"} 1";
        let wait = async {
            while !self.registry.render().contains(sample) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(5), wait)
            .await
            .expect("the frontend refreshes its view");
    }

    async fn get(&self, key: &str) -> HttpResponse {
        self.request(Method::GET, key).await
    }

    async fn request(&self, method: Method, key: &str) -> HttpResponse {
        ask(
            method,
            &key_url(&format!("http://{}", self.http), "g", key.as_bytes()),
        )
        .await
        .unwrap()
    }
}

#[tokio::test]
async fn a_frontend_with_an_outdated_view_is_notified_and_calls_the_new_owner() {
    let cluster = cluster().await;
    let (key, value) = cluster.moved_key();
    let (response, ()) = tokio::join!(cluster.get(&key), async {
        cluster.wait_for_refresh().await;
        cluster.frontend.send_replace(Arc::clone(&cluster.new));
    });
    assert_eq!(
        (response.status, &*response.body),
        (StatusCode::OK, value.as_bytes())
    );
    assert!(cluster.shutdown.finish(Duration::from_secs(5)).await);
}

#[tokio::test]
async fn a_frontend_whose_view_stays_outdated_reads_from_a_fallback_and_cannot_delete() {
    let cluster = cluster().await;
    let (key, value) = cluster.moved_key();
    let response = cluster.get(&key).await;
    assert_eq!(
        (response.status, &*response.body),
        (StatusCode::OK, value.as_bytes())
    );
    let metric = "gcache_frontend_failovers_total{node=\"frontend\",to=\"last-resort\"} 1";
    let counters = cluster.registry.render();
    assert!(counters.contains(metric), "{counters}");
    let response = cluster.request(Method::DELETE, &key).await;
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
    let body = String::from_utf8_lossy(&response.body);
    assert!(body.contains("ownership-unsettled"), "{body}");
    assert!(cluster.shutdown.finish(Duration::from_secs(5)).await);
}

#[tokio::test]
async fn another_node_serves_for_an_owner_whose_view_is_outdated() {
    let cluster = cluster_with_views([NEW, OLD], NEW).await;
    let (key, value) = cluster.moved_key();
    let response = cluster.get(&key).await;
    assert_eq!(
        (response.status, &*response.body),
        (StatusCode::OK, value.as_bytes())
    );
    let metric = "gcache_frontend_failovers_total{node=\"frontend\",to=\"standby\"} 1";
    assert!(cluster.registry.render().contains(metric));
    assert!(cluster.shutdown.finish(Duration::from_secs(5)).await);
}

/// The maximum number of calls for one lookup: to the owner, the owner in a newer view, its standby and the last
/// resort.
const MAX_CALLS: f64 = 4.0;

/// Returns the sum of a metric's samples, and their labels.
fn metric(registry: &Registry, name: &str) -> (f64, Vec<String>) {
    let text = registry.render();
    let samples = text.lines().filter_map(|line| line.strip_prefix(name));
    let samples = samples.filter_map(|rest| rest.strip_prefix('{')?.rsplit_once(' '));
    let samples: Vec<(&str, f64)> = samples
        .map(|(labels, value)| (labels, value.parse().unwrap()))
        .collect();
    let sum = samples.iter().map(|(_, value)| value).sum();
    (
        sum,
        samples
            .iter()
            .map(|(labels, _)| (*labels).to_owned())
            .collect(),
    )
}

#[tokio::test]
async fn lookups_never_loop_when_views_disagree() {
    let nodes = [[OLD, OLD], [OLD, NEW], [NEW, OLD], [NEW, NEW]];
    for (number, nodes) in nodes.into_iter().enumerate() {
        for frontends in [OLD, NEW] {
            let cluster = cluster_with_views(nodes, frontends).await;
            let (key, value) = cluster.moved_key();
            let response = cluster.get(&key).await;
            let body = String::from_utf8_lossy(&response.body);
            match response.status {
                StatusCode::OK => assert_eq!(body, value),
                StatusCode::SERVICE_UNAVAILABLE => {
                    assert!(body.contains("ownership-unsettled"), "{body}");
                }
                other => panic!("{number}: {other} {body}"),
            }
            let (received, _) = metric(&cluster.registry, "gcache_node_calls_total");
            let (sent, _) = metric(&cluster.registry, "gcache_pipeline_sent_batch_calls_sum");
            // A node with an outdated view rejects a call without counting it.
            let is_bounded = received <= sent && (1.0..=MAX_CALLS).contains(&sent);
            assert!(is_bounded, "{number}: {sent} sent, {received} received");
            // Only the frontend has pipelines: nodes never forward a lookup.
            let (_, lines) = metric(&cluster.registry, "gcache_pipeline_connects_total");
            assert!(
                lines
                    .iter()
                    .all(|labels| labels.contains("node=\"frontend\"")),
                "{lines:?}"
            );
            let (loaded, _) = metric(&cluster.registry, "gcache_origin_loaded_keys_total");
            assert!(loaded <= 1.0, "{number}: {loaded}");
            assert!(cluster.shutdown.finish(Duration::from_secs(5)).await);
        }
    }
}
