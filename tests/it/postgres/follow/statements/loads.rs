//! What loads cost the database, and what they cost other reads: slow statements, large results, plans, lag and checks.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;

use super::super::behind::StalledStream;
use super::{GOOD, SHOP, STATEMENTS, group, query};
use crate::harness::followed::{Followed, Options, is_hit, logical_server, origin_url};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::resp::{self, Reply};
use crate::testkit::wait::{until, until_eq, until_in};

/// `held` logs each call, and does not return during a [`hold`]. `prepared` reports the session's prepared statements.
const FUNCTIONS: &str = "create function held(n int) returns int immutable language plpgsql as $$ begin \
      raise log 'executed %', n; \
      while not pg_try_advisory_xact_lock_shared(1) loop perform pg_sleep(0.05); end loop; return n; end $$; \
    create function prepared(int) returns bool immutable language plpgsql as $$ begin \
      return current_query() in (select statement from pg_prepared_statements); end $$; \
    insert into users select n from generate_series(2, 99) n;";

/// 300 kB: more than a load expects, and less than `max_value_bytes`.
const REPORT: (&str, &str) = (
    "report",
    "SELECT held(id), repeat('x', 300000) FROM users WHERE id = $1",
);

/// Limits that a busy machine does not reach.
const PATIENT: [&str; 4] = [
    resp::ENABLE,
    "resp.deadline=1m",
    "frontend.deadline=1m",
    "pipeline.ping_timeout=1m",
];

async fn start(nodes: usize, groups: &str, set: &[&str]) -> Followed {
    Followed::start(Options {
        nodes,
        sql: &[SHOP, FUNCTIONS].concat(),
        groups,
        set: &[&PATIENT, set].concat(),
        ..Options::default()
    })
    .await
}

/// Blocks `held` until the connection is dropped.
async fn hold(f: &Followed) -> Client {
    let client = f.connect().await;
    client
        .batch_execute("select pg_advisory_lock(1)")
        .await
        .expect("the server is up");
    client
}

fn executions(f: &Followed, id: u32) -> usize {
    f.postgres
        .log()
        .matches(&format!("executed {id}\n"))
        .count()
}

async fn until_running(client: &Client, count: i64) {
    let sql = "select count(*) from pg_stat_activity \
        where state = 'active' and query like '%held(%' and pid <> pg_backend_pid()";
    until_eq("the number of running statements", count, async || {
        client
            .query_one(sql, &[])
            .await
            .expect("the server is up")
            .get::<_, i64>(0)
    })
    .await;
}

async fn runs_once_and_stops_when_abandoned(f: &Followed) {
    // The statement is fast at first, so nothing announces the slow argument.
    until("the statement is served", async || {
        let reply = query(f, &[REPORT.1, "ARGS", "1"]).await;
        matches!(reply, Reply::Bulk(_)).then_some(()).ok_or(reply)
    })
    .await;
    let holder = hold(f).await;
    let reads = join_all((0..50).map(|_| query(f, &[REPORT.1, "ARGS", "2"])));
    let abandon = async {
        until_running(&holder, 1).await;
        query(f, &[REPORT.1, "WAIT", "2000", "ARGS", "3"]).await;
        until_eq("the second load has started", 1, async || executions(f, 3)).await;
        // It ends after origin.timeout, which the first has then outlasted.
        until_running(&holder, 1).await;
        drop(holder);
    };
    for reply in tokio::join!(reads, abandon).0 {
        assert!(reply.text().len() > 300_000, "{reply:?}");
    }
    assert_eq!((executions(f, 2), executions(f, 3)), (1, 1));
}

#[tokio::test]
async fn a_slow_statement_runs_once_for_as_long_as_a_caller_waits() {
    let f = start(3, &group("shop", "", &[REPORT]), &[]).await;
    runs_once_and_stops_when_abandoned(&f).await;
}

#[tokio::test]
async fn a_slow_statement_runs_once_behind_a_pooler() {
    let (folder, postgres) = logical_server(&Options {
        sql: &[SHOP, FUNCTIONS].concat(),
        ..Options::default()
    });
    let block = Block::claim();
    let pooler = PgBouncer::with_sessions(&postgres, folder.path(), block.outside(), 8).await;
    let direct = format!("changes.url={}", origin_url(&[&postgres]));
    let options = Options {
        set: &[&PATIENT[..], &["origin.pooler=transaction", &direct]].concat(),
        ..Options::default()
    };
    let f = Followed::without_groups(folder, postgres, &pooler.url(), &options).await;
    f.apply(&group("shop", "", &[REPORT])).await;
    f.current().await;
    runs_once_and_stops_when_abandoned(&f).await;
}

