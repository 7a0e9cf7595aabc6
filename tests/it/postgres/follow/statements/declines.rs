//! `WAIT`, and the loads that a frontend declines.

use std::time::Duration;

use super::{SHOP, STATEMENTS, group, query};
use crate::harness::followed::{Followed, Options};
use crate::harness::metrics;
use crate::testkit::resp::{self, Reply};
use crate::testkit::wait::{until, until_eq};

/// `gate(n)` blocks while a test holds the advisory lock `n`.
const GATE: &str = "create function gate(n int) returns int immutable language plpgsql as $$ begin \
    while not pg_try_advisory_xact_lock_shared(n) loop perform pg_sleep(0.02); end loop; return n; end $$";
const SLOW: &str = "SELECT gate(id) FROM reviews WHERE id = $1";
const LARGE: &str = "SELECT repeat(name, $1) FROM users";
const NAMES: &str = STATEMENTS[0].1;

async fn start() -> Followed {
    Followed::start(Options {
        sql: &[SHOP, GATE].concat(),
        groups: &group(
            "shop",
            "",
            &[("slow", SLOW), ("large", LARGE), ("names", NAMES)],
        ),
        set: &[resp::ENABLE],
        ..Options::default()
    })
    .await
}

/// Returns `value` or `null`, and then the `Cache-Status`.
async fn read(f: &Followed, sql: &str, options: &str) -> String {
    let arguments: Vec<_> = [sql].into_iter().chain(options.split(' ')).collect();
    match query(f, &arguments).await {
        Reply::Array(parts) if parts[0] == Reply::Null => format!("null {}", parts[1].text()),
        Reply::Array(parts) => format!("value {}", parts[1].text()),
        other => format!("{other:?}"),
    }
}

async fn until_read(f: &Followed, sql: &str, options: &str, expected: &[&str]) {
    until(&format!("{options} gives {expected:?}"), async || {
        let reply = read(f, sql, options).await;
        let is_expected = expected.iter().all(|it| reply.contains(it));
        is_expected.then_some(()).ok_or(reply)
    })
    .await;
}

#[tokio::test]
async fn wait_outlasts_the_deadline_and_a_probe_finds_the_load() {
    let f = start().await;
    for wait in ["0", "-1", "soon"] {
        query(&f, &[NAMES, "WAIT", wait])
            .await
            .assert_error("ERR", "WAIT must be");
    }
    until_read(&f, SLOW, "STATUS WAIT 99999999 ARGS 2", &["hit", "load="]).await;
    let probe = "STATUS CACHED WAIT 60000 ARGS 1";
    assert!(!read(&f, SLOW, probe).await.contains("collapsed"));
    let holder = f.connect().await;
    holder
        .batch_execute("select pg_advisory_lock(1)")
        .await
        .unwrap();
    let release = async {
        until_read(&f, SLOW, probe, &["null", "collapsed; load="]).await;
        f.sql("update reviews set title = 'new'");
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        until_read(&f, SLOW, probe, &["null", "collapsed; load="]).await;
        until_read(
            &f,
            SLOW,
            "STATUS WAIT 300 ARGS 1",
            &["null", "skip=arguments"],
        )
        .await;
        until_read(&f, SLOW, "STATUS WAIT 300 ARGS 2", &["hit"]).await;
        drop(holder);
    };
    let (reply, ()) = tokio::join!(read(&f, SLOW, "STATUS WAIT 60000 ARGS 1"), release);
    assert!(reply.starts_with("value"), "{reply}");
}

