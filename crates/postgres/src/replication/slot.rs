//! Creates and copies temporary replication slots.
//!
//! A temporary slot lives as long as its connection, and any SQL error on that connection drops it. So each connection
//! has at most one slot, and runs no SQL after creating it.

use std::time::Duration;

use tokio_postgres::error::SqlState;

use super::dedicated::{Dedicated, REQUEST_TIMEOUT, last_row};
use super::error::{ChangeError, ChangeErrorKind, with_timeout};
use super::stream::ReplicationStream;
use crate::pool::dial::dedicated::STATEMENT_TIMEOUT;
use crate::pool::dial::replication::Handover;
use gcache_core::changes::Lsn;
use gcache_core::changes::pgoutput::{Encoding, Extractor};
use gcache_types::sql_names::quote_identifier;

/// The wait beyond the statement timeout, so that the server reports why a slot was not created.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// PostgreSQL 15 is the first version that this client supports.
const MIN_SERVER_VERSION: u32 = 150_000;

const SETTINGS: [(&str, &str); 3] = [
    // These two timeouts make the server drop a frozen process's slot, whether it is streaming or idle.
    ("wal_sender_timeout", "30s"),
    ("idle_session_timeout", "30s"),
    // Creating a slot waits for transaction locks, and decoding waits for catalog locks.
    ("lock_timeout", "0"),
];

/// A `SQL_ASCII` database can hold any bytes, and one invalid value in any column would end a UTF-8 stream.
const SERVER_QUERY: &str = "SELECT pg_catalog.current_setting('server_version_num'), \
    pg_catalog.current_setting('wal_level'), \
    CASE pg_catalog.current_setting('server_encoding') WHEN 'SQL_ASCII' \
      THEN pg_catalog.set_config('client_encoding', 'SQL_ASCII', false) END, \
    pg_catalog.current_setting('server_encoding') <> 'SQL_ASCII' AND pg_catalog.pg_encoding_max_length( \
      pg_catalog.pg_char_to_encoding(pg_catalog.current_setting('server_encoding'))) = 1, \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('max_wal_size'))";

/// Lists the characters of a single-byte server encoding, and turns off the conversion of the stream. The bytes are
/// converted one at a time, because some have no character.
const UNCONVERTED_QUERY: &str = "DO $$ DECLARE list text[]; BEGIN FOR byte IN 128..255 LOOP BEGIN \
      list := list || pg_catalog.encode(pg_catalog.convert_to(pg_catalog.chr(byte), 'UTF8'), 'hex'); \
      EXCEPTION WHEN untranslatable_character THEN list := list || ''::text; END; END LOOP; \
      PERFORM pg_catalog.set_config('gcache.characters', pg_catalog.array_to_string(list, ','), true); END $$; \
    SELECT pg_catalog.current_setting('gcache.characters'), \
      pg_catalog.set_config('client_encoding', 'SQL_ASCII', false)";

/// A connection to a WAL sender that has no slot yet.
pub struct ReplicationConnection {
    connection: Dedicated,
    handover: Handover,
    is_single_byte: bool,
    encoding: Encoding,
    /// The server's `max_wal_size` at the login.
    pub max_wal_bytes: u64,
}

/// A temporary slot with its connection. The server drops the slot when this is dropped, or after 30 s without
/// [`start`](Self::start).
pub struct Slot {
    owner: Owner,
    name: String,
    position: Lsn,
}

enum Owner {
    Idle(Box<ReplicationConnection>),
    Streaming(Box<ReplicationStream>),
}

impl ReplicationConnection {
    pub async fn new(connection: Dedicated, handover: Handover) -> Result<Self, ChangeError> {
        let row = connection.configure(&SETTINGS, SERVER_QUERY).await?;
        let version = row.get(0).and_then(|version| version.parse().ok());
        if version < Some(MIN_SERVER_VERSION) {
            let message = "follow needs PostgreSQL 15 or later";
            return Err(ChangeErrorKind::Prerequisite.with(message));
        }
        if let Some(level) = row.get(1).filter(|level| *level != "logical") {
            return Err(ChangeErrorKind::Prerequisite.with(format!(
                "follow needs wal_level = logical, but it is {level}; run ALTER SYSTEM SET wal_level = logical and \
                 restart PostgreSQL, or set rds.logical_replication = 1 and reboot on RDS and Aurora"
            )));
        }
        let max_wal_bytes = row.get(4).and_then(|size| size.parse().ok());
        Ok(Self {
            connection,
            handover,
            max_wal_bytes: max_wal_bytes
                .ok_or_else(|| ChangeError::unexpected_result("the session setup"))?,
            is_single_byte: row.get(3) == Some("t"),
            encoding: Encoding::Utf8,
        })
    }

