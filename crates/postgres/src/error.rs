//! Classifies PostgreSQL errors by cause and by whether a retry can succeed.
//!
//! Messages reach HTTP clients. They may name tables and columns, but never row contents or the database user.

use bytes::Bytes;
use deadpool_postgres::PoolError;
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};

pub(crate) use super::pg_error::{Cause, PgError};
use gcache_core::cache::LoadErrorKind;
use gcache_runtime::net::root_cause;

/// The origin's configuration is invalid. No connection was attempted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub String);

/// An error for a server that is currently unavailable.
pub(crate) fn unavailable(message: impl Into<String>) -> PgError {
    PgError::new(LoadErrorKind::Unavailable, message)
}

/// An error in the group's statement.
pub(crate) fn bad_statement(message: impl Into<String>) -> PgError {
    PgError::new(LoadErrorKind::BadStatement, message)
}

const LOCKED: &str = "another PostgreSQL transaction holds a lock that the query needs (55P03)";

/// Whether a statement gave up waiting for a lock.
pub(crate) fn is_lock_timeout(error: &PgError) -> bool {
    error.cause == Cause::LockTimeout
}

/// The error for a group whose loads are waiting for a lock.
pub(crate) fn blocked(group: &str) -> PgError {
    let message = format!("group {group:?} is blocked: {LOCKED}");
    PgError::new(LoadErrorKind::Timeout, message).caused_by(Cause::LockTimeout)
}

/// A failure to obtain a connection.
#[derive(Clone, Debug)]
pub struct ConnectError {
    /// The error reported to callers and operators.
    pub error: PgError,
    /// A connection limit was reached, or the circuit breaker is open. Existing connections may still be usable.
    pub is_full: bool,
    /// The user or the password is wrong.
    pub is_denied: bool,
    /// The login succeeded, but the server does not match `target_session_attrs`.
    pub(crate) is_wrong_role: bool,
    /// A server responded with an error, or there are no credentials to send. Neither is an outage.
    pub is_rejected: bool,
}

impl From<PgError> for ConnectError {
    fn from(error: PgError) -> Self {
        Self {
            error,
            is_full: false,
            is_denied: false,
            is_wrong_role: false,
            is_rejected: false,
        }
    }
}

impl ConnectError {
    /// Classifies a connection error from the driver.
    pub(crate) fn from_driver(error: &Error) -> Self {
        Self {
            error: connect_error(error),
            is_full: error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS),
            is_denied: error
                .code()
                .is_some_and(|code| code.code().starts_with("28")),
            is_wrong_role: false,
            is_rejected: !is_outage(error),
        }
    }

    /// Whether the server itself has reported that it has no free connection slot.
    pub(crate) fn is_server_limit(&self) -> bool {
        self.error.cause == Cause::TooManyConnections
    }

    fn rejected(error: PgError) -> Self {
        Self {
            is_rejected: true,
            ..error.into()
        }
    }

    /// An error for a login that cannot succeed until the configuration is changed.
    pub(crate) fn misconfigured(message: impl Into<String>) -> Self {
        Self::rejected(unavailable(message))
    }

    /// The error for a connection pooler that was detected where a direct connection is required.
    pub fn pooled() -> Self {
        Self::rejected(unavailable(POOLED).caused_by(Cause::Pooler))
    }

    /// The error for a login that reached a different database from the cluster's.
    pub fn other_database(message: String) -> Self {
        Self::rejected(unavailable(message).caused_by(Cause::OtherDatabase))
    }

    pub(crate) fn is_other_database(&self) -> bool {
        self.error.cause == Cause::OtherDatabase
    }

    /// Whether the login detected a pooler.
    pub fn is_pooled(&self) -> bool {
        self.error.cause == Cause::Pooler
    }

    /// The error for a node that has reached its own limit of `limit` connections.
    pub(crate) fn share_exhausted(limit: usize) -> Self {
        let message = match limit {
            0 => "this node has not been assigned a share of the PostgreSQL connections yet (see gcache settings)"
                .to_owned(),
            _ => format!("this node has reached its limit of {limit} PostgreSQL connections"),
        };
        Self {
            is_full: true,
            ..unavailable(message).into()
        }
    }

    /// Classifies a pool error for which the login recorded no cause.
    pub(crate) fn from_pool(error: &PoolError) -> Self {
        match error {
            PoolError::Backend(error) => Self::from_driver(error),
            PoolError::Timeout(_) => {
                unavailable("timed out waiting for a free PostgreSQL connection").into()
            }
            other => unavailable(format!("failed to get a PostgreSQL connection: {other}")).into(),
        }
    }
}

