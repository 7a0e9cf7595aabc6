//! Validation rules for names, addresses, statements and durations. Pure.
//!
//! `config` validates its input with these rules, and `apply` revalidates every command. Changing a limit would change
//! the effect of old Raft entries, so it requires a new command version.

use std::collections::BTreeSet;
use std::time::Duration;

use super::follow::OnChange;
use super::group::OnPrimaryDown;
use crate::topology::model::group::{
    GroupDefinition, GroupSource, GroupValue, MAX_COPIES, MIN_MEMORY_SHARE,
};
use gcache_sql::learning::{MAX_ENTRIES, MAX_SHORT_SQL_BYTES, MAX_SQL_BYTES};
use gcache_sql::{Learning, MAX_STATEMENTS, Statements};
use gcache_types::keys::MAX_KEY_COLUMNS;
use gcache_types::sql_names::{TableName, is_identifier, is_quotable};

/// The longest name of a process, member or zone: the limit for one label of a DNS name.
pub const MAX_NAME_BYTES: usize = 63;

/// The longest host: the limit for a DNS name.
pub(crate) const MAX_HOST_BYTES: usize = 253;

/// The maximum number of groups. Each adds a metric label value and is sent with every topology.
pub const MAX_GROUPS: usize = 256;

/// The longest name of a group.
pub const MAX_GROUP_NAME_BYTES: usize = 64;

/// The maximum length of a `columns` list: PostgreSQL's column limit for a table.
pub const MAX_COLUMNS: usize = 1_600;

/// The maximum length of a content type, which is sent with every response.
pub(crate) const MAX_CONTENT_TYPE_BYTES: usize = 256;

/// The maximum length of a query outside statement groups, which is sent with every topology.
pub const MAX_STATEMENT_BYTES: usize = MAX_SHORT_SQL_BYTES;

/// The maximum TTL or stale window.
pub const MAX_TTL: Duration = Duration::from_hours(30 * 24);

/// The minimum TTL. Below 10 ms, a value would be stale before it has crossed the network.
pub const MIN_TTL: Duration = Duration::from_millis(10);

/// The minimum TTL of a cached load error.
pub const MIN_ERROR_TTL: Duration = Duration::from_millis(100);

/// The maximum TTL of a cached load error.
pub const MAX_ERROR_TTL: Duration = Duration::from_secs(1);

/// The maximum fraction of a TTL that jitter can subtract.
pub const MAX_TTL_JITTER: f64 = 0.5;

/// The largest value that a group may store.
pub const MAX_VALUE_BYTES: u64 = 64 << 20;

/// Whether `text` is a valid process, member or zone name: 1 to 63 characters from `a-z 0-9 . -`, starting and ending
/// with a letter or digit. Such a name is portable as a directory name and as a label.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = text.as_bytes();
    bytes.len() <= MAX_NAME_BYTES
        && bytes.first().is_some_and(|first| alphanumeric(*first))
        && bytes.last().is_some_and(|last| alphanumeric(*last))
        && bytes
            .iter()
            .all(|byte| alphanumeric(*byte) || matches!(byte, b'.' | b'-'))
}

/// Whether `text` has the form of an IP address or a DNS name. It need not exist.
pub fn is_host(text: &str) -> bool {
    (1..=MAX_HOST_BYTES).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':' | b'_'))
}

/// Whether `text` is a valid group name for URLs and metrics.
pub fn is_group_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    text.len() <= MAX_GROUP_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text
            .bytes()
            .all(|byte| allowed(byte) || matches!(byte, b'_' | b'-'))
}

/// Whether `text` is `table` or `schema.table`.
fn is_table(text: &str) -> bool {
    text.splitn(2, '.').all(is_identifier)
}

/// Whether `text` is a valid media type for an HTTP header: `type/subtype`, with only visible ASCII and spaces.
pub fn is_content_type(text: &str) -> bool {
    text.len() <= MAX_CONTENT_TYPE_BYTES
        && text
            .split_once('/')
            .is_some_and(|(kind, subtype)| !kind.is_empty() && !subtype.is_empty())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() || byte == b' ')
        && text.trim() == text
}

