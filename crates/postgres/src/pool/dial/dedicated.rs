//! Opens connections to the primary that stay outside the pool, for following changes.

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::opened::Opened;
use super::{Dialer, DialerState, login_error};
use crate::error::{ConnectError, unavailable};
use crate::pool::permits::Permits;
use crate::pool::session::Session;
use crate::url::TargetRole;
use gcache_core::topology::model::databases::History;
use gcache_runtime::task::boxed;

/// The `statement_timeout` of a dedicated connection.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The purpose of a dialer's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Loads, through the pool.
    Pool,
    /// Ordinary SQL outside the pool.
    Sql,
    /// A logical WAL sender.
    Replication,
}

impl Dialer {
    /// Whether the URL accepts only a primary.
    pub(crate) fn wants_primary(&self) -> bool {
        self.0.address.target_role == TargetRole::Primary
    }

    /// Logs in to the primary with one of `permits`, without a pooler. A failure is not logged and does not affect the
    /// pool's circuit breaker, because a role that can read tables may lack `REPLICATION`.
    pub(crate) async fn open_dedicated(
        &self,
        purpose: Purpose,
        permits: &Permits,
    ) -> Result<Opened, ConnectError> {
        let pool = &self.0;
        let mut address = pool.address.clone();
        address.target_role = TargetRole::Primary;
        let dialer = Self(Arc::new(DialerState {
            address,
            connector: pool.connector.metered(pool.role.timelines.meter()),
            credentials: pool.credentials.clone(),
            session: Session::direct(&pool.address, STATEMENT_TIMEOUT),
            timeout: pool.timeout,
            circuit: Mutex::default(),
            permits: permits.clone(),
            role: pool.role.clone(),
            purpose,
            accepted_at: Mutex::new(*pool.accepted_at.lock()),
            // The pool compares the timelines of the hosts.
            first_check: OnceCell::new_with(Some(())),
            first_check_starts: AtomicU32::new(0),
            valid_since: Mutex::new(pool.role.timelines.valid_since()),
            addresses: Mutex::default(),
            last_login: pool.last_login.clone(),
            login_counters: OnceLock::new(),
        }));
        login_error::unlogged(boxed(dialer.log_in())).await
    }
}

impl DialerState {
    /// Rejects a former primary in `changes.url`, so that the next host is tried. Unlike a host of `origin.url`, such a
    /// server never determines which database the node serves.
    pub(super) fn accept_secondary_url(
        &self,
        history: Option<History>,
    ) -> Result<(), ConnectError> {
        let Some(history) = history.filter(|_| self.purpose != Purpose::Pool) else {
            return Ok(());
        };
        let (timeline, highest) = (
            history.timeline,
            self.role.timelines.highest(history.system_id),
        );
        if timeline >= highest {
            return Ok(());
        }
        let message = format!(
            "changes.url leads to a former primary on timeline {timeline}; the current primary is on timeline {highest}"
        );
        Err(unavailable(message).into())
    }
}
