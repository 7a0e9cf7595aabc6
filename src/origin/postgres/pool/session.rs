//! What a session at PostgreSQL begins with, so that values print the same whatever the server's defaults are, a
//! statement ends by itself, and nothing can be written.
//!
//! A session of our own gets this with the connection's start. Behind a pooler a session is everybody's: there each
//! transaction sets all of it for itself, and nothing outlives it.

use std::time::Duration;

use tokio_postgres::{Client, Error, SimpleQueryMessage};

use crate::config::Pooler;

/// How values are printed.
const PRINTED: [(&str, &str); 4] = [
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "1"),
];

/// A setting of no meaning to PostgreSQL, by which a session is known again as the one that was begun.
const MARK: &str = "gcache.session";

/// After so many seconds PostgreSQL asks whether a silent client is there, how often it asks, and how often in vain: one
/// whose machine is gone holds its connection for three quarters of a minute, and not for two hours.
const KEEPALIVES: [(&str, u32); 3] = [
    ("tcp_keepalives_idle", 30),
    ("tcp_keepalives_interval", 5),
    ("tcp_keepalives_count", 3),
];

/// How long a statement waits for a lock on a read replica. A replayed lock is held until its commit is replayed, which
/// can be long after the primary has released it.
const REPLICA_LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// How sessions begin.
#[derive(Clone, Debug)]
pub(in crate::origin::postgres) struct Session {
    pooler: Pooler,
    /// A statement that takes longer is ended by PostgreSQL.
    statement_timeout: Duration,
    /// A server in recovery is a read replica, whose loads can fall back to the primary.
    has_replicas: bool,
}

/// Why a session cannot be used.
#[derive(Debug)]
pub(in crate::origin::postgres) enum Unfit {
    /// PostgreSQL, or the way to it, has failed.
    Failed(Error),
    /// The session is not the one that was begun: others share it.
    Shared,
}

impl Session {
    /// Sessions through `pooler` whose statements end after `statement_timeout`.
    pub(in crate::origin::postgres) fn new(pooler: Pooler, statement_timeout: Duration) -> Self {
        Self {
            pooler,
            statement_timeout,
            has_replicas: false,
        }
    }

    /// Limits lock waits on servers in recovery, if the origin has read replicas.
    pub(in crate::origin::postgres) fn with_replicas(self, has_replicas: bool) -> Self {
        Self {
            has_replicas,
            ..self
        }
    }

    /// Returns the options of a connection's start, after those that the operator gives, and the session's mark.
    pub(in crate::origin::postgres) fn options(&self, given: &str, mark: u64) -> String {
        if self.pooler == Pooler::Transaction {
            return given.to_owned();
        }
        // Of two the later counts: the operator's for these, ours for what values depend on.
        let mut options = String::new();
        for (name, value) in KEEPALIVES {
            options += &format!(" -c {name}={value}");
        }
        options += &format!(" {given} -c default_transaction_read_only=on -c {MARK}={mark}");
        for (name, value) in PRINTED {
            options += &format!(" -c {name}={value}");
        }
        options.trim_start().to_owned()
    }

    /// What begins a transaction of ours, where sessions are everybody's: all that it needs is set in it.
    pub(in crate::origin::postgres) fn transaction(&self) -> Option<String> {
        if self.pooler == Pooler::None {
            return None;
        }
        let mut begin = "BEGIN READ ONLY".to_owned();
        for (name, value) in PRINTED {
            begin += &format!("; SET LOCAL {name} = '{value}'");
        }
        Some(format!("{begin}; SELECT {}", self.timeouts(true)))
    }

    /// Makes a new session ready, in one round trip. Says whether the server is a standby.
    ///
    /// # Errors
    /// [`Unfit`].
    pub(in crate::origin::postgres) async fn begin(
        &self,
        client: &Client,
        mark: u64,
    ) -> Result<bool, Unfit> {
        let text = match self.pooler {
            Pooler::None => self.own(mark),
            Pooler::Transaction => "SELECT pg_is_in_recovery(), true".to_owned(),
        };
        let said = client.simple_query(&text).await.map_err(Unfit::Failed)?;
        let row = said.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        match row {
            Some(row) if row.get(1) == Some("t") => Ok(row.get(0) == Some("t")),
            _ => Err(Unfit::Shared),
        }
    }

    /// The first statement of a session of our own. Nothing is set unless the session has the mark.
    fn own(&self, mark: u64) -> String {
        let is_ours = format!("coalesce(current_setting('{MARK}', true), '') = '{mark}'");
        format!(
            "SELECT pg_is_in_recovery(), {is_ours}, CASE WHEN {is_ours} THEN {} END",
            self.timeouts(false)
        )
    }

    /// The SQL expression that sets the timeouts of the session, or of the transaction if `is_local`.
    fn timeouts(&self, is_local: bool) -> String {
        let statement = lower_timeout("statement_timeout", self.statement_timeout, is_local);
        if !self.has_replicas {
            return statement;
        }
        let lock = lower_timeout("lock_timeout", REPLICA_LOCK_TIMEOUT, is_local);
        format!("{statement} || CASE WHEN pg_is_in_recovery() THEN {lock} ELSE '' END")
    }
}

/// An SQL expression that sets a timeout, unless the role or the URL sets a shorter one.
fn lower_timeout(setting: &str, limit: Duration, is_local: bool) -> String {
    let ours = limit.as_millis().max(1);
    let given = format!("current_setting('{setting}')");
    format!(
        "set_config('{setting}', CASE WHEN {given} = '0' OR {given}::interval > '{ours} ms'::interval \
         THEN '{ours}' ELSE {given} END, {is_local})"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(pooler: Pooler) -> Session {
        Session::new(pooler, Duration::from_millis(4_900))
    }

    #[test]
    fn a_session_of_our_own_has_all_from_its_start_and_what_the_operator_gives() {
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
    fn who_is_to_be_asked_whether_he_is_there_the_operator_may_say() {
        let options = session(Pooler::None).options("-c tcp_keepalives_idle=9", 7);
        let (ours, given) = options.split_once("-c tcp_keepalives_idle=9").unwrap();
        assert!(ours.contains("tcp_keepalives_idle=30") && !given.contains("keepalives"));
    }

    #[test]
    fn behind_a_pooler_all_is_set_in_a_transaction() {
        let shared = session(Pooler::Transaction);
        assert_eq!(shared.options("-c work_mem=1MB", 7), "-c work_mem=1MB");
        let begin = shared.transaction().unwrap();
        assert!(
            begin.starts_with("BEGIN READ ONLY; SET LOCAL TimeZone = 'UTC'"),
            "{begin}"
        );
        assert!(begin.ends_with(", true)"), "{begin}");
    }
}
