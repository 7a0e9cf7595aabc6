//! Read-your-writes with a working change stream: `Gcache-After` and `consistency = "strict"`.

use tokio_postgres::Client;
use tonic::Code;

use super::requests::{AFTER, ONLY_IF_CACHED, get_with, make_hot, multi_get, results, unary_get};
use crate::harness::followed::{Followed, Options, TOKEN_SQL, followed_table, is_hit};
use crate::harness::fronted::{query, table};
use crate::testkit::http::{Connection, ask_raw, request};
use crate::testkit::wait::{in_time, until};

const KEYS: u32 = 200;

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select k, 'first' from generate_series(0, 199) k";

#[tokio::test]
async fn consistent_reads_reflect_every_earlier_commit() {
    let fields = "max_age = '1m'\nmax_staleness = '1h'\nnegative_ttl = '1h'\n";
    let groups = [
        followed_table("bounded", "t", "k", "v") + fields,
        followed_table("strict", "t", "k", "v") + fields + "consistency = 'strict'\n",
        table("unfollowed", "t", "k", "v"),
    ];
    let f = Followed::start(Options {
        nodes: 3,
        sql: SQL,
        groups: &groups.concat(),
        set: &[
            "hot.max_age=500ms",
            "changes.wait=1m",
            "frontend.deadline=1m",
        ],
        ..Options::default()
    })
    .await;
    let writer = f.connect().await;
    single_reads(&f, &writer).await;
    multi_reads(&f, &writer).await;
    unchanged_keys_are_hits(&f).await;
    http_caching(&f, &writer).await;
    other_clients(&f, &writer).await;
    invalid_headers(&f).await;
}

/// Commits `sql`, and returns a token for it.
async fn commit(writer: &Client, sql: &str) -> String {
    writer.batch_execute(sql).await.expect("it is valid");
    writer
        .query_one(TOKEN_SQL, &[])
        .await
        .expect("it is valid")
        .get(0)
}

async fn single_reads(f: &Followed, writer: &Client) {
    // Asynchronous commits reach the stream late, so that only the wait makes these reads current.
    commit(writer, "set synchronous_commit = off").await;
    let mut previous = "first".to_owned();
    for round in 0..15 {
        f.cached("bounded", "1", &previous).await;
        f.cached("strict", "1", &previous).await;
        let value = format!("round {round}");
        let token = commit(writer, &format!("update t set v = '{value}' where k = 1")).await;
        let after = match round % 5 {
            0 => None,
            1 => Some("now"),
            2 => Some(&*token),
            // A position that the stream has not reached, and one of another timeline, act as `now`.
            3 => Some("00000001:FFFFFFFF/0"),
            _ => Some("00000002:0/1"),
        };
        let answer = match after {
            Some(after) => f.get_after("bounded", "1", after).await,
            None => f.get("strict", "1").await,
        };
        answer.assert_value(&value);
        assert_eq!(answer.header(AFTER), after);
        previous = value;
    }
    f.absent("bounded", "1000").await;
    let token = commit(writer, "insert into t values (1000, 'added')").await;
    f.get_after("bounded", "1000", &token)
        .await
        .assert_value("added");
    let token = commit(writer, "delete from t where k = 1000").await;
    let absent = f.get_after("bounded", "1000", &token).await;
    assert_eq!((absent.status, absent.header(AFTER)), (404, Some(&*token)));
}

async fn multi_reads(f: &Followed, writer: &Client) {
    for (round, group) in ["bounded", "bounded", "strict"].into_iter().enumerate() {
        assert_eq!(multi_get(f, group, KEYS, &[]).await.status, 200);
        let value = format!("batch {round}");
        let token = commit(writer, &format!("update t set v = '{value}'")).await;
        let after = [Some("now"), Some(&*token), None][round];
        let headers: Vec<_> = after.map(|after| (AFTER, after)).into_iter().collect();
        let answer = multi_get(f, group, KEYS, &headers).await;
        assert_eq!(answer.header(AFTER), after);
        for result in results(&answer) {
            assert_eq!(result["value"], value, "{result}");
        }
    }
}