#[tokio::test]
async fn other_groups_keep_their_statement_timeout_on_the_same_connections() {
    let other = "[groups.other]\nttl = '1h'\nquery = \"SELECT k, current_setting('statement_timeout') \
        FROM unnest($1::text[]) k\"\n";
    let groups = group("shop", "", &STATEMENTS) + other;
    let f = start(1, &groups, &[]).await;
    for round in 1..=2 {
        let keys = round * 10..round * 10 + 10;
        for key in keys.clone() {
            f.get("shop", &format!("titles/{key}"))
                .await
                .assert_value("[]");
        }
        for key in keys {
            f.get("other", &key.to_string())
                .await
                .assert_value("4900ms");
        }
    }
}

#[tokio::test]
async fn unmeasured_slow_statements_leave_connections_for_fast_ones() {
    let slow = (0..12).map(|n| {
        (
            format!("s{n}"),
            format!("SELECT held(id) AS c{n} FROM users WHERE id = $1"),
        )
    });
    let slow: Vec<_> = slow.collect();
    let listed = slow.iter().map(|(name, sql)| (&**name, &**sql));
    let listed: Vec<_> = listed.chain(STATEMENTS).collect();
    let f = start(1, &group("shop", "", &listed), &[]).await;
    f.cached("shop", "titles/7", GOOD).await;
    let holder = hold(&f).await;
    let answered = std::cell::Cell::new(0);
    let reads = join_all(slow.iter().map(async |(_, sql)| {
        let reply = query(&f, &[sql, "ARGS", "1"]).await;
        answered.set(answered.get() + 1);
        reply
    }));
    let misses = async {
        until_eq("the reads without a slot are declined", 8, async || {
            answered.get()
        })
        .await;
        until_running(&holder, 4).await;
        for product in 10..20 {
            f.cached("shop", &format!("titles/{product}"), "[]").await;
        }
        drop(holder);
    };
    let (replies, ()) = tokio::join!(reads, misses);
    let served = replies.iter().filter(|it| matches!(it, Reply::Bulk(_)));
    assert_eq!(served.count(), 4, "{replies:?}");
}

