//! The origin: where values are loaded from. One trait, one implementation per kind of origin.
//!
//! Called by a node's loader and by the load generator's verification, in batches; nothing here caches,
//! retries or coalesces.

mod keys;
mod limit;
pub mod memory;
mod postgres;
pub mod rows;
mod timelines;

pub(crate) use self::postgres::catalog;
pub(crate) use self::postgres::changes;
#[doc(hidden)]
pub use self::postgres::changes::ChangeSource;
pub(crate) use self::postgres::changes::schema as follow;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use self::postgres::fuzz;
pub use self::postgres::role::{Reader, make_reader};
pub(crate) use self::postgres::role::{ReaderAccess, provision_reader};

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::keys::redacted;
pub(crate) use self::limit::ValueLimit;
pub use self::postgres::OpenError;
use self::rows::RowsError;
#[doc(hidden)]
pub use self::timelines::Timelines;
use crate::cache::{Fallback, LoadError, LoadErrorKind};
use crate::config;
use crate::ids::GroupId;
use crate::metrics::Registry;
use crate::ownership::fences::{Need, Position};
use crate::topology::model::group::Group;
use crate::topology::model::rules::MAX_VALUE_BYTES;

/// What became of one key: its value, none if the origin has no such key, or why it cannot be had.
pub type Row = Result<Option<Bytes>, LoadError>;

/// Takes the row of a key as soon as it comes: the key's place among those asked for, and the row.
pub type Land<'a> = dyn FnMut(usize, Row) + Send + 'a;

/// As [`Land`], with whether an unreachable primary affected the row.
#[doc(hidden)]
pub type LandMarked<'a> = dyn FnMut(usize, Row, Fallback) + Send + 'a;

/// The arguments of [`Origin::load_with_fallback`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct FallbackLoad<'a> {
    pub(crate) group: &'a Group,
    pub(crate) keys: &'a [Bytes],
    /// In the order of `keys`.
    pub(crate) needs: &'a [Need],
    /// How long the primary may leave a trivial query unanswered before it counts as unreachable.
    pub(crate) max_silence: Duration,
}

/// A boxed future, so that an origin can be chosen when the process starts.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Something that an operator should know of a group before it is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The group cannot be loaded; otherwise it can.
    pub is_error: bool,
    /// What was found, and what would be right; never a value or a credential.
    pub text: String,
}

impl Finding {
    /// The group cannot be loaded, for this reason.
    #[must_use]
    pub fn error(text: impl Into<String>) -> Self {
        Self {
            is_error: true,
            text: text.into(),
        }
    }

    /// The group can be loaded, but.
    #[must_use]
    pub fn warning(text: impl Into<String>) -> Self {
        Self {
            is_error: false,
            text: text.into(),
        }
    }

    /// Returns what a check comes to: a mistake of the group is a finding, a failure of the origin an error.
    fn of(checked: Result<(), LoadError>) -> Result<Vec<Self>, LoadError> {
        match checked {
            Ok(()) => Ok(Vec::new()),
            Err(error) => match error.kind {
                LoadErrorKind::BadStatement | LoadErrorKind::BadValue | LoadErrorKind::BadKey => {
                    Ok(vec![Self::error(error.message)])
                }
                LoadErrorKind::Unavailable
                | LoadErrorKind::Timeout
                | LoadErrorKind::TooLarge
                | LoadErrorKind::Overloaded
                | LoadErrorKind::Internal => Err(error),
            },
        }
    }
}

/// Loads `keys` of `group` in one call, and returns their rows in their order: for whoever needs all of them at once.
///
/// # Errors
/// If any of them has not landed.
pub async fn load_all(
    origin: &dyn Origin,
    group: &Group,
    keys: &[Bytes],
) -> Result<Vec<Row>, LoadError> {
    let mut rows: Vec<Option<Row>> = vec![None; keys.len()];
    let mut land = |place: usize, row| rows[place] = Some(row);
    origin.load(group, keys, &mut land).await?;
    let landed: Vec<Row> = rows.into_iter().flatten().collect();
    match landed.len() == keys.len() {
        true => Ok(landed),
        false => Err(unanswered(landed.len(), keys.len())),
    }
}

