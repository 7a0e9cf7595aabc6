//! The origins that load values on a cache miss: PostgreSQL, and an embedded one in `memory`.
//!
//! A node's loader and the load generator's verification call a `Backend` with batches of keys. Caching and request
//! coalescing are the caller's responsibility. The modules for PostgreSQL, from the lowest layer:
//!
//! | Part | Modules | Job |
//! |---|---|---|
//! | Errors | `pg_error`, `error` | Classify failures |
//! | Connections | `url`, `pool`, `replica` | Open and limit connections, and track read replicas |
//! | Replication | `replication` | Create slots and stream the WAL |
//! | Loads | `analysis`, `load` | Build and check a group's statement, route keys to servers, and run it |
//! | Database state | `schema`, `publication` | Read the tables, and what they lack for being followed |
//! | Followed groups | `statements`, `follow` | Find a group's dependencies, and detect schema changes |
//! | Database setup | `setup` | Prepare the role, the publication and the replica identities, and undo that |
//! | Entry points | `changes`, `inspect`, `database`, `catalog` | Serve the change reader, the node and the CLI |

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod analysis;
pub mod catalog;
pub mod changes;
mod database;
mod error;
mod finding;
pub mod follow;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod inspect;
mod keys;
mod load;
pub mod memory;
mod pg_error;
mod pool;
mod publication;
mod replica;
mod replication;
mod request;
mod schema;
pub mod setup;
mod statements;
mod timelines;
mod url;

pub(crate) use self::changes::ChangeSource;
pub(crate) use self::error::OpenError;
pub use self::finding::Finding;
pub use self::keys::redacted;
pub use self::pg_error::PgError;
pub use self::pool::dial::upstream::{Duplex, Link, Upstream};
pub use self::pool::session::OUTPUT_SETTINGS;
pub use self::publication::server::GUARD_VERSION;
pub use self::replication::old_minor::LOST_DEFAULT_VERSIONS;
pub use self::request::{FallbackRequest, ValueLimit};
pub use self::request::{MarkedRowCallback, Row, RowCallback};
pub use self::setup::role::Reader;
pub use self::setup::role::{
    Administrator, Progress, ReaderAccess, password, provision_reader, search_path_in,
    verify_reader, with_password, with_search_path,
};
pub use self::statements::catalog::STABLE_BUILT_INS;
pub use self::timelines::Timelines;

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::database::Postgres;
use self::memory::rows::{self, RowsError};
use gcache_core::cache::{Fallback, LoadError, LoadErrorKind};
use gcache_core::ownership::replica_fences::{Position, ServerRequirement};
use gcache_core::topology::model::group::{CacheGroup, GroupDefinition};
use gcache_runtime::config;
use gcache_runtime::metrics::Registry;
use gcache_sql::dependencies::row_filter::RowTest;
use gcache_sql::{Derivation, Learning, Statements};
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::GroupId;

/// A boxed future, so that an origin can be chosen when the process starts.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Loads `keys` of `group` in one call, and collects the rows in the order of `keys`.
///
/// # Errors
/// The load failed, or returned no result for some key.
pub async fn load_rows(
    origin: &dyn Loading,
    group: &CacheGroup,
    keys: &[Bytes],
) -> Result<Vec<Row>, LoadError> {
    let mut rows: Vec<Option<Row>> = vec![None; keys.len()];
    let mut on_row = |index: usize, row| rows[index] = Some(row);
    let kind = group.entry_kind(keys.first().map_or(&[], |key| key));
    origin.load_entries(kind, group, keys, &mut on_row).await?;
    let loaded: Vec<Row> = rows.into_iter().flatten().collect();
    if loaded.len() == keys.len() {
        Ok(loaded)
    } else {
        Err(incomplete_load(loaded.len(), keys.len()))
    }
}

/// The error for a load that completed without a result for every key.
pub fn incomplete_load(returned: usize, keys: usize) -> LoadError {
    let message = format!("the origin returned results for only {returned} of {keys} keys");
    LoadError::new(LoadErrorKind::Internal, message)
}

/// A source of values for the cache. Callers that need only one of its parts take that trait.
pub trait Backend: Loading + Administration {}

impl<T: Loading + Administration> Backend for T {}

/// Loads rows and results, and tracks which servers are current enough to provide them.
pub trait Loading: Send + Sync + std::fmt::Debug {
    /// Loads `keys` of `group` in one call. Passes each key's row to `on_row` once, in any order, before returning.
    ///
    /// The caller limits the duration and concurrency of calls. If it drops the future, the origin should cancel the
    /// work.
    ///
    /// # Errors
    /// The error applies to all keys whose rows were not delivered. A failure of a single key is reported in its row.
    fn load<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>>;

