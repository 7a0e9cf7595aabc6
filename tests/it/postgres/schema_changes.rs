//! A schema change that causes no database error still reaches every node.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::harness::fronted::{Fronted, path, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::http::ask;
use crate::testkit::processes::Processes;
use crate::testkit::relay::Relay;
use crate::testkit::wait::{until, until_eq};

/// The documented limit.
const PROPAGATION_LIMIT: Duration = Duration::from_secs(15);

/// Enough that each of three nodes owns some.
const KEYS: std::ops::Range<usize> = 10..34;

const TABLES: [&str; 7] = [
    "retyped", "narrowed", "scaled", "collated", "swapped", "dropped", "locked",
];

const BEFORE: &str = "create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false); \
    create table retyped as select i as k, 'v' as v from generate_series(0, 99) i; \
    create table narrowed as select k::text, v from retyped; \
    create table scaled as select k::numeric(9, 0), v from retyped; \
    create table collated as select k::text, v from retyped; \
    create table locked as table retyped; create table dropped as table retyped; \
    create table base as table retyped; create view swapped as table base";

const CHANGE: &str = "alter table retyped alter k type text using 'k' || k; \
    alter table narrowed alter k type int using k::int; \
    alter table scaled alter k type numeric(9, 1); \
    alter table collated alter k type text collate blind using 'K' || k; \
    alter view swapped rename to retired; create view swapped as select 'k' || k as k, v from base; \
    alter table dropped drop column v";

/// Waits until `method` gives `status` for every key, which `spell` makes of a number.
async fn every_key(
    grown: &Processes,
    method: &str,
    group: &str,
    spell: fn(usize) -> String,
    status: u16,
) {
    until(&format!("{method} in {group} gives {status}"), async || {
        let request = async |key| {
            ask(grown.http(0), method, &path(group, &spell(key)))
                .await
                .status
        };
        let statuses = join_all(KEYS.map(request)).await;
        let is_done = statuses.iter().all(|found| *found == status);
        is_done.then_some(()).ok_or(statuses)
    })
    .await;
}

#[tokio::test]
async fn a_schema_change_reaches_every_node_while_another_table_is_locked() {
    let (_folder, postgres) = server(BEFORE, &["max_prepared_transactions=1"], None);
    let grown = Builder::new(3)
        .frontends(1)
        .origin(postgres.url())
        .start()
        .await;
    let groups = TABLES.map(|name| table(name, name, "k", "v"));
    grown.apply(&groups.concat()).await;
    for group in TABLES {
        every_key(&grown, "GET", group, |key| (key + 50).to_string(), 200).await;
    }
    postgres.sql("begin; lock table locked; prepare transaction 'migration'");

    postgres.sql(CHANGE);
    let changed = Instant::now();
    every_key(&grown, "GET", "retyped", |key| format!("k{key}"), 200).await;
    every_key(&grown, "GET", "swapped", |key| format!("k{key}"), 200).await;
    every_key(&grown, "GET", "scaled", |key| format!("{key}.0"), 200).await;
    every_key(&grown, "GET", "collated", |key| format!("k{key}"), 404).await;
    every_key(&grown, "GET", "collated", |key| format!("K{key}"), 200).await;
    every_key(&grown, "DELETE", "narrowed", |key| format!("0{key}"), 400).await;
    for node in 0..3 {
        grown.tells(node, "dropped cannot be loaded").await;
    }
    assert!(
        changed.elapsed() < PROPAGATION_LIMIT,
        "{:?}",
        changed.elapsed()
    );
}

/// The role cannot read the catalog that the poll needs, so only the reset can explain the new plan.
#[tokio::test]
async fn group_reset_discards_the_plan() {
    let sql = "create table t (k int primary key, v text); insert into t values (1, 'v'); \
        create role reader login password 'reader'; grant select on t to reader; \
        revoke select on pg_depend from public";
    let (folder, postgres) = server(sql, &[], None);
    let url = postgres.url_of("reader", "reader", "postgres");
    let fronted = Fronted::before(folder, postgres, &url, &table("t", "t", "k", "v"), &[]).await;
    fronted.get("t", "1").await.assert_value("v");
    fronted
        .postgres
        .sql("alter table t alter k type text using 'k' || k");
    fronted.dev.json(&["group", "reset", "t"]).await;
    fronted.get("t", "k1").await.assert_value("v");
}

#[tokio::test]
async fn a_slow_check_does_not_replace_a_newer_plan() {
    const LAST_PLANNING_QUERY: &str = "quote_ident(p.proname)";
    let sql = "create table t (k int primary key, v text); insert into t select n, n from generate_series(1, 50) n; \
        create role cache login password 'sesame'; grant select on t to cache";
    let (folder, postgres) = server(sql, &[], None);
    let relay = Relay::start((Ipv4Addr::LOCALHOST, 0), &postgres);
    let address = relay.address();
    let url = format!("postgres://cache:sesame@{address}/postgres?sslmode=disable");
    let group = table("t", "t", "k", "v");
    let fronted = Fronted::before(folder, postgres, &url, &group, &["origin.timeout=8s"]).await;
    fronted.get("t", "1").await.assert_value("1");
    let plans = || {
        fronted
            .postgres
            .statements(&format!("%{LAST_PLANNING_QUERY}%"))
    };

    relay.hold(LAST_PLANNING_QUERY);
    fronted.postgres.sql("alter table t add column unused int");
    until_eq("a check is held", true, async || relay.is_holding()).await;
    fronted
        .postgres
        .sql("alter table t drop constraint t_pkey; insert into t select k, 'again' from t");
    until_eq("a load has seen the duplicates", 502, async || {
        ask(fronted.dev.http, "DELETE", "/v1/t/2").await;
        fronted.get("t", "2").await.status
    })
    .await;
    let before = plans();
    relay.release();
    until_eq("the check has finished", true, async || plans() > before).await;

    for key in 3..=50 {
        assert_eq!(
            fronted.get("t", &key.to_string()).await.status,
            502,
            "{key}"
        );
    }
}
