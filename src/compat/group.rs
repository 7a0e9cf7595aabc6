//! The released group types, which pack newer options into existing fields. The format is private to this file. Pure.

use std::sync::Arc;
use std::time::Duration;

use crate::config::{ConfigError, SourceFile, parse_groups_where};
use crate::ids::{Epoch, Generation, GroupId};
use crate::keys::KeyType;
use crate::topology::model::follow::{
    Consistency, Follow, FollowAction, FollowedTable, OnBehind, OnChange,
};
use crate::topology::model::group::{
    Admission, CacheGroup, GroupDefinition, GroupSource, GroupValue, OnIsolated, OnOversize,
    OnPrimaryDown,
};

// The bits of `GroupSpec::max_value_bytes`.
const REFUSE_OVERSIZE: u64 = 1 << 63;
const READ_REPLICA: u64 = 1 << 62;
const EXTENDED_SYNTAX: u64 = 1 << 61;
const UUID_COLUMNS_SHIFT: u32 = 53;
const FOLLOWED: u64 = 1 << 52;
const NEAR_CACHE: u64 = 1 << 51;
const SIZE_MASK: u64 = NEAR_CACHE - 1;

/// Precedes each name of a column list and each field of `follow`. No valid name or statement contains it.
const SEPARATOR: char = '\0';

/// A group in the topology: its definition and its assigned identity.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// Never reused, not even for a later group of the same name.
    pub id: GroupId,
    /// The name in URLs and metrics: 1 to 64 of `a-z 0-9 _ -`, beginning with a letter.
    pub name: Arc<str>,
    /// Entries from older generations are invalid.
    pub generation: Generation,
    /// The epoch that last changed the number of copies; 0 if none did. Until all members have applied that epoch, some
    /// may still serve copies.
    pub copies_since: Epoch,
    /// The group's definition.
    pub spec: GroupSpec,
}

/// A group definition. Parsed and validated by `config::groups`.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupSpec {
    /// The table or query that supplies the rows.
    pub source: Source,
    /// The `Content-Type` of a value. In a group with `follow`, a NUL and the packed `follow` options are appended.
    pub content_type: String,
    /// How long a value is fresh, before jitter.
    pub ttl: Duration,
    /// The maximum fraction of `ttl` subtracted at random, 0.0 to 0.5, so that entries loaded together do not expire
    /// together.
    pub ttl_jitter: f64,
    /// How long after `ttl` a value may still be served while one refresh runs.
    pub stale: Duration,
    /// How long after `ttl` a value may be served when the origin fails. A hard cap.
    pub stale_if_error: Duration,
    /// How long a missing key is cached.
    pub negative_ttl: Duration,
    /// How long a load error is cached before the origin is queried again: 100 ms to 1 s.
    pub error_ttl: Duration,
    /// The largest value that is cached. The top 13 bits are not part of the size: they hold `on_oversize`,
    /// `on_primary_down`, `uuid_columns`, `near_cache`, whether the source needs command version 11, and whether
    /// `follow` is set.
    pub max_value_bytes: u64,
    /// How a node without a lease serves reads.
    pub on_isolated: OnIsolated,
    /// The number of members that store a value: 1 (owner only) to `MAX_COPIES` (owner and standby).
    pub copies: u8,
    /// How long downstream HTTP caches may use a value without revalidating it; 0 to always revalidate.
    pub max_age: Duration,
    /// The cache admission and eviction policy.
    pub admission: Admission,
}

/// The part of a row that is cached as the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableValue {
    /// One column. Text that starts with NUL is instead the `columns` list of a group, with a NUL before each name.
    Column(String),
    /// All columns, as a JSON object.
    Row,
}

/// The source of a group's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// One table, looked up by one column or by several.
    Table {
        /// `table` or `schema.table`. A part that is not a plain ASCII identifier is in double quotes, as in SQL.
        table: String,
        /// The key columns: 1 to `MAX_KEY_COLUMNS`. A composite key has one part per column; see
        /// [`parts`](crate::keys::parts).
        key_columns: Vec<String>,
        /// The columns that form the value.
        value: TableValue,
        /// The key type, or `None` to use the column types from the catalog. Always `None` for a composite key.
        key_type: Option<KeyType>,
    },
    /// A statement that takes an array of keys as `$1` and returns rows of key and value.
    Query {
        /// One statement, without a trailing semicolon.
        statement: String,
        /// The type of keys.
        key_type: KeyType,
    },
}

impl Source {
    /// A table source with one key column and one value column.
    #[must_use]
    pub fn table(table: &str, key_column: &str, value_column: &str) -> Self {
        Self::Table {
            table: table.to_owned(),
            key_columns: vec![key_column.to_owned()],
            value: TableValue::Column(value_column.to_owned()),
            key_type: None,
        }
    }
}

