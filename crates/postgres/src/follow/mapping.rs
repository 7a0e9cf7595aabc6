//! Builds and runs a mapping query, which finds the keys that depend on a changed row.

use std::time::Duration;

use bytes::Bytes;
use postgres_types::Type;

use crate::analysis::key_column::KeyColumn;
use crate::analysis::validate::lock_handlers;
use crate::analysis::validate::sql_text::{has_locking_clause, replace_parameters};
use crate::error::{PgError, is_invalid, is_lock_timeout};
use crate::pool::one_shot::Parameter;
use crate::schema::relations::Column;
use crate::schema::session::Session;
use gcache_core::cache::LoadErrorKind;
use gcache_core::changes::reader::MappingFailure;
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::keys::{KeyFormat, KeyType, joined};
use gcache_types::sql_names::{quote_identifier, spelling};

/// The maximum number of keys per run. If one input has more, resetting the group is cheaper.
const MAX_MAPPED_KEYS: usize = 100_000;

/// The maximum total key size per run.
const MAX_MAPPED_BYTES: usize = 16 << 20;

/// The time limit of one run.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Short, because other groups' mappings wait meanwhile.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// A failed run of a mapping query.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct MappingError {
    /// The class of the failure.
    pub failure: MappingFailure,
    /// The text that the error displays.
    pub message: String,
}

impl MappingError {
    /// Creates an error of class `failure` that displays `message`.
    pub fn new(failure: MappingFailure, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { failure, message }
    }
}

impl From<PgError> for MappingError {
    fn from(error: PgError) -> Self {
        let failure = if is_invalid(&error) {
            MappingFailure::Permanent
        } else if error.kind == LoadErrorKind::Timeout && !is_lock_timeout(&error) {
            MappingFailure::TooLarge
        } else {
            MappingFailure::Transient
        };
        Self::new(failure, error.message)
    }
}

/// The `keys` query of a `follow` entry.
#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    /// The entry's position in the `follow` list.
    pub(crate) position: usize,
    /// The user's query, taking its inputs as an array of text.
    pub(crate) query: String,
    /// The number of parts of a key.
    pub(crate) parts: usize,
    /// The statement that returns the distinct keys, each as an array of its parts.
    pub(crate) statement: String,
    /// Zero for none.
    lock_timeout: Duration,
}

impl Mapping {
    /// Creates a mapping from values of the `input` column to keys whose parts have the formats in `key`.
    ///
    /// # Errors
    /// The query or the column is unsupported.
    pub(crate) fn new(
        position: usize,
        query: &str,
        input: &Column,
        key: &[KeyFormat],
    ) -> Result<Self, String> {
        if has_locking_clause(query) {
            return Err(
                "a keys query locks rows, but gcache is read-only: remove FOR UPDATE and FOR SHARE"
                    .into(),
            );
        }
        if !input.base.has_array_type {
            let name = spelling(&input.name);
            return Err(format!(
                "the column {name} is an array, which cannot be the input of a keys query; follow its table with \
                 reset = true"
            ));
        }
        let element = [&input.base.schema, &input.base.name].map(|name| quote_identifier(name));
        let inputs = format!("($1::{}[])", element.join("."));
        let query = replace_parameters(query, |number| (number == 1).then(|| inputs.clone()));
        let names: Vec<_> = (0..key.len()).map(|part| format!("k{part}")).collect();
        let texts = key.iter().zip(&names).map(|(format, name)| {
            let value = format!("(q.{name}::pg_catalog.{})", sql_type(*format));
            format!(
                "{} COLLATE \"C\"",
                KeyColumn::BuiltIn(*format).key_text(&value)
            )
        });
        let texts: Vec<_> = texts.collect();
        // A key with a NULL part or too many bytes cannot be cached. NULL in the result marks the byte limit.
        let statement = format!(
            "SELECT CASE WHEN pg_catalog.sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) OPERATOR(pg_catalog.<=) \
               {MAX_MAPPED_BYTES} THEN parts END \
             FROM (SELECT parts, pg_catalog.octet_length(pg_catalog.array_to_string(parts, '')) AS bytes \
               FROM (SELECT DISTINCT ARRAY[{}] AS parts FROM (\n{query}\n) AS q ({})) AS k) AS k \
             WHERE bytes OPERATOR(pg_catalog.<=) {MAX_KEY_BYTES} \
               AND pg_catalog.array_position(parts, NULL) IS NULL LIMIT {}",
            texts.join(", "),
            names.join(", "),
            MAX_MAPPED_KEYS + 1
        );
        Ok(Self {
            position,
            query,
            parts: key.len(),
            statement,
            lock_timeout: LOCK_TIMEOUT,
        })
    }

    /// Removes the lock timeout if a function could catch it, and return too few keys.
    pub(super) async fn check_lock_handlers(
        &mut self,
        session: Session<'_>,
    ) -> Result<(), PgError> {
        let names = lock_handlers::names(&self.query);
        let parameters: [Parameter<'_>; 1] = [(&names, Type::TEXT_ARRAY)];
        let handlers = session.rows(lock_handlers::QUERY, &parameters).await?;
        if !handlers.is_empty() {
            self.lock_timeout = Duration::ZERO;
        }
        Ok(())
    }

    /// Returns the keys for `inputs`, which are the text of the column's values.
    pub(crate) async fn run(
        &self,
        session: Session<'_>,
        inputs: &[Bytes],
    ) -> Result<Vec<Bytes>, MappingError> {
        let inputs = inputs.iter().map(|input| std::str::from_utf8(input));
        let inputs: Result<Vec<&str>, _> = inputs.collect();
        let inputs = inputs.map_err(|_| {
            MappingError::new(
                MappingFailure::Permanent,
                "the input of a keys query is not UTF-8",
            )
        })?;
        let parameters: [Parameter<'_>; 1] = [(&inputs, Type::TEXT_ARRAY)];
        let rows = session
            .application_rows_within(TIMEOUT, self.lock_timeout, &self.statement, &parameters)
            .await?;
        let keys = rows.iter().map(|row| {
            let parts: Vec<&str> = row.try_get(0).ok()?;
            Some(match parts[..] {
                [only] => Bytes::copy_from_slice(only.as_bytes()),
                _ => joined(parts).into(),
            })
        });
        let keys: Option<Vec<Bytes>> = keys.collect();
        keys.filter(|keys| keys.len() <= MAX_MAPPED_KEYS).ok_or_else(|| {
            let message = format!("a keys query returned more than {MAX_MAPPED_KEYS} keys or {MAX_MAPPED_BYTES} bytes");
            MappingError::new(MappingFailure::TooLarge, message)
        })
    }
}

/// The type whose values have this format.
fn sql_type(format: KeyFormat) -> String {
    match format {
        KeyFormat::Plain(KeyType::Text) => "text",
        KeyFormat::Plain(KeyType::Smallint | KeyType::Integer | KeyType::Bigint) => "int8",
        KeyFormat::Plain(KeyType::Uuid) => "uuid",
        KeyFormat::Plain(KeyType::Date) | KeyFormat::Date => "date",
        KeyFormat::Char => "bpchar",
        KeyFormat::Numeric(None) => "numeric",
        KeyFormat::Numeric(Some(scale)) => return format!("numeric(1000, {scale})"),
        KeyFormat::Timestamp => "timestamp",
        KeyFormat::Timestamptz => "timestamptz",
    }
    .to_owned()
}
