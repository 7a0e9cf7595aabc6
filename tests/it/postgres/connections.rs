//! The number, lifetime and target hosts of database connections.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::harness::control::logs;
use crate::harness::fronted::{Fronted, dev, query, server, table};
use crate::testkit::http::get;
use crate::testkit::wait::{until, until_eq};

const SQL: &str = "create table rows (k text primary key, v text); \
    insert into rows select n, n from generate_series(0, 9999) n; \
    create table long (k text primary key, v text); insert into long values ('a', repeat('x', 6000000)); \
    create role few login password 'few' connection limit 2; grant select on rows to few; \
    create role brief login password 'brief'; alter role brief set statement_timeout = '300ms'";

/// A group whose query sleeps before it returns rows.
fn napping(seconds: f64) -> String {
    let text = format!("SELECT k, v FROM rows, pg_sleep({seconds}) WHERE k = ANY($1)");
    query("slow", "text", &text)
}

fn rows() -> String {
    table("rows", "rows", "k", "v")
}

#[tokio::test]
async fn statements_share_the_connections_that_the_server_allows() {
    let (folder, postgres) = server(SQL, &[], None);
    let url = postgres.url_of("few", "few", "postgres");
    let fronted = Fronted::before(folder, postgres, &url, &napping(0.05), &[]).await;
    let keys = (0..400).map(async |key: u32| fronted.get("slow", &key.to_string()).await);
    for (key, answer) in join_all(keys).await.iter().enumerate() {
        answer.assert_value(&key.to_string());
    }
    let log = fronted.dev.process.stderr();
    assert!(
        log.contains("continuing with fewer database connections"),
        "{log}"
    );
}

#[tokio::test]
async fn open_connections_serve_a_burst_while_logins_fail() {
    for fault in [
        "alter role few password 'rotated'",
        "alter role few nologin",
        // Longer than `origin.connect_timeout`.
        "alter system set pre_auth_delay = 5",
    ] {
        let (folder, postgres) = server(SQL, &[], None);
        postgres.sql("alter role few connection limit -1");
        let url = postgres.url_of("few", "few", "postgres");
        let set = [
            "origin.timeout=30s",
            "frontend.deadline=40s",
            // Otherwise the burst may fit on the open connections, and need no login.
            "origin.initial_connections=1",
            "origin.max_batch=1",
        ];
        let fronted = Fronted::before(folder, postgres, &url, &napping(0.05), &set).await;
        fronted.warm_up("slow", "0").await;
        fronted.postgres.sql(fault);
        fronted
            .postgres
            .sql("select pg_reload_conf(), pg_sleep(0.5)");
        let keys = (0..50).map(async |key: u32| fronted.get("slow", &key.to_string()).await);
        for (key, answer) in join_all(keys).await.iter().enumerate() {
            answer.assert_value(&key.to_string());
        }
        let log = fronted.dev.process.stderr();
        assert!(log.contains("continuing with fewer"), "{fault}: {log}");
    }
}

#[tokio::test]
async fn a_statement_times_out_as_its_role_or_the_url_specifies() {
    let (folder, postgres) = server(SQL, &[], None);
    let role = postgres.url_of("brief", "brief", "postgres");
    let url = format!("{}?options=-c%20statement_timeout%3D300", postgres.url());
    let nap = query("nap", "text", "SELECT k, k FROM unnest($1) k, pg_sleep(3)");
    for url in [role, url] {
        let dev = dev(&folder, &url, &nap, &[], &[]).await;
        let asked = Instant::now();
        let answer = get(dev.http, "/v1/nap/a").await;
        answer.assert_problem(504, "origin-timeout", &["57014"]);
        assert!(asked.elapsed() < Duration::from_secs(3));
    }
}

