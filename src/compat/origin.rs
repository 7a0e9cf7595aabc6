//! The released constructors of origins.

use std::sync::Arc;

use crate::config::{self, DEFAULTS, RuntimeConfig};
use crate::origin::{OpenError, Origin, Reader, open_postgres_limited, provision_reader};
use crate::topology::model::rules::MAX_VALUE_BYTES;

/// Opens a PostgreSQL origin with the limits in `section`. `name` is the `application_name`, unless the URL sets one.
/// It connects lazily, so an unavailable server is not an error here.
///
/// # Errors
/// The URL, or a file that it or `section` names, is invalid. The error never contains a credential.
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
    open_postgres_limited(url, &config, name, MAX_VALUE_BYTES)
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
