//! The parts of the comparison that use the library: a pipeline to a node, and a node with a synthetic origin.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use axum::Router;
use axum::routing::get;
use bytes::Bytes;
use gcache_core::cache::LoadError;
use gcache_core::topology::Member;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::fixed::static_view;
use gcache_postgres::{Administration, BoxFuture, Loading, RowCallback};
use gcache_rpc::pipeline::{Metrics, Pipeline, Target};
use gcache_rpc::proto::Call;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{Layers, RuntimeConfig, SourceFile, load_layers, parse_groups};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{BACKLOG, Cores, listen};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::servers::{GROUPS, cores};
use crate::testkit::http::get_text;
use crate::testkit::metrics;
use crate::workload::{VALUE_BYTES, value};

/// Timeout for connecting and for each call.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// Generates the value of any key, so that the node's memory usage is that of its cache.
#[derive(Debug)]
struct MadeUp;

impl Loading for MadeUp {
    fn load<'a>(
        &'a self,
        _: &'a CacheGroup,
        keys: &'a [Bytes],
        land: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        let row = |key: &Bytes| Ok(Some(value(&String::from_utf8_lossy(key)).into()));
        Box::pin(async move {
            let rows = keys.iter().map(row).enumerate();
            rows.for_each(|(place, row)| land(place, row));
            Ok(())
        })
    }
}

impl Administration for MadeUp {
    fn check<'a>(&'a self, _: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    fn describe(&self) -> String {
        "made-up rows".into()
    }
}

/// Serves gRPC at `address` and `/metrics` on the next port until the process exits. The cache holds all rows.
pub(crate) async fn serve(address: SocketAddr) -> anyhow::Result<()> {
    let layers = Layers {
        sets: vec!["node.memory=8GiB".into()],
        ..Layers::default()
    };
    let config: RuntimeConfig = load_layers(&layers)?.config;
    let member = Member {
        name: "made-up".into(),
        host: address.ip().to_string().into(),
        grpc_port: address.port(),
        ..Member::up(1, "default")
    };
    let groups = parse_groups(SourceFile {
        name: "groups",
        text: GROUPS,
    })?;
    let registry = Registry::new();
    let shutdown = Shutdown::new();
    let _ready = gcache_node::spawn(
        &config,
        gcache_node::NodeContext {
            place: gcache_node::TopologySource::Fixed {
                me: NodeId(1),
                view: watch::channel(Arc::new(static_view(vec![member], groups)?)).1,
            },
            listener: listen(address, "gRPC", BACKLOG)?,
            cores: Cores::start(cores())?,
            origin: Arc::new(MadeUp),
            registry: registry.clone(),
            clock: Clock::start(),
            shutdown,
            initial_members: None,
            shares_cores: false,
        },
    );
    let metrics = listen(above(address), "metrics", BACKLOG)?;
    let app = Router::new().route("/metrics", get(async move || registry.render()));
    axum::serve(metrics, app).await.context("serving")
}

/// The metrics address of [`serve`].
pub(crate) fn above(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port() + 1)
}

/// The sum of all samples of a metric.
pub(crate) async fn metric(server: SocketAddr, name: &str) -> anyhow::Result<u64> {
    let text = get_text(server, "/metrics").await?;
    Ok(metrics::sum(&text, name, &[]) as u64)
}

/// Opens a pipeline to the node at `address`, which belongs to `cluster`, and returns once it is connected.
pub(crate) async fn connect(
    (address, cluster): (SocketAddr, &str),
    from: IpAddr,
    shutdown: &Shutdown,
) -> anyhow::Result<Pipeline> {
    let config = load_layers(&Layers::default())?.config;
    let target = Target {
        host: address.ip().to_string(),
        port: address.port(),
        from: from.into(),
    };
    let metrics = Metrics::register(&Registry::new(), "node", true);
    let pipeline = Pipeline::open(
        (target, cluster.into()),
        (&config.pipeline).into(),
        metrics,
        shutdown,
    );
    let began = Instant::now();
    while !pipeline.is_reachable() {
        ensure!(began.elapsed() < PATIENCE, "no pipeline to {address}");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(pipeline)
}

/// Returns the value of a key, which must exist.
pub(crate) async fn look_up(pipeline: &Pipeline, key: Bytes) -> anyhow::Result<Bytes> {
    let call = Call {
        group: 1,
        epoch: 1,
        ..Call::default()
    };
    let until = Instant::now() + PATIENCE;
    let reply = pipeline.call(call, key, (until, None)).await?;
    ensure!(reply.value.len() == VALUE_BYTES, "{:?}", reply.answer);
    Ok(reply.value)
}
