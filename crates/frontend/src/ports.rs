//! Starts the HTTP and RESP ports, each as an adapter over the same router, tokens and limits.

use std::sync::Arc;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

use super::nodes::Routings;
use super::request::{AccessLog, Core, Guard, Metrics, Protocol};
use super::route::Router;
use super::{Drainer, http, resp};
use gcache_runtime::admin::{Probe, Readiness, with_checks};
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::http::{
    Admission, Admit, ConnectionSlots, Limits, Permit, Port, serve_with_slots,
};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Cores;
use gcache_runtime::security::FrontendTls;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::Tracer;

/// The dependencies that both ports share.
pub(super) struct Ports<'a> {
    pub(super) config: &'a RuntimeConfig,
    pub(super) registry: &'a Registry,
    pub(super) routings: &'a Routings,
    pub(super) isolations: watch::Receiver<()>,
    pub(super) router: Router,
    pub(super) guard: Arc<Guard>,
    pub(super) reports: Arc<super::usage::Reports>,
    pub(super) syncs: Arc<super::syncs::Syncs>,
    pub(super) tracer: &'a Tracer,
    pub(super) ready: Probe,
    pub(super) drainer: &'a Drainer,
    pub(super) front: Option<FrontendTls>,
    pub(super) cores: Cores,
    /// Owns the tasks of the ports and their connections.
    pub(super) shutdown: &'a Shutdown,
}

/// The state of the client ports that an operator must know.
pub(super) struct PortChecks {
    guard: Arc<Guard>,
    front: Option<FrontendTls>,
    permits: Arc<Semaphore>,
}

impl PortChecks {
    pub(super) fn report(&self, readiness: &mut Readiness) {
        let empty = self.guard.empty_entries();
        if !empty.is_empty() {
            let problem = format!(
                "the file of token {} is missing, unreadable or empty",
                empty.join(", ")
            );
            if self.guard.refuses_all_reads() {
                readiness.check("tokens", Err(problem));
            } else {
                readiness.warn("tokens", problem);
            }
        }
        if let Some(problem) = self.front.as_ref().and_then(FrontendTls::problem) {
            readiness.warn("certificate", problem);
        }
        let full = self.guard.full_entries();
        if self.permits.available_permits() == 0 {
            readiness.warn("connections", "frontend.max_connections is reached".into());
        } else if !full.is_empty() {
            readiness.warn(
                "connections",
                format!("token {} has reached its max_connections", full.join(", ")),
            );
        }
    }
}

impl Ports<'_> {
    /// Serves HTTP on `listener`, and RESP on `resp` if it is given. Returns the readiness checks of the ports.
    pub(super) fn serve(
        self,
        listener: TcpListener,
        resp: Option<TcpListener>,
        dev_manifest: Option<Bytes>,
    ) -> PortChecks {
        self.warn_of_refused_hosts(&listener);
        let port = Port {
            listener,
            cores: self.cores.clone(),
            limits: self.limits(),
            front: self.front.clone(),
            connections: Protocol::Http.connections(self.registry),
            is_draining: Arc::clone(&self.drainer.is_draining),
        };
        let permits = ConnectionSlots::for_port(&port);
        if let Some(frontend_tls) = &self.front {
            frontend_tls.keep(self.shutdown);
            frontend_tls.export(self.registry);
        }
        let checks = PortChecks {
            guard: Arc::clone(&self.guard),
            front: self.front.clone(),
            permits: permits.permits(),
        };
        if let Some(resp) = resp {
            self.serve_resp(resp, permits.permits());
        }
        let request_cores = self.request_cores(Protocol::Http);
        request_cores[0].export_gauges(self.registry);
        let guard = Arc::clone(&self.guard);
        // Clients must not learn the names of the tokens.
        let ready = with_checks(Arc::clone(&self.ready), move |readiness| {
            if guard.refuses_all_reads() {
                readiness.check("tokens", Err("no token is loaded".into()));
            }
        });
        let services = |is_for_own_user| -> Vec<_> {
            let service = |core: &Arc<Core>| http::Service {
                core: Arc::clone(core),
                is_for_own_user,
                body_timeout: self.config.frontend.body_timeout,
                ready: Arc::clone(&ready),
                dev_manifest: dev_manifest.clone(),
            };
            let services = request_cores.iter().map(service).map(Arc::new);
            services.map(http::ServiceHandle).collect()
        };
        let own_user_services = self.guard.checks_users().then(|| services(true));
        let services = services(false);
        let first = Arc::clone(&services[0].0);
        let admit: Admit = Box::new(move |request| {
            let permit = first.admit_connection(request)?;
            Ok(permit.map(|permit| Box::new(permit) as Permit))
        });
        let admission = Admission {
            admit: self.guard.has_tokens().then_some(admit),
            own_user_services,
        };
        let service = move |core: usize| services[core].clone();
        let task = serve_with_slots(port, permits, admission, self.shutdown.clone(), service);
        self.shutdown.spawn_critical("HTTP port", task);
        checks
    }

    fn warn_of_refused_hosts(&self, listener: &TcpListener) {
        let address = listener.local_addr().ok();
        if self.guard.checks_users()
            && let Some(address) = address.filter(|it| !it.ip().is_loopback())
        {
            // Only a wildcard address includes loopback.
            tracing::warn!(
                %address,
                serves_local_user = address.ip().is_unspecified(),
                "clients that are not on loopback are refused unless they have a group's token: set frontend.tokens, or set \
                 frontend.access to \"open\" to let everyone read and invalidate"
            );
        }
    }

    fn serve_resp(&self, listener: TcpListener, permits: Arc<Semaphore>) {
        let server = resp::Server {
            request_cores: self.request_cores(Protocol::Resp),
            limits: self.limits(),
            read_timeout: self.config.resp.deadline,
            front: self.front.clone(),
            permits,
            connections: Protocol::Resp.connections(self.registry),
            stats: resp::Stats::default(),
            closing: resp::CloseSources {
                drain: self.drainer.end.subscribe(),
                isolations: self.isolations.clone(),
                max_age: self.config.resp.max_connection_age,
            },
            shutdown: self.shutdown.clone(),
        };
        let task = server.serve(listener, self.cores.clone());
        self.shutdown.spawn_critical("RESP port", task);
    }

    /// Returns a request core for each CPU core, in core order, and registers the protocol's metrics.
    fn request_cores(&self, protocol: Protocol) -> Vec<Arc<Core>> {
        let frontend = &self.config.frontend;
        let core = |routing| Core {
            router: self.router.with_routing(routing),
            guard: Arc::clone(&self.guard),
            reports: Arc::clone(&self.reports),
            syncs: Arc::clone(&self.syncs),
            metrics: Metrics::register(self.registry, protocol),
            log: AccessLog::new(frontend),
            tracer: self.tracer.clone(),
            limits: frontend.into(),
            has_distinct_errors: self.config.resp.distinct_errors,
        };
        self.routings.all().map(core).map(Arc::new).collect()
    }

    fn limits(&self) -> Limits {
        let frontend = &self.config.frontend;
        Limits {
            max_connections: frontend.max_connections,
            header_timeout: frontend.header_timeout,
            idle_timeout: frontend.idle_timeout,
            write_timeout: frontend.write_timeout,
            max_header_bytes: usize::try_from(frontend.max_header_bytes.0).unwrap_or(usize::MAX),
        }
    }
}
