//! Properties of keys, query plans and database credentials.

mod url;

use bytes::{Bytes, BytesMut};
use serde_json::json;
use uuid::Uuid;

pub use self::url::URL;
use super::analysis::keys;
use super::analysis::validate::fuzz as validate;
use super::load::key_casts::key_casts;
use super::pool::credentials;
use gcache_types::keys::{KeyFormat, KeyType, check_formats, check_parts, date, joined, parts};
use gcache_types::property::{Property, SECRET, assert_hides_secret, password, take, texts};

/// Fuzz properties of key parsing and query text scanning.
pub const KEYS: &[Property] = &[
    Property {
        name: "key",
        check: key,
        seeds: key_seeds,
        tokens: "/ ~ ~0 ~1 - + 32768 2147483648 9223372036854775808 -02-29 0000 A \0 é",
    },
    Property {
        name: "key-casts",
        check: |input| {
            let casts = key_casts(&String::from_utf8_lossy(input));
            assert!(casts.iter().all(|cast| cast.contains("$1")), "{casts:?}");
        },
        seeds: || {
            texts(&[
                "ANY(CAST($1 AS s.t(1)[]))",
                "unnest($1::int[]) u (k) ON decode(u.k, 'hex')::t",
            ])
        },
        tokens: "$1 :: ( ) [ ] , . ' \" -- /* */ as cast unnest pg_catalog é",
    },
    Property {
        name: "table-key",
        check: table_key,
        seeds: || {
            texts(&[
                "ab  ",
                "-01.50",
                "0044-03-15 BC",
                "2024-02-29T23:30:00.5-01:00",
                "4714-11-24 00:00:00+00 BC",
                "294276-12-31T23:59:59.999999",
            ])
        },
        tokens: "- + . : 0 T Z BC UTC +00:00 infinity NaN -02-29 \0 é",
    },
    Property {
        name: "query-plan",
        check: validate::query_plan,
        seeds: validate::plan_seeds,
        tokens: "[ ] { } ( ) :: = . AND ANY null \"Plans\": ProjectSet Append InitPlan",
    },
    Property {
        name: "statement",
        check: validate::statement,
        seeds: || {
            texts(&["WITH c AS (SELECT 'a', $1) SELECT f(x) FROM s.\"T\", (c JOIN d ON true)"])
        },
        tokens: "$1 $$ $a$ ' E' \\ \" -- /* */ ( ) . , from as materialized collate é",
    },
];

/// Fuzz properties of database credential parsing.
pub const CREDENTIALS: &[Property] = &[Property {
    name: "credential",
    check: credential,
    seeds: || {
        texts(&[
            "$\r\n",
            "{$",
            r#"{"username": "app", "password": "$"}"#,
            r#"{"secret": "$"}"#,
        ])
    },
    tokens: "$ { } \"password\" \"username\" null \n",
}];

/// A valid key of each of [`KeyType::ALL`], in that order.
const EXAMPLES: [&str; 6] = [
    "a/b~c",
    "-32768",
    "2147483647",
    "-9223372036854775808",
    "01890a5d-ac96-774b-bcce-b302099a8057",
    "2024-02-29",
];

fn key_seeds() -> Vec<Vec<u8>> {
    let seed =
        |types: &[u8], key: &str| [&[types.len() as u8 - 1][..], types, key.as_bytes()].concat();
    let seeds = (0..).zip(EXAMPLES).flat_map(|(index, example)| {
        [
            seed(&[index], example),
            seed(&[0, index], &joined(["~/", example])),
        ]
    });
    seeds.collect()
}

/// An accepted key is the only spelling of its values, and can be sent to PostgreSQL. A suggested key is accepted.
///
/// The input is the number of columns, the type of each, and the key.
fn key(mut input: &[u8]) {
    let columns = take::<1>(&mut input) % 4 + 1;
    let next_type = |_| KeyType::ALL[take::<1>(&mut input) as usize % KeyType::ALL.len()].0;
    let types: Vec<KeyType> = (0..columns).map(next_type).collect();
    let text = str::from_utf8(input).ok();
    let values = match text {
        Some(text) if types.len() == 1 => Some(vec![text.into()]),
        text => text.and_then(parts),
    };
    let is_valid = values.as_ref().is_some_and(|values| {
        values.len() == types.len()
            && types
                .iter()
                .zip(values)
                .all(|(key_type, value)| is_canonical(*key_type, value))
    });
    let error = check_parts(&types, input)
        .err()
        .map(|error| error.to_string());
    assert_eq!(error.is_none(), is_valid, "{types:?}");
    if let Some((_, suggestion)) = error.unwrap_or_default().split_once("did you mean \"") {
        let suggestion = suggestion.strip_suffix("\"?").expect("a closing quote");
        assert_eq!(check_parts(&types, suggestion.as_bytes()), Ok(()));
    }
    let Some(values) = values.filter(|_| is_valid) else {
        return;
    };
    if types.len() > 1 {
        assert_eq!(
            joined(values.iter().map(|value| &**value)).as_bytes(),
            input
        );
    }
    let types: Vec<KeyFormat> = types.into_iter().map(KeyFormat::from).collect();
    let arrays = keys::arrays(&types, &[Bytes::copy_from_slice(input)]);
    let array_types = keys::array_types(&types);
    assert_eq!(arrays.len(), array_types.len());
    for (array, array_type) in arrays.iter().zip(&array_types) {
        array
            .to_sql_checked(array_type, &mut BytesMut::new())
            .expect("a parameter of its type");
    }
}

/// For the formats that come from the catalog: a suggested key is accepted, and an accepted number has no second
/// accepted spelling.
fn table_key(input: &[u8]) {
    for format in [
        KeyFormat::Date,
        KeyFormat::Char,
        KeyFormat::Numeric(None),
        KeyFormat::Numeric(Some(2)),
        KeyFormat::Timestamp,
        KeyFormat::Timestamptz,
    ] {
        let Err(error) = check_formats(&[format], input) else {
            if matches!(format, KeyFormat::Numeric(_)) {
                for prefix in [b"0", b"+"] {
                    assert!(check_formats(&[format], &[&prefix[..], input].concat()).is_err());
                }
            }
            continue;
        };
        if let Some((_, suggestion)) = error.to_string().split_once("did you mean \"") {
            let suggestion = suggestion.strip_suffix("\"?").expect("a closing quote");
            assert_eq!(check_formats(&[format], suggestion.as_bytes()), Ok(()));
        }
    }
}

/// Whether `text` is how a value of this type is printed.
fn is_canonical(key_type: KeyType, text: &str) -> bool {
    let printed = match key_type {
        KeyType::Text => Some(text.replace('\0', "")),
        KeyType::Smallint => text.parse().ok().map(|number: i16| number.to_string()),
        KeyType::Integer => text.parse().ok().map(|number: i32| number.to_string()),
        KeyType::Bigint => text.parse().ok().map(|number: i64| number.to_string()),
        KeyType::Uuid => text.parse().ok().map(|uuid: Uuid| uuid.to_string()),
        KeyType::Date => date(text).map(|date| date.to_string()),
    };
    printed.is_some_and(|printed| printed == text)
}

/// Errors never reveal the contents of a password file, and a JSON secret can hold any password.
fn credential(input: &[u8]) {
    let file = String::from_utf8_lossy(input).replace('$', SECRET);
    if let Err(error) = credentials::credential(file.into()) {
        assert_hides_secret(&error);
    }
    let password = password(input);
    let secret = json!({"username": "app", "password": password}).to_string();
    let parsed = credentials::credential(secret.into()).expect("a valid secret");
    assert_eq!(parsed.password, password.as_bytes());
}
