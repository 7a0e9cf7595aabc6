//! The replicated result of analyzing a statement group against the catalog. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::admission::{Admission, Admissions};
use super::comparison::Comparison;
use gcache_types::sql_names::spelling;

/// The maximum length of the reason why a statement is refused.
pub const MAX_REASON_BYTES: usize = 256;

/// The settings that affect results and follow the server's configuration. A client's session must share them. Their
/// order is stored.
pub const SESSION_SETTINGS: [&str; 4] = ["DateStyle", "lc_monetary", "lc_numeric", "lc_time"];

/// The dependencies and parameter types of a group's statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Derivation {
    /// Identifies the derivation in cache keys. With `admissions`, it covers only the settings, and is in no key.
    pub hash: u64,
    /// Shared by the statements, whose bindings refer to them by index.
    pub dependencies: Vec<Dependency>,
    /// By name. An error is the reason why the statement cannot be served.
    pub statements: BTreeMap<String, Result<Derived, String>>,
    /// The values of [`SESSION_SETTINGS`] in the reader's session.
    pub settings: Vec<String>,
    /// The other settings under which results are loaded. `None` before cluster version 18, or if they are unreadable.
    pub comparison: Option<Arc<Comparison>>,
    /// The statements that may be cached. `None` before cluster version 19, when all accepted ones may.
    pub admissions: Option<Admissions>,
}

/// A table whose changed rows each invalidate one version key, formed from these columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// `schema.table`, spelled as in a groups file.
    pub table: String,
    /// Empty for a table-wide dependency.
    pub columns: Vec<String>,
}

/// A statement that can be cached.
#[derive(Clone, PartialEq, Eq)]
pub struct Derived {
    /// The type of each parameter, from `$1` on.
    pub parameters: Vec<ParameterType>,
    /// The dependencies of a result, each with the parameters that select its version.
    pub bindings: Vec<Binding>,
    /// Whether a text argument may be converted to a date or time.
    pub parses_dates: bool,
    /// The zero-based array parameters that are compared with an integer column, where they equal an `IN` list.
    pub integer_lists: Vec<usize>,
    /// The same for a `text` or `varchar` column. Not replicated before cluster version 22.
    pub text_lists: Vec<usize>,
}

#[expect(
    clippy::missing_fields_in_debug,
    reason = "the derivation's hash covers this text, and another hash would discard results during an upgrade"
)]
impl fmt::Debug for Derived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Derived")
            .field("parameters", &self.parameters)
            .field("bindings", &self.bindings)
            .field("parses_dates", &self.parses_dates)
            .field("integer_lists", &self.integer_lists)
            .finish()
    }
}

/// A statement's use of a dependency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// An index into [`Derivation::dependencies`].
    pub dependency: usize,
    /// For each column, the zero-based index of the parameter that it equals. At most one is an array.
    pub parameters: Vec<usize>,
}

/// The type of a statement's parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParameterType {
    /// The type of the value, or of each element of an array.
    pub element: ValueType,
    /// Whether the parameter is an array of `element`.
    pub is_array: bool,
}

/// The types that are handled differently. The discriminants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// Any other type. It cannot narrow a dependency.
    Other = 0,
    /// A 16-bit integer.
    Smallint = 1,
    /// A 32-bit integer.
    Integer = 2,
    /// A 64-bit integer.
    Bigint = 3,
    /// A character string.
    Text = 4,
    /// PostgreSQL's `uuid`.
    Uuid = 5,
    /// A calendar date without a time.
    Date = 6,
    /// An arbitrary-precision decimal.
    Numeric = 7,
}

impl ValueType {
    /// In the order of their discriminants.
    pub const ALL: [Self; 8] = [
        Self::Other,
        Self::Smallint,
        Self::Integer,
        Self::Bigint,
        Self::Text,
        Self::Uuid,
        Self::Date,
        Self::Numeric,
    ];

