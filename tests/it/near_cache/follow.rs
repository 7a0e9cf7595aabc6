//! Followed groups with the near cache: commits reach it, and `max_staleness` holds while the reader is frozen.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::fixture::{Keys, is_local};
use crate::harness::claims::claims;
use crate::harness::followed::{Followed, Options, followed_table, is_hit};
use crate::harness::layout::Layout;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

/// The `max_staleness` of the group `bounded`.
const BOUND: Duration = Duration::from_secs(1);

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select k, 'old' from generate_series(0, 999) k; \
    create table truncated (k int primary key, v text); insert into truncated values (1, 'old')";

#[tokio::test]
async fn local_hits_of_a_followed_group_keep_its_guarantees() {
    let group = |name, table, max_staleness: &str| {
        followed_table(name, table, "k", "v")
            + &format!(
                "near_cache = true\nnegative_ttl = '1h'\nmax_staleness = '{max_staleness}'\n"
            )
    };
    let groups = [
        group("bounded", "t", "1s"),
        group("tolerant", "t", "1h"),
        group("truncated", "truncated", "1h"),
        group("refreshed", "t", "1h") + "on_change = 'refresh'\n",
        followed_table("strict", "t", "k", "v") + "consistency = 'strict'\n",
    ];
    let f = Followed::start(Options {
        nodes: 3,
        sql: SQL,
        groups: &groups.concat(),
        set: &[
            resp::ENABLE,
            "resp.deadline=1m",
            "frontend.deadline=1m",
            "changes.wait=1m",
        ],
        ..Options::default()
    })
    .await;
    claims!(f;
        commits_reach_the_near_cache,
        consistent_reads_bypass_the_near_cache,
        a_token_is_served_locally_once_its_commits_have_arrived,
        only_keys_that_are_hot_at_the_frontend_are_reloaded,
        a_frozen_frontend_does_not_cause_a_reset,
        the_bound_holds_while_the_reader_is_frozen,
    );
}

fn key(group: &'static str, id: u32) -> Keys {
    let ids = id..id + 1;
    Keys { group, ids }
}

async fn commits_reach_the_near_cache(f: &Followed) {
    let frontend = f.cluster.http(0);
    key("tolerant", 1).until_local(frontend, "old").await;
    f.sql("update t set v = 'new' where k = 1");
    key("tolerant", 1).until_local(frontend, "new").await;
    f.sql("delete from t where k = 1");
    until("the absent row is served locally", async || {
        let response = f.get("tolerant", "1").await;
        let is_absent = response.status == 404 && is_local(&response);
        is_absent.then_some(()).ok_or(response)
    })
    .await;
    f.sql("insert into t values (1, 'added')");
    key("tolerant", 1).until_local(frontend, "added").await;

    key("truncated", 1).until_local(frontend, "old").await;
    let resets = f.metric("gcache_node_near_cache_resets_total", &[]).await;
    f.sql("truncate truncated");
    f.absent("truncated", "1").await;
    assert_eq!(
        f.metric("gcache_node_near_cache_resets_total", &[]).await,
        resets
    );
}

async fn consistent_reads_bypass_the_near_cache(f: &Followed) {
    let mut client = Client::connect(f.cluster.resp(0)).await;
    let writer = f.connect().await;
    // Asynchronous commits reach the stream late, so that the near cache still has the previous value.
    let asynchronous = "set synchronous_commit = off";
    writer.batch_execute(asynchronous).await.unwrap();
    let mut previous = "old";
    for read in ["http", "resp", "strict"] {
        f.cached("strict", "2", previous).await;
        let frontend = f.cluster.http(0);
        key("tolerant", 2).until_local(frontend, previous).await;
        let response = f.get_after("tolerant", "2", "now").await;
        assert!(!is_local(&response), "{response:?}");
        let update = format!("update t set v = '{read}' where k = 2");
        writer.batch_execute(&update).await.unwrap();
        match read {
            "http" => f.get_after("tolerant", "2", "now").await.assert_value(read),
            "resp" => {
                let reply = client.call("GCACHE.GET tolerant:2 AFTER now").await;
                assert_eq!(reply.elements()[0], Reply::bulk(read));
            }
            _ => f.get("strict", "2").await.assert_value(read),
        }
        previous = read;
    }
}