async fn unchanged_keys_are_hits(f: &Followed) {
    let token = f.token();
    let count = async |outcome: &str| {
        let label = format!("outcome=\"{outcome}\"");
        f.metric("gcache_changes_reads_total", &[&label]).await
    };
    make_hot(f, "bounded", "2").await;
    let before = count("waited").await;
    until("a read after now is a hit", async || {
        let answer = f.get_after("bounded", "2", "now").await;
        assert!(!answer.cache_status().contains("hot"), "{answer:?}");
        (is_hit(&answer) && count("waited").await > before)
            .then_some(())
            .ok_or(answer)
    })
    .await;

    // The first read with a token must reach the owner. The near cache may serve the later ones.
    let first = f.get_after("bounded", "2", &token).await;
    assert!(!first.cache_status().contains("hot"), "{first:?}");
    until("a read with a token is a hit", async || {
        let answer = f.get_after("bounded", "2", &token).await;
        answer.assert_value("batch 2");
        is_hit(&answer).then_some(()).ok_or(answer)
    })
    .await;
    let before = count("covered").await;
    until("the owner serves the token without waiting", async || {
        let response = unary_get(f, "bounded", "2", Some(&token)).await;
        response.expect("the row exists");
        let covered = count("covered").await;
        (covered > before).then_some(()).ok_or(covered)
    })
    .await;

    f.cached("strict", "2", "batch 2").await;
    for _ in 0..64 {
        let answer = f.get("strict", "2").await;
        assert!(!answer.cache_status().contains("hot"), "{answer:?}");
    }
}

async fn http_caching(f: &Followed, writer: &Client) {
    f.cached("bounded", "3", "batch 2").await;
    let plain = f.get("bounded", "3").await;
    assert!(
        plain
            .header("cache-control")
            .is_some_and(|it| it.contains("max-age")),
        "{plain:?}"
    );
    assert_eq!(plain.header("vary"), Some("Gcache-After"));
    assert_eq!(
        f.get("strict", "3").await.header("cache-control"),
        Some("no-cache")
    );

    let conditional = [
        (AFTER, "now"),
        (
            "if-none-match",
            plain.header("etag").expect("a value has one"),
        ),
    ];
    let unchanged = get_with(f, "bounded/3", &conditional).await;
    assert_eq!(
        (unchanged.status, unchanged.header(AFTER)),
        (304, Some("now"))
    );
    assert_eq!(unchanged.header("cache-control"), Some("no-cache"));
    commit(writer, "update t set v = 'changed' where k = 3").await;
    get_with(f, "bounded/3", &conditional)
        .await
        .assert_value("changed");

    commit(writer, "update t set v = 'four' where k = 3").await;
    let uncached = get_with(f, "bounded/3", &[(AFTER, "now"), ONLY_IF_CACHED]).await;
    uncached.assert_problem(504, "not-cached", &[]);
    let head = async {
        let mut connection = Connection::open(f.cluster.http(0)).await?;
        connection
            .send(&request("HEAD", "/v1/bounded/3", &[(AFTER, "now")], b""))
            .await?;
        connection.head().await
    };
    let head = in_time("HEAD gets a response", head)
        .await
        .expect("the frontend listens");
    assert_eq!(
        (head.header("content-length"), head.header(AFTER)),
        (Some("4"), Some("now"))
    );

    commit(writer, "update t set v = 'reloaded' where k = 3").await;
    let reloaded = get_with(
        f,
        "bounded/3",
        &[(AFTER, "now"), ("cache-control", "no-cache")],
    )
    .await;
    reloaded.assert_value("reloaded");
    assert_eq!(reloaded.header(AFTER), Some("now"));
}

