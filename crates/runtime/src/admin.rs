//! The admin port (2112) of every process: `/metrics`, health probes, and a status page at `/`.
//!
//! `/livez` reports that the process is running. `/readyz` runs the role's checks and explains any failure. `/startedz`
//! behaves like `/readyz` until the first success and like `/livez` afterwards, so that a probe which restarts the
//! process ignores later unreadiness. On nodes, `/targets` lists the cluster's processes for Prometheus.

mod page;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use serde_json::Value;
use tokio::net::TcpListener;

use crate::http::{Client, Limits, Port, Reply, Service, serve, text, with_type};
use crate::metrics::Registry;
use crate::net::Cores;
use crate::shutdown::Shutdown;

/// The path at which `gcache dev` publishes its addresses, on both the admin port and the frontend's HTTP port.
pub const DEV_PATH: &str = "/dev.json";

/// The connection limit, which is enough for a scraper, a load balancer and a few operators.
const MAX_CONNECTIONS: usize = 64;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const MAX_HEADER_BYTES: usize = 8192;

/// The admin port's context: the role-specific data and callbacks behind its endpoints.
#[derive(Clone)]
pub struct AdminContext {
    /// The process's display name: its role and name.
    pub who: String,
    /// The executable's version and commit.
    pub version: &'static str,
    /// The readiness probe.
    pub ready: Probe,
    /// The source of `/targets`; `None` if the role does not serve it.
    pub targets: Option<Targets>,
}

impl std::fmt::Debug for AdminContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("AdminContext").field(&self.who).finish()
    }
}

/// The results of a role's readiness checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// All checks, which `/readyz?verbose` prints one per line.
    pub checks: Vec<Check>,
}

/// The result of one readiness check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The check's name.
    pub name: &'static str,
    /// The reason that the check failed; `None` if it does not block readiness.
    pub lacks: Option<String>,
    /// Additional information that does not affect readiness.
    pub note: Option<String>,
    /// Whether `note` is a warning.
    pub is_wrong: bool,
}

impl Readiness {
    /// Adds a check that passed (`Ok(note)`) or failed (`Err(reason)`).
    pub fn check(&mut self, name: &'static str, result: Result<Option<String>, String>) {
        let (note, lacks) = match result {
            Ok(note) => (note, None),
            Err(reason) => (None, Some(reason)),
        };
        self.checks.push(Check {
            name,
            lacks,
            note,
            is_wrong: false,
        });
    }

    /// Adds a warning, which does not affect readiness.
    pub fn warn(&mut self, name: &'static str, reason: String) {
        self.checks.push(Check {
            name,
            lacks: None,
            note: Some(reason),
            is_wrong: true,
        });
    }

    /// Whether no check failed.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.checks.iter().all(|check| check.lacks.is_none())
    }

    /// The response to `/readyz`: 200 or 503. Lists the checks if `verbose` is set or any failed.
    #[must_use]
    pub fn reply(&self, verbose: bool) -> Reply {
        let ready = self.is_ready();
        let status = if ready {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let mut body = String::from(if ready { "ready\n" } else { "not ready\n" });
        if verbose || !ready {
            for check in &self.checks {
                let (mark, text) = match (&check.lacks, &check.note) {
                    (Some(reason), _) => ("-", format!(": {reason}")),
                    (None, Some(warning)) if check.is_wrong => ("!", format!(": {warning}")),
                    (None, Some(note)) => ("+", format!(": {note}")),
                    (None, None) => ("+", String::new()),
                };
                body.push_str(&format!("[{mark}] {}{text}\n", check.name));
            }
        }
        text(status, body)
    }
}

/// A callback that evaluates a role's current readiness.
pub type Probe = Arc<dyn Fn() -> Readiness + Send + Sync>;

/// Returns a probe that reports the checks of `probe`, followed by those of `add`.
pub fn with_checks(probe: Probe, add: impl Fn(&mut Readiness) + Send + Sync + 'static) -> Probe {
    Arc::new(move || {
        let mut readiness = probe();
        add(&mut readiness);
        readiness
    })
}

/// The check by which `gcache doctor` knows that a node without mTLS has no open port.
pub const PEER_AUTHENTICATION_CHECK: &str = "peer-authentication";

/// Adds [`PEER_AUTHENTICATION_CHECK`] to `probe` while users are checked.
pub fn with_peer_authentication(probe: Probe, security: crate::security::Security) -> Probe {
    with_checks(probe, move |readiness| {
        if security.authenticates_peers() {
            readiness.check(PEER_AUTHENTICATION_CHECK, Ok(None));
        }
    })
}

/// Exports the result of `probe` at each scrape.
pub fn export_readiness(probe: &Probe, registry: &Registry) {
    let (probe, gauge) = (
        Arc::downgrade(probe),
        registry.gauge("gcache_process_ready_info", &[]),
    );
    registry.on_scrape(move || {
        let readiness = probe.upgrade().map(|probe| probe().is_ready());
        gauge.set(u8::from(readiness == Some(true)));
        readiness.is_some()
    });
}

