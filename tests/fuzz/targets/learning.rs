//! The property of the path from a client's SQL to a learned statement. The parser needs a thread with a large stack.

use std::collections::BTreeMap;

use gcache_core::topology::model::rules::is_group_name;
use gcache_sql::dependencies::derive::{self, STACK_BYTES, Symbols};
use gcache_sql::fuzz::shop;
use gcache_sql::learning::allowlist::{Schema, check};
use gcache_sql::learning::{name_of, variants};
use gcache_sql::{Derivation, ParameterType, Statements, ValueType, parameter_count};
use gcache_types::property::{Property, texts};
use gcache_types::sql_lexer::tokenize;

pub(super) const PROPERTIES: &[Property] = &[Property {
    name: "learned statement",
    check: |input| {
        let sql = String::from_utf8_lossy(&input[..input.len().min(4 << 10)]).into_owned();
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let checked = thread
            .spawn(move || learned(&sql))
            .expect("a thread starts")
            .join();
        checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    },
    seeds: || {
        texts(&[
            "SELECT u.name , lower( name ) FROM users u JOIN orders o USING ( id ) WHERE u.id IN ( 1 , 2 ) /* c */",
            "WITH hidden AS ( SELECT id FROM users ) SELECT h.id FROM hidden h UNION SELECT id FROM orders",
            "SELECT s.a FROM ( SELECT name AS a FROM users u ) s WHERE EXISTS ( SELECT * FROM orders ) LIMIT 5",
            "SELECT u.password::text , u.* FROM users u , hidden WHERE name = 'a' || pg_sleep( $1 )",
        ])
    },
    tokens: "hidden public. users u. s. password * ( ) , .pg_sleep pg_sleep( ::regclass ' \" \\ -- /* */ ; $$ E' U& \
        (SELECT(id)FROM\thidden) \tAS\t \tRECURSIVE\t \tNATURAL\t \tLATERAL\t",
}];

/// An offer has a valid name and no comment. If it is allowed, the derivation, which resolves names independently,
/// finds no other table, no secret in its first column, and no forbidden function or type.
fn learned(sql: &str) {
    let (learning, schema) = shop();
    let derivation = Derivation::new(Vec::new(), BTreeMap::new(), Vec::new());
    let offered = variants(sql, &Statements::new(BTreeMap::new()), &derivation);
    for text in &offered {
        assert!(name_of(text).is_some_and(|it| is_group_name(&it)), "{text}");
        let tokens = tokenize(text);
        let mut gaps = tokens.windows(2).map(|it| &text[it[0].end()..it[1].start]);
        assert!(gaps.all(|it| it.trim().is_empty()), "{text}");
    }
    // The reader must not rely on a frontend.
    for text in offered.iter().map(String::as_str).chain([sql]) {
        if check(text, &learning, &schema).is_ok() {
            assert_confined(text, &schema);
        }
    }
}

fn assert_confined(sql: &str, schema: &Schema) {
    let relations = schema.relations.iter().map(|it| derive::Relation {
        schema: it.schema.clone(),
        name: it.name.clone(),
        is_visible: it.is_visible,
        columns: it
            .columns
            .iter()
            .map(|(name, _)| (name.clone(), ValueType::Other))
            .collect(),
        masked_types: BTreeMap::new(),
        types: it
            .columns
            .iter()
            .map(|(name, _)| (name.clone(), 0))
            .collect(),
        unique_keys: Vec::new(),
        primary_key: Vec::new(),
        required_references: Vec::new(),
        definition: None,
    });
    let (relations, element): (Vec<_>, _) = (relations.collect(), ValueType::Other);
    let parameters = vec![
        ParameterType {
            element,
            is_array: false
        };
        parameter_count(sql)
    ];
    let analysis = match derive::derive(sql, &parameters, &relations, &Symbols::default()) {
        Ok(analysis) => analysis,
        Err(reason) => return assert!(!reason.contains("a system catalog or a sequence"), "{sql}"),
    };
    for read in &analysis.reads {
        let derive::Relation { schema, name, .. } = &relations[read.relation];
        assert!(
            schema == "public" && ["users", "orders"].contains(&&**name),
            "{sql}"
        );
    }
    if let Some((relation, column)) = analysis.first_column {
        assert_ne!(relations[relation].columns[column].0, "password", "{sql}");
    }
    assert!(
        !["pg_sleep", "regclass"]
            .iter()
            .any(|it| analysis.names.contains(*it)),
        "{sql}"
    );
}