    /// Makes the server send a single-byte encoding unconverted, unless the role may not use PL/pgSQL.
    async fn disable_conversion(&mut self) -> Result<(), ChangeError> {
        const NAME: &str = "the encoding query";
        let query = self.connection.client.simple_query(UNCONVERTED_QUERY);
        match with_timeout(REQUEST_TIMEOUT, NAME, query).await? {
            Ok(messages) => {
                let encoding =
                    last_row(messages).and_then(|row| Encoding::from_characters(row.get(0)?));
                self.encoding = encoding.ok_or_else(|| ChangeError::unexpected_result(NAME))?;
            }
            Err(error) if error.as_db_error().is_some() => {}
            Err(error) => return Err(ChangeError::from_statement(&error)),
        }
        Ok(())
    }

    /// The WAL that another connection's slot retains; `None` if it does not exist or is invalidated.
    pub async fn retained_bytes(&self, slot: &str) -> Result<Option<u64>, ChangeError> {
        const NAME: &str = "the replication slot query";
        let text = format!("SELECT {}", retained_bytes_sql(&literal(slot)));
        let query = self.connection.client.simple_query(&text);
        let messages = with_timeout(REQUEST_TIMEOUT, NAME, query).await?;
        let row = last_row(messages.map_err(|error| ChangeError::from_statement(&error))?);
        let bytes = row.and_then(|row| row.get(0).map(str::parse).transpose().ok());
        bytes.ok_or_else(|| ChangeError::unexpected_result(NAME))
    }

    /// Creates a slot at the end of the WAL. PostgreSQL waits for the open write transactions of all databases, and
    /// then for those that began meanwhile, for at most `limit` in all. The slot retains WAL during the wait.
    /// Cancel-safe.
    pub async fn create_slot(self, name: &str, limit: Duration) -> Result<Slot, ChangeError> {
        let limit = self.extend_timeout(limit).await?;
        // Unlike this function, the CREATE_REPLICATION_SLOT command ignores timeouts and outlives its client.
        let call = format!(
            "pg_create_logical_replication_slot({}, 'pgoutput', true)",
            literal(name)
        );
        self.make_slot(name, &call, limit, |code, _| {
            let message = format!(
                "creating the replication slot waited {limit:?} for open write transactions"
            );
            (*code == SqlState::QUERY_CANCELED).then(|| ChangeErrorKind::Blocked.with(message))
        })
        .await
    }

    /// Raises the statement timeout to `limit`, if the server can cancel the statement of a client that has
    /// disconnected, which it cannot on Windows. Returns the timeout in effect.
    async fn extend_timeout(&self, limit: Duration) -> Result<Duration, ChangeError> {
        let text = format!(
            "SET client_connection_check_interval = '1s'; SET statement_timeout = {}",
            limit.as_millis()
        );
        let query = self.connection.client.batch_execute(&text);
        match with_timeout(REQUEST_TIMEOUT, "the session setup", query).await? {
            Ok(()) => Ok(limit),
            Err(error) if error.as_db_error().is_some() => Ok(STATEMENT_TIMEOUT),
            Err(error) => Err(ChangeError::from_statement(&error)),
        }
    }

    /// Copies the slot `source`, with its confirmed position. Does not wait for open transactions.
    pub async fn copy_slot(self, source: &str, name: &str) -> Result<Slot, ChangeError> {
        let call = format!(
            "pg_copy_logical_replication_slot({}, {}, true)",
            literal(source),
            literal(name)
        );
        self.make_slot(name, &call, STATEMENT_TIMEOUT, |code, message| {
            let kind = match *code {
                SqlState::UNDEFINED_OBJECT | SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE => {
                    ChangeErrorKind::SlotMissing
                }
                SqlState::INSUFFICIENT_PRIVILEGE
                | SqlState::UNDEFINED_FUNCTION
                | SqlState::FEATURE_NOT_SUPPORTED => ChangeErrorKind::CopyRefused,
                _ => return None,
            };
            let code = code.code();
            Some(kind.with(format!(
                "cannot copy the replication slot: {message} ({code})"
            )))
        })
        .await
    }

