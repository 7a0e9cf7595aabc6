//! A node's gRPC server: its services, health checks, reflection and limits.
//!
//! One task accepts all connections. Each connection is served by one core at a time.

pub(super) mod connection;
pub mod connection_limit;
pub(super) mod health;
pub(super) mod request_metrics;

use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Stream, StreamExt};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthReporter;
use tower::Layer;
use tower::util::MapResponse;

use self::connection::Server;
use self::connection_limit::{Capacity, ConnectionLimiter, Limited};
use self::health::HealthAdapter;
use self::request_metrics::MetricsLayer;
use super::changes::wire::changes_server::{Changes, ChangesServer};
use super::connect::{CONNECTION_WINDOW_BYTES, MAX_HEADER_LIST_BYTES, STREAM_WINDOW_BYTES};
use super::control::{MAX_CONTROL_BYTES, MAX_REPLY_BYTES};
use super::control_proto::control_server::{Control, ControlServer};
use super::near_cache::wire::near_cache_server::{NearCache, NearCacheServer};
use super::pipeline::body;
use super::proto::DESCRIPTORS;
use super::proto::cache_server::{Cache, CacheServer};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{
    AcceptedHandoff, Affinity, Core, Cores, PendingHandshakes, PerConnection, incoming,
    open_file_limit, secured, serve_pings_with_limits,
};
use gcache_runtime::security::{Port, Security};

/// Maximum concurrent streams per connection. A frontend needs two.
const MAX_STREAMS: u32 = 256;
/// Maximum size of a lease request, which holds a few integers and at most 8 KiB of hashes.
const MAX_LEASE_REQUEST_BYTES: usize = 64 << 10;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits of a node's gRPC port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum connections of frontends and other clients; further ones are refused. Nodes and operators have an
    /// additional reserve.
    pub max_connections: usize,
    /// Maximum message size in either direction.
    pub max_message_bytes: usize,
    /// Timeout for a unary call. Pipelines have none.
    pub call_timeout: Duration,
}

/// Sets the health status of the cache service and of the whole server (the empty service name).
async fn set_health<C: Cache>(health: &HealthReporter, is_serving: bool) {
    let status = if is_serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    for name in [<CacheServer<C> as tonic::server::NamedService>::NAME, ""] {
        health.set_service_status(name, status).await;
    }
}

