//! Protobuf encoding of a group's name and spec. Pure.
//!
//! The encoding is lossless: durations are integer nanoseconds, and the jitter is stored as its bit pattern.

use std::sync::Arc;
use std::time::Duration;

use super::error::{DecodeError, bad_field};
use super::{changes, pb};
use crate::topology::model::follow::FollowedTable;
use crate::topology::model::group::{
    Admission, GroupDefinition, GroupSource, GroupValue, OnIsolated, OnOversize, OnPrimaryDown,
};
use gcache_types::keys::KeyType;

pub(super) fn spec_to_wire(name: &str, definition: &GroupDefinition) -> pb::GroupSpec {
    // Saturate on overflow. `apply` refuses both the original and the saturated duration.
    let ns = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    pb::GroupSpec {
        name: name.to_owned(),
        source: Some(source_to_wire(definition)),
        content_type: definition.content_type.clone(),
        ttl_ns: ns(definition.ttl),
        ttl_jitter_bits: definition.ttl_jitter.to_bits(),
        stale_ns: ns(definition.stale),
        stale_if_error_ns: ns(definition.stale_if_error),
        negative_ttl_ns: ns(definition.negative_ttl),
        error_ttl_ns: ns(definition.error_ttl),
        max_value_bytes: definition.max_value_bytes,
        on_isolated: on_isolated_to_wire(definition.on_isolated),
        copies: match definition.copies {
            1 => 0,
            copies => copies.into(),
        },
        max_age_ns: ns(definition.max_age),
        is_lru: definition.admission == Admission::Lru,
        refuses_oversize: definition.on_oversize == OnOversize::Refuse,
        falls_back_to_replica: definition.on_primary_down == OnPrimaryDown::Replica,
        has_extended_syntax: definition.has_extended_syntax,
        uuid_columns: definition.uuid_columns.into(),
        follow: definition.follow.clone().map(changes::follow_to_wire),
        near_cache: definition.near_cache,
        token_digests: definition.tokens.iter().map(|it| it.to_vec()).collect(),
        memory_share_bits: if definition.has_memory_share() {
            definition.memory_share.to_bits()
        } else {
            0
        },
    }
}

pub(super) fn definition(wire: pb::GroupSpec) -> Result<(Arc<str>, GroupDefinition), DecodeError> {
    let on_oversize = if wire.refuses_oversize {
        OnOversize::Refuse
    } else {
        OnOversize::Serve
    };
    let on_primary_down = if wire.falls_back_to_replica {
        OnPrimaryDown::Replica
    } else {
        OnPrimaryDown::Fail
    };
    let definition = GroupDefinition {
        source: source(wire.source.ok_or_else(|| bad_field("source"))?)?,
        content_type: wire.content_type,
        ttl: Duration::from_nanos(wire.ttl_ns),
        ttl_jitter: f64::from_bits(wire.ttl_jitter_bits),
        stale: Duration::from_nanos(wire.stale_ns),
        stale_if_error: Duration::from_nanos(wire.stale_if_error_ns),
        negative_ttl: Duration::from_nanos(wire.negative_ttl_ns),
        error_ttl: Duration::from_nanos(wire.error_ttl_ns),
        max_value_bytes: wire.max_value_bytes,
        on_oversize,
        on_primary_down,
        follow: wire.follow.map(changes::follow).transpose()?,
        near_cache: wire.near_cache,
        tokens: (wire.token_digests.iter().map(|it| it[..].try_into()))
            .collect::<Result<_, _>>()
            .map_err(|_| bad_field("token_sha256"))?,
        memory_share: match wire.memory_share_bits {
            0 => 1.0,
            bits => f64::from_bits(bits),
        },
        uuid_columns: u8::try_from(wire.uuid_columns).map_err(|_| bad_field("uuid_columns"))?,
        has_extended_syntax: wire.has_extended_syntax,
        on_isolated: on_isolated(wire.on_isolated)?,
        copies: match wire.copies {
            0 => 1,
            copies => u8::try_from(copies).map_err(|_| bad_field("copies"))?,
        },
        max_age: Duration::from_nanos(wire.max_age_ns),
        admission: if wire.is_lru {
            Admission::Lru
        } else {
            Admission::Auto
        },
    };
    check_decodable(&definition)?;
    Ok((wire.name.into(), definition))
}

/// Rejects the invalid definitions that executables up to command version 13 cannot decode. Leaving them to validation
/// would let a leader commit an entry that stops its older followers.
fn check_decodable(definition: &GroupDefinition) -> Result<(), DecodeError> {
    if definition.max_value_bytes >= 1 << 51 {
        return Err(bad_field("max_value_bytes"));
    }
    let has_nul = |text: &String| text.contains('\0');
    if let GroupSource::Table { value, .. } = &definition.source {
        let is_invalid = match value {
            GroupValue::Column(name) => definition.has_extended_syntax && name.starts_with('\0'),
            GroupValue::Columns(names) => {
                !definition.has_extended_syntax || names.iter().any(has_nul)
            }
            GroupValue::Row => false,
        };
        if is_invalid {
            return Err(bad_field("columns"));
        }
    }
    let entry_has_nul = |FollowedTable { table, action }: &FollowedTable| {
        has_nul(table)
            || action.columns().iter().any(has_nul)
            || action.query().is_some_and(|query| query.contains('\0'))
    };
    if let Some(follow) = &definition.follow
        && (has_nul(&definition.content_type) || follow.tables.iter().any(entry_has_nul))
    {
        return Err(bad_field("follow"));
    }
    Ok(())
}

