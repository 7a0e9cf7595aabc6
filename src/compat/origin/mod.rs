//! The released `Origin` trait and its constructors. The successor is [`Backend`](crate::origin::Backend).

mod bridge;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::bridge::import;
use self::bridge::{Imported, export};
use super::group::Group;
use crate::cache::{Fallback, LoadError, LoadErrorKind};
use crate::config::{self, DEFAULTS, RuntimeConfig};
use crate::ids::GroupId;
use crate::metrics::Registry;
use crate::origin::memory::Faults;
use crate::origin::rows::RowsError;
use crate::origin::{
    BoxFuture, ChangeSource, Finding, MarkedRowCallback, OpenError, Reader, Row, RowCallback,
    Timelines, check_declared, from_csv, load_rows, open_database, open_file, provision_reader,
};
use crate::ownership::replica_fences::{Position, ServerRequirement};
use crate::topology::model::rules::MAX_VALUE_BYTES;

/// The arguments of [`Origin::load_with_fallback`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct FallbackLoad<'a> {
    group: &'a Group,
    keys: &'a [Bytes],
    needs: &'a [ServerRequirement],
    max_silence: Duration,
}

/// A source of values for the cache.
pub trait Origin: Send + Sync + std::fmt::Debug {
    /// Loads `keys` of `group` in one call. Passes each key's row to `on_row` once, in any order, before returning.
    ///
    /// The caller limits the duration and concurrency of calls. If it drops the future, the origin should cancel the
    /// work.
    ///
    /// # Errors
    /// The error applies to all keys whose rows were not delivered. A failure of a single key is reported in its row.
    fn load<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>>;

    /// Checks that `group` can be loaded, without reading its rows.
    ///
    /// # Errors
    /// The group is invalid, or the origin is unavailable.
    fn check<'a>(&'a self, group: &'a Group) -> BoxFuture<'a, Result<(), LoadError>>;