/// Whether `text` is a statement with `$1` as its only parameter and no trailing semicolon. This rule, from before
/// command version 11, treats `$2` as a parameter even in a comment or string.
pub fn is_statement(text: &str) -> bool {
    is_statement_text(text) && parameters(text).eq(["1"])
}

/// Whether `text` is trimmed, within the size limit and free of NUL.
pub(super) fn is_statement_text(text: &str) -> bool {
    is_sql_within(text, MAX_STATEMENT_BYTES)
}

fn is_sql_within(text: &str, max_bytes: usize) -> bool {
    !text.is_empty()
        && text.trim().trim_end_matches(';').trim_end() == text
        && text.len() <= max_bytes
        && !text.contains('\0')
}

/// The distinct parameter numbers in `text`.
fn parameters(text: &str) -> impl Iterator<Item = &str> {
    let numbers: BTreeSet<&str> = text
        .split('$')
        .skip(1)
        .filter_map(|rest| {
            let end = rest.find(|next: char| !next.is_ascii_digit());
            Some(&rest[..end.unwrap_or(rest.len())]).filter(|number| !number.is_empty())
        })
        .collect();
    numbers.into_iter()
}

/// Whether there are 1 to `max` names, all different.
pub fn are_distinct<T: Ord>(names: &[T], max: usize) -> bool {
    (1..=max).contains(&names.len()) && names.iter().collect::<BTreeSet<_>>().len() == names.len()
}

/// Whether `source` is valid only with `has_extended_syntax`.
pub fn needs_extended_syntax(source: &GroupSource) -> bool {
    invalid_source_field(source, false).is_some()
}

/// The first invalid field of a source, by the rules of command version 11 if `is_extended`.
fn invalid_source_field(source: &GroupSource, is_extended: bool) -> Option<&'static str> {
    let is_column: fn(&str) -> bool = if is_extended {
        is_quotable
    } else {
        is_identifier
    };
    match source {
        GroupSource::Table {
            table,
            key_columns,
            value,
            key_type,
        } => {
            let is_canonical =
                || TableName::parse(table).is_some_and(|name| name.to_string() == *table);
            if !(is_table(table) || is_extended && is_canonical()) {
                return Some("table");
            }
            // Only a single key column has a declared type.
            let is_key = are_distinct(key_columns, MAX_KEY_COLUMNS)
                && key_columns.iter().all(|name| is_column(name))
                && (key_columns.len() == 1 || key_type.is_none());
            if !is_key {
                return Some("key_column");
            }
            match value {
                GroupValue::Row => None,
                GroupValue::Column(name) => (!is_column(name)).then_some("value_column"),
                GroupValue::Columns(_) if !is_extended => Some("value_column"),
                GroupValue::Columns(names) => {
                    let is_list = are_distinct(names, MAX_COLUMNS)
                        && names.iter().all(|name| is_column(name));
                    (!is_list).then_some("columns")
                }
            }
        }
        // The groups file and PostgreSQL check the other parameters, so that no SQL lexer is part of these rules.
        GroupSource::Query { statement, .. } if is_extended => {
            (!(is_statement_text(statement) && statement.contains("$1"))).then_some("query")
        }
        GroupSource::Query { statement, .. } => (!is_statement(statement)).then_some("query"),
        GroupSource::Statements(statements) => invalid_statements_field(statements),
    }
}

/// The first invalid field of a group's listed and learned statements.
pub(crate) fn invalid_statements_field(statements: &Statements) -> Option<&'static str> {
    let (mut texts, learning) = (statements.texts().iter(), statements.learning());
    let is_valid = (usize::from(learning.is_none())..=MAX_STATEMENTS).contains(&texts.len())
        && texts.all(|(name, sql)| is_group_name(name) && is_sql_within(sql, MAX_SQL_BYTES));
    let is_allowed = |name: &String| learning.is_some_and(|it| !it.excluded.contains(name));
    if !is_valid {
        Some("statements")
    } else if learning.is_some_and(|it| !is_learning_valid(it))
        || !statements.learned().all(|(name, _)| is_allowed(name))
    {
        Some("learn")
    } else {
        None
    }
}