/// Whether a login failed because the connection broke, or the server is stopping or starting.
fn is_outage(error: &Error) -> bool {
    if let Some(code) = error.code() {
        let codes = [
            SqlState::ADMIN_SHUTDOWN,
            SqlState::CRASH_SHUTDOWN,
            SqlState::CANNOT_CONNECT_NOW,
        ];
        return codes.contains(code);
    }
    let io =
        std::error::Error::source(error).and_then(|source| source.downcast_ref::<std::io::Error>());
    // TLS reports a rejected certificate as invalid data.
    error.is_closed() || io.is_some_and(|io| io.kind() != std::io::ErrorKind::InvalidData)
}

/// The error for an undeclared connection pooler.
const POOLED: &str = "detected a connection pooler between gcache and PostgreSQL: set origin.pooler = \
    \"transaction\" so that gcache does not alter other clients' sessions";

/// Describes a connection error. Its kind is always `Unavailable`.
fn connect_error(error: &Error) -> PgError {
    match error.as_db_error() {
        // Poolers accept only a few startup parameters.
        Some(db_error) if db_error.message().contains("startup parameter") => unavailable(POOLED).caused_by(Cause::Pooler),
        Some(db_error) if db_error.code().code() == "28000" && db_error.message().contains("certificate") => unavailable(
            "PostgreSQL authentication failed: pg_hba.conf requires a client certificate for this user; check sslcert \
             and sslkey (28000)",
        ),
        Some(db_error) if db_error.code().code().starts_with("28") => unavailable(format!(
            "PostgreSQL authentication failed: wrong user or password, or pg_hba.conf does not allow this host ({})",
            db_error.code().code()
        )),
        // PostgreSQL's own message may name the user.
        Some(db_error) if *db_error.code() == SqlState::TOO_MANY_CONNECTIONS => unavailable(
            "PostgreSQL has no free connection slots: max_connections or the connection limit of the database \
             or user has been reached (53300)",
        ).caused_by(Cause::TooManyConnections),
        Some(db_error) => unavailable(describe(db_error)),
        None => unavailable(format!(
            "cannot connect to PostgreSQL: {}",
            root_cause(error)
        )),
    }
}

/// The source of a statement's failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The server or the network. The statement can be retried.
    Server,
    /// The statement itself, or the tables that it reads.
    Statement,
    /// An unidentified key or row. The other keys can be loaded without it.
    Row,
    /// A key whose error has already been delivered. Another statement can load the other keys.
    FailedKey,
}

/// The failure of a statement for a batch of keys.
#[derive(Debug)]
pub struct Failure {
    pub error: PgError,
    pub scope: Scope,
    /// The connection is unusable, or none was obtained.
    pub is_lost: bool,
    /// The statement was sent, so a retry on another connection may succeed.
    pub is_sent: bool,
    /// PostgreSQL's original error. It can quote a row, so it must not reach clients or logs.
    pub(crate) db_error: Option<Box<DbError>>,
}

impl Failure {
    /// The failure of a statement that was sent on a connection that remains usable.
    fn new(error: PgError, scope: Scope) -> Self {
        Self {
            error,
            scope,
            is_lost: false,
            is_sent: true,
            db_error: None,
        }
    }

