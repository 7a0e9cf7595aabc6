//! A cache group: a named cache with its origin statement and its freshness rules. Pure.

use std::sync::Arc;
use std::time::Duration;

use super::follow::{Consistency, Follow, SEPARATOR};
use super::keys::KeyType;
use crate::ids::{Epoch, Generation, GroupId};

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
    /// The `Content-Type` of a value. In a group with `follow`, a NUL and those options come after it.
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
    /// The number of members that store a value: 1 (owner only) to [`MAX_COPIES`] (owner and standby).
    pub copies: u8,
    /// How long downstream HTTP caches may use a value without revalidating it; 0 to always revalidate.
    pub max_age: Duration,
    /// The cache admission and eviction policy.
    pub admission: Admission,
}

/// The bit of [`GroupSpec::max_value_bytes`] that selects [`OnOversize::Refuse`]. A new field would break every program
/// that builds a `GroupSpec` literal.
const REFUSE_OVERSIZE: u64 = 1 << 63;

/// The bit that selects [`OnPrimaryDown::Replica`], for the same reason.
const READ_REPLICA: u64 = 1 << 62;

/// The bit behind [`GroupSpec::has_extended_syntax`].
const EXTENDED_SYNTAX: u64 = 1 << 61;

/// The position of the eight bits behind [`GroupSpec::uuid_columns`].
const UUID_COLUMNS_SHIFT: u32 = 53;

/// The bit behind [`GroupSpec::is_followed`].
const FOLLOWED: u64 = 1 << 52;

/// The bit behind [`GroupSpec::uses_near_cache`].
const NEAR_CACHE: u64 = 1 << 51;

/// The bits that hold the size.
const SIZE_MASK: u64 = NEAR_CACHE - 1;

/// The command version that introduces `near_cache`.
pub(crate) const NEAR_CACHE_VERSION: u32 = 13;

impl GroupSpec {
    /// Whether the group sets `near_cache = true`, which a strict group cannot. `hot.max_age` enables the near cache
    /// for other groups too.
    #[inline]
    pub(crate) fn uses_near_cache(&self) -> bool {
        self.max_value_bytes & NEAR_CACHE != 0
    }

    /// Whether the group may set `near_cache`. A strict read must reach the key's owner, which waits for the change
    /// stream. This parses the `follow` options, so it is not for the request path.
    pub(crate) fn supports_near_cache(&self) -> bool {
        self.follow()
            .is_none_or(|follow| follow.consistency != Consistency::Strict)
    }