async fn a_token_is_served_locally_once_its_commits_have_arrived(f: &Followed) {
    let writer = f.connect().await;
    let asynchronous = "set synchronous_commit = off";
    writer.batch_execute(asynchronous).await.unwrap();
    let mut client = Client::connect(f.cluster.resp(0)).await;
    for round in 0..6 {
        let value = round.to_string();
        let write = if round == 3 {
            format!("truncate truncated; insert into truncated values (3, '{value}')")
        } else {
            format!("delete from truncated; insert into truncated values (3, '{value}')")
        };
        writer.batch_execute(&write).await.unwrap();
        let token = f.token();
        let command = format!("GCACHE.GET truncated:3 AFTER {token}");
        until("the token is served locally", async || {
            let reply = client.call(&command).await;
            assert_eq!(reply.elements()[0], Reply::bulk(&value));
            let response = f.get_after("truncated", "3", &token).await;
            response.assert_value(&value);
            is_local(&response).then_some(()).ok_or(response)
        })
        .await;
    }
    // No position of this timeline says anything about a promoted server's.
    let response = f.get_after("truncated", "3", "00000002:0/1").await;
    assert!(!is_local(&response), "{response:?}");
}

async fn only_keys_that_are_hot_at_the_frontend_are_reloaded(f: &Followed) {
    let frontend = f.cluster.http(0);
    let metric = async |name| f.metric(name, &["group=\"refreshed\""]).await;
    let reloads = async || metric("gcache_changes_refreshed_keys_total").await;
    let mut ids = (100..500).step_by(2);
    // A lapsed lease changes the hits that the node and the frontend count, so one exact round is enough.
    until("exactly the hot key is reloaded", async || {
        let hot = ids
            .next()
            .expect("a round succeeds before the rows run out");
        let (cold, before) = (hot + 1, reloads().await);
        for _ in 0..8 {
            key("refreshed", hot).until_local(frontend, "old").await;
        }
        key("refreshed", cold).until_local(frontend, "old").await;
        f.sql(&format!(
            "update t set v = 'new' where k in ({hot}, {cold})"
        ));
        let cold = f.get_after("refreshed", &cold.to_string(), "now").await;
        cold.assert_value("new");
        let reloads = reloads().await - before;
        (reloads == 1.0 && !is_hit(&cold))
            .then_some(())
            .ok_or((reloads, cold))
    })
    .await;
}

async fn a_frozen_frontend_does_not_cause_a_reset(f: &Followed) {
    let keys = Keys {
        group: "tolerant",
        ids: 500..1000,
    };
    let (frontend, address) = (&f.cluster.frontends[0], f.cluster.http(0));
    let generation = f.generation("tolerant").await;
    let writer = f.connect().await;
    let timeouts = async || {
        f.metric("gcache_node_recalled_keys_total", &["outcome=\"over\""])
            .await
    };
    let before = timeouts().await;
    keys.until_local(address, "old").await;
    frontend.signal(Signal::SIGSTOP);
    let update = "update t set v = 'new' where k >= 500";
    writer.batch_execute(update).await.unwrap();
    let start = Instant::now();
    // Nothing times out if the leases ended before the commit arrived.
    until("the leases have ended", async || {
        let has_ended = timeouts().await > before || start.elapsed() > 2 * BOUND;
        has_ended.then_some(()).ok_or(before)
    })
    .await;
    frontend.signal(Signal::SIGCONT);
    keys.until_local(address, "new").await;
    assert_eq!(f.generation("tolerant").await, generation);
}

async fn the_bound_holds_while_the_reader_is_frozen(f: &Followed) {
    let frontend = f.cluster.http(0);
    let reader = f.reader().await;
    let layout = Layout::of(&f.cluster.state().await);
    // The owner keeps running, and so keeps renewing the frontend's lease.
    let id = (10..100).find(|id: &u32| layout.owner("bounded", &id.to_string()) != reader);
    let id = id.unwrap();
    let writer = f.connect().await;
    key("bounded", id).until_local(frontend, "old").await;
    f.cluster.process(reader).signal(Signal::SIGSTOP);
    let update = format!("update t set v = 'new' where k = {id}");
    writer.batch_execute(&update).await.unwrap();
    let committed = Instant::now();
    until("the row is loaded again after the bound", async || {
        let is_due = committed.elapsed() > BOUND;
        let response = f.get("bounded", &id.to_string()).await;
        let is_new = response.text() == "new";
        if is_due && response.status == 200 {
            // These keep their own loads for 2 s, which is longer than the bound.
            let degraded = ["isolated", "standby", "last-resort"];
            let is_degraded = degraded
                .iter()
                .any(|it| response.cache_status().contains(it));
            assert!(is_new || is_degraded, "{response:?}");
        }
        (is_due && is_new).then_some(()).ok_or(response)
    })
    .await;
    f.cluster.process(reader).signal(Signal::SIGCONT);
    key("bounded", id).until_local(frontend, "new").await;
}
