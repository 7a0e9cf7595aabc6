//! The column types that a table group's key can have, and the SQL that compares each with a key. Pure.

use postgres_types::Type;

use gcache_types::keys::{KeyFormat, KeyType};
use gcache_types::sql_names::quote_identifier;

/// The supported types, for messages.
pub(crate) const SUPPORTED: &str = "text, varchar, char(n), citext, uuid, date, timestamp, \
    timestamptz, numeric, an integer type, an enum, or a domain over one of these";

/// A column's type after resolving domains.
pub(crate) struct BaseType<'a> {
    pub(crate) oid: u32,
    /// `pg_type.typname`.
    pub(crate) name: &'a str,
    pub(crate) schema: &'a str,
    pub(crate) is_enum: bool,
    /// The modifier of the column or of one of its domains; -1 if there is none.
    pub(crate) typmod: i32,
}

/// The type of a key column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyColumn {
    /// A built-in type.
    BuiltIn(KeyFormat),
    /// `citext`, from the extension in this schema.
    Citext { schema: String },
    /// An enum, whose keys are its labels.
    Enum,
}

impl KeyColumn {
    /// Returns `None` if the type is not supported as a key.
    pub(crate) fn from_base_type(base: &BaseType<'_>) -> Option<Self> {
        let format = match Type::from_oid(base.oid) {
            Some(Type::DATE) => KeyFormat::Date,
            Some(Type::BPCHAR) => KeyFormat::Char,
            Some(Type::NUMERIC) => KeyFormat::Numeric(scale(base.typmod)),
            Some(Type::TIMESTAMP) => KeyFormat::Timestamp,
            Some(Type::TIMESTAMPTZ) => KeyFormat::Timestamptz,
            Some(other) => KeyFormat::Plain(key_type(&other)?),
            None if base.is_enum => return Some(Self::Enum),
            None => {
                let schema = base.schema.to_owned();
                return (base.name == "citext").then_some(Self::Citext { schema });
            }
        };
        Some(Self::BuiltIn(format))
    }

    pub(crate) fn format(&self) -> KeyFormat {
        match self {
            Self::BuiltIn(format) => *format,
            Self::Citext { .. } | Self::Enum => KeyFormat::Plain(KeyType::Text),
        }
    }

    pub(super) fn is_uuid(&self) -> bool {
        self.format() == KeyFormat::Plain(KeyType::Uuid)
    }

    /// Returns an SQL expression of type text that spells the value of `column` as a key, in any time zone.
    pub(crate) fn key_text(&self, column: &str) -> String {
        let json = |value: &str| format!("(pg_catalog.to_json({value}) #>> '{{}}')");
        match self.format() {
            KeyFormat::Numeric(None) => format!("pg_catalog.trim_scale({column})::text"),
            KeyFormat::Timestamp | KeyFormat::Date | KeyFormat::Plain(KeyType::Date) => {
                json(column)
            }
            KeyFormat::Timestamptz => format!(
                r"pg_catalog.regexp_replace({}, '([0-9])( BC)?$', E'\\1+00:00\\2')",
                json(&format!("{column} AT TIME ZONE 'UTC'"))
            ),
            KeyFormat::Plain(_) | KeyFormat::Char | KeyFormat::Numeric(Some(_)) => {
                format!("{column}::text")
            }
        }
    }

    /// Returns the condition that matches a row with a key. It can use the column's index, and no valid key makes it
    /// fail.
    pub(crate) fn condition(&self, operands: &Operands<'_>) -> String {
        let Operands {
            table, column, key, ..
        } = operands;
        let cast = |to: &str| format!("{column} {EQUALS} {key}::pg_catalog.{to}");
        let equal = match self {
            Self::BuiltIn(KeyFormat::Plain(_) | KeyFormat::Date) => {
                format!("{column} {EQUALS} {key}")
            }
            Self::BuiltIn(KeyFormat::Char) => cast("bpchar"),
            Self::BuiltIn(KeyFormat::Numeric(_)) => cast("numeric"),
            Self::BuiltIn(KeyFormat::Timestamp) => cast("timestamp"),
            Self::BuiltIn(KeyFormat::Timestamptz) => cast("timestamptz"),
            // Outside the search path, a plain `=` would compare as text and scan the table.
            Self::Citext { schema } => {
                let schema = quote_identifier(schema);
                format!("{column} OPERATOR({schema}.=) {key}::{schema}.citext")
            }
            // A cast would fail for an unknown label, and would need USAGE on the type's schema. The CASE converts a
            // domain to its enum, and the subquery reads no rows.
            Self::Enum => {
                let value = format!("CASE WHEN true THEN {column} END");
                let labels = format!(
                    "(SELECT pg_catalog.enum_range({value}) FROM (SELECT) AS one LEFT JOIN {table} ON false)"
                );
                format!(
                    "{value} {EQUALS} {labels}[pg_catalog.array_position({labels}::pg_catalog.text[], {key})]"
                )
            }
        };
        let is_inexact = match self {
            Self::BuiltIn(KeyFormat::Plain(KeyType::Text) | KeyFormat::Char) => {
                !operands.is_deterministic
            }
            Self::Citext { .. } => true,
            Self::BuiltIn(_) | Self::Enum => false,
        };
        if is_inexact {
            // Only the stored spelling matches, so that a row has one cache entry.
            return format!("{equal} AND {column}::pg_catalog.text COLLATE \"C\" {EQUALS} {key}");
        }
        equal
    }
}

/// Loads run under the application's `search_path`, in which `=` can be the application's own operator.
pub(super) const EQUALS: &str = "OPERATOR(pg_catalog.=)";

/// The SQL fragments that [`KeyColumn::condition`] combines.
pub(crate) struct Operands<'a> {
    /// The table with its alias.
    pub(crate) table: &'a str,
    /// The column, qualified by that alias.
    pub(crate) column: &'a str,
    /// The key, or its part for this column.
    pub(crate) key: &'a str,
    /// The collations of all key columns treat only identical strings as equal.
    pub(crate) is_deterministic: bool,
}

/// Returns the key type for a column whose keys need no conversion in SQL.
pub(crate) fn key_type(column: &Type) -> Option<KeyType> {
    match *column {
        Type::TEXT | Type::VARCHAR | Type::NAME => Some(KeyType::Text),
        // A number that the column cannot hold matches no row, unless the group declares a narrower type.
        Type::INT2 | Type::INT4 | Type::INT8 => Some(KeyType::Bigint),
        Type::UUID => Some(KeyType::Uuid),
        Type::DATE => Some(KeyType::Date),
        _ => None,
    }
}

/// The number of decimal places that PostgreSQL prints for a `numeric` with this modifier, if that is fixed.
fn scale(typmod: i32) -> Option<u16> {
    // After a 4-byte offset, the low 11 bits are the scale in two's complement.
    (typmod >= 4).then(|| u16::try_from((((typmod - 4) & 0x7ff) ^ 1024) - 1024).unwrap_or(0))
}