impl GroupSpec {
    /// Returns the spec with `near_cache` set to `is_enabled`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_near_cache(mut self, is_enabled: bool) -> Self {
        self.max_value_bytes = (self.max_value_bytes & !NEAR_CACHE) | flag(is_enabled, NEAR_CACHE);
        self
    }

    /// Returns the spec with its `follow` options replaced, or removed if `follow` is `None`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_follow(mut self, follow: Option<&Follow>) -> Self {
        self.content_type
            .truncate(self.split_content_type().0.len());
        self.max_value_bytes =
            (self.max_value_bytes & !FOLLOWED) | flag(follow.is_some(), FOLLOWED);
        if let Some(follow) = follow {
            follow.pack(&mut self.content_type);
        }
        self
    }

    fn has_flag(&self, bit: u64) -> bool {
        self.max_value_bytes & bit != 0
    }

    /// The media type and the packed `follow` options.
    fn split_content_type(&self) -> (&str, &str) {
        let parts = self
            .content_type
            .split_once(SEPARATOR)
            .filter(|_| self.has_flag(FOLLOWED));
        parts.unwrap_or((&self.content_type, ""))
    }

    /// Converts to the definition stored in a Raft command. Without the extended syntax, a column list is encoded as
    /// one invalid column name.
    pub(super) fn to_log_definition(&self) -> GroupDefinition {
        let mut definition = GroupDefinition::from(self);
        if let Source::Table {
            value: TableValue::Column(text),
            ..
        } = &self.source
            && let GroupSource::Table { value, .. } = &mut definition.source
            && !definition.has_extended_syntax
        {
            *value = GroupValue::Column(text.clone());
        }
        definition
    }
}

fn flag(is_set: bool, bit: u64) -> u64 {
    if is_set { bit } else { 0 }
}

impl Follow {
    fn pack(&self, text: &mut String) {
        let mut push = |field: &str| {
            text.push(SEPARATOR);
            text.push_str(field);
        };
        push(&self.max_staleness.as_millis().to_string());
        push(self.on_behind.name());
        push(self.consistency.name());
        push(self.on_change.name());
        for FollowedTable { table, action } in &self.tables {
            push(table);
            push(action.kind());
            push(action.query().unwrap_or_default());
            push(&action.columns().len().to_string());
            action.columns().iter().for_each(|name| push(name));
        }
    }

    /// Parses the packed form, after its first separator.
    fn unpack(text: &str) -> Option<Self> {
        let mut fields = text.split(SEPARATOR);
        let mut follow = Self {
            max_staleness: Duration::from_millis(fields.next()?.parse().ok()?),
            on_behind: OnBehind::from_name(fields.next()?)?,
            consistency: Consistency::from_name(fields.next()?)?,
            on_change: OnChange::from_name(fields.next()?)?,
            tables: Vec::new(),
        };
        while let Some(table) = fields.next() {
            let (kind, query) = (fields.next()?, fields.next()?);
            let count: usize = fields.next()?.parse().ok()?;
            let columns = fields.by_ref().take(count).map(str::to_owned).collect();
            follow.tables.push(FollowedTable {
                table: table.to_owned(),
                action: FollowAction::from_parts(kind, columns, query.to_owned())?,
            });
        }
        Some(follow)
    }

    /// The placeholder for a packed form that cannot be parsed. It fails both validation and decoding.
    pub(super) fn invalid() -> Self {
        let table = FollowedTable {
            table: SEPARATOR.into(),
            action: FollowAction::Ignore,
        };
        Self {
            tables: vec![table],
            ..Self::default()
        }
    }
}

/// Options added after the released type get their defaults.
impl From<&GroupSpec> for GroupDefinition {
    fn from(spec: &GroupSpec) -> Self {
        let (content_type, follow) = spec.split_content_type();
        Self {
            source: (&spec.source).into(),
            content_type: content_type.to_owned(),
            ttl: spec.ttl,
            ttl_jitter: spec.ttl_jitter,
            stale: spec.stale,
            stale_if_error: spec.stale_if_error,
            negative_ttl: spec.negative_ttl,
            error_ttl: spec.error_ttl,
            on_isolated: spec.on_isolated,
            copies: spec.copies,
            max_age: spec.max_age,
            admission: spec.admission,
            max_value_bytes: spec.max_value_bytes & SIZE_MASK,
            on_oversize: if spec.has_flag(REFUSE_OVERSIZE) {
                OnOversize::Refuse
            } else {
                OnOversize::Serve
            },
            on_primary_down: if spec.has_flag(READ_REPLICA) {
                OnPrimaryDown::Replica
            } else {
                OnPrimaryDown::Fail
            },
            follow: spec
                .has_flag(FOLLOWED)
                .then(|| Follow::unpack(follow).unwrap_or_else(Follow::invalid)),
            near_cache: spec.has_flag(NEAR_CACHE),
            memory_share: 1.0,
            tokens: Vec::new(),
            uuid_columns: (spec.max_value_bytes >> UUID_COLUMNS_SHIFT).to_le_bytes()[0],
            has_extended_syntax: spec.has_flag(EXTENDED_SYNTAX),
        }
    }
}

