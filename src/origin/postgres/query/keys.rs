//! Keys as PostgreSQL takes them. Pure.

use bytes::Bytes;
use postgres_types::{ToSql, Type};
use time::Date;
use uuid::Uuid;

use crate::topology::model::keys::{KeyType, date, parts};

/// A parameter of a statement that owns its value.
pub(in crate::origin::postgres) type Value = Box<dyn ToSql + Sync + Send>;

/// The type of the array that keys of a type are sent in.
fn array_type(key_type: KeyType) -> Type {
    match key_type {
        KeyType::Text => Type::TEXT_ARRAY,
        KeyType::Smallint => Type::INT2_ARRAY,
        KeyType::Integer => Type::INT4_ARRAY,
        KeyType::Bigint => Type::INT8_ARRAY,
        KeyType::Uuid => Type::UUID_ARRAY,
        KeyType::Date => Type::DATE_ARRAY,
    }
}

/// The types of the arrays that keys are sent in: one for each part, and for keys of several parts one of the keys as
/// they are, by which rows are known again.
pub(in crate::origin::postgres) fn array_types(key_types: &[KeyType]) -> Vec<Type> {
    let mut types: Vec<Type> = key_types.iter().copied().map(array_type).collect();
    if types.len() > 1 {
        types.push(Type::TEXT_ARRAY);
    }
    types
}

/// Arrays with a key that may be any: PostgreSQL plans for it as for others.
pub(in crate::origin::postgres) fn sample(key_types: &[KeyType]) -> Vec<Value> {
    let part = |key_type: &KeyType| match key_type {
        KeyType::Text => "",
        KeyType::Smallint | KeyType::Integer | KeyType::Bigint => "0",
        KeyType::Uuid => "00000000-0000-0000-0000-000000000000",
        KeyType::Date => "2000-01-01",
    };
    let parts: Vec<_> = key_types.iter().map(part).collect();
    arrays(key_types, &[Bytes::from(parts.join("/"))])
}

/// The arrays themselves, of keys that were checked.
pub(in crate::origin::postgres) fn arrays(key_types: &[KeyType], keys: &[Bytes]) -> Vec<Value> {
    let texts: Vec<&str> = keys
        .iter()
        .map(|key| std::str::from_utf8(key).expect("checked to be text"))
        .collect();
    if let [only] = key_types {
        return vec![array(*only, &texts)];
    }
    let parts: Vec<_> = texts
        .iter()
        .map(|key| parts(key).expect("checked to have parts"))
        .collect();
    let each = key_types.iter().enumerate().map(|(at, key_type)| {
        let column: Vec<&str> = parts.iter().map(|parts| &*parts[at]).collect();
        array(*key_type, &column)
    });
    each.chain([array(KeyType::Text, &texts)]).collect()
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
            let days = texts.iter().map(|text| date(text));
            Box::new(
                days.collect::<Option<Vec<Date>>>()
                    .expect("checked to be days"),
            )
        }
    }
}
