//! The settings of a role, or of a pooler's other clients, do not change served values.

use std::process::Command;

use crate::harness::fronted::{dev, path, query, server};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::http::get;

/// `C.utf8` prints as `C` does, but it is the only other locale that every machine has.
const SQL: &str = "create table t (id int primary key, b bytea); insert into t values (1, '\\x00ff41'); \
    alter role postgres set bytea_output = escape; alter role postgres set xmlbinary = hex; \
    alter role postgres set quote_all_identifiers = on; \
    alter role postgres set lc_numeric = 'C.utf8'; \
    alter role postgres set lc_monetary = 'C'; alter database postgres set lc_monetary = 'C.utf8'; \
    alter database postgres set lc_time = 'C.utf8'";

/// A group, its value, and what it must serve.
const CASES: [(&str, &str, &str); 6] = [
    ("bytes", "row_to_json(t)", r#"{"id":1,"b":"\\x00ff41"}"#),
    ("xml", "xmlelement(name b, b)", "<b>AP9B</b>"),
    ("name", "tableoid::regclass::text", "t"),
    ("numeric", "current_setting('lc_numeric')", "C"),
    ("monetary", "current_setting('lc_monetary')", "C.utf8"),
    ("time", "current_setting('lc_time')", "C.utf8"),
];

#[tokio::test]
async fn output_settings_are_pinned_with_and_without_a_pooler() {
    let (folder, postgres) = server(SQL, &[], None);
    let block = Block::claim();
    let pooler = PgBouncer::with_sessions(&postgres, folder.path(), block.outside(), 1).await;
    // Another client leaves a setting in the pooler's only session.
    let left = Command::new("psql")
        .args(["-Xq", "-c", "set lc_time = 'C'", &pooler.url()])
        .status();
    assert!(left.unwrap().success());
    let groups = CASES.map(|(group, value, _)| {
        query(
            group,
            "bigint",
            &format!("SELECT id, {value} FROM t WHERE id = ANY($1)"),
        )
    });
    for (url, mode) in [
        (postgres.url(), "origin.pooler=none"),
        (pooler.url().as_str(), "origin.pooler=transaction"),
    ] {
        let dev = dev(&folder, url, &groups.concat(), &[mode], &[]).await;
        for (group, _, expected) in CASES {
            let answer = get(dev.http, &path(group, "1")).await;
            assert_eq!(answer.text(), expected, "{group}, {mode}");
        }
    }
}