    /// Returns the `groups` whose tables have changed since their statements were planned, and discards those plans.
    /// Each change is reported once. Does not wait for table locks. Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable.
    #[doc(hidden)]
    fn detect_schema_changes<'a>(
        &'a self,
        _groups: &'a [GroupId],
    ) -> BoxFuture<'a, Result<Vec<GroupId>, LoadError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Validates a key that is being invalidated, using the same rules as [`load`](Self::load). A well-formed key is
    /// accepted promptly, even if the origin is unreachable. Cancel-safe.
    ///
    /// # Errors
    /// [`BadKey`](LoadErrorKind::BadKey) with the accepted form, or [`Unavailable`](LoadErrorKind::Unavailable) if
    /// the key looks misspelled and the group's key type cannot be determined.
    fn check_key<'a>(
        &'a self,
        group: &'a Group,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { check_declared(&(&group.spec.source).into(), key) })
    }

    /// Validates a group before it is applied, without reading its rows or retaining any state. The group's ID may be a
    /// placeholder.
    ///
    /// The default reports the result of [`check`](Self::check). Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// The origin is unavailable or timed out. Problems with the group are returned as findings.
    fn inspect<'a>(&'a self, group: &'a Group) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async { Finding::from_check(self.check(group).await) })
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

    /// Like [`load`](Self::load), but reads each key from any server that meets its freshness requirement. `needs` is
    /// in the order of `keys`.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    fn load_where<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        needs: &'a [ServerRequirement],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        let _ignored_without_replicas = needs;
        self.load(group, keys, on_row)
    }

    /// Like [`load_where`](Self::load_where), but falls back to a replica for keys that require the primary while the
    /// primary is unreachable.
    ///
    /// # Errors
    /// See [`load`](Self::load).
    #[doc(hidden)]
    fn load_with_fallback<'a>(
        &'a self,
        load: FallbackLoad<'a>,
        on_row: &'a mut MarkedRowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            let mut on_row = |index: usize, row: Row| on_row(index, row, Fallback::None);
            self.load_where(load.group, load.keys, load.needs, &mut on_row)
                .await
        })
    }

    /// Returns the reason if a lock in the origin is blocking the loads of `group`.
    #[doc(hidden)]
    fn blocked(&self, _group: &Group) -> Option<LoadError> {
        None
    }

    /// Whether the origin is in slow start after an outage. The caller should then prioritize the keys with the most
    /// waiters.
    fn is_scarce(&self) -> bool {
        false
    }

    /// Returns the number of connections per server that this process requests; 0 if the origin uses none.
    fn wanted(&self) -> u32 {
        0
    }

    /// Sets the connection limit per server, capped at [`wanted`](Self::wanted), which is also the limit for `None`.
    /// Excess connections are closed when they become idle. The second argument is the cluster-wide limit, or 0 if none
    /// is set.
    fn allow(&self, _connections: Option<u32>, _cluster_limit: u32) {}

    /// Waits until the number of open connections is within the limit. Cancel-safe.
    fn are_kept(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Whether the origin has read replicas.
    fn has_replicas(&self) -> bool {
        false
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
    fn is_away(&self) -> bool {
        false
    }

    /// Checks, within the timeout, whether the server that has the current data is reachable.
    #[doc(hidden)]
    fn probe(&self, _timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(!self.is_away()))
    }

    /// Resets any backoff after this node recovers from a network partition.
    #[doc(hidden)]
    fn network_restored(&self) {}

    /// Returns each replica's description, without credentials, and the reason if it is not in use.
    fn replicas(&self) -> Vec<(String, Result<(), String>)> {
        Vec::new()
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

    /// Performs connection pool maintenance. Call it every few seconds.
    ///
    /// Cancel-safe; the caller applies the timeout.
    ///
    /// # Errors
    /// A connection could not be reopened.
    fn tend(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// The timelines that this origin shares with the node's control plane, if it has any.
    #[doc(hidden)]
    fn timelines(&self) -> Option<Timelines> {
        None
    }

    /// Returns the source of this origin's change stream, at `url` or else at the origin's own address. `None` if the
    /// origin has no WAL. Reads the files referenced by `url`, but opens no connection.
    #[doc(hidden)]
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

/// Loads `keys` of `group` in one call, and returns their rows in the same order.
///
/// # Errors
/// The load failed, or did not deliver every row.
pub async fn load_all(
    origin: &dyn Origin,
    group: &Group,
    keys: &[Bytes],
) -> Result<Vec<Row>, LoadError> {
    load_rows(&Imported(origin), &group.into(), keys).await
}

/// Opens an in-memory origin with the rows of a file.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn open_rows(path: &Path, faults: Faults) -> Result<Arc<dyn Origin>, RowsError> {
    open_file(path, faults).map(export)
}

/// Creates an in-memory origin with the rows of `csv` as its only table.
///
/// # Errors
/// The text is malformed.
pub fn embedded(table: &str, csv: &str, faults: Faults) -> Result<Arc<dyn Origin>, RowsError> {
    from_csv(table, csv, faults).map(export)
}

/// Opens a PostgreSQL origin with the limits in `section`. `name` is the `application_name`, unless the URL sets one.
/// It connects lazily, so an unavailable server is not an error here.
///
/// # Errors
/// The URL is invalid, or a file referenced by the URL or by `section` is invalid. The error never contains a
/// credential.
pub fn open_postgres(
    url: &config::PostgresUrl,
    section: &config::Origin,
    name: &str,
) -> Result<Arc<dyn Origin>, OpenError> {
    let config = RuntimeConfig {
        origin: section.into(),
        changes: super::config::attached_changes(url),
        ..DEFAULTS.clone()
    };
    open_database(url, &config, name, MAX_VALUE_BYTES).map(export)
}

/// Creates or updates a read-only database role for `schemas`, and returns the tables that it cannot read.
///
/// # Errors
/// The connection or a statement failed.
pub async fn make_reader(
    url: &config::PostgresUrl,
    section: &config::Origin,
    reader: &Reader,
    schemas: &[String],
) -> Result<Vec<String>, String> {
    let access = provision_reader(url, &section.into(), reader, schemas).await?;
    Ok(access.unreadable)
}