    /// The type with this name in `pg_catalog.pg_type`.
    pub fn named(name: &str) -> Self {
        match name {
            "int2" => Self::Smallint,
            "int4" => Self::Integer,
            "int8" => Self::Bigint,
            "text" | "varchar" => Self::Text,
            "uuid" => Self::Uuid,
            "date" => Self::Date,
            "numeric" => Self::Numeric,
            _ => Self::Other,
        }
    }

    /// Whether it is `smallint`, `integer` or `bigint`.
    pub(crate) fn is_integer(self) -> bool {
        matches!(self, Self::Smallint | Self::Integer | Self::Bigint)
    }

    /// Whether values of the two types are equal exactly if their canonical texts are.
    pub fn compares_by_text(self, other: Self) -> bool {
        match self {
            Self::Smallint | Self::Integer | Self::Bigint => other.is_integer(),
            Self::Text | Self::Uuid | Self::Date => self == other,
            Self::Numeric | Self::Other => false,
        }
    }
}

impl Derivation {
    /// Builds a derivation without admissions, and computes its hash.
    pub fn new(
        dependencies: Vec<Dependency>,
        statements: BTreeMap<String, Result<Derived, String>>,
        settings: Vec<String>,
    ) -> Self {
        // A reason can vary between analyses. If a release formats this differently, groups only restart once.
        let accepted: Vec<_> = statements
            .iter()
            .map(|(name, it)| (name, it.as_ref().ok()))
            .collect();
        let hash = xxhash_rust::xxh3::xxh3_64(
            format!("{dependencies:?}{accepted:?}{settings:?}").as_bytes(),
        );
        Self {
            hash,
            dependencies,
            statements,
            settings,
            comparison: None,
            admissions: None,
        }
    }

    /// Adds a comparison to a new derivation. Results that were loaded under other settings then have other keys.
    pub fn attach(&mut self, comparison: Arc<Comparison>) {
        let Comparison { role, digests } = &*comparison;
        self.hash =
            xxhash_rust::xxh3::xxh3_64(format!("{}{role:?}{digests:?}", self.hash).as_bytes());
        self.comparison = Some(comparison);
    }

    /// Adds the statements of `other`, without changing the hash.
    pub fn extend(&mut self, other: &Self) {
        for (name, mut derived) in other.statements.clone() {
            for binding in derived.iter_mut().flat_map(|it| &mut it.bindings) {
                let dependency = &other.dependencies[binding.dependency];
                let known = self.dependencies.iter().position(|it| it == dependency);
                binding.dependency = known.unwrap_or_else(|| {
                    self.dependencies.push(dependency.clone());
                    self.dependencies.len() - 1
                });
            }
            self.statements.insert(name, derived);
        }
    }

    /// A new derivation in which each dependency has only those of its columns that `kept` has at its index. The
    /// dependencies and bindings keep their positions, even if some become equal.
    pub fn widened(&self, kept: &[Vec<String>]) -> Self {
        let (mut dependencies, mut statements) =
            (self.dependencies.clone(), self.statements.clone());
        for binding in statements
            .values_mut()
            .flatten()
            .flat_map(|it| &mut it.bindings)
        {
            let (mut columns, kept) = (
                dependencies[binding.dependency].columns.iter(),
                &kept[binding.dependency],
            );
            binding
                .parameters
                .retain(|_| columns.next().is_some_and(|it| kept.contains(it)));
        }
        for (dependency, kept) in dependencies.iter_mut().zip(kept) {
            dependency.columns.retain(|it| kept.contains(it));
        }
        Self::new(dependencies, statements, self.settings.clone())
    }

    /// Whether an accepted statement compares a text array parameter with a text column.
    pub fn has_text_lists(&self) -> bool {
        let mut accepted = self.statements.values().flatten();
        accepted.any(|it| !it.text_lists.is_empty())
    }

    /// `None` if the statement is not admitted, or the derivation has no admissions.
    pub fn admission(&self, name: &str) -> Option<&Admission> {
        self.admissions.as_ref()?.get(name)
    }

    /// Whether the reader invalidates the versions or results with this ID in their keys.
    pub fn covers(&self, id: u64) -> bool {
        (self.admissions.as_ref()).map_or(id == self.hash, |it| it.contains(id))
    }