fn is_learning_valid(learning: &Learning) -> bool {
    let is_canonical =
        |table: &String| TableName::parse(table).is_some_and(|it| it.to_string() == *table);
    (1..=MAX_ENTRIES).contains(&learning.tables.len())
        && learning.tables.iter().all(is_canonical)
        && learning.excluded.len() <= MAX_ENTRIES
        && learning.excluded.iter().all(|name| is_group_name(name))
}

/// Whether `definition` has no `follow`, or one that fits its source.
fn is_follow_valid(definition: &GroupDefinition) -> bool {
    let Some(follow) = definition.follow.as_ref() else {
        return definition.statements().is_none();
    };
    let fits_source = match definition.source {
        GroupSource::Table { .. } => true,
        GroupSource::Query { .. } => !follow.tables.is_empty(),
        GroupSource::Statements(_) => {
            follow.tables.is_empty() && follow.on_change == OnChange::Drop
        }
    };
    fits_source && follow.is_valid(definition.source.key_parts())
}

/// The first field of `definition` that the groups file does not allow, if any.
pub fn invalid_field(definition: &GroupDefinition) -> Option<&'static str> {
    let is_window = |window: Duration| window <= MAX_TTL;
    // Reject -0.0: it equals 0.0 but is encoded differently, so equal states would have different bytes.
    let is_jitter = definition.ttl_jitter.is_sign_positive()
        && (0.0..=MAX_TTL_JITTER).contains(&definition.ttl_jitter);
    let is_error_ttl = (MIN_ERROR_TTL..=MAX_ERROR_TTL).contains(&definition.error_ttl);
    let is_max_value = (1..=MAX_VALUE_BYTES).contains(&definition.max_value_bytes);
    let composite_parts = match &definition.source {
        GroupSource::Table { key_columns, .. } if key_columns.len() > 1 => key_columns.len(),
        _ => 0,
    };
    let uuid_span = u8::BITS - definition.uuid_columns.leading_zeros();
    let is_near_cache = !definition.near_cache || definition.supports_near_cache();
    let checks = [
        ("uuid_columns", uuid_span as usize <= composite_parts),
        (
            "content_type",
            is_content_type(definition.content_type.as_str()),
        ),
        ("follow", is_follow_valid(definition)),
        ("ttl", (MIN_TTL..=MAX_TTL).contains(&definition.ttl)),
        ("ttl_jitter", is_jitter),
        ("stale", is_window(definition.stale)),
        ("stale_if_error", is_window(definition.stale_if_error)),
        ("negative_ttl", is_window(definition.negative_ttl)),
        ("error_ttl", is_error_ttl),
        ("max_value_bytes", is_max_value),
        ("copies", (1..=MAX_COPIES).contains(&definition.copies)),
        ("max_age", definition.max_age <= MAX_TTL),
        ("near_cache", is_near_cache),
        (
            "learn",
            definition.learning().is_none() || definition.has_token(),
        ),
        (
            "token_sha256",
            definition.tokens.len()
                <= definition
                    .statements()
                    .map_or(0, |_| super::group::MAX_GROUP_TOKENS),
        ),
        (
            "on_primary_down",
            definition.statements().is_none() || definition.on_primary_down == OnPrimaryDown::Fail,
        ),
        (
            "memory_share",
            (MIN_MEMORY_SHARE..=1.0).contains(&definition.memory_share),
        ),
    ];
    let invalid = checks.into_iter().find(|(_, is_valid)| !is_valid);
    invalid_source_field(&definition.source, definition.has_extended_syntax)
        .or(invalid.map(|(field, _)| field))
}
