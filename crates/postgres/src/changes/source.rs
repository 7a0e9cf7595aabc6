//! Opens the connections that follow changes, within the node's share of connections.

use std::sync::Arc;

use tokio::time::sleep;
use tokio_postgres::Client;

use crate::error::OpenError;
use crate::load::OriginState;
use crate::pool::connections::{Connections, Login};
use crate::pool::dial::dedicated::{Purpose, STATEMENT_TIMEOUT};
use crate::pool::dial::replication::Handover;
use crate::pool::dial::{Dialer, history};
use crate::replication::dedicated::{Dedicated, REQUEST_TIMEOUT};
use crate::replication::error::{ChangeError, ChangeErrorKind, with_timeout};
use crate::replication::probe::ProbeConnection;
use crate::replication::slot::ReplicationConnection;
use crate::timelines::SHUTDOWN_CHECK_INTERVAL;
use crate::url;
use gcache_core::topology::model::identity::DatabaseIdentity;
use gcache_runtime::config::{self, Pooler};
use gcache_runtime::task::boxed;

const NO_HISTORY: &str = "follow needs the database's system identifier and timeline";

const READS_STANDBY: &str = "follow needs an origin.url that reads from the primary; remove target_session_attrs, \
    and list standbys in origin.replicas";

const OTHER_DATABASE: &str = "changes.url and origin.url lead to different databases; point both at the same \
    database on the same primary";

const NO_IDENTITY: &str = "cannot check that changes.url and origin.url lead to the same database; GRANT both roles \
    SELECT on pg_database, and EXECUTE on pg_control_system and pg_postmaster_start_time";

/// The primary of a PostgreSQL origin, as a source of changes. It holds no connection itself.
#[derive(Clone)]
pub struct ChangeSource {
    pub(crate) origin: Arc<OriginState>,
    /// The dialer for `changes.url`, if that is set.
    changes_dialer: Option<Dialer>,
}

/// A reservation of connections, which loads cannot use until it is dropped.
pub struct Reservation {
    origin: Arc<OriginState>,
    connections: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let connections = self.connections;
        self.origin
            .update_budget(|budget| budget.reserved -= connections);
    }
}

impl ChangeSource {
    /// Creates a source that connects to `url`, or else to `origin.url`. Reads the files that the URL refers to.
    pub fn new(
        origin: Arc<OriginState>,
        url: Option<&config::PostgresUrl>,
    ) -> Result<Self, OpenError> {
        let changes_dialer = url.map(|url| dialer(&origin, url)).transpose();
        let changes_dialer =
            changes_dialer.map_err(|reason| OpenError(format!("changes.url: {reason}")))?;
        Ok(Self {
            origin,
            changes_dialer,
        })
    }

    /// Reserves connections, leaving at least one for loads. Busy connections close when their statements complete.
    pub fn reserve(&self, connections: usize) -> Reservation {
        self.origin
            .update_budget(|budget| budget.reserved += connections);
        Reservation {
            origin: Arc::clone(&self.origin),
            connections,
        }
    }

    /// Opens a connection for ordinary SQL. Makes one attempt and logs nothing. Cancel-safe.
    pub async fn probe_connection(&self) -> Result<ProbeConnection, ChangeError> {
        let (connection, _) = boxed(self.open(Purpose::Sql)).await?;
        ProbeConnection::new(connection).await
    }

    /// Opens a connection to a WAL sender, and checks that the server supports logical decoding. Makes one attempt and
    /// logs nothing. Cancel-safe.
    pub async fn replication_connection(&self) -> Result<ReplicationConnection, ChangeError> {
        let (connection, handover) = boxed(self.open(Purpose::Replication)).await?;
        let handover = handover.expect("a replication login returns its transport");
        ReplicationConnection::new(connection, handover).await
    }

