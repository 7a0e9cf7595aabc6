//! Session settings: output formats that do not depend on the server's defaults, timeouts, and read-only mode.
//!
//! A direct connection sets them at startup. Behind a pooler, sessions are shared with other clients, so each
//! transaction sets them with `SET LOCAL`.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

use super::catalog_path::CATALOG_PATH;
use crate::timelines::Timelines;
use crate::url::Address;
use gcache_runtime::config::{OriginConfig, Pooler};
use gcache_types::overload::slots::MAX_EXECUTION;

/// The settings that determine the text output of values.
pub const OUTPUT_SETTINGS: [(&str, &str); 7] = [
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "1"),
    ("bytea_output", "hex"),
    ("xmlbinary", "base64"),
    ("quote_all_identifiers", "off"),
];

/// Locale settings that change how values are printed. They follow the database and not a constant, because
/// `lc_monetary` also defines what a stored `money` value means: 1000 is ¥1,000 or $10.00.
const LOCALES: [&str; 3] = ["lc_monetary", "lc_numeric", "lc_time"];

/// A FROM item `o (name, value)` with each setting that the role overrides, and the database's value for it or else
/// `C`. The server's own value is hidden from a role that overrides it.
const ROLE_OVERRIDES: &str = "(SELECT split_part(c, '=', 1), coalesce((array_agg(split_part(c, '=', 2) \
       ORDER BY s.setdatabase DESC) FILTER (WHERE s.setrole = 0))[1], 'C') \
     FROM pg_catalog.pg_db_role_setting s, unnest(s.setconfig) c \
     WHERE (s.setrole = 0 OR pg_catalog.pg_get_userbyid(s.setrole) = session_user) \
       AND s.setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())) \
     GROUP BY 1 HAVING bool_or(s.setrole <> 0)) AS o (name, value)";

/// The session marker: a custom setting with a random value. A session that does not report it back is behind a pooler.
const MARKER: &str = "gcache.session";

/// Server-side TCP keepalives, so that a dead client holds its connection for 45 seconds instead of two hours.
const KEEPALIVES: [(&str, u32); 3] = [
    ("tcp_keepalives_idle", 30),
    ("tcp_keepalives_interval", 5),
    ("tcp_keepalives_count", 3),
];

/// How long a statement may occupy its connection while it waits for a lock. It is then retried (`lock_retry`).
const LOCK_TIMEOUT: Duration = Duration::from_millis(5);

/// The lock timeout on a read replica, after which the group falls back to the primary. A replayed lock is held until
/// its commit is replayed, which can be long after the primary has released it.
const REPLICA_LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// How often a statement under the extended timeout checks whether its connection has been closed.
const CONNECTION_CHECK_MS: u32 = 100;

/// Returns SQL that begins a transaction like `begin`, with the lock timeout `limit`. `None` disables the timeout.
pub(crate) fn with_lock_timeout(begin: Option<&str>, limit: Option<Duration>) -> String {
    let begin = begin.unwrap_or("BEGIN READ ONLY");
    let limit = limit.map_or(0, |limit| limit.max(LOCK_TIMEOUT).as_millis());
    format!("{begin}; SET LOCAL lock_timeout = {limit}")
}

/// The settings for new sessions.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pooler: Pooler,
    statement_timeout: Duration,
    /// Whether the origin has read replicas. If so, a server in recovery is a replica, whose loads can fall back to the
    /// primary.
    has_replicas: bool,
    /// See [`Address::search_path`].
    search_path: Option<String>,
    /// The SQL that begins each transaction behind a pooler. Clones share it, and each login updates it.
    transaction: Arc<Mutex<Option<Arc<str>>>>,
}

/// A failure to initialize a session.
#[derive(Debug)]
pub(crate) enum SessionError {
    /// A server or network error.
    Failed(Error),
    /// The session lacks the startup marker, so it is shared through a pooler.
    Pooled,
}

impl Session {
    /// The settings of a direct connection outside the pool.
    pub(super) fn direct(address: &Address, statement_timeout: Duration) -> Self {
        Self {
            pooler: Pooler::None,
            statement_timeout,
            has_replicas: false,
            search_path: address.search_path.clone(),
            transaction: Arc::default(),
        }
    }

