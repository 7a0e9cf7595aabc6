//! The `follow` options of a group: which tables invalidate it, and how stale its entries may be. Pure.

use std::time::Duration;

// An import cycle: a group contains these options, and group validation includes the validation in this file.
use super::rules::{are_distinct, is_statement_text};
use gcache_types::keys::MAX_KEY_COLUMNS;
use gcache_types::sql_names::{TableName, is_quotable};

/// The maximum number of entries in a `follow` list.
pub const MAX_FOLLOWED_TABLES: usize = 64;

/// The minimum `max_staleness`: four barrier intervals.
pub const MIN_STALENESS: Duration = Duration::from_secs(1);

/// The maximum `max_staleness`.
pub const MAX_STALENESS: Duration = Duration::from_hours(1);

/// How a group follows the database's changes. The default is `follow = true` with `on_behind = "serve"`, whereas a
/// groups file defaults to `"origin"`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    /// The followed tables. Empty for `follow = true`, which follows a table group's own table by its key columns. A
    /// table can have several entries, for example if a row refers to two keys.
    pub tables: Vec<FollowedTable>,
    /// The staleness limit, in whole milliseconds. A key is *behind* if it may not reflect a commit older than this.
    pub max_staleness: Duration,
    /// How a key is read while it is behind.
    pub on_behind: OnBehind,
    /// The guarantee of a read without `Gcache-After`.
    pub consistency: Consistency,
    /// The action for an entry whose row changed.
    pub on_change: OnChange,
}

impl Default for Follow {
    fn default() -> Self {
        Self {
            tables: Vec::new(),
            // Longer than a node failover.
            max_staleness: Duration::from_secs(10),
            on_behind: OnBehind::Serve,
            consistency: Consistency::Bounded,
            on_change: OnChange::Drop,
        }
    }
}

/// An entry of a `follow` list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FollowedTable {
    /// `table` or `schema.table`, spelled like the `table` of a table group.
    pub table: String,
    /// The effect of a changed row.
    pub action: FollowAction,
}

/// The effect of a changed row on a group. Column names are unquoted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FollowAction {
    /// Invalidates the key in these columns.
    Keys {
        /// One column for each part of the group's key, in the same order.
        columns: Vec<String>,
    },
    /// Invalidates the keys that a query returns.
    Mapping {
        /// Exactly one column, whose changed values are passed as the array `$1`.
        columns: Vec<String>,
        /// One statement without a terminator, which returns one column for each part of the group's key.
        query: String,
    },
    /// Resets the group.
    Reset,
    /// Has no effect: the TTL bounds the staleness.
    Ignore,
}

/// Defines an enum whose variants have names in files, JSON and labels.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $( $(#[$variant_doc:meta])* $variant:ident = $text:literal, )* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $( $(#[$variant_doc])* $variant, )*
        }

        impl $name {
            /// Every variant.
            pub const ALL: &'static [Self] = &[$( Self::$variant, )*];

            /// The user-facing name, which is also stored in the replicated state.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $( Self::$variant => $text, )*
                }
            }

            /// The variant with this [`name`](Self::name).
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|variant| variant.name() == name)
            }
        }
    };
}

named! {
    /// How a key is read while it is behind.
    OnBehind {
        /// Serve it from the cache, marked `behind`.
        Serve = "serve",
        /// Load it from the primary, and fail if that is not possible.
        Origin = "origin",
    }
}

named! {
    /// The guarantee of a read without `Gcache-After`.
    Consistency {
        /// The read reflects every commit older than `max_staleness`.
        Bounded = "bounded",
        /// The read reflects every commit that completed before it started.
        Strict = "strict",
    }
}

named! {
    /// The action for an entry whose row changed.
    OnChange {
        /// Invalidate the entry.
        Drop = "drop",
        /// Invalidate the entry, and reload it if it is hot.
        Refresh = "refresh",
    }
}

named! {
    /// The reason why a followed group was reset.
    ResetReason {
        /// A followed table was truncated.
        Truncate = "truncate",
        /// A changed row did not yield a key.
        UndecodableKey = "undecodable_key",
        /// A mapping query failed or exceeded a limit.
        MappingFailed = "mapping_failed",
        /// Pending invalidations exceeded `changes.max_pending`.
        Overflow = "overflow",
        /// A table with `reset = true` changed.
        ResetTable = "reset_table",
        /// The catalog fingerprint changed.
        SchemaChange = "schema_change",
        /// The stream restarted from a new slot, so changes may have been missed.
        NewSlot = "new_slot",
        /// A standby was promoted.
        NewTimeline = "new_timeline",
        /// The database was replaced or restored.
        NewDatabase = "new_database",
        /// The group's source or `follow` list is new or changed.
        NewDefinition = "new_definition",
    }
}

impl FollowAction {
    /// The columns that are read from a changed row.
    #[must_use]
    pub fn columns(&self) -> &[String] {
        match self {
            Self::Keys { columns } | Self::Mapping { columns, .. } => columns,
            Self::Reset | Self::Ignore => &[],
        }
    }

    /// The mapping query, if there is one.
    #[must_use]
    pub fn query(&self) -> Option<&str> {
        match self {
            Self::Mapping { query, .. } => Some(query),
            _ => None,
        }
    }

    /// The variant's name in the replicated state.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Keys { .. } => "keys",
            Self::Mapping { .. } => "mapping",
            Self::Reset => "reset",
            Self::Ignore => "ignore",
        }
    }

    /// Builds the action of this [`kind`](Self::kind), ignoring any arguments that it does not use.
    pub fn from_parts(kind: &str, columns: Vec<String>, query: String) -> Option<Self> {
        match kind {
            "keys" => Some(Self::Keys { columns }),
            "mapping" => Some(Self::Mapping { columns, query }),
            "reset" => Some(Self::Reset),
            "ignore" => Some(Self::Ignore),
            _ => None,
        }
    }
}

impl FollowedTable {
    fn is_valid(&self, key_parts: usize) -> bool {
        let is_canonical =
            TableName::parse(&self.table).is_some_and(|name| name.to_string() == self.table);
        let has_columns = |count: usize| {
            let columns = self.action.columns();
            columns.len() == count
                && are_distinct(columns, MAX_KEY_COLUMNS)
                && columns.iter().all(|name| is_quotable(name))
        };
        is_canonical
            && match &self.action {
                FollowAction::Keys { .. } => has_columns(key_parts),
                FollowAction::Mapping { query, .. } => {
                    has_columns(1) && is_statement_text(query) && query.contains("$1")
                }
                FollowAction::Reset | FollowAction::Ignore => true,
            }
    }
}

impl Follow {
    /// Whether the options are within their limits, for a group whose key has `key_parts` parts.
    pub(super) fn is_valid(&self, key_parts: usize) -> bool {
        (MIN_STALENESS..=MAX_STALENESS).contains(&self.max_staleness)
            && self.tables.len() <= MAX_FOLLOWED_TABLES
            && self.tables.iter().all(|table| table.is_valid(key_parts))
    }
}