/// An origin has ended a load without a word of some keys.
pub(crate) fn unanswered(answered: usize, keys: usize) -> LoadError {
    let message = format!("the origin returned results for only {answered} of {keys} keys");
    LoadError::new(LoadErrorKind::Internal, message)
}

/// Where values come from.
pub trait Origin: Send + Sync + std::fmt::Debug {
    /// Loads `keys` of `group` in one call. Each key's row lands once, in any order, before this ends.
    ///
    /// The caller bounds the time and the number of calls at once, and may drop the future: then the
    /// origin should stop working for it.
    ///
    /// # Errors
    /// Why the keys whose rows have not landed cannot be had; a single key's failure is its row's.
    fn load<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        land: &'a mut Land<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>>;

    /// Whether `group` can be loaded at all, found out without touching its rows.
    ///
    /// # Errors
    /// What is wrong with the group, or with the origin.
    fn check<'a>(&'a self, group: &'a Group) -> BoxFuture<'a, Result<(), LoadError>>;

    /// Returns those of `groups` whose tables have changed since they were planned, each once per change, and discards
    /// their plans. Waits for no table lock. The caller bounds the time, and may drop the future.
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

    /// Checks a key that is being invalidated by the rules that [`load`](Self::load) applies to it. A well-formed key
    /// is accepted promptly, even if the origin is unreachable. Cancel-safe.
    ///
    /// # Errors
    /// [`BadKey`](LoadErrorKind::BadKey) with the accepted form, or [`Unavailable`](LoadErrorKind::Unavailable) if
    /// the key looks misspelled and the group's key type cannot be determined.
    fn check_key<'a>(
        &'a self,
        group: &'a Group,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { keys::check_declared(&group.spec.source, key) })
    }

    /// Returns what is to be said of a group before it is applied, found out without reading its rows and
    /// leaving no trace of it. Its id may be one that no group has.
    ///
    /// An origin that knows no more than [`check`](Self::check) need not say more. The caller bounds
    /// the time, and may drop the future.
    ///
    /// # Errors
    /// Why it could not be found out: the origin is away or too slow. What is wrong with the group is
    /// a finding.
    fn inspect<'a>(&'a self, group: &'a Group) -> BoxFuture<'a, Result<Vec<Finding>, LoadError>> {
        Box::pin(async { Finding::of(self.check(group).await) })
    }

    /// Makes ready what the first loads would have to wait for. Everything works without it, later.
    ///
    /// The caller bounds the time, and may drop the future.
    ///
    /// # Errors
    /// Why it is not ready: the origin is away.
    fn prepare(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// The same as [`load`](Self::load), from any server that meets the need of a key: `needs` are in the order of `keys`.
    ///
    /// # Errors
    /// Those of [`load`](Self::load).
    fn load_where<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        needs: &'a [Need],
        land: &'a mut Land<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        let _only_one_server = needs;
        self.load(group, keys, land)
    }

    /// As [`load_where`](Self::load_where), but while the primary is unreachable, a replica serves the keys that need it.
    ///
    /// # Errors
    /// Those of [`load`](Self::load).
    #[doc(hidden)]
    fn load_with_fallback<'a>(
        &'a self,
        load: FallbackLoad<'a>,
        land: &'a mut LandMarked<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            let mut land = |place: usize, row: Row| land(place, row, Fallback::None);
            self.load_where(load.group, load.keys, load.needs, &mut land)
                .await
        })
    }

    /// Why the loads of `group` are stalled, if a lock in the origin blocks them.
    #[doc(hidden)]
    fn blocked(&self, _group: &Group) -> Option<LoadError> {
        None
    }

    /// Whether the origin has just come back and is given few calls, so that those are to go first that most callers wait
    /// for.
    fn is_scarce(&self) -> bool {
        false
    }

    /// Returns how many connections to each server this process would have; 0 if the origin needs none.
    fn wanted(&self) -> u32 {
        0
    }

    /// Allows so many connections to each server from now on, and no more than [`wanted`](Self::wanted): without a number
    /// as many as that. Those beyond it are closed as soon as nothing needs them.
    /// `all` is how many all nodes together may have; 0 if nobody says.
    fn allow(&self, _connections: Option<u32>, _all: u32) {}

    /// Waits until there are no more connections than are allowed. Cancel-safe.
    fn are_kept(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Whether there are replicas that may be asked for a key.
    fn has_replicas(&self) -> bool {
        false
    }

    /// Returns what an operator should know of the origin, beside its replicas: each names the server and, where one is to
    /// be changed, the setting.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the warnings of the last successful [`check`](Self::check) of a group, without any I/O.
    fn group_warnings(&self, _group: GroupId) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether none of its servers can be asked, as far as is known.
    fn is_away(&self) -> bool {
        false
    }

    /// Tests within `limit` whether the server that has the current data is reachable.
    #[doc(hidden)]
    fn probe(&self, _limit: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(!self.is_away()))
    }

    /// Ends any backoff, because this node was cut off from the network and is connected again.
    #[doc(hidden)]
    fn network_restored(&self) {}

    /// Returns the replicas as an operator may see them, and why one is not read.
    fn replicas(&self) -> Vec<(String, Result<(), String>)> {
        Vec::new()
    }

    /// Returns how far the primary's log goes, and which database it is of: whatever was committed before this call is
    /// before it.
    ///
    /// The caller bounds the time, and may drop the future.
    ///
    /// # Errors
    /// Why that is not known: there is no log, or the primary is away.
    fn position(&self) -> BoxFuture<'_, Result<(i64, Position), LoadError>> {
        Box::pin(async {
            let message = "this origin has no WAL";
            Err(LoadError::new(LoadErrorKind::Internal, message))
        })
    }

    /// Looks at the replicas: which of them are there, and how far they lag. Ends when it is time to look again.
    fn watch_replicas(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Looks after what the origin keeps: to be called every few seconds.
    ///
    /// The caller bounds the time, and may drop the future.
    ///
    /// # Errors
    /// What could not be made ready again.
    fn tend(&self) -> BoxFuture<'_, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    /// The timelines that this origin shares with the node's control plane, if it has any.
    #[doc(hidden)]
    fn timelines(&self) -> Option<Timelines> {
        None
    }

    /// The source of this origin's changes, at `url` or else at the origin's own address. `None` if it has no WAL. Reads
    /// the files that `url` names, and opens no connection.
    #[doc(hidden)]
    fn change_source(
        &self,
        _url: Option<&config::PostgresUrl>,
    ) -> Option<Result<ChangeSource, OpenError>> {
        None
    }

    /// The origin as an operator may see it: no credentials.
    fn describe(&self) -> String;

    /// Begins to count in `registry`, if the origin has something to count that its callers do not.
    fn register(&self, _registry: &Registry) {}
}