    /// Classifies the error of a statement for `keys`. The kind is [`BadKey`](LoadErrorKind::BadKey) if there is a
    /// single key and the query cannot cast it, in which case no row can match.
    pub(crate) fn from_driver(error: &Error, keys: &[Bytes]) -> Self {
        let Some(db_error) = error.as_db_error() else {
            return Self::for_server(statement_error(error)).lost();
        };
        let (code, message) = (db_error.code(), db_error.message());
        let is_bad_key = matches!(keys, [key] if is_caused_by_key(code, message, key));
        let error = if is_bad_key {
            PgError::new(LoadErrorKind::BadKey, describe(db_error))
        } else {
            statement_error(error)
        };
        let scope = match error.kind {
            LoadErrorKind::BadStatement => Scope::Statement,
            LoadErrorKind::BadKey | LoadErrorKind::BadValue => Scope::Row,
            _ => Scope::Server,
        };
        Self {
            error,
            scope,
            is_lost: ends_session(db_error),
            is_sent: true,
            db_error: Some(Box::new(db_error.clone())),
        }
    }

    /// A failure that concerns neither the statement nor a row.
    pub(crate) fn for_server(error: PgError) -> Self {
        Self::new(error, Scope::Server)
    }

    /// A failure to obtain a connection for the statement.
    pub(crate) fn from_connect_error(error: PgError) -> Self {
        Self {
            is_lost: true,
            is_sent: false,
            ..Self::for_server(error)
        }
    }

    /// A failure caused by one row.
    pub(crate) fn for_row(error: PgError) -> Self {
        Self::new(error, Scope::Row)
    }

    /// A failure caused by a key whose error has already been delivered.
    pub(crate) fn for_failed_key(error: PgError) -> Self {
        Self::new(error, Scope::FailedKey)
    }

    /// A failure caused by the statement.
    pub(crate) fn for_statement(error: PgError) -> Self {
        Self::new(error, Scope::Statement)
    }

    /// Marks the connection as unusable, because its response was not read to the end.
    pub fn lost(self) -> Self {
        Self {
            is_lost: true,
            ..self
        }
    }
}

/// Whether the server ends the session with this error.
fn ends_session(db_error: &DbError) -> bool {
    match db_error.parsed_severity() {
        Some(severity) => matches!(severity, Severity::Fatal | Severity::Panic),
        // A pooler's own errors lack the non-localized severity field.
        None => matches!(db_error.severity(), "FATAL" | "PANIC"),
    }
}

/// The quotation marks used in PostgreSQL's localized messages.
const QUOTES: [char; 12] = ['"', '\'', '«', '»', '„', '“', '”', '‹', '›', '‘', '’', '「'];

/// Whether the message quotes the key as invalid input, or lists bytes of it that the server's encoding cannot
/// represent. Otherwise the error concerns the row.
fn is_caused_by_key(code: &SqlState, message: &str, key: &[u8]) -> bool {
    match code.code() {
        "22P02" | "22003" | "22007" | "22008" => {
            let Ok(key) = std::str::from_utf8(key) else {
                return false;
            };
            message.match_indices(key).any(|(offset, _)| {
                let (before, after) = (&message[..offset], &message[offset + key.len()..]);
                before.ends_with(QUOTES) && (after.starts_with(QUOTES) || after.starts_with('」'))
            })
        }
        "22P05" | "22021" => {
            let hex = message.split("0x").skip(1).filter_map(|byte| byte.get(..2));
            let listed_bytes: Vec<u8> = hex
                .filter_map(|byte| u8::from_str_radix(byte, 16).ok())
                .collect();
            !listed_bytes.is_empty()
                && key
                    .windows(listed_bytes.len())
                    .any(|part| part == listed_bytes)
        }
        _ => false,
    }
}

