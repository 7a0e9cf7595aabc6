//! The command version that a group's options need. Pure.

use crate::topology::model::audit::AUDIT_VERSION;
use crate::topology::model::follow::FOLLOW_VERSION;
use crate::topology::model::group::{
    Admission, GroupDefinition, GroupSource, GroupValue, NEAR_CACHE_VERSION, OnIsolated,
    OnOversize, OnPrimaryDown,
};
use crate::topology::model::keys::KeyType;

/// Returns the lowest command version that supports every option in `spec`.
pub(super) fn version_of(spec: &GroupDefinition) -> u32 {
    if spec.near_cache {
        return NEAR_CACHE_VERSION;
    }
    if spec.is_followed() {
        return FOLLOW_VERSION;
    }
    if spec.has_extended_syntax || spec.uuid_columns != 0 {
        return 11;
    }
    if spec.on_primary_down == OnPrimaryDown::Replica {
        return 10;
    }
    if spec.on_oversize == OnOversize::Refuse {
        return 8;
    }
    if spec.admission != Admission::Auto {
        return 7;
    }
    if !spec.max_age.is_zero() {
        return AUDIT_VERSION;
    }
    let key_type = match &spec.source {
        GroupSource::Table {
            key_columns, value, ..
        } if key_columns.len() > 1 || *value == GroupValue::Row => return 4,
        GroupSource::Table { key_type, .. } => *key_type,
        GroupSource::Query { key_type, .. } => Some(*key_type),
    };
    match key_type {
        Some(KeyType::Smallint | KeyType::Integer | KeyType::Date) => 4,
        _ if spec.on_isolated != OnIsolated::Serve || spec.copies != 1 => 2,
        _ => 1,
    }
}