    /// As [`load`](Self::load), for rows or for the results of a statement group.
    fn load_entries<'a>(
        &'a self,
        _kind: EntryKind,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        self.load(group, keys, on_row)
    }

    /// Like [`load`](Self::load), but reads each key from any server that meets its freshness requirement. `needs` is
    /// in the order of `keys`.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    fn load_fenced<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        needs: &'a [ServerRequirement],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        let _ignored = needs;
        self.load(group, keys, on_row)
    }

    /// Like [`load_fenced`](Self::load_fenced), but while the primary is unreachable, a replica serves the keys that
    /// require the primary.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    fn load_with_fallback<'a>(
        &'a self,
        load: FallbackRequest<'a>,
        on_row: &'a mut MarkedRowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            let mut on_row = |index: usize, row: Row| on_row(index, row, Fallback::None);
            self.load_fenced(load.group, load.keys, load.needs, &mut on_row)
                .await
        })
    }

    /// Loads a result key with `sql` in place of its statement, which has the same parameters and columns.
    fn load_rewritten<'a>(
        &'a self,
        _group: &'a CacheGroup,
        _key: &'a Bytes,
        _sql: &'a str,
        _on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { Err(incomplete_load(0, 1)) })
    }

    /// Whether `test` returns no row for the arguments of a result key. False if it is slow.
    ///
    /// # Errors
    /// As for a load of that key.
    fn is_unaffected<'a>(
        &'a self,
        _group: &'a CacheGroup,
        _key: &'a [u8],
        _test: &'a RowTest,
    ) -> BoxFuture<'a, Result<bool, LoadError>> {
        Box::pin(async { Ok(false) })
    }

    /// Checks a key that is being invalidated by the rules that [`load`](Self::load) applies to it. A well-formed key
    /// is accepted promptly, even if the origin is unreachable. Cancel-safe.
    ///
    /// # Errors
    /// [`BadKey`](LoadErrorKind::BadKey) with the accepted form, or [`Unavailable`](LoadErrorKind::Unavailable) if
    /// the key looks misspelled and the group's key type cannot be determined.
    fn check_key<'a>(
        &'a self,
        group: &'a CacheGroup,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { keys::check_declared(&group.definition.source, key) })
    }

    /// Returns the error to report if a lock in the origin is blocking the loads of `group`.
    fn blocked(&self, _group: &CacheGroup) -> Option<LoadError> {
        None
    }

    /// The longest recent execution time of the statement behind a result key, if this node has run it.
    fn execution_time(&self, _group: &CacheGroup, _key: &[u8]) -> Option<Duration> {
        None
    }

    /// How long the database has been executing the statement of a result key, under any versions.
    fn running_time(&self, _group: GroupId, _key: &[u8]) -> Option<Duration> {
        None
    }

    /// Whether the origin is in slow start after an outage. The caller should then prioritize the keys with the most
    /// waiters.
    fn is_ramping_up(&self) -> bool {
        false
    }

    /// Whether the origin has read replicas.
    fn has_replicas(&self) -> bool {
        false
    }

    /// Returns the primary's system identifier and WAL position. The position covers every transaction that committed
    /// before this call.
    ///
    /// Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin has no WAL, or the primary is unavailable.
    fn position(&self) -> BoxFuture<'_, Result<(i64, Position), LoadError>> {
        Box::pin(async {
            let message = "this origin has no WAL";
            Err(LoadError::new(LoadErrorKind::Internal, message))
        })
    }

    /// Polls the availability and lag of the replicas once. Returns when the next poll is due.
    fn watch_replicas(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// The timelines that this origin shares with the node's control plane, if it has any.
    fn timelines(&self) -> Option<Timelines> {
        None
    }
}

/// Checks groups against an origin, manages its connections, and reports its state.
pub trait Administration: Send + Sync + std::fmt::Debug {
    /// Checks that `group` can be loaded, without reading its rows.
    ///
    /// # Errors
    /// The group is invalid, or the origin is unavailable.
    fn check<'a>(&'a self, group: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>>;

