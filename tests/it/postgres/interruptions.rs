//! Interrupted statements: their callers get an error immediately, and their connections become available again.

use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::harness::fronted::{Fronted, query, table};
use crate::testkit::http::Answer;
use crate::testkit::wait::{soon, until, until_eq};

const ROWS: &str = "create table rows (k text primary key, v text); \
    insert into rows select 'key-' || n, 'value-' || n from generate_series(0, 999) n; \
    create table locked (k text primary key, v text); insert into locked select * from rows;";

/// A single slot, so that none remains if it leaks.
const ONE_SEAT: [&str; 2] = ["origin.max_connections=1", "origin.pipeline_depth=1"];

/// The slow statement, but not the statements that plan it, which contain the same text.
const ACTIVE: &str =
    "from pg_stat_activity where application_name like 'gcache/%' and wait_event = 'PgSleep'";

fn groups() -> String {
    let sleep = "WITH nap AS MATERIALIZED (SELECT pg_sleep(30)) \
        SELECT k, k FROM unnest($1) AS k, nap";
    [
        query("slow", "text", sleep),
        table("rows", "rows", "k", "v"),
        table("locked", "locked", "k", "v"),
    ]
    .concat()
}

/// Requests a key with a slow statement, and returns once PostgreSQL is executing it.
async fn begin(fronted: &Fronted, key: &str) -> JoinHandle<Answer> {
    let call = fronted.spawn_get("slow", key);
    until("the statement runs", async || {
        let active = fronted.postgres.sql(&format!("select count(*) {ACTIVE}"));
        if active == "1" { Ok(()) } else { Err(active) }
    })
    .await;
    call
}

/// Terminates the session of the slow statement, and returns its PID.
fn end_active(fronted: &Fronted) -> String {
    let pid = fronted.postgres.sql(&format!("select pid {ACTIVE}"));
    fronted
        .postgres
        .sql(&format!("select pg_terminate_backend({pid})"));
    pid
}

#[tokio::test]
async fn a_statement_whose_connection_dies_is_retried_once_and_then_fails() {
    let set = [&ONE_SEAT[..], &["origin.timeout=9s"]].concat();
    let mut fronted = Fronted::start(ROWS, &groups(), &set).await;
    for (round, is_crash) in [false, true, false, true].into_iter().enumerate() {
        let call = begin(&fronted, &format!("key-{round}")).await;
        let lost = Instant::now();
        if is_crash {
            fronted.postgres.crash();
        } else {
            let first = end_active(&fronted);
            until("the statement runs on another connection", async || {
                let other = fronted.postgres.sql(&format!("select pid {ACTIVE}"));
                if other.is_empty() || other == first {
                    Err(other)
                } else {
                    Ok(())
                }
            })
            .await;
            end_active(&fronted);
        }
        let answer = call.await.unwrap();
        answer.assert_problem(503, "origin-unavailable", &["PostgreSQL"]);
        let told = lost.elapsed();
        // Before any timeout.
        assert!(told < Duration::from_secs(9), "{told:?}");
        if is_crash {
            fronted.postgres.resume();
        }
        fronted.until_miss_served(round * 100).await;
        let closed = until_eq("the connection count", 1, async || fronted.connections());
        soon("one connection is left", closed).await;
    }
}

#[tokio::test]
async fn abandoned_statements_release_their_slots() {
    let set = [&ONE_SEAT[..], &["origin.timeout=400ms"]].concat();
    let fronted = Fronted::start(ROWS, &groups(), &set).await;
    for round in 0..3 {
        let calls: Vec<_> = (0..40)
            .map(|key| fronted.spawn_get("slow", &format!("{round}-{key}")))
            .collect();
        for call in calls {
            let answer = call.await.unwrap();
            assert_eq!(answer.status, 504, "{answer:?}");
        }
        fronted.until_miss_served(round * 100).await;
    }
    let closed = until_eq("the connection count", 1, async || fronted.connections());
    soon("one connection is left", closed).await;
}

#[tokio::test]
async fn a_locked_table_is_504_for_its_group_alone_until_it_is_unlocked() {
    let set = ["origin.timeout=700ms", "origin.max_connections=2"];
    let fronted = Fronted::start(ROWS, &groups(), &set).await;
    fronted.warm_up("locked", "key-0").await;
    let answer = fronted.get("locked", "key-0").await;
    answer.assert_value("value-0");
    // In the background, psql holds the lock until its session is terminated.
    let mut holder = Command::new("psql")
        .args([
            "-XAtq",
            "-c",
            "begin; lock table locked; select pg_sleep(600)",
        ])
        .arg(fronted.postgres.url())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let holds = "from pg_locks where mode = 'AccessExclusiveLock' and granted \
        and relation = 'locked'::regclass";
    until("the table is locked", async || {
        let held = fronted.postgres.sql(&format!("select count(*) {holds}"));
        if held == "1" { Ok(()) } else { Err(held) }
    })
    .await;
    let calls: Vec<_> = (1..50)
        .map(|row| fronted.spawn_get("locked", &format!("key-{row}")))
        .collect();
    let mut row = 0;
    while !calls.iter().all(JoinHandle::is_finished) {
        row = (row + 1) % 1000;
        let answer = fronted.get("rows", &format!("key-{row}")).await;
        answer.assert_value(&format!("value-{row}"));
    }
    for call in calls {
        let answer = call.await.unwrap();
        assert_eq!(answer.status, 504, "{answer:?}");
    }
    let end = format!("select pg_terminate_backend(pid) {holds}");
    fronted.postgres.sql(&end);
    holder.wait().unwrap();
    let mut row = 50;
    until("the table is served", async || {
        row += 1;
        let answer = fronted.get("locked", &format!("key-{row}")).await;
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
}
