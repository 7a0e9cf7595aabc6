//! Encodes keys as PostgreSQL array parameters. Pure.

use std::error::Error;

use bytes::{BufMut, Bytes, BytesMut};
use postgres_types::{IsNull, ToSql, Type, accepts, to_sql_checked};
use uuid::Uuid;

use gcache_types::keys::full_date::day_number;
use gcache_types::keys::{KeyFormat, KeyType, parts};

/// An owned statement parameter.
pub(crate) type Value = Box<dyn ToSql + Sync + Send>;

/// A date as its [`day_number`]. `time::Date` has no infinities, and fewer years than PostgreSQL.
#[derive(Debug)]
struct Day(i32);

impl ToSql for Day {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.put_i32(self.0);
        Ok(IsNull::No)
    }

    accepts!(DATE);
    to_sql_checked!();
}

/// The type in which keys are sent. The statement casts text to the types that a group cannot declare.
fn wire_type(format: KeyFormat) -> KeyType {
    match format {
        KeyFormat::Plain(key_type) => key_type,
        KeyFormat::Date => KeyType::Date,
        KeyFormat::Char | KeyFormat::Numeric(_) | KeyFormat::Timestamp | KeyFormat::Timestamptz => {
            KeyType::Text
        }
    }
}

/// The array type in which keys of `format` are sent.
fn array_type(format: KeyFormat) -> Type {
    match wire_type(format) {
        KeyType::Text => Type::TEXT_ARRAY,
        KeyType::Smallint => Type::INT2_ARRAY,
        KeyType::Integer => Type::INT4_ARRAY,
        KeyType::Bigint => Type::INT8_ARRAY,
        KeyType::Uuid => Type::UUID_ARRAY,
        KeyType::Date => Type::DATE_ARRAY,
    }
}

/// The parameter types: one array per key part. Composite keys add a text array of whole keys to identify the rows.
pub(crate) fn array_types(key_types: &[KeyFormat]) -> Vec<Type> {
    let mut types: Vec<Type> = key_types.iter().copied().map(array_type).collect();
    if types.len() > 1 {
        types.push(Type::TEXT_ARRAY);
    }
    types
}

/// Encodes validated keys as the arrays that [`array_types`] describes.
pub(crate) fn arrays(key_types: &[KeyFormat], keys: &[Bytes]) -> Vec<Value> {
    let texts: Vec<&str> = keys
        .iter()
        .map(|key| std::str::from_utf8(key).expect("checked to be text"))
        .collect();
    if let [only] = key_types {
        return vec![array(wire_type(*only), &texts)];
    }
    let parts: Vec<_> = texts
        .iter()
        .map(|key| parts(key).expect("checked to have parts"))
        .collect();
    let part_arrays = key_types.iter().enumerate().map(|(index, key_type)| {
        let column: Vec<&str> = parts.iter().map(|parts| &*parts[index]).collect();
        array(wire_type(*key_type), &column)
    });
    part_arrays.chain([array(KeyType::Text, &texts)]).collect()
}

fn array(key_type: KeyType, texts: &[&str]) -> Value {
    fn numbers<T: std::str::FromStr<Err: std::fmt::Debug>>(texts: &[&str]) -> Vec<T> {
        let numbers = texts.iter().map(|text| text.parse());
        numbers
            .collect::<Result<_, _>>()
            .expect("checked to be of this type")
    }
    match key_type {
        KeyType::Text => Box::new(
            texts
                .iter()
                .map(|text| (*text).to_owned())
                .collect::<Vec<_>>(),
        ),
        KeyType::Smallint => Box::new(numbers::<i16>(texts)),
        KeyType::Integer => Box::new(numbers::<i32>(texts)),
        KeyType::Bigint => Box::new(numbers::<i64>(texts)),
        KeyType::Uuid => Box::new(numbers::<Uuid>(texts)),
        KeyType::Date => {
            let days = texts.iter().map(|text| day_number(text).map(Day));
            Box::new(
                days.collect::<Option<Vec<Day>>>()
                    .expect("checked to be days"),
            )
        }
    }
}