    /// Returns the spec with `near_cache` set to `is_enabled`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_near_cache(mut self, is_enabled: bool) -> Self {
        self.max_value_bytes &= !NEAR_CACHE;
        if is_enabled {
            self.max_value_bytes |= NEAR_CACHE;
        }
        self
    }

    /// Whether the group has `follow`.
    #[inline]
    pub(crate) fn is_followed(&self) -> bool {
        self.max_value_bytes & FOLLOWED != 0
    }

    /// The `Content-Type` of a value.
    #[inline]
    pub(crate) fn media_type(&self) -> &str {
        let parts = self.split_content_type();
        parts.map_or(&self.content_type, |(media_type, _)| media_type)
    }

    /// Parses the `follow` options. The request path uses [`View::following`](crate::topology::View::following).
    pub(crate) fn follow(&self) -> Option<Follow> {
        Follow::unpack(self.split_content_type()?.1)
    }

    /// Returns the spec with these `follow` options, or without any.
    #[doc(hidden)]
    #[must_use]
    pub fn with_follow(mut self, follow: Option<&Follow>) -> Self {
        self.content_type.truncate(self.media_type().len());
        self.max_value_bytes &= !FOLLOWED;
        if let Some(follow) = follow {
            follow.pack(&mut self.content_type);
            self.max_value_bytes |= FOLLOWED;
        }
        self
    }

    /// Whether both specs have the same `follow` field, whatever its other options.
    pub(crate) fn follows_same_tables(&self, other: &Self) -> bool {
        let tables = |spec: &Self| spec.follow().map(|follow| follow.tables);
        tables(self) == tables(other)
    }

    /// The media type and the packed `follow` options of a followed group.
    #[inline]
    fn split_content_type(&self) -> Option<(&str, &str)> {
        if !self.is_followed() {
            return None;
        }
        self.content_type.split_once(SEPARATOR)
    }

    /// The size of the largest value that is cached.
    pub(crate) fn max_cached_bytes(&self) -> u64 {
        self.max_value_bytes & SIZE_MASK
    }

    /// How a larger value is handled.
    pub(crate) fn on_oversize(&self) -> OnOversize {
        if self.max_value_bytes & REFUSE_OVERSIZE == 0 {
            OnOversize::Serve
        } else {
            OnOversize::Refuse
        }
    }

    /// How a key that needs the primary is read while the primary is unreachable.
    pub(crate) fn on_primary_down(&self) -> OnPrimaryDown {
        if self.max_value_bytes & READ_REPLICA == 0 {
            OnPrimaryDown::Fail
        } else {
            OnPrimaryDown::Replica
        }
    }

    /// Returns the spec with this choice.
    pub(crate) fn with_on_primary_down(mut self, choice: OnPrimaryDown) -> Self {
        match choice {
            OnPrimaryDown::Fail => self.max_value_bytes &= !READ_REPLICA,
            OnPrimaryDown::Replica => self.max_value_bytes |= READ_REPLICA,
        }
        self
    }

    /// The `uuid_columns` of a composite key: bit `i` is set if key column `i` is listed.
    #[inline]
    pub(crate) fn uuid_columns(&self) -> u8 {
        (self.max_value_bytes >> UUID_COLUMNS_SHIFT).to_le_bytes()[0]
    }

    /// Returns the spec with these [`uuid_columns`](Self::uuid_columns).
    pub(crate) fn with_uuid_columns(mut self, bits: u8) -> Self {
        self.max_value_bytes &= !(u64::from(u8::MAX) << UUID_COLUMNS_SHIFT);
        self.max_value_bytes |= u64::from(bits) << UUID_COLUMNS_SHIFT;
        self
    }

    /// The parts of a key that are declared as UUIDs, by `key_type` or `uuid_columns`: bit `i` for part `i`.
    #[inline]
    pub(crate) fn uuid_parts(&self) -> u8 {
        match self.source {
            Source::Table {
                key_type: Some(KeyType::Uuid),
                ..
            }
            | Source::Query {
                key_type: KeyType::Uuid,
                ..
            } => 1,
            _ => self.uuid_columns(),
        }
    }

    /// Whether both specs map the same keys to the same values, so that cached entries stay valid.
    pub(crate) fn has_same_source(&self, other: &Self) -> bool {
        self.source == other.source && self.uuid_columns() == other.uuid_columns()
    }

    /// Whether the source is validated by the rules of command version 11, which allow a column list, any name, and
    /// `$2` in a query's comments and strings.
    ///
    /// This is stored, not derived, so that an older log entry with such a source is still refused when it is replayed.
    pub(crate) fn has_extended_syntax(&self) -> bool {
        self.max_value_bytes & EXTENDED_SYNTAX != 0
    }

    /// Returns the spec with [`has_extended_syntax`](Self::has_extended_syntax) set to `is_extended`.
    pub(crate) fn with_extended_syntax(mut self, is_extended: bool) -> Self {
        self.max_value_bytes &= !EXTENDED_SYNTAX;
        if is_extended {
            self.max_value_bytes |= EXTENDED_SYNTAX;
        }
        self
    }
}

/// How a group reads a key that needs the primary while the primary is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnPrimaryDown {
    /// The load fails.
    Fail,
    /// A read replica serves it, marked and uncached. The row can predate an acknowledged invalidation.
    Replica,
}

impl OnPrimaryDown {
    /// Every choice.
    pub(crate) const ALL: [Self; 2] = [Self::Fail, Self::Replica];

    /// The name in the groups file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Replica => "replica",
        }
    }
}

/// How a group handles a value above its `max_value_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnOversize {
    /// Serve it without caching it, up to the transport limit.
    Serve,
    /// Leave it in the database and respond with 413.
    Refuse,
}