/// Omits options added after the released type. Do not pack any further options.
impl From<&GroupDefinition> for GroupSpec {
    fn from(definition: &GroupDefinition) -> Self {
        let spec = Self {
            source: (&definition.source).into(),
            content_type: definition.content_type.clone(),
            ttl: definition.ttl,
            ttl_jitter: definition.ttl_jitter,
            stale: definition.stale,
            stale_if_error: definition.stale_if_error,
            negative_ttl: definition.negative_ttl,
            error_ttl: definition.error_ttl,
            on_isolated: definition.on_isolated,
            copies: definition.copies,
            max_age: definition.max_age,
            admission: definition.admission,
            max_value_bytes: definition.max_value_bytes.min(SIZE_MASK)
                | flag(
                    definition.on_oversize == OnOversize::Refuse,
                    REFUSE_OVERSIZE,
                )
                | flag(
                    definition.on_primary_down == OnPrimaryDown::Replica,
                    READ_REPLICA,
                )
                | flag(definition.has_extended_syntax, EXTENDED_SYNTAX)
                | flag(definition.near_cache, NEAR_CACHE)
                | (u64::from(definition.uuid_columns) << UUID_COLUMNS_SHIFT),
        };
        spec.with_follow(definition.follow.as_ref())
    }
}

impl From<&Source> for GroupSource {
    fn from(source: &Source) -> Self {
        match source.clone() {
            Source::Table {
                table,
                key_columns,
                value,
                key_type,
            } => Self::Table {
                table,
                key_columns,
                value: match value {
                    TableValue::Row => GroupValue::Row,
                    TableValue::Column(text) => match text.strip_prefix(SEPARATOR) {
                        Some(list) => {
                            GroupValue::Columns(list.split(SEPARATOR).map(Into::into).collect())
                        }
                        None => GroupValue::Column(text),
                    },
                },
                key_type,
            },
            Source::Query {
                statement,
                key_type,
            } => Self::Query {
                statement,
                key_type,
            },
        }
    }
}

impl From<&GroupSource> for Source {
    fn from(source: &GroupSource) -> Self {
        match source.clone() {
            GroupSource::Table {
                table,
                key_columns,
                value,
                key_type,
            } => Self::Table {
                table,
                key_columns,
                value: match value {
                    GroupValue::Row => TableValue::Row,
                    GroupValue::Column(name) => TableValue::Column(name),
                    GroupValue::Columns(names) => TableValue::Column(
                        names
                            .iter()
                            .map(|name| format!("{SEPARATOR}{name}"))
                            .collect(),
                    ),
                },
                key_type,
            },
            GroupSource::Query {
                statement,
                key_type,
            } => Self::Query {
                statement,
                key_type,
            },
            // The released type has no such source. An empty query is invalid, so it cannot replace the group.
            GroupSource::Statements(_) => Self::Query {
                statement: String::new(),
                key_type: KeyType::Text,
            },
        }
    }
}

impl From<&Group> for CacheGroup {
    fn from(group: &Group) -> Self {
        Self {
            id: group.id,
            name: group.name.clone(),
            generation: group.generation,
            copies_since: group.copies_since,
            derivation: None,
            learned: None,
            definition: (&group.spec).into(),
        }
    }
}

impl From<&CacheGroup> for Group {
    fn from(group: &CacheGroup) -> Self {
        Self {
            id: group.id,
            name: group.name.clone(),
            generation: group.generation,
            copies_since: group.copies_since,
            spec: (&group.definition).into(),
        }
    }
}

/// Converts named groups in either direction.
pub(super) fn convert_named<'a, N: Clone, A, B: From<&'a A>>(groups: &'a [(N, A)]) -> Vec<(N, B)> {
    groups
        .iter()
        .map(|(name, group)| (name.clone(), group.into()))
        .collect()
}

/// Parses a groups file, and returns its groups ordered by name.
///
/// # Errors
/// Returns all errors in the file, including each group with an option that [`GroupSpec`] cannot represent.
pub fn read_groups(file: SourceFile<'_>) -> Result<Vec<(String, GroupSpec)>, ConfigError> {
    let is_lossless = |definition: &GroupDefinition| {
        GroupDefinition::from(&GroupSpec::from(definition)) == *definition
    };
    Ok(convert_named(&parse_groups_where(file, is_lossless)?))
}