#[tokio::test]
async fn a_slow_statement_is_counted_and_logged_once_without_its_keys() {
    let set = ["origin.slow_statement=100ms"];
    let fronted = Fronted::start(SQL, &napping(0.2), &set).await;
    // Numeric keys would match every log line.
    let keys = ["quince-1", "quince-2", "quince-3"];
    let add = "insert into rows (k, v) select k, k from unnest(string_to_array('KEYS', ',')) k";
    fronted.postgres.sql(&add.replace("KEYS", &keys.join(",")));
    for key in keys {
        fronted.get("slow", key).await.assert_value(key);
    }
    let slow = || fronted.dev.sum("gcache_origin_slow_statements_total");
    until_eq("the count of slow statements", 3.0, slow).await;
    logs(&fronted.dev.process, "slow statement").await;
    let log = fronted.dev.process.stderr();
    assert_eq!(log.matches("slow statement").count(), 1, "{log}");
    assert!(
        log.contains("group=slow") && !log.contains("quince"),
        "{log}"
    );
}

/// The PID of the backend that serves the load.
async fn backend(fronted: &Fronted, key: u32) -> String {
    let answer = fronted.get("pid", &key.to_string()).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.text()
}

#[tokio::test]
async fn a_connection_is_replaced_after_its_lifetime_and_after_a_very_long_row() {
    let pid = query(
        "pid",
        "text",
        "SELECT k, pg_backend_pid() FROM unnest($1) k",
    );
    let long = table("long", "long", "k", "v") + "max_value_bytes = '8MiB'\n";
    let one = ["origin.max_connections=1", "pipeline.max_message=32MiB"];
    let fronted = Fronted::start(SQL, &(pid.clone() + &long), &one).await;
    let first = backend(&fronted, 1).await;
    assert_eq!(backend(&fronted, 2).await, first);
    let answer = fronted.get("long", "a").await;
    assert_eq!((answer.status, answer.body.len()), (200, 6_000_000));
    assert_ne!(
        backend(&fronted, 3).await,
        first,
        "its buffer would be retained"
    );
    drop(fronted);

    let brief = ["origin.max_connections=1", "origin.max_lifetime=1s"];
    let fronted = Fronted::start(SQL, &pid, &brief).await;
    let first = backend(&fronted, 0).await;
    let mut key = 0;
    until("another connection serves the load", async || {
        key += 1;
        let now = backend(&fronted, key).await;
        if now == first { Err(now) } else { Ok(()) }
    })
    .await;
}

#[tokio::test]
async fn an_unresponsive_host_is_skipped_for_the_next_one() {
    let (folder, postgres) = server(SQL, &[], None);
    // The kernel accepts connections, but nothing responds.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let silent = silent.local_addr().unwrap();
    let port = postgres.port();
    let url = format!("postgres://postgres:gcache@{silent},127.0.0.1:{port}/postgres");
    let set = ["origin.connect_timeout=1s"];
    let fronted = Fronted::before(folder, postgres, &url, &rows(), &set).await;
    until("a row is served", async || {
        let answer = fronted.get("rows", "1").await;
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
}

/// A server that closes every connection immediately, and counts them.
async fn rude() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.expect("loopback has a free port");
    let address = listener.local_addr().expect("the listener is bound");
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::Relaxed);
            drop(connection);
        }
    });
    (address, count)
}

#[tokio::test]
async fn a_server_that_rejects_all_logins_is_retried_at_most_twice_a_second() {
    let folder = tempfile::tempdir().unwrap();
    let (address, count) = rude().await;
    let url = format!("postgres://postgres:gcache@{address}/postgres?sslmode=disable");
    let dev = dev(&folder, &url, &rows(), &[], &[]).await;
    let (began, mut asked) = (Instant::now(), 0);
    while began.elapsed() < Duration::from_secs(5) {
        let keys = (0..16).map(|key| format!("/v1/rows/{}", asked * 16 + key));
        let answers = join_all(keys.map(async |path| get(dev.http, &path).await)).await;
        asked += 1;
        for answer in answers {
            answer.assert_problem(503, "origin-unavailable", &[]);
        }
    }
    // The initial connections are attempted together, and later ones one at a time.
    let tried = count.load(Ordering::Relaxed);
    assert!(
        tried <= 16 + 10,
        "{tried} logins for {asked} rounds of misses"
    );
}
