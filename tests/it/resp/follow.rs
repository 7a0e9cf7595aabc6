//! Read-your-writes over RESP: `GCACHE.GET … AFTER`, and strict groups under plain reads.

use super::fixture::{array, assert_usable, make_hot};
use crate::harness::followed::{Followed, Options, TOKEN_SQL, followed_table};
use crate::harness::fronted::table;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

#[tokio::test]
async fn strict_and_after_reads_reflect_every_earlier_commit() {
    let fields = "max_staleness = '1h'\nnegative_ttl = '1h'\n";
    let groups = [
        followed_table("bounded", "t", "k", "v") + fields,
        followed_table("strict", "t", "k", "v") + fields + "consistency = 'strict'\n",
        table("unfollowed", "t", "k", "v"),
    ];
    let f = Followed::start(Options {
        sql: "create table t (k int primary key, v text); insert into t values (1, 'first')",
        groups: &groups.concat(),
        set: &[
            resp::ENABLE,
            "resp.deadline=1m",
            "pipeline.ping_timeout=1m",
            "hot.max_age=500ms",
            "changes.wait=1m",
        ],
        ..Options::default()
    })
    .await;
    f.cached("strict", "1", "first").await;
    let mut client = Client::connect(f.cluster.resp(0)).await;
    let writer = f.connect().await;
    let commit = async |sql: &str| -> String {
        writer.batch_execute(sql).await.unwrap();
        writer.query_one(TOKEN_SQL, &[]).await.unwrap().get(0)
    };
    // Asynchronous commits reach the stream late, so that only the wait makes these reads current.
    commit("set synchronous_commit = off").await;
    let reads = [
        "GET strict:1",
        "MGET strict:1 bounded:1",
        "GCACHE.GET strict:1",
        "GCACHE.GET bounded:1 AFTER now",
        "gcache.get bounded:1 after TOKEN",
    ];
    for (round, read) in reads.repeat(2).into_iter().enumerate() {
        client.pipeline(&["GET strict:1"; 64]).await;
        make_hot(&mut client, "bounded:1").await;
        let token = commit(&format!("update t set v = '{round}'")).await;
        let value = match client.call(&read.replace("TOKEN", &token)).await {
            Reply::Array(mut elements) => elements.remove(0),
            reply => reply,
        };
        assert_eq!(value, Reply::bulk(round.to_string()), "{read}");
    }

    assert_eq!(client.call("EXISTS strict:2").await, Reply::Integer(0));
    commit("insert into t values (2, 'added')").await;
    assert_eq!(client.call("EXISTS strict:2").await, Reply::Integer(1));
    commit("delete from t where k = 2").await;
    let replies = client.pipeline(&["MULTI", "GET strict:2", "EXEC"]).await;
    assert_eq!(replies[2], array([Reply::Null]));

    for (command, prefix) in [
        (
            "GCACHE.GET bounded:1 AFTER yesterday",
            "BADAFTER bad-after:",
        ),
        ("GCACHE.GET bounded:1 AFTER ", "BADAFTER bad-after:"),
        (
            "GCACHE.GET unfollowed:1 after NOW",
            "NOTFOLLOWED not-followed:",
        ),
    ] {
        client.call(command).await.assert_error(prefix, "");
    }
    assert_usable(&mut client).await;
}

#[tokio::test]
async fn a_plain_read_that_is_behind_gets_the_reload_and_a_marked_one_does_not_wait() {
    let f = Followed::start(Options {
        sql: "create table t (k int primary key, v text); insert into t select n, '0' from generate_series(1, 3) n",
        groups: &(followed_table("t", "t", "k", "v") + "max_staleness = '1s'\non_behind = 'serve'\n"),
        set: &[resp::ENABLE, "resp.deadline=1m"],
        ..Options::default()
    })
    .await;
    let mut client = Client::connect(f.cluster.resp(0)).await;
    f.sql("alter publication gcache drop table t");
    f.cluster.tells(0, "behind: t").await;
    let mut version = 0;
    // On a busy machine a reload can be late, so one of several rounds must show both results.
    until("only plain reads return the new value", async || {
        client.call("MGET t:1 t:2 t:3").await;
        f.sql("select pg_sleep(1.1)");
        version += 1;
        let current = f.sql(&format!("update t set v = '{version}'; select {version}"));
        let plain = [
            client.call("GET t:1").await.text(),
            client.call("MGET t:2").await.elements()[0].text(),
        ];
        let marked = client.call("GCACHE.GET t:3").await.elements()[0].text();
        let is_expected = plain.iter().all(|value| *value == current) && marked != current;
        is_expected.then_some(()).ok_or((plain, marked))
    })
    .await;
}
