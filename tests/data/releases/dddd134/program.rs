//! A program written against the library of dddd134. Never edit it: fix the library.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gcache::cache::LoadError;
use gcache::config::{self, Config, Layers};
use gcache::ids::NodeId;
use gcache::node;
use gcache::origin::{BoxFuture, Land, Origin};
use gcache::rpc::proto::{GetRequest, cache_client::CacheClient};
use gcache::topology::model::group::{Admission, OnIsolated, TableValue};
use gcache::topology::view::fixed::fixed_view;
use gcache::topology::{Group, GroupSpec, Member, MemberStatus, Source, Zone};

/// Returns the group's column and size limit, and the key.
#[derive(Debug)]
struct Echo;

impl Origin for Echo {
    fn load<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        land: &'a mut Land<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        let column = match &group.spec.source {
            Source::Table {
                value: TableValue::Column(name),
                ..
            } => name,
            Source::Table {
                value: TableValue::Row,
                ..
            }
            | Source::Query { .. } => "*",
        };
        for (index, key) in keys.iter().enumerate() {
            let value = format!(
                "{column} {} {}",
                group.spec.max_value_bytes,
                key.escape_ascii()
            );
            land(index, Ok(Some(value.into())));
        }
        Box::pin(async { Ok(()) })
    }

    fn check<'a>(&'a self, _: &'a Group) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    fn describe(&self) -> String {
        "echo".into()
    }
}

fn config() -> Config {
    let defaults = config::load(&Layers::default()).unwrap().config;
    Config {
        process: defaults.process,
        cluster: config::Cluster {
            name: "embedded".into(),
            data_dir: None,
            seeds: Vec::new(),
        },
        tls: defaults.tls,
        node: config::Node {
            max_connections: 8,
            ..defaults.node
        },
        raft: defaults.raft,
        transfer: defaults.transfer,
        origin: defaults.origin,
        frontend: defaults.frontend,
        pipeline: defaults.pipeline,
        hot: defaults.hot,
        trace: defaults.trace,
    }
}

#[tokio::main]
pub(crate) async fn main() {
    let spec = GroupSpec {
        source: Source::table("scores", "name", "score"),
        content_type: "text/plain".into(),
        ttl: Duration::from_secs(60),
        ttl_jitter: 0.0,
        stale: Duration::ZERO,
        stale_if_error: Duration::ZERO,
        negative_ttl: Duration::ZERO,
        error_ttl: Duration::from_millis(500),
        max_value_bytes: 1024,
        on_isolated: OnIsolated::Serve,
        copies: 1,
        max_age: Duration::ZERO,
        admission: Admission::Auto,
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let member = Member {
        id: NodeId(1),
        name: "node-1".into(),
        host: "127.0.0.1".into(),
        grpc_port: address.port(),
        zone: Zone::new("a"),
        weight: 1,
        status: MemberStatus::Up,
    };
    let view = fixed_view(vec![member], vec![("scores".into(), spec)]).unwrap();
    let (_views, view) = tokio::sync::watch::channel(Arc::new(view));
    let parts = node::Parts {
        place: node::Place::Fixed {
            me: NodeId(1),
            view,
        },
        listener,
        cores: gcache::net::Cores::default(),
        origin: Arc::new(Echo),
        registry: gcache::metrics::Registry::new(),
        clock: gcache::clock::Clock::start(),
        shutdown: gcache::shutdown::Shutdown::new(),
    };
    let _node = node::start(&config(), parts);

    let mut client = CacheClient::connect(format!("http://{address}"))
        .await
        .unwrap();
    let request = GetRequest {
        group: "scores".into(),
        key: "Tom".into(),
    };
    let reply = client.get(request).await.unwrap().into_inner();
    assert_eq!(reply.value, "score 1024 Tom");
}