    async fn open(&self, purpose: Purpose) -> Result<(Dedicated, Option<Handover>), ChangeError> {
        let primary = &self.origin.primary;
        let pool = &primary.connections;
        // A load from a standby could cache the old row after its invalidation.
        if !pool.dialer().wants_primary() {
            return Err(ChangeErrorKind::Prerequisite.with(READS_STANDBY));
        }
        let dialer = match &self.changes_dialer {
            Some(dialer) => dialer,
            None if self.origin.is_pooled => return Err(ChangeError::pooled()),
            None => pool.dialer(),
        };
        let opened = dialer.open_dedicated(purpose, &pool.permits).await;
        let mut opened = opened.map_err(|error| ChangeError::from_login(&error))?;
        let Some(history) = opened.history else {
            let error = history_error(&opened.client).await;
            opened.close().await;
            return Err(error);
        };
        let handover = opened.handover.take();
        let identity = opened.observed.take().map(|observed| observed.identity);
        let (client, driver) = opened.keep();
        let timelines = primary.timelines().clone();
        let connection = Dedicated::new(client, driver, history, identity, timelines);
        if self.changes_dialer.is_some() {
            let check = boxed(self.check_same_database(connection.identity.as_ref()));
            with_timeout(REQUEST_TIMEOUT, "a login to origin.url", check).await??;
        }
        Ok((connection, handover))
    }

    /// Following another database, or same-named tables in another schema, would leave the cache stale while it appears
    /// current.
    async fn check_same_database(
        &self,
        followed: Option<&DatabaseIdentity>,
    ) -> Result<(), ChangeError> {
        let followed = followed.ok_or_else(|| ChangeErrorKind::Prerequisite.with(NO_IDENTITY))?;
        let primary = &self.origin.primary;
        if self.is_used_by_loads(followed) {
            return Ok(());
        }
        // The pool's last login may predate a change.
        primary.identify().await;
        if self.is_used_by_loads(followed) {
            return Ok(());
        }
        if let Some(error) = primary.connections.last_error() {
            return Err(ChangeErrorKind::Unavailable.with(error));
        }
        let message = match primary.timelines().identity_in_use() {
            None => NO_IDENTITY.to_owned(),
            Some(loaded)
                if loaded.has_same_database(followed) && loaded.server == followed.server =>
            {
                format!(
                    "changes.url searches the schemas {:?}, but origin.url {:?}, so a name could denote different \
                     tables; give both the same search_path, and their roles USAGE on its schemas",
                    followed.schemas, loaded.schemas
                )
            }
            Some(_) => OTHER_DATABASE.to_owned(),
        };
        Err(ChangeErrorKind::Prerequisite.with(message))
    }

    /// Whether this node's loads use the database with this identity.
    pub fn is_used_by_loads(&self, identity: &DatabaseIdentity) -> bool {
        let in_use = self.origin.primary.timelines().identity_in_use();
        in_use.is_some_and(|in_use| in_use.is_same(identity))
    }

    /// Waits until the primary is found shutting down, after which it waits for all SQL connections. Cancel-safe.
    pub async fn shutdown_begun(&self) {
        let mut shutdowns = self.origin.primary.timelines().primary_shutdowns();
        // Pool maintenance checks only `origin.url`, and not through a pooler.
        let direct = async {
            let Some(dialer) = &self.changes_dialer else {
                return std::future::pending().await;
            };
            while !dialer.detect_shutdown(SHUTDOWN_CHECK_INTERVAL).await {
                sleep(SHUTDOWN_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = shutdowns.changed() => {}
            () = direct => {}
        }
    }
}

/// Repeats the login's query, whose error is not kept.
async fn history_error(client: &Client) -> ChangeError {
    let retry = with_timeout(
        REQUEST_TIMEOUT,
        "the timeline query",
        history::try_read_primary(client),
    );
    match retry.await {
        Ok(Err(error)) if error.as_db_error().is_some() => {
            let cause = ChangeError::from_statement(&error);
            ChangeErrorKind::Prerequisite.with(format!("{NO_HISTORY}: {cause}"))
        }
        _ => ChangeErrorKind::Unavailable.with(format!("{NO_HISTORY}, but could not read them")),
    }
}

/// A user or password in `changes.url` takes precedence over the origin's settings.
fn dialer(origin: &OriginState, url: &config::PostgresUrl) -> Result<Dialer, String> {
    let address = url::resolve(url.expose())?;
    if address.is_pooled {
        return Err(
            "pgbouncer=true names a pooler; use the address of the primary itself".to_owned(),
        );
    }
    let mut section = origin.section.clone();
    section.pooler = Pooler::None;
    if address.has_own_password() {
        section.password = None;
        section.password_file = None;
        section.password_command = None;
    }
    let login = Login {
        user: address.own_user().map(str::to_owned),
        role: Some(origin.primary.connections.role().replica()),
        ..Login::named(&origin.application_name)
    };
    let connections = Connections::new(address, &section, &login, STATEMENT_TIMEOUT);
    Ok(connections.map_err(|error| error.0)?.dialer().clone())
}