/// An origin at a PostgreSQL server, within the bounds of `section`, where its connections are called `name` unless the
/// URL has another. It connects when it is first asked, for
/// rows or to prepare: a server that is away is no error here.
///
/// # Errors
/// What is wrong with the URL or with the files that it and `section` name; never a credential.
pub fn open_postgres(
    url: &config::PostgresUrl,
    section: &config::Origin,
    name: &str,
) -> Result<Arc<dyn Origin>, OpenError> {
    open_postgres_limited(url, section, name, MAX_VALUE_BYTES)
}

/// As [`open_postgres`], but values above `transport_bytes` are never read from the database.
pub(crate) fn open_postgres_limited(
    url: &config::PostgresUrl,
    section: &config::Origin,
    name: &str,
    transport_bytes: u64,
) -> Result<Arc<dyn Origin>, OpenError> {
    let postgres = postgres::Postgres::open(url, section, name, transport_bytes)?;
    Ok(Arc::new(postgres))
}

/// Opens an embedded origin with the rows of a file.
///
/// # Errors
/// What is wrong with the file, and where.
pub fn open_rows(path: &Path, faults: memory::Faults) -> Result<Arc<dyn Origin>, RowsError> {
    Ok(Arc::new(memory::Memory::new(rows::read(path)?, faults)))
}

/// An embedded origin with the rows of a CSV text, as table `table`.
///
/// # Errors
/// What is wrong with the text, and where.
pub fn embedded(
    table: &str,
    csv: &str,
    faults: memory::Faults,
) -> Result<Arc<dyn Origin>, RowsError> {
    Ok(Arc::new(memory::Memory::new(
        rows::from_csv(table, csv)?,
        faults,
    )))
}