/// Mirrors `serving` to the health service until dropped.
async fn publish_health<C: Cache>(health: HealthReporter, mut serving: watch::Receiver<bool>) {
    loop {
        let is_serving = *serving.borrow_and_update();
        set_health::<C>(&health, is_serving).await;
        if serving.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// A fatal server error.
pub type ServeError = Box<dyn std::error::Error + Send + Sync>;

/// The services other than the cache, shared by all cores.
#[derive(Clone)]
pub struct SharedServices<K> {
    control: Option<K>,
    /// Services that only gcache's own processes call.
    internal: Routes,
}

impl<K> SharedServices<K> {
    /// Bundles the services that all cores share. Without `control`, that service is not served.
    pub fn new(control: Option<K>, changes: impl Changes, near_cache: impl NearCache) -> Self {
        let near_cache =
            NearCacheServer::new(near_cache).max_decoding_message_size(MAX_LEASE_REQUEST_BYTES);
        let internal = Routes::new(ChangesServer::new(changes)).add_service(near_cache);
        Self { control, internal }
    }
}

/// The services of one core.
struct Services<C, K> {
    cache: C,
    optional: SharedServices<K>,
    health: HealthReporter,
    metrics_layer: MetricsLayer,
    limits: Limits,
}

impl<C: Cache, K: Control> Services<C, K> {
    /// Builds the server for these services. It shuts down when `shutdown` is cancelled.
    fn into_server(self, shutdown: CancellationToken) -> Result<Server, ServeError> {
        let limits = self.limits;
        let descriptors = [DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET];
        let builder = |()| {
            descriptors.iter().fold(
                tonic_reflection::server::Builder::configure(),
                |builder, set| builder.register_encoded_file_descriptor_set(set),
            )
        };
        let per_connection = PerConnection {
            streams: MAX_STREAMS,
            header_bytes: MAX_HEADER_LIST_BYTES,
            window_bytes: (STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES),
            keepalive: (KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT),
        };
        let mut routes = self
            .optional
            .internal
            .add_service(HealthServer::new(HealthAdapter::new(&self.health)))
            // Serve both reflection versions, because older clients support only v1alpha.
            .add_service(builder(()).build_v1()?)
            .add_service(builder(()).build_v1alpha()?)
            .add_service(
                CacheServer::new(self.cache)
                    .max_decoding_message_size(limits.max_message_bytes)
                    .max_encoding_message_size(limits.max_message_bytes),
            );
        if let Some(control) = self.optional.control {
            routes = routes.add_service(
                ControlServer::new(control)
                    .max_decoding_message_size(MAX_CONTROL_BYTES)
                    .max_encoding_message_size(MAX_REPLY_BYTES),
            );
        }
        Ok(Server {
            routes: self.metrics_layer.layer(MapResponse::new(
                routes.prepare(),
                body::install as fn(_) -> _,
            )),
            limits: per_connection,
            call_timeout: limits.call_timeout,
            shutdown,
        })
    }
}

/// Serves incoming connections until shutdown, then waits for their calls to finish.
async fn serve_connections(server: Server, accepted: impl Stream<Item = (Limited, Affinity)>) {
    let connections = TaskTracker::new();
    accepted
        .take_until(server.shutdown.cancelled())
        .for_each(|(stream, affinity)| {
            affinity.spawn(connections.track_future(server.serve(stream, affinity.clone())));
            ready(())
        })
        .await;
    connections.close();
    connections.wait().await;
}

/// Computes the port's connection limits. Warns if the open file limit lowers them.
fn capacity(max_connections: usize) -> Capacity {
    let open_files = open_file_limit();
    let capacity = Capacity::new(max_connections, open_files);
    if capacity.clients < max_connections {
        tracing::warn!(
            open_files,
            limit = capacity.clients,
            "lowering node.max_connections to fit the open file limit; raise the hard limit (ulimit -Hn)"
        );
    }
    capacity
}

/// Serves a per-core cache service and the shared services until `stop` resolves, then drains open calls.
/// The services authorize their own callers. The health status mirrors `serving`.
///
/// # Errors
/// The server as a whole fails. Errors on individual connections are not returned.
pub async fn serve_with<C: Cache, K: Control + Clone>(
    (listener, cores): (TcpListener, Cores),
    cache: impl Fn(&Core) -> C,
    optional: SharedServices<K>,
    (limits, registry, security): (Limits, &Registry, Security),
    serving: watch::Receiver<bool>,
    stop: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let health = HealthReporter::new();
    set_health::<C>(&health, false).await;
    let (metrics_layer, shutdown) = (MetricsLayer::register(registry), CancellationToken::new());
    let port_security = (security, Port::Grpc, PendingHandshakes::default());
    let capacity = capacity(limits.max_connections);
    let limiter = ConnectionLimiter::new(capacity, registry);
    let (mut servers, mut senders) = (JoinSet::new(), Vec::new());
    for core in cores.iter() {
        let services = Services {
            cache: cache(core),
            optional: optional.clone(),
            health: health.clone(),
            metrics_layer: metrics_layer.clone(),
            limits,
        };
        // Sized for the connection limit, so the channel is never full.
        let (sender, receiver) = mpsc::channel(capacity.total);
        let accepted = ReceiverStream::new(receiver).map(AcceptedHandoff::arrive);
        let limiter = Arc::clone(&limiter);
        let (all_cores, home) = (cores.clone(), core.clone());
        let accepted =
            secured(accepted, port_security.clone(), capacity.total).filter_map(move |accepted| {
                ready(accepted.ok().map(|accepted| {
                    let affinity = Affinity::starting_on(&all_cores, &home);
                    let stream = Limited::new(accepted.with_affinity(affinity.clone()), &limiter);
                    (stream, affinity)
                }))
            });
        let server = services.into_server(shutdown.clone())?;
        servers.spawn_on(serve_connections(server, accepted), &core.runtime());
        senders.push(sender);
    }
    let connections = registry.gauge("gcache_grpc_connections", &[]);
    let accepted = incoming(listener, capacity.total, connections);
    let mut accepted = Box::pin(serve_pings_with_limits(
        accepted,
        capacity.clients,
        capacity.total,
    ));
    let handoff = async {
        while let Some(accepted) = accepted.next().await {
            // Inactive cores are also candidates. A connection keeps this core's services when it migrates, and
            // connections on different threads should not share services.
            let core = cores.freest();
            // Ignore connections that have already failed.
            if let Ok(handoff) = accepted.and_then(|accepted| accepted.pass(core)) {
                let _send_result = senders[core.number()].try_send(handoff);
            }
        }
    };
    tokio::select! {
        () = handoff => {}
        () = stop => {}
        () = publish_health::<C>(health.clone(), serving) => {}
        Some(result) = servers.join_next() => return Ok(result?),
    }
    // Notify health watchers before the connections close.
    set_health::<C>(&health, false).await;
    drop(accepted);
    shutdown.cancel();
    while let Some(result) = servers.join_next().await {
        result?;
    }
    Ok(())
}
