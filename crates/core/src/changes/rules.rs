//! Rules that map a changed row to cache keys, and the conversion of PostgreSQL's text output to keys. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;

use gcache_sql::dependencies::key_plan::KeyColumns;
pub use gcache_sql::model::keys::DependencyId;
use gcache_types::keys::KeyFormat;

/// How the changes of one table affect one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableRule {
    /// The OIDs of the table and of all its partitions or child tables.
    pub relations: Vec<u32>,
    /// What a changed row of these relations invalidates.
    pub action: RuleAction,
    /// Set for a partitioned table, which can gain partitions that are not in `relations`.
    pub partition_shape: Option<Shape>,
}

/// The names of the columns that every partition of a table has.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// The columns that are not generated.
    pub ordinary: BTreeSet<Box<[u8]>>,
    /// The generated columns, which the stream may omit.
    pub generated: BTreeSet<Box<[u8]>>,
}

impl Shape {
    /// Whether a table with these distinct columns could be a partition.
    pub fn matches<'a>(&self, columns: impl Iterator<Item = &'a [u8]>) -> bool {
        let ordinary = columns.filter(|name| !self.generated.contains(*name));
        let mut count = 0;
        let is_subset = ordinary
            .inspect(|_| count += 1)
            .all(|name| self.ordinary.contains(name));
        is_subset && count == self.ordinary.len()
    }
}

/// The action for a changed row, applied to its old and new version. A version with NULL in one of the columns is
/// ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleAction {
    /// Invalidates the key that these columns form.
    Key {
        /// One column per key part, in order.
        columns: Vec<KeyColumn>,
    },
    /// Invalidates the version key of a statement group's dependency, which may have no columns.
    Version {
        /// The dependency whose version changes.
        of: DependencyId,
        /// The columns that form the version key, in order.
        columns: Vec<KeyColumn>,
        /// The columns that its statements read, or `None` for all. An update of only others invalidates nothing.
        read: Option<BTreeSet<String>>,
        /// Set if its changes go to the row log, with these columns. Without any, each is an unknown change.
        logged: Option<BTreeSet<String>>,
        /// The keys whose values go to the key log.
        logged_keys: BTreeSet<KeyColumns>,
    },
    /// Runs the group's mapping with this index. The input is encoded like a key: several columns are escaped and
    /// joined.
    Map {
        /// The index among the group's mappings.
        mapping: u16,
        /// The columns that form the mapping's input, in order.
        columns: Vec<KeyColumn>,
    },
    /// Resets the group.
    Reset,
}

impl RuleAction {
    /// The columns whose updates matter, or `None` for all.
    pub fn read_columns(&self) -> Option<&BTreeSet<String>> {
        match self {
            Self::Version { read, .. } => read.as_ref(),
            _ => None,
        }
    }

    /// The columns for the row log, if the rule has one.
    pub fn logged_columns(&self) -> Option<&BTreeSet<String>> {
        match self {
            Self::Version { logged, .. } => logged.as_ref(),
            _ => None,
        }
    }

    /// The keys for the key log, if the rule has one.
    pub fn logged_keys(&self) -> Option<&BTreeSet<KeyColumns>> {
        match self {
            Self::Version { logged_keys, .. } if !logged_keys.is_empty() => Some(logged_keys),
            _ => None,
        }
    }

    /// The ID of the admitted dependency that is reset in place of the group.
    pub fn admitted(&self) -> Option<u64> {
        match self {
            Self::Version {
                of: DependencyId::Admitted(id),
                ..
            } => Some(*id),
            _ => None,
        }
    }
}

/// A column of a key. It is looked up by name, because partitions can order their columns differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyColumn {
    /// The name in the catalog, unquoted.
    pub name: String,
    /// How the column's text in the stream becomes a key part.
    pub spelling: KeyConversion,
    /// Whether NULL in an old row may stand for the column's default, because of a bug of the server.
    pub may_lose_default: bool,
}

impl KeyColumn {
    /// A column whose old values are reliable.
    pub fn new(name: &str, spelling: KeyConversion) -> Self {
        Self {
            name: name.to_owned(),
            spelling,
            may_lose_default: false,
        }
    }
}

/// The conversion from a column's text output, with `DateStyle=ISO` and `TimeZone=UTC`, to its canonical key form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyConversion {
    /// The output is the key: text, `citext`, enums, integers, `uuid` and `date`.
    Verbatim,
    /// `char(n)`, without its padding.
    Char,
    /// `numeric`, with this scale, or else without trailing zeros.
    Numeric(Option<u16>),
    /// `timestamp without time zone`.
    Timestamp,
    /// `timestamp with time zone`.
    Timestamptz,
}

impl KeyConversion {
    /// The conversion to keys of this format.
    pub fn from_format(format: KeyFormat) -> Self {
        match format {
            KeyFormat::Plain(_) | KeyFormat::Date => Self::Verbatim,
            KeyFormat::Char => Self::Char,
            KeyFormat::Numeric(scale) => Self::Numeric(scale),
            KeyFormat::Timestamp => Self::Timestamp,
            KeyFormat::Timestamptz => Self::Timestamptz,
        }
    }

    /// Converts a column's output. `None` if it is not a value of the expected type.
    pub fn convert(self, output: &str) -> Option<Cow<'_, str>> {
        let format = match self {
            Self::Verbatim => return Some(output.into()),
            Self::Char => return Some(output.trim_end_matches(' ').into()),
            Self::Numeric(scale) => KeyFormat::Numeric(scale),
            Self::Timestamp => KeyFormat::Timestamp,
            Self::Timestamptz => KeyFormat::Timestamptz,
        };
        format.canonical(output).map(Cow::Owned)
    }
}