async fn other_clients(f: &Followed, writer: &Client) {
    for (group, after) in [("bounded", Some("now")), ("strict", None)] {
        f.get(group, "4").await;
        commit(writer, &format!("update t set v = '{group}' where k = 4")).await;
        let response = unary_get(f, group, "4", after)
            .await
            .expect("the row exists");
        assert_eq!(
            response.metadata().get(AFTER).map(|echo| echo.as_bytes()),
            after.map(str::as_bytes)
        );
        assert_eq!(response.into_inner().value, group);
    }
    for (group, after) in [("bounded", "soon"), ("unfollowed", "now")] {
        let status = unary_get(f, group, "4", Some(after))
            .await
            .expect_err("it is rejected");
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    }

    let url = format!("http://{}", f.cluster.http(0));
    f.get("bounded", "4").await;
    let token = commit(writer, "update t set v = 'command' where k = 4").await;
    let get = async |after| {
        f.cluster
            .operate(&["get", "bounded", "4", "--url", &url, "--after", after])
            .await
    };
    let ended = get(&*token).await;
    assert_eq!(ended.stdout, "command", "{}", ended.stderr);
    let ended = get("0/1").await;
    assert!(
        ended.code == Some(2) && ended.stderr.contains("a timeline and an LSN"),
        "{}",
        ended.stderr
    );
}

async fn invalid_headers(f: &Followed) {
    for after in [
        "",
        "soon",
        "0/16B3748",
        "0:0/1",
        "1:0/1, now",
        "1:0/123456789",
    ] {
        let answer = f.get_after("bounded", "1", after).await;
        answer.assert_problem(400, "bad-after", &["a timeline and an LSN"]);
        assert_eq!(answer.header(AFTER), None);
    }
    let repeated = multi_get(f, "bounded", 2, &[(AFTER, "now"), (AFTER, "1:0/1")]).await;
    repeated.assert_problem(400, "bad-after", &["repeated"]);
    let single = f.get_after("unfollowed", "1", "now").await;
    for answer in [
        single,
        multi_get(f, "unfollowed", 2, &[(AFTER, "now")]).await,
    ] {
        answer.assert_problem(400, "not-followed", &["follow"]);
        assert_eq!(answer.header(AFTER), None);
    }
}

#[tokio::test]
async fn an_expired_entry_serves_neither_a_strict_read_nor_one_with_a_token() {
    let group = |name: &str, consistency: &str| {
        let text = "SELECT k, 1 / divisor || v FROM t, ignored WHERE k = ANY($1)";
        query(name, "bigint", text)
            .replace("'60s'", "'1h'")
            .replace("100ms", "1s")
            + "stale = '1h'\nstale_if_error = '2h'\n\
               follow = [{ table = 't', columns = ['k'] }, { table = 'ignored', ignore = true }]\n"
            + &format!("consistency = '{consistency}'\n")
    };
    let followed = Followed::start(Options {
        sql: "create table t (k int primary key); insert into t values (1), (2); \
            create table ignored (divisor int primary key, v text); insert into ignored values (1, 'old')",
        groups: &(group("strict", "strict") + &group("bounded", "bounded")),
        set: &["changes.wait=2s"],
        ..Options::default()
    })
    .await;
    for (group, key) in [
        ("strict", "1"),
        ("strict", "2"),
        ("bounded", "1"),
        ("bounded", "2"),
    ] {
        followed.cached(group, key, "1old").await;
        let target = format!("/v1/{group}/{key}?expire");
        let expired = ask_raw(
            followed.cluster.http(0),
            &request("DELETE", &target, &[], b""),
        )
        .await;
        assert_eq!(expired.status, 204, "{expired:?}");
    }
    followed.sql("update ignored set v = 'new'");
    followed.get("strict", "1").await.assert_value("1new");
    let token = followed.token();
    followed
        .get_after("bounded", "1", &token)
        .await
        .assert_value("1new");

    followed.sql("update ignored set divisor = 0");
    assert_eq!(followed.get("strict", "2").await.status, 502);
    until("a read fails without a load", async || {
        let again = followed.get("strict", "2").await;
        assert_ne!(again.status, 200, "{again:?}");
        again
            .text()
            .contains("within error_ttl")
            .then_some(())
            .ok_or(again)
    })
    .await;
    assert_eq!(followed.get_after("bounded", "2", "now").await.status, 502);
    followed.get("bounded", "2").await.assert_value("1old");
}