    /// Whether a listed statement is neither admitted nor refused.
    pub fn is_waiting(&self, name: &str) -> bool {
        self.admissions
            .as_ref()
            .is_some_and(|it| it.get(name).is_none())
            && self.statements.get(name).is_none_or(Result::is_ok)
    }

    /// The `DateStyle` with which statements run, which includes the order of day and month.
    pub fn date_style(&self) -> Option<&'static str> {
        let known = ["ISO, MDY", "ISO, DMY", "ISO, YMD"];
        known
            .into_iter()
            .find(|style| self.settings.first().is_some_and(|it| it == style))
    }

    /// The names of the statements that cannot be served, each with the reason.
    pub fn refusals(&self) -> impl Iterator<Item = (&String, &String)> {
        let statements = self.statements.iter();
        statements.filter_map(|(name, derived)| Some((name, derived.as_ref().err()?)))
    }

    /// Whether every index is in range, and each binding has at most one array.
    pub fn is_valid(&self) -> bool {
        let has_ids = self.statements.iter().all(|(name, derived)| {
            let bindings = derived.as_ref().map(|it| it.bindings.len());
            self.admission(name)
                .is_none_or(|it| bindings == Ok(it.dependencies.len()))
        });
        has_ids
            && self.statements.values().flatten().all(|derived| {
                derived.bindings.iter().all(|binding| {
                    let dependency = self.dependencies.get(binding.dependency);
                    let indexes = || binding.parameters.iter();
                    dependency.is_some_and(|it| it.columns.len() == binding.parameters.len())
                        && indexes().all(|index| *index < derived.parameters.len())
                        && indexes()
                            .filter(|index| derived.parameters[**index].is_array)
                            .count()
                            <= 1
                })
            })
    }

    /// The size that counts toward the limit of the replicated state. Every release must compute the same.
    pub fn size(&self) -> usize {
        const ITEM_BYTES: usize = 8;
        let names = self
            .dependencies
            .iter()
            .flat_map(|it| it.columns.iter().chain([&it.table]));
        let texts = names
            .chain(&self.settings)
            .chain(self.statements.keys())
            .chain(self.refusals().map(|(_, reason)| reason));
        let items = self.statements.values().flatten().map(|it| {
            it.parameters.len()
                + it.integer_lists.len()
                + it.text_lists.len()
                + 2 * it.bindings.len()
        });
        let admissions = self
            .statements
            .keys()
            .filter_map(|name| self.admission(name));
        let items = items.chain(admissions.map(|it| 2 + it.dependencies.len()));
        texts.map(|text| text.len() + ITEM_BYTES).sum::<usize>()
            + items.sum::<usize>() * ITEM_BYTES
            + self.comparison.as_ref().map_or(0, |it| it.size())
    }

    /// [Describes](Self::describe) the dependencies of a statement, if it is accepted.
    pub fn dependencies_of(&self, name: &str) -> Option<String> {
        Some(self.describe(self.statements.get(name)?.as_ref().ok()?))
    }

    /// Describes a statement's dependencies, as in `reviews by product_id = $1; users: any change`.
    pub fn describe(&self, derived: &Derived) -> String {
        let describe = |binding: &Binding| {
            let Dependency { table, columns } = &self.dependencies[binding.dependency];
            let table = table.strip_prefix("public.").unwrap_or(table);
            let conditions = columns
                .iter()
                .zip(&binding.parameters)
                .map(|(column, index)| {
                    if derived.parameters[*index].is_array {
                        format!("{} = ANY(${})", spelling(column), index + 1)
                    } else {
                        format!("{} = ${}", spelling(column), index + 1)
                    }
                });
            if columns.is_empty() {
                format!("{table}: any change")
            } else {
                format!("{table} by {}", conditions.collect::<Vec<_>>().join(", "))
            }
        };
        if derived.bindings.is_empty() {
            return "no table".to_owned();
        }
        let mut parts: Vec<_> = derived.bindings.iter().map(describe).collect();
        parts.dedup();
        parts.join("; ")
    }
}