/// Returns the scrape targets in the Prometheus HTTP service discovery format, or null without cluster state.
pub type Targets = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Value> + Send>> + Send + Sync>;

/// Serves the admin port until shutdown begins.
pub async fn run(
    listener: TcpListener,
    registry: Registry,
    role: AdminContext,
    shutdown: Shutdown,
) {
    run_with(listener, registry, role, None, shutdown).await;
}

/// Like [`run`], but also serves `dev_manifest` at [`DEV_PATH`].
pub async fn run_with(
    listener: TcpListener,
    registry: Registry,
    role: AdminContext,
    dev_manifest: Option<Bytes>,
    shutdown: Shutdown,
) {
    let connections = registry.gauge("gcache_admin_connections", &[]);
    let limits = Limits {
        max_connections: MAX_CONNECTIONS,
        header_timeout: HEADER_TIMEOUT,
        idle_timeout: IDLE_TIMEOUT,
        write_timeout: WRITE_TIMEOUT,
        max_header_bytes: MAX_HEADER_BYTES,
    };
    let has_started = Arc::new(AtomicBool::new(false));
    let service = move |request: Request<Incoming>| {
        let (registry, mut role) = (registry.clone(), role.clone());
        let (ready, has_started) = (role.ready, Arc::clone(&has_started));
        let started_flag = Arc::clone(&has_started);
        role.ready = Arc::new(move || {
            let readiness = ready();
            started_flag.fetch_or(readiness.is_ready(), Ordering::Relaxed);
            readiness
        });
        let is_manifest = request.method() == Method::GET && request.uri().path() == DEV_PATH;
        let manifest = dev_manifest.clone().filter(|_| is_manifest);
        async move {
            match manifest {
                Some(manifest) => with_type(StatusCode::OK, "application/json", manifest),
                None => route(&request, &registry, &role, &has_started).await,
            }
        }
    };
    let port = Port {
        listener,
        cores: Cores::default(),
        limits,
        front: None,
        connections,
        is_draining: Arc::default(),
    };
    serve(port, shutdown, |_| HealthFirst(service.clone())).await;
}

/// Serves health checks even while scrapers and other clients hold all connections.
#[derive(Clone)]
struct HealthFirst<S>(S);

impl<S: Service> Service for HealthFirst<S> {
    fn answer(
        self,
        request: Request<Incoming>,
        client: Client,
    ) -> impl Future<Output = Reply> + Send + 'static {
        self.0.answer(request, client)
    }

    fn is_urgent(request: &Request<Incoming>) -> bool {
        let path = request.uri().path();
        matches!(path, "/livez" | "/readyz" | "/startedz" | "/health")
    }
}

async fn route(
    request: &Request<Incoming>,
    registry: &Registry,
    role: &AdminContext,
    has_started: &AtomicBool,
) -> Reply {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return text(
            StatusCode::METHOD_NOT_ALLOWED,
            "method not allowed; use GET or HEAD\n",
        );
    }
    match request.uri().path() {
        "/metrics" => with_type(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            registry.render(),
        ),
        "/livez" => text(StatusCode::OK, "alive\n"),
        "/readyz" | "/health" => (role.ready)().reply(request.uri().query() == Some("verbose")),
        "/startedz" if has_started.load(Ordering::Relaxed) => text(StatusCode::OK, "started\n"),
        "/startedz" => (role.ready)().reply(false),
        "/" => with_type(
            StatusCode::OK,
            "text/html; charset=utf-8",
            page::page(role, &(role.ready)()),
        ),
        "/targets" => match &role.targets {
            Some(targets) => targets_reply(targets().await),
            None => text(
                StatusCode::NOT_FOUND,
                "/targets is only served by nodes; use a node's admin port\n",
            ),
        },
        _ => text(
            StatusCode::NOT_FOUND,
            "not found; available paths: /, /metrics, /livez, /startedz, /readyz[?verbose], /targets (nodes only)\n",
        ),
    }
}

fn targets_reply(targets: Value) -> Reply {
    let mut reply = match targets {
        // Prometheus keeps its targets after an error, but drops them all after an empty list.
        Value::Null => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node has no cluster state yet; retry or use another node\n",
        ),
        list => with_type(StatusCode::OK, "application/json", list.to_string()),
    };
    // Closing the connection makes Prometheus resolve the nodes' DNS name again, instead of scraping an isolated node
    // indefinitely.
    let close = HeaderValue::from_static("close");
    reply.headers_mut().insert(header::CONNECTION, close);
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_is_reported_even_without_verbose() {
        let mut readiness = Readiness::default();
        readiness.check("topology", Ok(None));
        assert!(readiness.is_ready());
        readiness.check("nodes", Err("none of 3 is reachable".into()));
        assert!(!readiness.is_ready());
        assert_eq!(
            readiness.reply(false).status(),
            StatusCode::SERVICE_UNAVAILABLE
        );
    }
}