    /// Calls an SQL function that creates a slot. `classify` handles the errors that are specific to that function.
    async fn make_slot(
        mut self,
        name: &str,
        call: &str,
        statement_timeout: Duration,
        classify: impl FnOnce(&SqlState, &str) -> Option<ChangeError>,
    ) -> Result<Slot, ChangeError> {
        const REQUEST: &str = "the creation of a replication slot";
        if self.is_single_byte {
            self.disable_conversion().await?;
        }
        let text = format!("SELECT lsn FROM pg_catalog.{call}");
        let query = self.connection.client.simple_query(&text);
        let messages = with_timeout(statement_timeout + GRACE_PERIOD, REQUEST, query).await?;
        let messages = messages.map_err(|error| {
            let specific = error.as_db_error().and_then(|error| match *error.code() {
                SqlState::CONFIGURATION_LIMIT_EXCEEDED => Some(ChangeErrorKind::Prerequisite.with(
                    "PostgreSQL has no free replication slot (53400); drop unused slots, or raise \
                     max_replication_slots, which requires a restart, so that 4 are free",
                )),
                _ => classify(error.code(), error.message()),
            });
            specific.unwrap_or_else(|| ChangeError::from_statement(&error))
        })?;
        let position = last_row(messages).and_then(|row| row.get(0)?.parse().ok());
        Ok(Slot {
            owner: Owner::Idle(Box::new(self)),
            name: name.to_owned(),
            position: position.ok_or_else(|| ChangeError::unexpected_result(REQUEST))?,
        })
    }
}

impl Slot {
    /// Returns the `slot_name` in `pg_replication_slots`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The slot delivers every transaction that commits after this position.
    pub fn position(&self) -> Lsn {
        self.position
    }

    /// Starts to stream the changes of `publication`, unless [`start_early`](Self::start_early) has. The stream's
    /// extractor has no groups, and has seen no change.
    pub async fn start(self, publication: &str) -> Result<ReplicationStream, ChangeError> {
        let ReplicationConnection {
            connection,
            handover,
            encoding,
            ..
        } = match self.owner {
            Owner::Idle(connection) => *connection,
            Owner::Streaming(stream) => return Ok(*stream),
        };
        connection.check_current()?;
        connection.stop_driver();
        let transport = handover.take().expect("only `start` takes the transport");
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL 0/0 (proto_version '2', streaming 'on', messages 'true', publication_names {})",
            quote_identifier(&self.name),
            literal(&quote_identifier(publication))
        );
        ReplicationStream::start(
            transport,
            &command,
            Extractor::new().with_encoding(encoding),
        )
        .await
    }

    /// Makes the server start decoding. It must first read all WAL that the slot retains.
    pub async fn start_early(self, publication: &str) -> Result<Self, ChangeError> {
        let (name, position) = (self.name.clone(), self.position);
        let owner = Owner::Streaming(Box::new(self.start(publication).await?));
        Ok(Self {
            owner,
            name,
            position,
        })
    }

    /// After [`start_early`](Self::start_early), waits until the server has reached the slot's position. Call it
    /// once. Cancel-safe.
    pub async fn catch_up(&mut self) -> Result<(), ChangeError> {
        match &mut self.owner {
            Owner::Idle(_) => Ok(()),
            Owner::Streaming(stream) => stream.catch_up(self.position).await,
        }
    }
}

/// An SQL expression for the WAL retained by a slot, or NULL if the slot is missing or invalidated. `slot` is an SQL
/// expression for the slot name.
pub(super) fn retained_bytes_sql(slot: &str) -> String {
    format!(
        "(SELECT greatest(pg_catalog.pg_current_wal_lsn() - restart_lsn, 0)::int8 FROM pg_catalog.pg_replication_slots \
         WHERE slot_name = {slot} AND restart_lsn IS NOT NULL AND wal_status <> 'lost')"
    )
}

/// A string literal for replication commands, and for SQL with `standard_conforming_strings`.
fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
