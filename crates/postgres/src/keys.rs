//! Key validation that needs only the group's definition, not the database. Pure.

use gcache_core::cache::{LoadError, LoadErrorKind};
use gcache_core::topology::model::group::GroupSource;
use gcache_types::keys::{InvalidKey, KeyType, check_part_count};

/// The group's declared key type, if any.
pub(super) fn declared_type(source: &GroupSource) -> Option<KeyType> {
    match source {
        GroupSource::Table { key_type, .. } => *key_type,
        GroupSource::Query { key_type, .. } => Some(*key_type),
        GroupSource::Statements(_) => Some(KeyType::Text),
    }
}

/// The number of parts in the group's keys.
pub(super) fn part_count(source: &GroupSource) -> usize {
    source.key_parts()
}

/// Checks a key against the declared type, or else against the number of key columns.
pub(crate) fn check_declared(source: &GroupSource, key: &[u8]) -> Result<(), LoadError> {
    let checked = match declared_type(source) {
        Some(key_type) => key_type.check(key),
        None => check_part_count(part_count(source), key),
    };
    checked.map_err(bad_key)
}

/// Converts a key validation error to the error that loads and invalidations return.
pub(super) fn bad_key(error: InvalidKey) -> LoadError {
    LoadError::new(LoadErrorKind::BadKey, error.to_string())
}

/// An error message for logs and spans, which must not contain keys. A `BadKey` message can include a suggested key.
pub fn redacted(error: &LoadError) -> &str {
    match error.kind {
        LoadErrorKind::BadKey => "invalid key",
        _ => &error.message,
    }
}