#[tokio::test]
async fn results_that_are_too_large_or_never_reused_are_declined_only_by_text() {
    let f = start().await;
    let writer = f.connect().await;
    let write = async || {
        writer
            .batch_execute("update users set name = left(md5(name), 8)")
            .await
            .unwrap()
    };
    write().await;
    until_read(
        &f,
        LARGE,
        "AFTER now STATUS WAIT 60000 ARGS 150000",
        &["null", "skip=arguments"],
    )
    .await;
    until_read(&f, LARGE, "STATUS ARGS 1", &["hit"]).await;
    assert_eq!(f.get("shop", "large/150000").await.status, 200);

    let waiting = "AFTER now STATUS WAIT 60000";
    until("the statement is declined", async || {
        let mut reply = String::new();
        for _ in 0..20 {
            write().await;
            reply = read(&f, NAMES, waiting).await;
        }
        let is_declined = reply.starts_with("null") && reply.ends_with("skip=statement");
        is_declined.then_some(()).ok_or(reply)
    })
    .await;
    assert_eq!(f.get_after("shop", "names", "now").await.status, 200);
    read(&f, LARGE, "ARGS many").await;
    let count = async |name: &str, labels: &[&str]| {
        let name = format!("gcache_frontend_statement_{name}_total");
        metrics::sum(f.cluster.frontend_admin(0), &name, labels).await as u64
    };
    for label in [r#"reason="declined""#, r#"reason="arguments""#] {
        assert!(count("uncached_reads", &[label]).await > 0, "{label}");
    }
    assert_eq!(
        count("uncached_reads", &[]).await,
        count("reads", &[r#"result="uncached""#]).await
    );
    until("the statement returns", async || {
        let reply = read(&f, NAMES, waiting).await;
        (reply.contains("hit") && !reply.contains("skip"))
            .then_some(())
            .ok_or(reply)
    })
    .await;
}

#[tokio::test]
async fn a_costly_statement_is_loaded_despite_a_low_hit_ratio() {
    let pause = "create function pause(text) returns text immutable language plpgsql as \
        'begin perform pg_sleep(0.001); return $1; end'";
    let sql = "SELECT pause(name) FROM users";
    let f = super::start(1, pause, &group("shop", "", &[("costly", sql)])).await;
    let writer = f.connect().await;
    until_read(&f, sql, "STATUS", &["hit"]).await;
    // One read in 50 is a hit. So many wasted loads end a window of the policy.
    for number in 0..125 {
        if number % 50 != 0 {
            let write = writer.batch_execute("update users set name = md5(name)");
            write.await.unwrap();
        }
        let reply = read(&f, sql, "AFTER now STATUS WAIT 60000").await;
        assert!(
            reply.starts_with("value") && !reply.contains("skip"),
            "{reply}"
        );
    }
    until_eq("the node has reported the cost", true, async || {
        let labels = [r#"method="GetStatementCost""#, r#"result="ok""#];
        f.metric("gcache_grpc_requests_total", &labels).await > 0.0
    })
    .await;
}

#[tokio::test]
async fn a_slow_failure_is_retried_without_its_client() {
    let f = start().await;
    until_read(&f, SLOW, "STATUS WAIT 60000 ARGS 2", &["hit"]).await;
    let holder = f.connect().await;
    holder
        .batch_execute("select pg_advisory_lock(1)")
        .await
        .unwrap();
    let options = "STATUS WAIT 600 ARGS 1";
    until_read(&f, SLOW, options, &["null", "skip=arguments"]).await;
    let probe = "STATUS CACHED WAIT 600 ARGS 1";
    let is_loading = async || read(&f, SLOW, probe).await.contains("collapsed");
    until_eq("the first load has ended", false, is_loading).await;
    // A client that waited for the retry would get its result.
    let release = async {
        until_eq("the retry is running", true, is_loading).await;
        holder
            .batch_execute("select pg_advisory_unlock(1)")
            .await
            .unwrap();
    };
    let first_value = until("the result returns", async || {
        let reply = read(&f, SLOW, options).await;
        if reply.starts_with("value") {
            Ok(reply)
        } else {
            Err(reply)
        }
    });
    let (reply, ()) = tokio::join!(first_value, release);
    assert!(reply.contains("; hit"), "{reply}");
}