/// Converts a statement error.
pub(crate) fn statement_error(error: &Error) -> PgError {
    let Some(db_error) = error.as_db_error() else {
        return unavailable(format!(
            "the connection to PostgreSQL was lost: {}",
            root_cause(error)
        ));
    };
    let code = db_error.code();
    match classify(db_error) {
        LoadErrorKind::BadValue => PgError::new(
            LoadErrorKind::BadValue,
            format!(
                "PostgreSQL failed to produce a value from the row ({})",
                code.code()
            ),
        ),
        LoadErrorKind::Timeout if *code == SqlState::LOCK_NOT_AVAILABLE => {
            PgError::new(LoadErrorKind::Timeout, LOCKED)
        }
        LoadErrorKind::Timeout => PgError::new(
            LoadErrorKind::Timeout,
            format!(
                "PostgreSQL canceled the statement after a timeout ({})",
                code.code()
            ),
        ),
        kind => PgError::new(kind, describe(db_error)),
    }
    .caused_by(Cause::from_code(error.code()))
}

/// Converts the error of a catalog query. It is internal, because the group's definition did not cause it.
pub(crate) fn catalog_error(error: &Error) -> PgError {
    let reason = statement_error(error).message;
    PgError::new(
        LoadErrorKind::Internal,
        format!("failed to read the system catalog: {reason}"),
    )
    .caused_by(Cause::from_code(error.code()))
}

/// Classifies a server error. An internal error that does not end the session is attributed to the row: it indicates a
/// corrupt value, or an extension that sets no specific SQLSTATE.
fn classify(db_error: &DbError) -> LoadErrorKind {
    if db_error.code().code().starts_with("XX") && !ends_session(db_error) {
        LoadErrorKind::BadValue
    } else {
        kind(db_error.code())
    }
}

/// Classifies a SQLSTATE by its class, the first two characters (appendix A of the PostgreSQL manual).
fn kind(code: &SqlState) -> LoadErrorKind {
    if matches!(
        *code,
        SqlState::QUERY_CANCELED | SqlState::LOCK_NOT_AVAILABLE
    ) {
        return LoadErrorKind::Timeout;
    }
    match code.code().get(..2) {
        // Connection, transaction rollback, resources, operator intervention, system, internal;
        // authorization and database name.
        Some("08" | "28" | "3D" | "40" | "53" | "55" | "57" | "58" | "XX") => {
            LoadErrorKind::Unavailable
        }
        // Unsupported features, transaction state, invalid names, syntax and privileges.
        Some("0A" | "25" | "26" | "34" | "3B" | "3F" | "42") => LoadErrorKind::BadStatement,
        // Data exceptions, cardinality violations and errors raised by functions depend on the row.
        _ => LoadErrorKind::BadValue,
    }
}

/// Whether the statement must be prepared again, because its table has changed or the session no longer has it.
pub(crate) fn is_outdated(error: &Error) -> bool {
    error.code().is_some_and(|code| {
        matches!(
            *code,
            SqlState::INVALID_SQL_STATEMENT_NAME | SqlState::FEATURE_NOT_SUPPORTED
        )
    })
}

/// The hint for a query that compares a column with the whole key array. PostgreSQL's own hint suggests a cast.
const ARRAY_HINT: &str = "keys are passed as one array: use = ANY($1) instead of = $1 or IN ($1)";

/// The hint for a type mismatch between the keys and the column.
const KEY_TYPE_HINT: &str = "key_type sets the type of the keys in $1";

/// Returns a hint for an undefined operator, which usually comes from the key comparison.
fn hint_at_comparison(code: &SqlState, message: &str) -> Option<&'static str> {
    if *code != SqlState::UNDEFINED_FUNCTION || !message.starts_with("operator does not exist") {
        return None;
    }
    Some(if message.ends_with("[]") {
        ARRAY_HINT
    } else {
        KEY_TYPE_HINT
    })
}

fn describe(db_error: &DbError) -> String {
    let (message, code) = (db_error.message(), db_error.code().code());
    match hint_at_comparison(db_error.code(), message).or(db_error.hint()) {
        Some(hint) => format!("PostgreSQL: {message} ({code}); {hint}"),
        None => format!("PostgreSQL: {message} ({code})"),
    }
}