impl OnOversize {
    /// Every choice.
    pub(crate) const ALL: [Self; 2] = [Self::Serve, Self::Refuse];

    /// The name in the groups file.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Serve => "serve",
            Self::Refuse => "refuse",
        }
    }

    /// Encodes this choice and size as [`GroupSpec::max_value_bytes`]. An out-of-range size remains out of range.
    pub(crate) fn with_limit(self, bytes: u64) -> u64 {
        let bytes = bytes.min(SIZE_MASK);
        match self {
            Self::Serve => bytes,
            Self::Refuse => bytes | REFUSE_OVERSIZE,
        }
    }
}

/// The cache admission and eviction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Admission {
    /// Ranks entries by frequency, recency and size. A new entry is not guaranteed admission.
    #[default]
    Auto,
    /// Evicts the least recently used entry. A new entry is always admitted.
    Lru,
}

impl Admission {
    /// Every choice with its name in the groups file.
    pub const ALL: [(Self, &'static str); 2] = [(Self::Auto, "auto"), (Self::Lru, "lru")];

    /// The name of the choice.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Lru => "lru",
        }
    }
}

/// The maximum number of [`copies`](GroupSpec::copies): an owner and a standby.
pub const MAX_COPIES: u8 = 2;

/// How a node without a lease serves reads. Another member may own its keys by now, and may have invalidated values
/// that this node still caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum OnIsolated {
    /// Serve a cached value within its TTL, with no stale window. Otherwise load from the origin without caching.
    #[default]
    Serve,
    /// Load from the origin without caching.
    Origin,
    /// Return an error.
    Refuse,
}

impl OnIsolated {
    /// Every choice with its name in the groups file.
    pub const ALL: [(Self, &'static str); 3] = [
        (Self::Serve, "serve"),
        (Self::Origin, "origin"),
        (Self::Refuse, "refuse"),
    ];

    /// The name of the choice.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Serve => "serve",
            Self::Origin => "origin",
            Self::Refuse => "refuse",
        }
    }
}

/// The maximum number of columns in a table's key.
pub const MAX_KEY_COLUMNS: usize = 8;

/// The part of a row that is cached as the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableValue {
    /// One column. Text that starts with NUL is instead the `columns` list of a group, with a NUL before each name.
    Column(String),
    /// All columns, as a JSON object.
    Row,
}

/// Precedes each name of a column list in [`TableValue::Column`]. No name contains it, and a new variant would break
/// exhaustive matches in programs that use the released enum.
const LIST_SEPARATOR: char = '\0';

/// The columns that make up a table group's value. Names are unquoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selection<'a> {
    /// One column, as text or bytes.
    Column(&'a str),
    /// All columns, as a JSON object.
    Row,
    /// These columns in this order, as a JSON object.
    Columns(Vec<&'a str>),
}

impl TableValue {
    /// The value of a group with a `columns` list, which must not be empty.
    pub(crate) fn columns(names: &[String]) -> Self {
        let mut list = String::new();
        for name in names {
            list.push(LIST_SEPARATOR);
            list.push_str(name);
        }
        Self::Column(list)
    }

    /// Decodes the value. Match on this, not on the variants, which do not distinguish a column list.
    pub(crate) fn selection(&self) -> Selection<'_> {
        match self {
            Self::Row => Selection::Row,
            Self::Column(text) => match text.strip_prefix(LIST_SEPARATOR) {
                Some(list) => Selection::Columns(list.split(LIST_SEPARATOR).collect()),
                None => Selection::Column(text),
            },
        }
    }
}

/// The source of a group's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// One table, looked up by one column or by several.
    Table {
        /// `table` or `schema.table`. A part that is not a plain ASCII identifier is in double quotes, as in SQL.
        table: String,
        /// The key columns: 1 to [`MAX_KEY_COLUMNS`]. A composite key has one part per column; see
        /// [`parts`](super::keys::parts).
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
    /// The number of parts in a key.
    pub(crate) fn key_parts(&self) -> usize {
        match self {
            Self::Table { key_columns, .. } => key_columns.len(),
            Self::Query { .. } => 1,
        }
    }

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
