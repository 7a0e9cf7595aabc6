//! A cache group: a named cache with its origin statement and its freshness rules. Pure.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::follow::{Consistency, Follow};
use gcache_sql::{Derivation, Learning, Statements};
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::{Epoch, Generation, GroupId};
use gcache_types::keys::KeyType;
use gcache_types::keys::uuid_case::lowercase_uuids;

/// A group in the topology: its definition and its assigned identity.
#[derive(Clone, Debug, PartialEq)]
pub struct CacheGroup {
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
    pub definition: GroupDefinition,
    /// For a statement group: the analysis of its latest start, unless its statements have changed since.
    pub derivation: Option<Arc<Derivation>>,
    /// If it has learned any statements: these together with the listed ones.
    pub learned: Option<Arc<Statements>>,
}

impl CacheGroup {
    /// Normalizes a valid key in place. Must precede routing, which hashes the key.
    #[inline]
    pub fn normalize(&self, key: &mut Bytes) {
        if let Some(normalized) = self.normalize_key(key) {
            *key = normalized.into();
        }
    }

    /// Returns the normalized form of a client's `key`, or `None` if normalization does not change it.
    #[inline]
    pub fn normalize_key(&self, key: &[u8]) -> Option<Vec<u8>> {
        lowercase_uuids(key, || self.definition.uuid_parts())
    }

    /// A group in its first generation.
    pub fn new(id: GroupId, name: Arc<str>, definition: GroupDefinition) -> Self {
        Self {
            id,
            name,
            generation: Generation(1),
            copies_since: Epoch(0),
            definition,
            derivation: None,
            learned: None,
        }
    }

    /// The listed and learned statements of a statement group.
    #[inline]
    pub fn statements(&self) -> Option<&Arc<Statements>> {
        self.learned.as_ref().or(self.definition.statements())
    }

    /// Sets [`Self::learned`], so that equal groups have equal fields.
    pub(crate) fn set_learned(&mut self, all: Option<Statements>) {
        self.learned = all.filter(|it| it.learned().len() > 0).map(Arc::new);
    }

    /// What a key of this group stands for.
    #[inline]
    pub fn entry_kind(&self, key: &[u8]) -> EntryKind {
        EntryKind::of(self.definition.statements().is_some(), key)
    }

    /// Whether the reader invalidates the versions or results with this ID in their keys.
    pub fn admits(&self, id: u64) -> bool {
        self.derivation.as_ref().is_some_and(|it| it.covers(id))
    }

    /// A cached key as an operator may see it: without arguments if the group has a token.
    pub fn displayed_key<'a>(&self, key: &'a [u8]) -> Cow<'a, [u8]> {
        if self.definition.has_token() {
            gcache_sql::model::keys::redacted(key).into()
        } else {
            key.into()
        }
    }
}

/// The `negative_ttl` of a group that sets none.
pub const DEFAULT_NEGATIVE_TTL: Duration = Duration::from_secs(5);

/// A group definition. Parsed and validated by `config::groups`.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupDefinition {
    /// The table or query that supplies the rows.
    pub source: GroupSource,
    /// The `Content-Type` of a value.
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
    /// The size of the largest value that is cached.
    pub max_value_bytes: u64,
    /// How a larger value is handled.
    pub on_oversize: OnOversize,
    /// How keys are read while the primary is unreachable.
    pub on_primary_down: OnPrimaryDown,
    /// How a node without a lease serves reads.
    pub on_isolated: OnIsolated,
    /// The number of members that store a value: 1 (owner only) to [`MAX_COPIES`] (owner and standby).
    pub copies: u8,
    /// How long downstream HTTP caches may use a value without revalidating it; 0 to always revalidate.
    pub max_age: Duration,
    /// The cache admission and eviction policy.
    pub admission: Admission,
    /// The fraction of each node's memory budget that the group's entries may use.
    pub memory_share: f64,
    /// The options for WAL-based invalidation, if enabled.
    pub follow: Option<Follow>,
    /// Whether the group opts in to the near cache. The setting `hot.max_age` also enables it for other groups.
    pub near_cache: bool,
    /// For a statement group: the SHA-256 digests of the tokens that may read it. If empty, `frontend.access` applies.
    pub tokens: Vec<[u8; 32]>,
    /// For a composite key: bit `i` is set if key column `i` is a UUID.
    pub uuid_columns: u8,
    /// Whether the source is validated by the rules of command version 11, which allow a column list, any name, and
    /// `$2` in a query's comments and strings.
    ///
    /// This is stored, not derived, so that an older log entry with such a source is still refused when it is replayed.
    pub has_extended_syntax: bool,
}

/// The limit of a group's tokens. More than one allow a rotation.
pub const MAX_GROUP_TOKENS: usize = 8;

/// The lowest `memory_share`.
pub const MIN_MEMORY_SHARE: f64 = 0.001;