/// Whether an error is caused by a definition or a setting, so that a retry does not help.
pub(crate) fn is_invalid(error: &PgError) -> bool {
    matches!(
        error.kind,
        LoadErrorKind::BadStatement | LoadErrorKind::BadValue
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::property::{Property, texts};

    #[test]
    fn a_quoted_key_is_blamed_whatever_it_contains() {
        let property = Property {
            name: "blame",
            check: |input| {
                let text = String::from_utf8_lossy(input);
                let (key, message) = text.split_once('\n').unwrap_or((&text, ""));
                let bytes = key.as_bytes();
                let _ = is_caused_by_key(&SqlState::UNTRANSLATABLE_CHARACTER, message, bytes);
                let code = SqlState::INVALID_TEXT_REPRESENTATION;
                let _ = is_caused_by_key(&code, message, bytes);
                assert!(is_caused_by_key(
                    &code,
                    &format!("\u{201c}{key}\u{201d}"),
                    bytes
                ));
            },
            seeds: || texts(&["7x\ninvalid input: «7x»", "é\nsequence 0xc3 0xa9"]),
            tokens: "\" ' « 0x é \n",
        };
        seeded::check(&property, 500);
    }

    #[test]
    fn a_comparison_with_the_keys_is_recognised() {
        let undefined = SqlState::UNDEFINED_FUNCTION;
        let hint = |message| hint_at_comparison(&undefined, message);
        let array_hint = hint("operator does not exist: integer = bigint[]");
        assert_eq!(array_hint, Some(ARRAY_HINT));
        let type_hint = hint("operator does not exist: bigint = text");
        assert_eq!(type_hint, Some(KEY_TYPE_HINT));
        assert_eq!(hint("function lower(integer) does not exist"), None);
    }

    #[test]
    fn an_invalid_key_is_distinguished_from_an_unreadable_row() {
        for (code, message, is_key_error) in [
            ("22P02", "invalid input value for enum mood: \"sad\"", true),
            ("22P02", "ungültige Eingabe für Enum mood: »sad«", true),
            ("22P02", "invalid input syntax for type json", false),
            (
                "22P02",
                "invalid input value for enum mood: \"sadder\"",
                false,
            ),
            (
                "22P02",
                "invalid input syntax for type integer: \"sad.5\"",
                false,
            ),
            ("22012", "division by zero in \"sad\"", false),
            ("22P02", "invalid token sad in type json", false),
            ("22P05", "character 0x73 0x61 has no equivalent", true),
            ("22P05", "\\u0000 cannot be converted to text", false),
        ] {
            let code = SqlState::from_code(code);
            assert_eq!(
                is_caused_by_key(&code, message, b"sad"),
                is_key_error,
                "{message}"
            );
        }
    }

    #[test]
    fn the_sqlstate_class_determines_the_cause() {
        for (code, expected) in [
            ("57014", LoadErrorKind::Timeout),
            ("55P03", LoadErrorKind::Timeout),
            ("57P01", LoadErrorKind::Unavailable),
            ("53300", LoadErrorKind::Unavailable),
            ("40001", LoadErrorKind::Unavailable),
            ("08006", LoadErrorKind::Unavailable),
            ("28P01", LoadErrorKind::Unavailable),
            ("3D000", LoadErrorKind::Unavailable),
            ("22P02", LoadErrorKind::BadValue),
            ("22012", LoadErrorKind::BadValue),
            ("42P01", LoadErrorKind::BadStatement),
            ("42501", LoadErrorKind::BadStatement),
            ("25006", LoadErrorKind::BadStatement),
            ("0A000", LoadErrorKind::BadStatement),
            ("P0001", LoadErrorKind::BadValue),
            ("39000", LoadErrorKind::BadValue),
            ("21000", LoadErrorKind::BadValue),
            ("GC001", LoadErrorKind::BadValue),
        ] {
            assert_eq!(kind(&SqlState::from_code(code)), expected, "{code}");
        }
    }
}