    /// The settings of the connections for loads.
    pub(super) fn for_pool(
        address: &Address,
        section: &OriginConfig,
        statement_timeout: Duration,
    ) -> Self {
        let session = Self {
            pooler: address.pooler(section),
            has_replicas: !section.replicas.is_empty(),
            ..Self::direct(address, statement_timeout)
        };
        session.set_transaction(&[]);
        session
    }

    /// The SQL that applies the URL's search path to a transaction, with a leading semicolon. Empty if there is none.
    pub(super) fn local_search_path(&self) -> String {
        let path = self.search_path.as_ref();
        path.map_or_else(String::new, |path| {
            format!("; SET LOCAL search_path = {path}")
        })
    }

    /// Returns the `options` startup parameter: the operator's options, gcache's settings and the marker.
    pub(crate) fn options(&self, url_options: &str, marker: u64) -> String {
        if self.pooler == Pooler::Transaction {
            return url_options.to_owned();
        }
        // The last value wins, so the operator can override the keepalives but not the output formats.
        let mut options = String::new();
        for (name, value) in KEEPALIVES {
            options += &format!(" -c {name}={value}");
        }
        options +=
            &format!(" {url_options} -c default_transaction_read_only=on -c {MARKER}={marker}");
        for (name, value) in OUTPUT_SETTINGS {
            options += &format!(" -c {name}={value}");
        }
        if let Some(path) = &self.search_path {
            options += " -c search_path=";
            for c in path.chars() {
                // The server splits the options at unescaped white space.
                options.extend((c == '\\' || c.is_whitespace()).then_some('\\'));
                options.push(c);
            }
        }
        options.trim_start().to_owned()
    }

    /// The SQL that begins a transaction and applies all settings behind a pooler. `None` for direct connections.
    fn transaction(&self) -> Option<Arc<str>> {
        self.transaction.lock().clone()
    }

    /// The same with the search path that was admitted, because a pooler's server sessions can differ in theirs.
    pub(super) fn pinned_transaction(&self, timelines: &Timelines) -> Option<Arc<str>> {
        let begin = self.transaction()?;
        Some(match timelines.search_path() {
            Some(path) => format!("{begin}; SET LOCAL search_path = {path}").into(),
            None => begin,
        })
    }

    /// Rebuilds the SQL that begins a transaction. `locales` are the names and quoted values that replace the role's
    /// settings.
    fn set_transaction(&self, locales: &[(&str, &str)]) {
        if self.pooler == Pooler::None {
            return;
        }
        let mut begin = format!("BEGIN READ ONLY{}", self.local_search_path());
        for (name, value) in OUTPUT_SETTINGS {
            begin += &format!("; SET LOCAL {name} = '{value}'");
        }
        for name in LOCALES {
            // DEFAULT overrides any value that another client has set in the session.
            let replaced = locales.iter().find(|(replaced, _)| *replaced == name);
            let value = replaced.map_or("DEFAULT", |(_, value)| *value);
            begin += &format!("; SET LOCAL {name} = {value}");
        }
        *self.transaction.lock() = Some(format!("{begin}; SELECT {}", self.timeouts(true)).into());
    }

