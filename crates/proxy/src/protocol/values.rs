//! Converts between PostgreSQL's text format, which gcache uses, and the binary format of common types. Pure.
//!
//! Each conversion returns `None` for a type or a value that it cannot represent exactly, such as NaN or a date before
//! the common era. The read is then relayed.

mod datetime;
mod numeric;

use std::fmt::Write;

use postgres_types::{Kind, Type};
use uuid::Uuid;

use super::wire::{self, Reader};

/// The version that precedes the text of a binary `jsonb`.
const JSONB_VERSION: u8 = 1;

/// The representation of a scalar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scalar {
    /// The same in both formats.
    Text,
    Bool,
    Bytea,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    Numeric,
    Jsonb,
    Uuid,
    Date,
    Time,
    Timestamp,
    Timestamptz,
    Interval,
}

/// The conversions of one type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Codec {
    scalar: Scalar,
    /// The OID of an array's element.
    element: Option<u32>,
}

/// The name of a type, if a cast to it leaves every value unchanged.
pub(crate) fn cast_name(oid: u32) -> Option<String> {
    Some(match Codec::of(oid, &[])?.element {
        Some(element) => format!("{}[]", Type::from_oid(element)?.name()),
        None => Type::from_oid(oid)?.name().to_owned(),
    })
}

/// An argument that the client has sent as text. An integer must be in range, because its cast may be omitted.
pub(crate) fn checked_text(oid: u32, value: &[u8]) -> Option<String> {
    let text = str::from_utf8(value).ok().filter(|it| !it.contains('\0'))?;
    let fits = match Type::from_oid(oid) {
        Some(Type::INT2) => text.parse::<i16>().is_ok(),
        Some(Type::INT4) => text.parse::<i32>().is_ok(),
        _ => true,
    };
    fits.then(|| text.to_owned())
}

/// The text of an array with one dimension.
pub(crate) fn array_text<T: AsRef<str>>(elements: impl IntoIterator<Item = Option<T>>) -> String {
    let quote = |it: T| {
        format!(
            "\"{}\"",
            it.as_ref().replace('\\', "\\\\").replace('"', "\\\"")
        )
    };
    let elements = elements.into_iter();
    let texts: Vec<_> = elements.map(|it| it.map_or("NULL".into(), quote)).collect();
    format!("{{{}}}", texts.join(","))
}

impl Codec {
    /// `text_types` are the user-defined types whose binary format is their text, such as enums.
    pub(crate) fn of(oid: u32, text_types: &[u32]) -> Option<Self> {
        let (scalar, element) = match Type::from_oid(oid) {
            None => (text_types.contains(&oid).then_some(Scalar::Text)?, None),
            Some(known) => match known.kind() {
                // The vectors have another text format.
                Kind::Array(element) if known.name().starts_with('_') => {
                    (Scalar::of(element)?, Some(element.oid()))
                }
                _ => (Scalar::of(&known)?, None),
            },
        };
        Some(Self { scalar, element })
    }

    pub(crate) fn to_text(self, value: &[u8]) -> Option<String> {
        let Some(expected) = self.element else {
            return self.scalar.to_text(value);
        };
        let (_, values) = Reader(value).elements().filter(|it| it.0 == expected)?;
        let convert =
            |value: Option<_>| value.map_or(Some(None), |it| self.scalar.to_text(it).map(Some));
        let texts: Vec<_> = values.into_iter().map(convert).collect::<Option<_>>()?;
        Some(array_text(texts))
    }

    /// Appends the binary form of the server's own text output.
    pub(crate) fn write_binary(self, text: &str, out: &mut Vec<u8>) -> Option<()> {
        let Some(element) = self.element else {
            return self.scalar.write_binary(text, out);
        };
        let values = split_array(text)?;
        let has_nulls = values.iter().any(Option::is_none);
        let header = [u32::from(!values.is_empty()), has_nulls.into(), element];
        let bounds = [values.len() as u32, 1]
            .into_iter()
            .filter(|_| !values.is_empty());
        out.extend(header.into_iter().chain(bounds).flat_map(u32::to_be_bytes));
        for value in values {
            match value {
                Some(text) => wire::write_value(out, |out| self.scalar.write_binary(&text, out))?,
                None => out.extend(wire::NULL),
            }
        }
        Some(())
    }
}