    /// Returns the groups whose tables have changed since they were planned, and discards their plans. Each change is
    /// reported once. Does not wait for table locks. Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn detect_schema_changes<'a>(
        &'a self,
        _groups: &'a [GroupId],
    ) -> BoxFuture<'a, Result<Vec<GroupId>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Whether the group needs a [`check`](Self::check), because its tables have changed or its loads fail. `None` if
    /// that is unknown without a check.
    fn needs_check(&self, _group: GroupId) -> Option<bool> {
        None
    }

    /// Validates a group before it is applied, without reading its rows or retaining any state. The group's ID may be a
    /// placeholder.
    ///
    /// The default reports the result of [`check`](Self::check). Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable or timed out. Problems with the group are returned as findings.
    fn inspect<'a>(
        &'a self,
        group: &'a CacheGroup,
    ) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async { Finding::from_check(self.check(group).await) })
    }

    /// Describes the published tables whose replica identity adds much WAL, with remedies that keep these table and query
    /// groups working. Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn wal_warnings<'a>(
        &'a self,
        _: &'a [GroupDefinition],
    ) -> BoxFuture<'a, Result<Vec<String>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// The reasons to update the database server. Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn server_warnings(&self) -> BoxFuture<'_, Result<Vec<String>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Describes each published table on which UPDATE and DELETE fail, with the repair. Cancel-safe; the caller applies
    /// the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn unwritable_tables(&self) -> BoxFuture<'_, Result<Vec<String>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Checks the publication, and the named learning groups against it and the application's privileges. Cancel-safe;
    /// the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn audit<'a>(
        &'a self,
        _: &'a [(&'a str, &'a Learning)],
    ) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Those of the named tables that the group's application is known to have no access to. Cancel-safe; the caller
    /// applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn unreadable_tables<'a>(
        &'a self,
        _group: &'a str,
        _names: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Derives the dependencies of statements without running them. Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable, or is not PostgreSQL.
    fn derive<'a>(
        &'a self,
        _: &'a Statements,
    ) -> BoxFuture<'a, Result<Arc<Derivation>, LoadError>> {
        Box::pin(async {
            Err(LoadError::new(
                LoadErrorKind::BadStatement,
                "statements need a PostgreSQL origin",
            ))
        })
    }

    /// Warms up the origin, for example by opening connections. Optional: loads otherwise do this on demand.
    ///
    /// Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    fn prepare(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the number of connections per server that this process requests; 0 if the origin uses none.
    fn desired_connections(&self) -> u32 {
        0
    }

    /// Sets the connection limit per server, capped at `desired_connections`, which is also the limit for `None`. Excess
    /// connections are closed when they become idle. `cluster_limit` is the cluster-wide limit, or 0 if none is set.
    fn limit_connections(&self, _connections: Option<u32>, _cluster_limit: u32) {}

    /// Sets the number of members that divide the cluster-wide limit, and how much of it following changes takes.
    fn set_cluster_size(&self, _members: usize, _reserved_connections: u32) {}

    /// Waits until the number of open connections is within the limit. Cancel-safe.
    fn wait_for_connection_limit(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Returns warnings for the operator, other than replica status. Each names the server and any setting to change.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the warnings of the last successful [`check`](Self::check) of a group, without any I/O.
    fn group_warnings(&self, _group: GroupId) -> Vec<String> {
        Vec::new()
    }

    /// Whether all of the origin's servers are known to be unavailable.
    fn is_unavailable(&self) -> bool {
        false
    }

    /// Tests within `limit` whether the server that has the current data is reachable.
    fn probe(&self, _limit: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(!self.is_unavailable()))
    }

    /// Gets a connection to the primary, and logs in if none is open. The caller applies the timeout.
    ///
    /// # Errors
    /// The login failed.
    fn connect(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// Logs in to the primary, even if connections are open. The caller applies the timeout.
    ///
    /// # Errors
    /// The login failed, which [`warnings`](Self::warnings) then reports too.
    fn test_login(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// Resets any backoff after this node recovers from a network partition.
    fn network_restored(&self) {}

    /// Returns each replica's description, without credentials, and the reason if it is not in use.
    fn replicas(&self) -> Vec<(String, Result<(), String>)> {
        Vec::new()
    }

    /// Performs connection pool maintenance. Call it every few seconds.
    ///
    /// Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// A connection could not be reopened.
    fn maintain(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the source of this origin's changes, which connects to `url` or else to the origin's own address.
    /// Returns `None` if the origin has no WAL. Reads the files that `url` refers to, but opens no connection.
    fn change_source(
        &self,
        _url: Option<&config::PostgresUrl>,
    ) -> Option<Result<ChangeSource, OpenError>> {
        None
    }

    /// Describes the origin for operators, without credentials.
    fn describe(&self) -> String;

    /// Registers the origin's own metrics, if it has any.
    fn register(&self, _registry: &Registry) {}
}

/// Opens a PostgreSQL origin without connecting. Its connections have the application name `name` unless the URL sets
/// one, and it never reads a value above `transport_bytes`.
///
/// # Errors
/// The URL is invalid, or so is a file that the URL or `config` refers to. The error contains no credentials.
pub fn open_database(
    url: &config::PostgresUrl,
    config: &config::RuntimeConfig,
    name: &str,
    transport_bytes: u64,
) -> Result<Arc<dyn Backend>, OpenError> {
    let postgres = Postgres::open(url, config, name, transport_bytes)?;
    Ok(Arc::new(postgres))
}

/// Opens an embedded origin with the rows of a file.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn open_file(path: &Path, faults: memory::Faults) -> Result<Arc<dyn Backend>, RowsError> {
    Ok(Arc::new(memory::Memory::new(rows::read(path)?, faults)))
}

/// Creates an embedded origin with one table, from CSV text.
///
/// # Errors
/// The text is malformed.
pub fn from_csv(
    table: &str,
    csv: &str,
    faults: memory::Faults,
) -> Result<Arc<dyn Backend>, RowsError> {
    Ok(Arc::new(memory::Memory::new(
        rows::from_csv(table, csv)?,
        faults,
    )))
}
