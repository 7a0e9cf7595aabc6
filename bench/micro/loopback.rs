//! Fixture for the RPC benchmarks: a node on loopback with a thousand rows, and a pipeline to it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gcache_core::topology::view::fixed::{CLUSTER, static_view};
use gcache_core::topology::{Member, View};
use gcache_postgres::memory::Faults;
use gcache_rpc::pipeline::{Metrics, Pipeline, Target};
use gcache_rpc::proto::Call;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{Layers, RuntimeConfig, SourceFile, load_layers, parse_groups};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Cores;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::Instant;

const GROUPS: &str =
    "[groups.rows]\ntable = \"rows\"\nkey_column = \"k\"\nvalue_column = \"v\"\nttl = \"1h\"\n";

/// Number of rows.
pub(crate) const KEYS: usize = 1024;

/// Bytes of each row's value.
pub(crate) const VALUE_BYTES: usize = 100;

/// The key of a row. Indexes wrap around at [`KEYS`].
pub(crate) fn key(index: usize) -> String {
    format!("key:{:012}", index % KEYS)
}

/// The built-in configuration, overridden by `sets`.
pub(crate) fn config(sets: &[&str]) -> RuntimeConfig {
    let layers = Layers {
        sets: sets.iter().map(|&set| set.to_owned()).collect(),
        ..Layers::default()
    };
    load_layers(&layers).expect("valid settings").config
}

/// The view of a single node on this loopback port.
pub(crate) fn view_of(port: u16) -> View {
    view_with(port, "")
}

/// Like [`view_of`], with additional fields for the group.
pub(crate) fn view_with(port: u16, fields: &str) -> View {
    let groups = parse_groups(SourceFile {
        name: "groups",
        text: &format!("{GROUPS}{fields}"),
    });
    let member = Member {
        name: "bench".into(),
        grpc_port: port,
        ..Member::up(1, "default")
    };
    static_view(vec![member], groups.expect("valid")).expect("valid")
}

/// Starts a node with this view and clock.
pub(crate) fn node_with(
    view: View,
    config: &RuntimeConfig,
    listener: TcpListener,
    clock: Clock,
    shutdown: &Shutdown,
) {
    let value = "v".repeat(VALUE_BYTES);
    let rows: String = (0..KEYS).map(|i| format!("{},{value}\n", key(i))).collect();
    let context = gcache_node::NodeContext {
        place: gcache_node::TopologySource::Fixed {
            me: NodeId(1),
            view: watch::channel(Arc::new(view)).1,
        },
        listener,
        cores: Cores::default(),
        origin: gcache_postgres::from_csv("rows", &format!("k,v\n{rows}"), Faults::default())
            .expect("valid"),
        registry: Registry::new(),
        clock,
        shutdown: shutdown.clone(),
        initial_members: None,
        shares_cores: false,
    };
    let _ready = gcache_node::spawn(config, context);
}

/// Returns a pipeline to the node once the node responds.
pub(crate) async fn pipeline(config: &RuntimeConfig, port: u16, shutdown: &Shutdown) -> Pipeline {
    let target = Target {
        host: "127.0.0.1".into(),
        port,
        from: [127, 0, 0, 1].into(),
    };
    let metrics = Metrics::register(&Registry::new(), "bench", true);
    let pipeline = Pipeline::open(
        (target, CLUSTER.into()),
        (&config.pipeline).into(),
        metrics,
        shutdown,
    );
    while !pipeline.is_reachable() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    pipeline
}

/// Lookup timeout.
const PATIENCE: Duration = Duration::from_secs(5);

/// Looks up a row.
pub(crate) async fn look_up(pipeline: &Pipeline, key: Bytes) {
    let call = Call {
        group: 1,
        epoch: 1,
        ..Call::default()
    };
    let until = Instant::now() + PATIENCE;
    let reply = pipeline
        .call(call, key, (until, None))
        .await
        .expect("the node is there");
    assert_eq!(reply.value.len(), VALUE_BYTES, "{:?}", reply.answer);
    assert_eq!(reply.answer.detail, 0, "a degraded read takes another path");
}