/// The elements of an array with one dimension and the default bounds.
fn split_array(text: &str) -> Option<Vec<Option<String>>> {
    let inner = text.strip_prefix('{')?.strip_suffix('}')?;
    let (mut chars, mut values) = (inner.chars(), Vec::new());
    let (mut value, mut is_quoted, mut has_quotes) = (String::new(), false, false);
    let finish = |value: String, has_quotes| (has_quotes || value != "NULL").then_some(value);
    while let Some(next) = chars.next() {
        match next {
            '\\' => value.push(chars.next()?),
            '"' => (is_quoted, has_quotes) = (!is_quoted, true),
            '{' if !is_quoted => return None,
            ',' if !is_quoted => {
                values.push(finish(
                    std::mem::take(&mut value),
                    std::mem::take(&mut has_quotes),
                ));
            }
            _ => value.push(next),
        }
    }
    values.extend((!inner.is_empty()).then(|| finish(value, has_quotes)));
    Some(values)
}

impl Scalar {
    fn of(known: &Type) -> Option<Self> {
        Some(match *known {
            Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::JSON => Self::Text,
            Type::BOOL => Self::Bool,
            Type::BYTEA => Self::Bytea,
            Type::INT2 => Self::Int2,
            Type::INT4 => Self::Int4,
            Type::INT8 => Self::Int8,
            Type::FLOAT4 => Self::Float4,
            Type::FLOAT8 => Self::Float8,
            Type::NUMERIC => Self::Numeric,
            Type::JSONB => Self::Jsonb,
            Type::UUID => Self::Uuid,
            Type::DATE => Self::Date,
            Type::TIME => Self::Time,
            Type::TIMESTAMP => Self::Timestamp,
            Type::TIMESTAMPTZ => Self::Timestamptz,
            Type::INTERVAL => Self::Interval,
            _ => return None,
        })
    }

    fn to_text(self, value: &[u8]) -> Option<String> {
        let int4 = || value.try_into().ok().map(i32::from_be_bytes);
        let int8 = || value.try_into().ok().map(i64::from_be_bytes);
        Some(match self {
            Self::Text => checked_text(0, value)?,
            Self::Jsonb => checked_text(0, value.strip_prefix(&[JSONB_VERSION])?)?,
            Self::Bool => match value {
                [0] => "f".to_owned(),
                [1] => "t".to_owned(),
                _ => return None,
            },
            Self::Bytea => value.iter().fold("\\x".to_owned(), |mut text, byte| {
                let _infallible = write!(text, "{byte:02x}");
                text
            }),
            Self::Int2 => i16::from_be_bytes(value.try_into().ok()?).to_string(),
            Self::Int4 => int4()?.to_string(),
            Self::Int8 => int8()?.to_string(),
            Self::Float4 => {
                let number = f32::from_be_bytes(value.try_into().ok()?);
                number.is_finite().then(|| format!("{number:e}"))?
            }
            Self::Float8 => {
                let number = f64::from_be_bytes(value.try_into().ok()?);
                number.is_finite().then(|| format!("{number:e}"))?
            }
            Self::Numeric => numeric::to_text(value)?,
            Self::Uuid => Uuid::from_slice(value).ok()?.to_string(),
            Self::Date => datetime::date_text(int4()?)?,
            Self::Time => datetime::time_text(int8()?)?,
            Self::Timestamp => datetime::timestamp_text(int8()?)?,
            Self::Timestamptz => datetime::timestamp_text(int8()?)? + "+00",
            Self::Interval => datetime::interval_text(value)?,
        })
    }

    fn write_binary(self, text: &str, out: &mut Vec<u8>) -> Option<()> {
        match self {
            Self::Text => out.extend_from_slice(text.as_bytes()),
            Self::Jsonb => out.extend([JSONB_VERSION].into_iter().chain(text.bytes())),
            Self::Bool => out.push(u8::from(text == "t")),
            Self::Bytea => {
                for pair in text.strip_prefix("\\x")?.as_bytes().chunks(2) {
                    out.push(u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()?);
                }
            }
            Self::Int2 => out.extend(text.parse::<i16>().ok()?.to_be_bytes()),
            Self::Int4 => out.extend(text.parse::<i32>().ok()?.to_be_bytes()),
            Self::Int8 => out.extend(text.parse::<i64>().ok()?.to_be_bytes()),
            // The text does not have the bits of a NaN.
            Self::Float4 | Self::Float8 if text == "NaN" => return None,
            Self::Float4 => out.extend(text.parse::<f32>().ok()?.to_be_bytes()),
            Self::Float8 => out.extend(text.parse::<f64>().ok()?.to_be_bytes()),
            Self::Numeric => numeric::write_binary(text, out)?,
            Self::Uuid => out.extend(Uuid::try_parse(text).ok()?.into_bytes()),
            Self::Date => out.extend(datetime::days(text)?.to_be_bytes()),
            Self::Time => out.extend(datetime::time_micros(text)?.to_be_bytes()),
            Self::Timestamp | Self::Timestamptz => {
                out.extend(datetime::timestamp_micros(text)?.to_be_bytes());
            }
            Self::Interval => datetime::write_interval(text, out)?,
        }
        Some(())
    }
}