fn source_to_wire(definition: &GroupDefinition) -> pb::group_spec::Source {
    match &definition.source {
        GroupSource::Table {
            table,
            key_columns,
            value,
            key_type,
        } => {
            let (value_column, columns) = match value {
                GroupValue::Columns(names) => (String::new(), names.clone()),
                GroupValue::Column(name) => (name.clone(), Vec::new()),
                GroupValue::Row => (String::new(), Vec::new()),
            };
            pb::group_spec::Source::Table(pb::TableSource {
                table: table.clone(),
                key_column: key_columns.first().cloned().unwrap_or_default(),
                further_key_columns: key_columns.iter().skip(1).cloned().collect(),
                value_column,
                columns,
                is_whole_row: *value == GroupValue::Row,
                key_type: key_type_to_wire(*key_type),
            })
        }
        GroupSource::Query {
            statement,
            key_type,
        } => pb::group_spec::Source::Query(pb::QuerySource {
            statement: statement.clone(),
            key_type: key_type_to_wire(Some(*key_type)),
        }),
        GroupSource::Statements(listed) => {
            pb::group_spec::Source::Statements(super::statements::source_to_wire(listed))
        }
    }
}

fn source(wire: pb::group_spec::Source) -> Result<GroupSource, DecodeError> {
    match wire {
        pb::group_spec::Source::Table(table) => Ok(GroupSource::Table {
            key_type: key_type(table.key_type)?,
            table: table.table,
            key_columns: std::iter::once(table.key_column)
                .chain(table.further_key_columns)
                .collect(),
            value: if table.is_whole_row {
                GroupValue::Row
            } else if table.columns.is_empty() {
                GroupValue::Column(table.value_column)
            } else {
                GroupValue::Columns(table.columns)
            },
        }),
        pb::group_spec::Source::Query(query) => Ok(GroupSource::Query {
            key_type: key_type(query.key_type)?.ok_or_else(|| bad_field("key_type"))?,
            statement: query.statement,
        }),
        pb::group_spec::Source::Statements(listed) => {
            Ok(GroupSource::Statements(super::statements::source(listed)))
        }
    }
}

fn on_isolated_to_wire(on_isolated: OnIsolated) -> i32 {
    let wire = match on_isolated {
        OnIsolated::Serve => pb::OnIsolated::Serve,
        OnIsolated::Origin => pb::OnIsolated::Origin,
        OnIsolated::Refuse => pb::OnIsolated::Refuse,
    };
    wire.into()
}

fn on_isolated(wire: i32) -> Result<OnIsolated, DecodeError> {
    match pb::OnIsolated::try_from(wire) {
        Ok(pb::OnIsolated::Serve) => Ok(OnIsolated::Serve),
        Ok(pb::OnIsolated::Origin) => Ok(OnIsolated::Origin),
        Ok(pb::OnIsolated::Refuse) => Ok(OnIsolated::Refuse),
        Err(_) => Err(bad_field("on_isolated")),
    }
}

fn key_type_to_wire(key_type: Option<KeyType>) -> i32 {
    let wire = match key_type {
        None => pb::KeyType::Unspecified,
        Some(KeyType::Text) => pb::KeyType::Text,
        Some(KeyType::Bigint) => pb::KeyType::Bigint,
        Some(KeyType::Uuid) => pb::KeyType::Uuid,
        Some(KeyType::Smallint) => pb::KeyType::Smallint,
        Some(KeyType::Integer) => pb::KeyType::Integer,
        Some(KeyType::Date) => pb::KeyType::Date,
    };
    wire.into()
}

fn key_type(wire: i32) -> Result<Option<KeyType>, DecodeError> {
    match pb::KeyType::try_from(wire) {
        Ok(pb::KeyType::Unspecified) => Ok(None),
        Ok(pb::KeyType::Text) => Ok(Some(KeyType::Text)),
        Ok(pb::KeyType::Bigint) => Ok(Some(KeyType::Bigint)),
        Ok(pb::KeyType::Uuid) => Ok(Some(KeyType::Uuid)),
        Ok(pb::KeyType::Smallint) => Ok(Some(KeyType::Smallint)),
        Ok(pb::KeyType::Integer) => Ok(Some(KeyType::Integer)),
        Ok(pb::KeyType::Date) => Ok(Some(KeyType::Date)),
        Err(_) => Err(bad_field("key_type")),
    }
}
