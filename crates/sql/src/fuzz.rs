//! Properties of the shape reducer and of the keys of statement groups.

use std::collections::BTreeMap;

use super::learning::allowlist::{Relation, Schema};
use super::matching::request::Request;
use super::matching::shape::{Generality, Shape, generalize};
use super::{
    Binding, Dependency, Derivation, Derived, Learning, ParameterType, Statements, TextRead,
    ValueType,
};
use gcache_types::property::{Property, texts};

const LISTED: &str = "SELECT v FROM t WHERE a = $1 AND b = ANY($2)";

/// The properties that the fuzzer checks in this crate.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "statement shape",
        check: shape,
        seeds: || {
            texts(&[
                "SELECT v FROM t WHERE a = -7 AND b IN ('x''y', $1) -- c",
                "SELECT v FROM t WHERE (a, t.b) IN ((1, $1::int2), (2, 3::int4)) AND a BETWEEN 1.5 AND $2::int8",
                "select 1.5e-3, x'f', E'\\'', $q$ ' $q$ from \"t\" where a not in ($1::int4) /* /* */ */ limit 5;",
            ])
        },
        tokens: "' '' \" $1 $$ :: -- /* */ IN( NOT ANY( LIMIT = <> - . e U& ; , )",
    },
    Property {
        name: "statement key",
        check: key,
        seeds: || {
            texts(&[
                "s/7/{a,\"b~1\\\"\",NULL}",
                "s/-1/{}",
                "s/~zAsia~1Tokyo/~n/{a}",
            ])
        },
        tokens: "/ ~0 ~1 ~n ~z ~h { } , \" \\ NULL",
    },
];

/// A catalog for checks of the allowlist, and a group that may learn some of its tables.
pub fn shop() -> (Learning, Schema) {
    let relations = [
        ("public", "users", "id name password"),
        ("public", "orders", "id user_id total"),
        ("public", "api_keys", "key"),
        ("public", "hidden", "id"),
        ("other", "users", "id"),
        ("pg_catalog", "pg_authid", "oid"),
    ];
    let relations = relations.map(|(schema, name, columns)| Relation {
        schema: schema.into(),
        name: name.into(),
        is_visible: schema != "other",
        is_table: schema != "pg_catalog",
        is_view: false,
        columns: columns.split(' ').map(|it| (it.to_owned(), 'S')).collect(),
    });
    let tables = ["users", "public.orders", "api_keys"]
        .map(String::from)
        .into();
    (
        Learning {
            tables,
            ..Learning::default()
        },
        Schema {
            relations: relations.into(),
            enums: ["mood".into()].into(),
        },
    )
}

fn group() -> (Statements, Derivation) {
    let parameters = [(ValueType::Integer, false), (ValueType::Text, true)];
    let derived = Derived {
        parameters: parameters
            .map(|(element, is_array)| ParameterType { element, is_array })
            .into(),
        bindings: vec![Binding {
            dependency: 0,
            parameters: vec![0, 1],
        }],
        parses_dates: false,
        integer_lists: Vec::new(),
        text_lists: Vec::new(),
    };
    let dependency = Dependency {
        table: "public.t".into(),
        columns: vec!["a".into(), "b".into()],
    };
    let statements = Statements::new(BTreeMap::from([("s".into(), LISTED.into())]));
    (
        statements,
        Derivation::new(
            vec![dependency],
            BTreeMap::from([("s".into(), Ok(derived))]),
            Vec::new(),
        ),
    )
}

/// No text causes a panic, and leading and trailing comments never change a shape.
fn shape(input: &[u8]) {
    let sql = String::from_utf8_lossy(&input[..input.len().min(16 << 10)]);
    let text = Shape::of(&sql).map(|shape| shape.text);
    assert_eq!(
        generalize(&sql, Generality::Widest).is_some(),
        text.is_some()
    );
    if text.is_some() {
        assert_eq!(
            Shape::of(&format!("/* ' */ {sql}\n-- '")).map(|shape| shape.text),
            text
        );
    }
    let (statements, derivation) = group();
    let read = TextRead {
        sql: &sql,
        arguments: &[Some("z")],
        zone: None,
        interval_style: None,
    };
    if let Some(matched) = statements.key_of(&derivation, read) {
        key(matched.as_bytes());
    }
}

/// The canonical form of a key is the same request, because nodes parse it again.
fn key(input: &[u8]) {
    let (statements, derivation) = group();
    if let Ok(request) = Request::parse(&statements, Some(&derivation), input) {
        let again = Request::parse(&statements, Some(&derivation), request.key.as_bytes());
        let again = again.expect("a canonical key is valid");
        assert_eq!(
            (&again.key, again.version_keys()),
            (&request.key, request.version_keys())
        );
    }
}
