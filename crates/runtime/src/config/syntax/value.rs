//! Raw setting values before validation, and the formatting of durations and sizes. Pure.

use std::fmt;
use std::time::Duration;

use toml::de::DeValue;

use super::units::read_duration;
use crate::config::redact::quote;

/// A number of bytes.
///
/// Written as `64KiB`, `1.5GiB`, `1GB` or a plain number of bytes; shown in the largest binary unit
/// that divides it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(pub u64);

/// The units in which sizes are printed, largest first. Earlier releases accept only these.
const SIZE_UNITS: [(&str, u64); 4] = [
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("B", 1),
];

/// The units in which durations are printed, in milliseconds, largest first.
const DURATION_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

impl ByteSize {
    /// `n` × 1024 bytes.
    #[must_use]
    pub const fn kib(n: u64) -> Self {
        Self(n << 10)
    }

    /// `n` × 1024² bytes.
    #[must_use]
    pub const fn mib(n: u64) -> Self {
        Self(n << 20)
    }

    /// `n` × 1024³ bytes.
    #[must_use]
    pub const fn gib(n: u64) -> Self {
        Self(n << 30)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, factor) = largest_unit(&SIZE_UNITS, self.0);
        write!(f, "{}{unit}", self.0 / factor)
    }
}

/// Parses a duration such as `250ms`, `1.5s` or `1h30m`. Returns `None` if it is malformed, ambiguous, too long, or not
/// a multiple of one millisecond.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    read_duration(text).ok()
}

/// Formats a duration in the largest unit that divides it. Settings have millisecond precision.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (unit, factor) = largest_unit(&DURATION_UNITS, ms);
    format!("{}{unit}", ms / factor)
}

