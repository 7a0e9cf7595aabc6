//! The released entry points of a frontend.

use tokio::net::TcpListener;

use crate::clock::Clock;
use crate::config::Config;
use crate::frontend::{ClientSecurity, Frontend, FrontendContext, Views, spawn};
use crate::metrics::Registry;
use crate::net::Cores;
use crate::security::Security;
use crate::shutdown::Shutdown;

/// The runtime dependencies of a frontend.
pub struct Parts {
    /// The HTTP listener, bound by the caller.
    pub listener: TcpListener,
    /// The runtimes that serve connections.
    pub cores: Cores,
    /// The source of topology views.
    pub views: Views,
    /// The mTLS credentials for connections to nodes.
    pub security: Security,
    /// Client authorization and TLS.
    pub entrance: ClientSecurity,
    /// The metrics registry.
    pub registry: Registry,
    /// The process's clock.
    pub clock: Clock,
    /// The shutdown token, which owns every task of the frontend.
    pub shutdown: Shutdown,
}

/// Starts a frontend's tasks.
///
/// The frontend is ready while it has a view and can reach serving nodes, until shutdown begins.
#[must_use]
pub fn start(config: &Config, parts: Parts) -> Frontend {
    spawn(&config.into(), context(parts, None))
}

/// Like [`start`], and serves the Redis protocol on `listener` with the default `[resp]` settings.
#[cfg(feature = "simulation")]
#[must_use]
pub fn start_with_resp(config: &Config, parts: Parts, listener: TcpListener) -> Frontend {
    spawn(&config.into(), context(parts, Some(listener)))
}

fn context(parts: Parts, resp: Option<TcpListener>) -> FrontendContext {
    FrontendContext {
        listener: parts.listener,
        cores: parts.cores,
        views: parts.views,
        security: parts.security,
        entrance: parts.entrance,
        registry: parts.registry,
        clock: parts.clock,
        shutdown: parts.shutdown,
        resp,
        dev_manifest: None,
        local_node: None,
        startup: None,
    }
}
