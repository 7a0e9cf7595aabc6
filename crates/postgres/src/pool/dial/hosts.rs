//! Compares the timelines of the hosts in `origin.url`, which reveals a promotion while the former primary still runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::resolve::resolve_endpoints;
use super::{Dialer, DialerState};
use crate::pool::permits::Permits;
use crate::pool::tls::TlsContexts;
use crate::timelines::Timelines;
use crate::url::{self, Address, Endpoint};
use gcache_runtime::config;
use gcache_runtime::task::join_all;

/// How long the first login of a process waits for the other hosts. Later logins do not wait.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a background check waits for the other hosts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The role of a URL in its origin: primary or replica.
#[derive(Clone)]
pub struct Role {
    pub timelines: Timelines,
    /// Whether the URL is `origin.url`, and not one of `origin.replicas`.
    pub is_primary: bool,
    /// The hosts of `origin.url` that the replica monitor connects to anyway.
    monitored: Arc<[Endpoint]>,
    pub tls: TlsContexts,
}

impl Role {
    /// The role of `origin.url`, which is `address`.
    pub fn primary(address: &Address, section: &config::OriginConfig) -> Self {
        let replicas = section.replicas.iter();
        let replicas = replicas.filter_map(|replica| url::resolve(replica.url.expose()).ok());
        let monitored = replicas
            .filter(|replica| replica.endpoints.len() == 1)
            .flat_map(|replica| replica.endpoints)
            .filter(|endpoint| address.endpoints.contains(endpoint));
        Self {
            timelines: Timelines::new(),
            is_primary: true,
            monitored: monitored.collect(),
            tls: TlsContexts::default(),
        }
    }

    /// The role of a replica of the same origin.
    pub fn replica(&self) -> Self {
        Self {
            is_primary: false,
            ..self.clone()
        }
    }

    /// Whether `host`, a host of this role's URL, is in `origin.url`.
    pub(super) fn may_be_primary(&self, host: &Endpoint) -> bool {
        self.is_primary || self.monitored.contains(host)
    }
}

impl Dialer {
    /// Reads the timeline of each host other than the primary in use, over a short-lived connection.
    pub(crate) async fn check_other_hosts(&self) {
        let shared = &self.0;
        let Some(in_use) = shared.host_in_use().filter(|_| shared.permits.limit() > 0) else {
            return;
        };
        let hosts = &shared.address.endpoints;
        // A second connection to a monitored host would exceed the node's share of that server.
        let is_skipped =
            |host: usize| host == in_use || shared.role.monitored.contains(&hosts[host]);
        shared.check_hosts(is_skipped, CHECK_TIMEOUT).await;
    }
}

impl DialerState {
    /// Reads the timelines of the hosts other than `connected`, once per process.
    pub(super) async fn check_hosts_once(&self, connected: usize) {
        let check = || {
            // A cancelled login restarts the check. Halving its timeout lets it finish within any `origin.timeout`.
            let restarts = self.first_check_starts.fetch_add(1, Ordering::Relaxed);
            let limit = FIRST_CHECK_TIMEOUT / 2u32.saturating_pow(restarts);
            self.check_hosts(move |host| host == connected, limit)
        };
        self.first_check.get_or_init(check).await;
    }

    async fn check_hosts(&self, is_skipped: impl Fn(usize) -> bool, limit: Duration) {
        let hosts = (0..self.address.endpoints.len()).filter(|host| !is_skipped(*host));
        let checks: Vec<_> = hosts
            .map(|host| timeout(limit, self.check_host(host, limit)))
            .collect();
        join_all(checks).await;
    }

    /// Logs in, which records the timeline, and disconnects. Failures are ignored.
    async fn check_host(&self, host: usize, limit: Duration) {
        let endpoints = resolve_endpoints(&self.address.endpoints[host..=host]).await;
        // The node's share applies per server, so this connection uses none of the primary's permits.
        let permit = Arc::new(Permits::new(1).take().await);
        for (_, endpoint) in endpoints.unwrap_or_default() {
            match self.log_in_at(host, &endpoint, &permit, limit).await {
                Ok(opened) => return opened.close().await,
                Err(failure) => tracing::debug!(error = %failure.error, "timeline check failed"),
            }
        }
    }
}