    /// Initializes a new session in one round trip. Returns whether the server is a standby.
    ///
    /// # Errors
    /// [`SessionError`].
    pub(crate) async fn begin(&self, client: &Client, marker: u64) -> Result<bool, SessionError> {
        let has_marker = format!("coalesce(current_setting('{MARKER}', true), '') = '{marker}'");
        // Nothing is set unless the session has the marker.
        let (columns, locale) = match self.pooler {
            Pooler::None => (
                format!(
                    "{has_marker}, CASE WHEN {has_marker} THEN {} END",
                    self.timeouts(false)
                ),
                format!("CASE WHEN {has_marker} THEN set_config(name, value, false) END"),
            ),
            Pooler::Transaction => ("true".to_owned(), "quote_literal(value)".to_owned()),
        };
        // The catalog is read first, while the short lock timeout does not apply yet.
        let check = format!("{CATALOG_PATH}; SELECT pg_is_in_recovery(), {columns}");
        let names = LOCALES.join("', '");
        let text = format!(
            "{CATALOG_PATH}; SELECT name, {locale} FROM {ROLE_OVERRIDES} WHERE name IN ('{names}'); {check}"
        );
        let response = match client.simple_query(&text).await {
            // A hardened database may hide the roles' settings.
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                client.simple_query(&check).await
            }
            response => response,
        };
        let response = response.map_err(SessionError::Failed)?;
        let rows = response.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some((row.get(0)?, row.get(1)?)),
            _ => None,
        });
        let rows: Vec<(&str, &str)> = rows.collect();
        let Some(((is_standby, "t"), locales)) = rows.split_last() else {
            return Err(SessionError::Pooled);
        };
        self.set_transaction(locales);
        Ok(*is_standby == "t")
    }

    /// Gives a pooler's transaction the extended statement timeout.
    pub(super) fn extend_transaction(&self, begin: &str) -> String {
        begin.replace(&self.ordinary_timeout(true), &self.extended_timeout(true))
    }

    /// The SQL that gives a direct session the extended or the ordinary statement timeout.
    pub(super) fn switch_timeout(&self, is_extended: bool) -> String {
        if is_extended {
            format!(
                "RESET statement_timeout; SELECT {}",
                self.extended_timeout(false)
            )
        } else {
            format!(
                "RESET client_connection_check_interval; SELECT {}",
                self.ordinary_timeout(false)
            )
        }
    }

    fn ordinary_timeout(&self, is_local: bool) -> String {
        lower_timeout("statement_timeout", self.statement_timeout, is_local)
    }

    fn extended_timeout(&self, is_local: bool) -> String {
        let limit = self.statement_timeout.max(MAX_EXECUTION);
        let timeout = lower_timeout("statement_timeout", limit, is_local);
        format!(
            "{timeout}, pg_catalog.set_config('client_connection_check_interval', '{CONNECTION_CHECK_MS}', {is_local})"
        )
    }

    /// The SQL expression that sets the timeouts of the session, or of the transaction if `is_local`.
    fn timeouts(&self, is_local: bool) -> String {
        let statement = self.ordinary_timeout(is_local);
        let lock = lower_timeout("lock_timeout", LOCK_TIMEOUT, is_local);
        if !self.has_replicas {
            return format!("pg_catalog.concat({statement}, {lock})");
        }
        let on_replica = lower_timeout("lock_timeout", REPLICA_LOCK_TIMEOUT, is_local);
        format!(
            "pg_catalog.concat({statement}, CASE WHEN pg_catalog.pg_is_in_recovery() THEN {on_replica} ELSE {lock} END)"
        )
    }
}

/// An SQL expression that sets a timeout, unless the role or the URL sets a shorter one.
fn lower_timeout(setting: &str, limit: Duration, is_local: bool) -> String {
    let limit_ms = limit.as_millis().max(1);
    let current = format!("pg_catalog.current_setting('{setting}')");
    format!(
        "pg_catalog.set_config('{setting}', CASE WHEN {current} OPERATOR(pg_catalog.=) '0' \
         OR {current}::interval OPERATOR(pg_catalog.>) '{limit_ms} ms'::interval \
         THEN '{limit_ms}' ELSE {current} END, {is_local})"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(pooler: Pooler) -> Session {
        let address = crate::url::parse("postgres://h").unwrap();
        let session = Session {
            pooler,
            ..Session::direct(&address, Duration::from_millis(4_900))
        };
        session.set_transaction(&[]);
        session
    }

    #[test]
    fn a_direct_session_sets_all_options_at_startup_including_the_operators() {
        let options = session(Pooler::None).options("-c work_mem=1MB", 7);
        for option in [
            "-c work_mem=1MB -c default_transaction_read_only=on",
            "-c gcache.session=7",
            "-c TimeZone=UTC",
        ] {
            assert!(options.contains(option), "{options}");
        }
        assert!(session(Pooler::None).options("", 7).starts_with("-c "));
        assert_eq!(session(Pooler::None).transaction(), None);
    }

    #[test]
    fn the_operator_can_override_tcp_keepalives() {
        let options = session(Pooler::None).options("-c tcp_keepalives_idle=9", 7);
        let (before, after) = options.split_once("-c tcp_keepalives_idle=9").unwrap();
        assert!(before.contains("tcp_keepalives_idle=30") && !after.contains("keepalives"));
    }

    #[test]
    fn behind_a_pooler_all_options_are_set_in_a_transaction() {
        let shared = session(Pooler::Transaction);
        assert_eq!(shared.options("-c work_mem=1MB", 7), "-c work_mem=1MB");
        let begin = shared.transaction().unwrap();
        assert!(
            begin.starts_with("BEGIN READ ONLY; SET LOCAL TimeZone = 'UTC'"),
            "{begin}"
        );
        assert!(begin.ends_with(", true))"), "{begin}");
    }
}