impl GroupDefinition {
    /// Whether the group may use only a part of a node's memory budget.
    pub fn has_memory_share(&self) -> bool {
        self.memory_share.to_bits() != 1.0_f64.to_bits()
    }

    /// Whether the group may set `near_cache`. A strict read must reach the key's owner, which waits for the change
    /// stream.
    pub fn supports_near_cache(&self) -> bool {
        self.follow
            .as_ref()
            .is_none_or(|follow| follow.consistency != Consistency::Strict)
    }

    /// Whether the group requires its own token. Its arguments may then be secrets.
    #[inline]
    pub fn has_token(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// Whether the group has `follow`.
    #[inline]
    pub fn is_followed(&self) -> bool {
        self.follow.is_some()
    }

    /// What the group may learn, if anything.
    #[inline]
    pub fn learning(&self) -> Option<&Arc<Learning>> {
        self.statements()?.learning()
    }

    /// The listed statements of a statement group.
    #[inline]
    pub fn statements(&self) -> Option<&Arc<Statements>> {
        match &self.source {
            GroupSource::Statements(statements) => Some(statements),
            GroupSource::Table { .. } | GroupSource::Query { .. } => None,
        }
    }

    /// Whether both definitions have the same `follow` list, ignoring the other `follow` options.
    pub fn follows_same_tables(&self, other: &Self) -> bool {
        let [tables, other_tables] =
            [self, other].map(|definition| definition.follow.as_ref().map(|follow| &follow.tables));
        tables == other_tables
    }

    /// The parts of a key that are declared as UUIDs, by `key_type` or `uuid_columns`: bit `i` for part `i`.
    #[inline]
    pub fn uuid_parts(&self) -> u8 {
        match self.source {
            GroupSource::Table {
                key_type: Some(KeyType::Uuid),
                ..
            }
            | GroupSource::Query {
                key_type: KeyType::Uuid,
                ..
            } => 1,
            _ => self.uuid_columns,
        }
    }

    /// Whether both definitions map the same keys to the same values, so that cached entries stay valid.
    pub fn has_same_source(&self, other: &Self) -> bool {
        self.source == other.source && self.uuid_columns == other.uuid_columns
    }
}

/// How a group reads a key that needs the primary while the primary is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnPrimaryDown {
    /// The load fails.
    Fail,
    /// A read replica serves the key. The response is marked and not cached, because the row can predate an
    /// acknowledged invalidation.
    Replica,
}

impl OnPrimaryDown {
    /// All variants.
    pub const ALL: [(Self, &'static str); 2] = [(Self::Fail, "fail"), (Self::Replica, "replica")];

    /// The name in the groups file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Replica => "replica",
        }
    }
}

/// How a group handles a value above its `max_value_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnOversize {
    /// Serve it without caching it, up to the transport limit.
    Serve,
    /// Do not transfer the value from the database, and respond with 413.
    Refuse,
}

impl OnOversize {
    /// All variants.
    pub const ALL: [(Self, &'static str); 2] = [(Self::Serve, "serve"), (Self::Refuse, "refuse")];

    /// The name in the groups file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Serve => "serve",
            Self::Refuse => "refuse",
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
    /// All variants, with their names in the groups file.
    pub const ALL: [(Self, &'static str); 2] = [(Self::Auto, "auto"), (Self::Lru, "lru")];

    /// The name in the groups file.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Lru => "lru",
        }
    }
}

/// The maximum number of `copies`: an owner and a standby.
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
    /// All variants, with their names in the groups file.
    pub const ALL: [(Self, &'static str); 3] = [
        (Self::Serve, "serve"),
        (Self::Origin, "origin"),
        (Self::Refuse, "refuse"),
    ];

    /// The name in the groups file.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Serve => "serve",
            Self::Origin => "origin",
            Self::Refuse => "refuse",
        }
    }
}

/// The columns that make up a table group's value. Names are unquoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupValue {
    /// One column, as text or bytes.
    Column(String),
    /// All columns, as a JSON object.
    Row,
    /// These columns in this order, as a JSON object.
    Columns(Vec<String>),
}

/// The source of a group's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupSource {
    /// One table, looked up by one column or by several.
    Table {
        /// `table` or `schema.table`. A part that is not a plain ASCII identifier is in double quotes, as in SQL.
        table: String,
        /// The key columns: 1 to [`MAX_KEY_COLUMNS`](gcache_types::keys::MAX_KEY_COLUMNS).
        /// A composite key has one part per column; see
        /// [`parts`](gcache_types::keys::parts).
        key_columns: Vec<String>,
        /// The columns that form the value.
        value: GroupValue,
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
    /// An application's own statements, whose invalidation is derived.
    Statements(Arc<Statements>),
}

impl GroupSource {
    /// The number of parts in a key.
    pub fn key_parts(&self) -> usize {
        match self {
            Self::Table { key_columns, .. } => key_columns.len(),
            Self::Query { .. } | Self::Statements(_) => 1,
        }
    }
}
