//! Runs the node's gRPC port, and stops its calls and loads in order at shutdown.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::request::service;
use super::settings::max_message;
use super::{changes, control, near_cache};
use gcache_rpc::server;
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Cores;
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;
use gcache_runtime::trace::Tracer;

/// Extra time for a unary call beyond `node.max_deadline`, so that its response can report the cause of a timeout.
const CALL_MARGIN: Duration = Duration::from_secs(1);

/// The services of the gRPC port.
pub(super) struct Services {
    pub(super) cache: service::Service,
    pub(super) control: Option<control::Service>,
    pub(super) changes: changes::Service,
    pub(super) leases: near_cache::LeaseService,
}

pub(super) fn serve(
    port: (TcpListener, Cores),
    services: Services,
    (config, (registry, security)): (&RuntimeConfig, (&Registry, Security)),
    shutdown: &Shutdown,
) -> impl Future<Output = ()> + use<> {
    let Services {
        cache,
        control,
        changes,
        leases,
    } = services;
    let registry = registry.clone();
    let limits = server::Limits {
        max_connections: config.node.max_connections,
        max_message_bytes: max_message(config),
        call_timeout: config.node.max_deadline + CALL_MARGIN,
    };
    let shutdown = shutdown.clone();
    // A node with a fixed view serves immediately.
    let fixed = watch::Sender::new(true);
    let serving = control.as_ref().map(control::Service::has_been_up);
    let serving = serving.unwrap_or_else(|| fixed.subscribe());
    async move {
        let stop = shutdown.begun();
        let limits = (limits, &registry, security);
        let optional = server::SharedServices::new(control, changes, leases);
        let served = server::serve_with(
            port,
            |core| cache.for_core(core),
            optional,
            limits,
            serving,
            stop,
        );
        if let Err(error) = boxed(served).await {
            tracing::error!(%error, "gRPC server failed");
        }
    }
}

/// Time for connections to close after the last call. Idle connections and health watches would otherwise stay open
/// indefinitely.
const SERVER_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the collector may take to accept the last traces.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Shutdown stages. Calls finish before loads, because a call may wait for a load.
pub(super) struct Stages {
    /// Pipelines and unary calls.
    pub(super) pipelines: Shutdown,
    pub(super) loads: Shutdown,
    /// Flushed last, because calls and loads emit spans.
    pub(super) tracer: Tracer,
}

impl Stages {
    /// Creates the stages for a node that stops on `shutdown`.
    pub(super) fn new(config: &RuntimeConfig, registry: &Registry, shutdown: &Shutdown) -> Self {
        Self {
            // Tasks are spawned on the connection's core.
            pipelines: shutdown.child(),
            loads: shutdown.on(&Handle::current()).apart(),
            tracer: Tracer::spawn(config, "gcache-node", registry),
        }
    }

    pub(super) async fn shut_down(
        self,
        mut server: JoinHandle<()>,
        shutdown: Shutdown,
        grace: Duration,
    ) {
        shutdown.begun().await;
        self.pipelines.finish(grace).await;
        if timeout(SERVER_STOP_TIMEOUT, &mut server).await.is_err() {
            server.abort();
        }
        self.loads.finish(grace).await;
        self.tracer.finish(TRACE_FLUSH_TIMEOUT).await;
    }
}
