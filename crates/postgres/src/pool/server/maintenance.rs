//! Periodic maintenance of a server's pool: closes connections to a server that has been replaced or is stopping.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{MONITORING, Server};
use crate::error::PgError;
use crate::pool::dial::{history, identity};
use gcache_runtime::task::boxed;

/// How long the server behind a pooler may take to report its identity.
const POOLER_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Server {
    /// Performs pool maintenance. After a DNS failover it retires all connections, because the old server may still be
    /// running.
    ///
    /// # Errors
    /// A required connection could not be opened.
    pub async fn maintain(&self) -> Result<(), PgError> {
        let checks = async {
            if !self.connections.role().is_primary {
                return self.check_shutdown().await;
            }
            tokio::join!(
                self.connections.dialer().check_other_hosts(),
                self.connections.role().tls.reload(),
                self.check_pooler(),
                self.check_shutdown(),
                self.check_contested_identity()
            );
            self.close_superseded().await;
        };
        let (result, ()) = tokio::join!(boxed(self.maintain_pool()), boxed(checks));
        result
    }

    /// A pooler keeps client connections open when its server changes, so the check at login is not enough.
    async fn check_pooler(&self) {
        // If the login could not read the timeline, each check would only add an error to the database's log.
        let is_checkable = self.is_pooled && self.timelines().is_identified();
        if !is_checkable || self.connections.permits.taken() == 0 {
            return;
        }
        let has_identity = self.timelines().identity_in_use().is_some();
        let check = self.query_monitor(async |connection| {
            let history = history::read_primary(connection.client()).await;
            let session = if has_identity {
                let settings = self.connections.dialer().session();
                identity::read(connection.client(), settings)
                    .await
                    .ok()
                    .flatten()
            } else {
                None
            };
            let history = history.filter(|_| !connection.is_superseded());
            Ok(history.map(|history| (history, session)))
        });
        let Ok(Ok(Some((history, session)))) = timeout(POOLER_CHECK_TIMEOUT, check).await else {
            return;
        };
        let is_primary_only = self.connections.dialer().wants_primary();
        let observed = session.and_then(|it| it.complete(Some(history), is_primary_only));
        if observed.is_none_or(|observed| self.timelines().confirm_pooled(&observed)) {
            // The next login reports a failure.
            let _verified = self.verify(history);
        }
    }

    /// Closes all connections to a server whose smart shutdown waits for them. A pooler has its own connections.
    async fn check_shutdown(&self) {
        let interval = self.timelines().shutdown_check_interval();
        if !self.is_pooled && self.connections.dialer().detect_shutdown(interval).await {
            let server = &self.name;
            tracing::warn!(%server, "database server is shutting down or restarting, closing all connections");
            self.retire_older(Instant::now());
            (self.timelines()).record_shutdown(self.connections.role().is_primary);
        }
    }

    async fn check_contested_identity(&self) {
        // A pool whose logins fail keeps trying anyway.
        if self.timelines().take_recheck() && !self.connections.dialer().is_refused() {
            self.identify().await;
        }
    }

    /// Logs in once, which records where the URL leads now.
    pub async fn identify(&self) {
        let _reported = self.test_login().await;
    }

    /// Gets a connection, and logs in if none is open.
    pub async fn connect(&self) -> Result<(), PgError> {
        let slot = self.acquire(MONITORING).await;
        slot.map(drop).map_err(|failure| failure.error)
    }

    /// Logs in once, even if connections are open.
    pub async fn test_login(&self) -> Result<(), PgError> {
        let permits = &self.connections.permits;
        // Make room within the node's share. If a load takes that room, its login serves as well.
        if permits.taken() >= permits.limit()
            && let Ok(slot) = self.acquire(MONITORING).await
        {
            slot.discard();
            slot.retire();
        }
        let outcome = self.connections.test_login().await;
        self.handle_recovery(outcome.map_err(|failure| failure.error)?.has_recovered);
        Ok(())
    }

    /// Closes idle connections to a superseded primary, and logs in again so that readiness shows the outcome.
    async fn close_superseded(&self) {
        let valid_since = self.timelines().valid_since();
        if std::mem::replace(&mut *self.valid_since.lock(), valid_since) != valid_since {
            self.retire_older(valid_since);
            let _reported = self.connection().await;
        }
    }

    async fn maintain_pool(&self) -> Result<(), PgError> {
        if self.connections.dialer().has_dns_changed().await {
            let server = &self.name;
            tracing::warn!(%server, "database host name resolves to a new address, closing connections to the old one");
            self.retire_older(Instant::now());
            // The reader's connections are outside the pool, and end only once the new server is adopted.
            self.identify().await;
        }
        if self.connections.dialer().is_refused() {
            // Only a login can detect recovery, and there may be no load to trigger one.
            let outcome = self.connections.test_login().await;
            let outcome = outcome.map_err(|failure| failure.error)?;
            self.handle_recovery(outcome.has_recovered);
        }
        if self.connections.maintain() {
            self.prepare().await
        } else {
            Ok(())
        }
    }
}