#[tokio::test]
async fn a_backlog_of_slow_arguments_of_a_fast_statement_does_not_delay_other_misses() {
    let skewed = ("skewed", "SELECT held(id) FROM users WHERE id = $1");
    let groups = group("shop", "", &[skewed, STATEMENTS[1]]);
    let f = start(1, &groups, &["origin.timeout=1m"]).await;
    for id in 1..10 {
        f.cached(
            "shop",
            &format!("skewed/{id}"),
            &format!(r#"[{{"held":{id}}}]"#),
        )
        .await;
        f.cached("shop", &format!("titles/1{id}"), "[]").await;
    }
    let holder = hold(&f).await;
    let started = || {
        let log = f.postgres.log();
        (10..70)
            .filter(|id| log.contains(&format!("executed {id}\n")))
            .count()
    };
    let backlog = join_all((10..70).map(async |id| f.get("shop", &format!("skewed/{id}")).await));
    let other = async {
        until_in("the number of started loads", 7.., async || started()).await;
        f.get("shop", "titles/7").await.assert_value(GOOD);
        let started = started();
        drop(holder);
        started
    };
    let (answers, started) = tokio::join!(backlog, other);
    assert!(started < 50, "the miss waited for {started} slow loads");
    assert!(answers.iter().all(|it| it.status == 200), "{answers:?}");
}

#[tokio::test]
async fn misses_of_a_locked_table_do_not_delay_those_of_another() {
    let groups = group("shop", "", &[REPORT, STATEMENTS[1]]);
    let f = start(1, &groups, &["origin.timeout=1m"]).await;
    f.cached("shop", "titles/7", GOOD).await;
    let locker = f.connect().await;
    locker.batch_execute("begin; lock reviews").await.unwrap();
    let blocked = join_all((10..30).map(async |product| {
        // Spaced out, so that they are not one batch.
        sleep(Duration::from_millis(20 * (product - 10))).await;
        f.get("shop", &format!("titles/{product}")).await
    }));
    let other = async {
        until_in("the number of lock timeouts", 50.., async || {
            f.postgres.log().matches("due to lock timeout").count()
        })
        .await;
        assert_eq!(f.get("shop", "report/1").await.status, 200);
        drop(locker);
    };
    for answer in tokio::join!(blocked, other).0 {
        answer.assert_value("[]");
    }
}

#[tokio::test]
async fn a_large_result_runs_once_and_keeps_its_connection() {
    let sql = "SELECT repeat('x', 100000) FROM generate_series(1, (SELECT held(id) FROM users WHERE id = $1))";
    let f = start(
        1,
        &group("shop", "error_ttl = '100ms'", &[("large", sql)]),
        &[],
    )
    .await;
    until_eq("results are cached", true, async || {
        is_hit(&f.get("shop", "large/1").await)
    })
    .await;
    for _ in 0..3 {
        assert_eq!(f.get("shop", "large/5").await.status, 200);
        assert_eq!(f.get("shop", "large/90").await.status, 413);
        query(&f, &[sql, "ARGS", "12"]).await;
        // Outlasts the cached error.
        sleep(Duration::from_millis(150)).await;
    }
    assert_eq!([5, 90, 12].map(|id| executions(&f, id)), [1, 1, 1]);
    let log = f.postgres.log();
    assert!(!log.contains("connection to client lost"), "{log}");
}

#[tokio::test]
async fn only_lookups_by_unique_keys_are_prepared_at_once() {
    let cases = [
        ("primary", "t WHERE id = $1", true),
        ("composite", "t WHERE a = $1 AND b = $1", true),
        ("prefix", "t WHERE a = $1", false),
        ("expression", "t WHERE b = $1", false),
        ("partial", "t WHERE c = $1", false),
        ("both", "t JOIN users u USING (id) WHERE t.id = $1", true),
        (
            "children",
            "t JOIN reviews r ON r.author = t.id WHERE t.id = $1",
            false,
        ),
    ];
    let texts =
        cases.map(|(name, from, _)| (name, format!("SELECT prepared(t.d) FROM {from} LIMIT 1")));
    let table = "create table t (id int primary key, a int, b int, c int, d int, unique (a, b) include (d)); \
        create unique index on t (c) where a > 1; alter table t replica identity full; \
        create unique index on t (b, abs(c)); insert into t values (1, 1, 1, 1, 1)";
    let listed = texts.each_ref().map(|(name, sql)| (*name, &**sql));
    let f = super::start(1, &[FUNCTIONS, table].concat(), &group("shop", "", &listed)).await;
    for (name, _, expected) in cases {
        let answer = until("the result is cached", async || {
            let answer = f.get("shop", &format!("{name}/1")).await;
            if is_hit(&answer) {
                Ok(answer)
            } else {
                Err(answer)
            }
        });
        assert_eq!(answer.await.json()[0]["prepared"], expected, "{name}");
    }
}

#[tokio::test]
async fn reads_wait_once_for_a_lagging_stream_and_hit_again_afterwards() {
    const WAIT: Duration = Duration::from_secs(2);
    let groups = group("shop", "max_staleness = '5m'", &STATEMENTS);
    let f = start(1, &groups, &["changes.wait=2s"]).await;
    let hits = async |after: &str| is_hit(&f.get_after("shop", "titles/7", after).await);
    let covered = f.token();
    until_eq("the result is a hit", true, || hits(&covered)).await;
    let stalled = StalledStream::new(&f);
    f.sql("update users set name = 'new'");
    let mut waits = 0;
    for _ in 0..5 {
        let started_at = Instant::now();
        assert_eq!(
            query(&f, &[STATEMENTS[1].1, "AFTER", "now", "ARGS", "7"]).await,
            Reply::Null
        );
        waits += usize::from(started_at.elapsed() >= WAIT);
    }
    assert_eq!(waits, 1);
    assert!(hits(&covered).await);
    drop(stalled);
    until_eq("barriers are used again", true, || hits("now")).await;
}

#[tokio::test]
async fn the_checker_spares_a_new_expensive_result_and_checks_cheap_ones() {
    let groups = group("shop", "", &[REPORT, STATEMENTS[1], STATEMENTS[2]]);
    let f = start(1, &groups, &["changes.checks_per_second=50"]).await;
    // Two cheap statements, in case a busy machine makes one look expensive.
    f.cached("shop", "many/{7}", GOOD).await;
    f.cached("shop", "titles/7", GOOD).await;
    let holder = hold(&f).await;
    let release = async {
        until_running(&holder, 1).await;
        sleep(Duration::from_secs(2)).await;
        drop(holder);
    };
    assert_eq!(
        tokio::join!(f.get("shop", "report/1"), release).0.status,
        200
    );
    let checks = || f.metric("gcache_changes_checks_total", &["result=\"match\""]);
    until_in("the number of checks", checks().await + 1.0.., checks).await;
    assert_eq!(executions(&f, 1), 1);
}