/// The largest unit that divides `amount`; the smallest one for zero.
fn largest_unit(units: &[(&'static str, u64)], amount: u64) -> (&'static str, u64) {
    let smallest = units[units.len() - 1];
    let divides = |(_, factor): &(&str, u64)| amount.is_multiple_of(*factor);
    units
        .iter()
        .copied()
        .find(divides)
        .filter(|_| amount > 0)
        .unwrap_or(smallest)
}

/// Removes the byte order mark and the final line breaks that a value keeps when it is copied from a file, as
/// Kubernetes secrets and environment files are.
pub fn without_line_ending(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
        .trim_end_matches(['\n', '\r'])
}

/// A raw setting value from a file, the environment or the command line.
///
/// Not `Debug`: it may hold credentials. Messages use [`RawValue::describe`].
#[derive(Clone, PartialEq)]
pub(in crate::config) enum RawValue {
    /// A TOML string.
    Text(String),
    /// A TOML integer.
    Integer(i128),
    /// A TOML float.
    Float(f64),
    /// A TOML boolean.
    Boolean(bool),
    /// A TOML array of strings.
    Texts(Vec<String>),
    /// A TOML array of tables, with their values as strings.
    Tables(Vec<Vec<(String, String)>>),
    /// Any other TOML value, with a description of its type.
    Other(&'static str),
    /// Untyped text from the environment or the command line.
    Untyped(String),
}

impl RawValue {
    /// Converts a TOML value.
    pub(in crate::config) fn from_toml(value: &DeValue<'_>) -> Self {
        match value {
            DeValue::String(text) => Self::Text(text.to_string()),
            DeValue::Integer(integer) => i128::from_str_radix(integer.as_str(), integer.radix())
                .map_or(Self::Other("an out-of-range integer"), Self::Integer),
            DeValue::Float(float) => float
                .as_str()
                .parse()
                .map_or(Self::Other("a malformed float"), Self::Float),
            DeValue::Boolean(boolean) => Self::Boolean(*boolean),
            DeValue::Datetime(_) => Self::Other("a date or time"),
            DeValue::Array(values) => {
                let text = |value: &toml::Spanned<DeValue<'_>>| match value.get_ref() {
                    DeValue::String(text) => Some(text.to_string()),
                    _ => None,
                };
                let texts: Option<Vec<_>> = values.iter().map(text).collect();
                // An array inside a table becomes a comma-separated string.
                let items = |value: &toml::Spanned<DeValue<'_>>| match value.get_ref() {
                    DeValue::Array(items) => {
                        let items: Option<Vec<_>> = items.iter().map(text).collect();
                        items.map(|items| items.join(","))
                    }
                    DeValue::Integer(_) => match Self::from_toml(value.get_ref()) {
                        Self::Integer(integer) => Some(integer.to_string()),
                        _ => None,
                    },
                    _ => text(value),
                };
                let table = |value: &toml::Spanned<DeValue<'_>>| match value.get_ref() {
                    DeValue::Table(fields) => {
                        let fields = fields.iter();
                        let field = fields
                            .map(|(name, value)| Some((name.get_ref().to_string(), items(value)?)));
                        field.collect()
                    }
                    _ => None,
                };
                let tables = || values.iter().map(table).collect::<Option<Vec<_>>>();
                match texts {
                    Some(texts) => Self::Texts(texts),
                    None => tables().map_or(Self::Other("an array"), Self::Tables),
                }
            }
            DeValue::Table(_) => Self::Other("a table"),
        }
    }

    /// The value for a string setting. Untyped text is used verbatim.
    pub(in crate::config) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Untyped(text) => Some(text),
            _ => None,
        }
    }

    /// The value for a non-string setting. Untyped text is parsed as TOML, and as an unquoted string if that fails, so
    /// that `10s` and `"10s"` both work.
    pub(in crate::config) fn scalar(&self) -> Self {
        let Self::Untyped(text) = self else {
            return self.clone();
        };
        DeValue::parse(text.trim()).map_or_else(
            |_| Self::Text(text.clone()),
            |v| Self::from_toml(v.get_ref()),
        )
    }

    /// The text of a size or a duration, which may be written as a plain number. Empty for other types.
    pub(in crate::config) fn quantity(&self) -> String {
        match self.scalar() {
            Self::Text(text) => text,
            Self::Integer(integer) => integer.to_string(),
            // Above 2^53 a float may have lost digits, but every size or duration setting ends far below that.
            Self::Float(float) => float.to_string(),
            _ => String::new(),
        }
    }

    /// Applies [`without_line_ending`] to text.
    pub(in crate::config) fn without_line_ending(self) -> Self {
        match self {
            Self::Text(text) => Self::Text(without_line_ending(&text).to_owned()),
            Self::Untyped(text) => Self::Untyped(without_line_ending(&text).to_owned()),
            other => other,
        }
    }

    /// Describes the value for an error message, as in "… is {}".
    pub(in crate::config) fn describe(&self) -> String {
        match self {
            Self::Text(text) => format!("the string {}", quote(text)),
            Self::Untyped(text) => quote(text),
            Self::Integer(integer) => integer.to_string(),
            Self::Float(float) => float.to_string(),
            Self::Boolean(boolean) => format!("the boolean {boolean}"),
            Self::Texts(texts) if texts.is_empty() => "an empty array".to_owned(),
            Self::Texts(_) | Self::Tables(_) => "an array".to_owned(),
            Self::Other(description) => (*description).to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::syntax::units::read_size;

    #[test]
    fn a_word_is_read_as_toml_where_the_setting_is_not_text() {
        let scalar = |text: &str| RawValue::Untyped(text.to_owned()).scalar().describe();
        assert_eq!(scalar("0x10"), "16");
        assert_eq!(scalar("65_536"), "65536");
        assert_eq!(scalar("\"10s\""), "the string \"10s\"");
        assert_eq!(scalar("10s"), "the string \"10s\"");
        assert_eq!(scalar(""), "the string \"\"");
    }

    proptest! {
        #[test]
        fn displayed_values_parse_back(amount in any::<u64>(), unit in 0usize..4) {
            let size = ByteSize(amount >> (unit * 10) << (unit * 10));
            prop_assert_eq!(read_size(&size.to_string()), Ok(size.0));
            let duration = Duration::from_millis(amount);
            prop_assert_eq!(parse_duration(&show_duration(duration)), Some(duration));
        }

        #[test]
        fn no_text_panics(text in "\\PC{0,20}") {
            let _read = read_size(&text);
            let _read = parse_duration(&text);
            RawValue::Untyped(text).scalar().describe();
        }
    }
}
