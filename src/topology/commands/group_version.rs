//! The command version that a group's options need. Pure.

use crate::keys::KeyType;
use crate::statements::learning::{LEARNING_VERSION, LONG_SQL_VERSION, MAX_SHORT_SQL_BYTES};
use crate::statements::{ARGUMENTS_VERSION, STATEMENTS_VERSION};
use crate::topology::model::audit_log::AUDIT_VERSION;
use crate::topology::model::follow::FOLLOW_VERSION;
use crate::topology::model::group::{
    Admission, GroupDefinition, GroupSource, GroupValue, MEMORY_SHARE_VERSION, NEAR_CACHE_VERSION,
    OnIsolated, OnOversize, OnPrimaryDown,
};

/// Returns the lowest command version that supports every option in `definition`.
pub(super) fn required_version(definition: &GroupDefinition) -> u32 {
    let mut texts = definition
        .statements()
        .into_iter()
        .flat_map(|it| it.texts().values());
    if texts.any(|it| it.len() > MAX_SHORT_SQL_BYTES) {
        return LONG_SQL_VERSION;
    }
    if definition.learning().is_some() {
        return LEARNING_VERSION;
    }
    if definition.has_token() {
        return ARGUMENTS_VERSION;
    }
    if definition.statements().is_some() {
        return STATEMENTS_VERSION;
    }
    if definition.has_memory_share() {
        return MEMORY_SHARE_VERSION;
    }
    if definition.near_cache {
        return NEAR_CACHE_VERSION;
    }
    if definition.is_followed() {
        return FOLLOW_VERSION;
    }
    if definition.has_extended_syntax || definition.uuid_columns != 0 {
        return 11;
    }
    if definition.on_primary_down == OnPrimaryDown::Replica {
        return 10;
    }
    if definition.on_oversize == OnOversize::Refuse {
        return 8;
    }
    if definition.admission != Admission::Auto {
        return 7;
    }
    if !definition.max_age.is_zero() {
        return AUDIT_VERSION;
    }
    let key_type = match &definition.source {
        GroupSource::Table {
            key_columns, value, ..
        } if key_columns.len() > 1 || *value == GroupValue::Row => return 4,
        GroupSource::Table { key_type, .. } => *key_type,
        GroupSource::Query { key_type, .. } => Some(*key_type),
        GroupSource::Statements(_) => None,
    };
    match key_type {
        Some(KeyType::Smallint | KeyType::Integer | KeyType::Date) => 4,
        _ if definition.on_isolated != OnIsolated::Serve || definition.copies != 1 => 2,
        _ => 1,
    }
}
