//! The admin port, signal handling and shutdown of a long-running process.

use tokio::sync::watch;

use super::reload;
use crate::cli::failure::Failure;
use crate::cli::setup::{Sources, bind, name};
use crate::startup::Resources;
use gcache_runtime::admin::{self, AdminContext, with_checks};
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{BACKLOG, Cores, raise_open_files};
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::{Shutdown, Signals};
use gcache_runtime::telemetry::LostLines;

/// The metrics, admin port and shutdown handling that every long-running process has.
pub(super) struct Process {
    /// Labelled with the name of the process.
    pub(super) registry: Registry,
    pub(super) resources: Resources,
    pub(super) security: Security,
    /// Why the configuration file is not in effect.
    config_problem: watch::Receiver<Option<String>>,
    admin: tokio::net::TcpListener,
    signals: Signals,
}

impl Process {
    pub(super) fn start(
        config: &RuntimeConfig,
        dropped_logs: &LostLines,
        sources: Sources,
        security: Security,
        cores: Cores,
    ) -> Result<Self, Failure> {
        raise_open_files();
        let signals = Signals::catch().map_err(anyhow::Error::from)?;
        let process = &config.process;
        let admin = process.admin_host.unwrap_or_else(|| process.address());
        let admin = bind(admin, process.admin_port, "metrics (--admin-port)", BACKLOG)?;
        let resources = Resources::new(cores, Shutdown::new());
        let registry = resources.registry.labelled("node", &name(config));
        resources.monitor(&registry, dropped_logs);
        security.keep(&registry, &resources.shutdown);
        Ok(Self {
            registry,
            security,
            config_problem: reload::start(sources, &resources.shutdown)?,
            resources,
            admin,
            signals,
        })
    }

    /// Serves the admin port until a signal arrives, then runs `leave` and stops all tasks within the grace period.
    pub(super) async fn run(
        self,
        config: &RuntimeConfig,
        mut endpoints: AdminContext,
        leave: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let Self {
            registry,
            security,
            config_problem,
            admin,
            resources: Resources { shutdown, .. },
            signals,
        } = self;
        let ready = admin::with_peer_authentication(endpoints.ready, security.clone());
        endpoints.ready = with_checks(ready, move |readiness| {
            match security.health() {
                Some(Ok(description)) => readiness.check("tls", Ok(Some(description))),
                Some(Err(problem)) => readiness.warn("tls", problem),
                None => {}
            }
            if let Some(problem) = &*config_problem.borrow() {
                readiness.warn("config", problem.clone());
            }
        });
        let serving = admin::run(admin, registry, endpoints, shutdown.clone());
        shutdown.spawn_critical("admin port", serving);
        wait_for_shutdown(config, signals, &shutdown, leave).await
    }
}

/// Waits for a signal, then for `leave`, and then for all tasks. A fatal error skips `leave`.
pub(super) async fn wait_for_shutdown(
    config: &RuntimeConfig,
    mut signals: Signals,
    shutdown: &Shutdown,
    leave: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let is_signaled = tokio::select! {
        signal = signals.next() => {
            tracing::info!(signal, "shutting down");
            true
        }
        () = shutdown.begun() => false,
    };
    let stopped = async {
        if is_signaled {
            leave.await;
        }
        shutdown.finish(config.process.shutdown_grace).await
    };
    let is_drained = tokio::select! {
        is_drained = stopped => is_drained,
        signal = signals.next() => {
            return Err(Failure::Failed(format!("graceful shutdown aborted by a second {signal}")));
        }
    };
    if is_drained {
        tracing::info!("stopped");
    } else {
        tracing::warn!(grace = ?config.process.shutdown_grace, "shutdown grace period expired with work in progress");
    }
    if let Some(failed) = shutdown.failure() {
        return Err(Failure::Failed(format!(
            "stopped after a fatal error: {failed}"
        )));
    }
    if !is_signaled {
        let reason = "see the log output for the cause";
        return Err(Failure::Failed(format!(
            "stopped after a fatal error: {reason}"
        )));
    }
    Ok(())
}
