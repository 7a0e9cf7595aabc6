//! A pooler in transaction mode: sessions are shared, and gcache must not affect the other clients.

use std::process::{Command, Stdio};

use futures_util::future::join_all;

use crate::harness::fronted::{Fronted, dev, query, server, table};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::http::get;
use crate::testkit::postgres::Postgres;

const SQL: &str = "create type mood as enum ('sad', 'ok'); \
    create table rows (id int primary key, v text, m mood, at timestamptz); \
    insert into rows select n, n, 'ok', '2026-01-02 03:04:05+00' from generate_series(1, 1000) n; \
    create table notes (text text); alter role postgres set timezone = 'America/New_York'";

/// Runs a statement through the pooler, as another application.
fn neighbour(pooler: &PgBouncer, text: &str) -> String {
    let output = Command::new("psql")
        .args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-c", text, &pooler.url()])
        .stdin(Stdio::null())
        .output()
        .expect("psql is installed with PostgreSQL");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}: {said}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

async fn pooled(postgres: &Postgres, folder: &tempfile::TempDir) -> (Block, PgBouncer) {
    let block = Block::claim();
    let pooler = PgBouncer::start(postgres, folder.path(), block.outside()).await;
    (block, pooler)
}

#[tokio::test]
async fn behind_a_pooler_gcache_and_other_clients_do_not_affect_each_other() {
    let (folder, postgres) = server(SQL, &[], None);
    let (_block, pooler) = pooled(&postgres, &folder).await;
    let groups = [
        table("moods", "rows", "id", "m"),
        table("times", "rows", "id", "at"),
        query(
            "rows",
            "bigint",
            "SELECT id, v FROM rows WHERE id = ANY($1)",
        ),
        query(
            "sets",
            "text",
            "SELECT name, setting FROM pg_settings WHERE name = ANY($1)",
        ),
    ]
    .concat();
    let set = ["origin.pooler=transaction"];
    let fronted = Fronted::before(folder, postgres, &pooler.url(), &groups, &set).await;
    for round in 0..8 {
        let keys = (1..=100).map(|key| (round * 100 + key).to_string());
        let asked = join_all(keys.clone().map(|key| {
            let fronted = &fronted;
            async move { (fronted.get("rows", &key).await, key) }
        }));
        let wrote = neighbour(&pooler, "insert into notes values ('mine') returning text");
        assert_eq!(wrote, "mine");
        for (answer, key) in asked.await {
            answer.assert_value(&key);
        }
        fronted
            .get("moods", &(round + 1).to_string())
            .await
            .assert_value("ok");
    }
    fronted.postgres.sql("alter type mood add value 'happy'");
    let happy = "update rows set m = 'happy' where id > 500";
    fronted.postgres.sql(happy);
    fronted.get("moods", "600").await.assert_value("happy");
    // The role has a different time zone.
    fronted
        .get("times", "1")
        .await
        .assert_value("2026-01-02 03:04:05+00");
    fronted
        .get("sets", "transaction_read_only")
        .await
        .assert_value("on");
    let left = "select count(*) from pg_prepared_statements";
    for setting in [
        "default_transaction_read_only",
        "statement_timeout",
        "timezone",
    ] {
        let seen = neighbour(&pooler, &format!("show {setting}"));
        let expected = fronted.postgres.sql(&format!("show {setting}"));
        assert_eq!(seen, expected, "{setting}");
    }
    assert_eq!(neighbour(&pooler, left), "0");
}

#[tokio::test]
async fn an_undeclared_pooler_is_refused_with_the_name_of_the_setting() {
    let (folder, postgres) = server(SQL, &[], None);
    let (_block, pooler) = pooled(&postgres, &folder).await;
    let dev = dev(
        &folder,
        &pooler.url(),
        &table("rows", "rows", "id", "v"),
        &[],
        &[],
    )
    .await;
    let answer = get(dev.http, "/v1/rows/1").await;
    answer.assert_problem(503, "origin-unavailable", &["origin.pooler = "]);
    neighbour(&pooler, "insert into notes values ('mine')");
}
