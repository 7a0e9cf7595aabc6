//! Reads while the change stream is stalled: the mark `behind`, `on_behind`, and the fallback to the primary.

use std::time::Duration;

use gcache_rpc::proto::Detail;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::requests::{AFTER, ONLY_IF_CACHED, get_with, make_hot, multi_get, results, unary_get};
use crate::harness::followed::{
    Followed, Options, followed_table, is_behind, is_hit, logical_server, origin_url,
};
use crate::harness::metrics::sum;
use crate::testkit::http::ask;
use crate::testkit::resp;
use crate::testkit::wait::until;

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select k, 'old' from generate_series(0, 9) k";

/// The `max_staleness` of the groups `serve` and `origin`.
const BOUND: Duration = Duration::from_secs(1);

/// The reader's WAL sender, stopped until this is dropped.
pub(super) struct StalledStream(Pid);

impl StalledStream {
    pub(super) fn new(f: &Followed) -> Self {
        let pid = f.sql(
            "select pid from pg_stat_replication where usename = 'cache' and state <> 'startup'",
        );
        let pid = Pid::from_raw(pid.parse().expect("one WAL sender streams to the cache"));
        kill(pid, Signal::SIGSTOP).expect("the test started the server");
        Self(pid)
    }
}

impl Drop for StalledStream {
    fn drop(&mut self) {
        let _ended = kill(self.0, Signal::SIGCONT);
    }
}

#[tokio::test]
async fn a_stalled_stream_never_yields_an_unmarked_stale_read() {
    let options = Options {
        sql: SQL,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let replica_folder = tempfile::tempdir().expect("a temporary directory can be created");
    let replica = postgres.replica(replica_folder.path(), &["wal_level=logical"]);
    let replicas = format!("origin.replicas={}", origin_url(&[&replica]));
    let options = Options {
        set: &["hot.max_age=500ms", "origin.max_replica_lag=1h", &replicas],
        ..options
    };
    let url = origin_url(&[&postgres]);
    let mut f = Followed::without_groups(folder, postgres, &url, &options).await;
    let group = |name, fields: &str| {
        followed_table(name, "t", "k", "v")
            + "on_primary_down = 'replica'\nstale_if_error = '1h'\n"
            + fields
    };
    let groups = [
        group(
            "serve",
            "max_staleness = '1s'\non_behind = 'serve'\nmax_age = '1m'\n",
        ),
        group("origin", "max_staleness = '1s'\n"),
        group("tolerant", "max_staleness = '1h'\n"),
        group("strict", "max_staleness = '1h'\nconsistency = 'strict'\n"),
    ];
    f.apply(&groups.concat()).await;
    f.current().await;
    f.cluster
        .tells(0, "[+] replica: postgres://127.0.0.1")
        .await;
    for group in ["serve", "origin", "tolerant", "strict"] {
        for key in ["0", "1", "2"] {
            f.cached(group, key, "old").await;
        }
    }
    make_hot(&f, "serve", "0").await;

    let stalled = StalledStream::new(&f);
    f.sql("update t set v = 'new'");
    the_bound_holds(&f, Instant::now()).await;
    consistent_reads_use_the_primary(&f).await;
    every_client_sees_the_mark(&f).await;
    drop(stalled);
    f.cached("serve", "1", "new").await;
    f.cached("origin", "1", "new").await;
    f.cached("strict", "1", "new").await;

    f.postgres.crash();
    only_plain_reads_survive_the_primary(&f).await;
}

async fn the_bound_holds(f: &Followed, committed: Instant) {
    until("the entry is refreshed in the background", async || {
        let is_due = committed.elapsed() > BOUND;
        let (served, loaded) = (f.get("serve", "0").await, f.get("origin", "0").await);
        if is_due {
            // A node that misses a lease renewal on a busy machine marks its reads as isolated.
            assert!(
                is_behind(&served) || served.cache_status().contains("isolated"),
                "{served:?}"
            );
            loaded.assert_value("new");
            assert!(!is_hit(&loaded) && !is_behind(&loaded), "{loaded:?}");
        }
        let is_refreshed = is_hit(&served) && is_behind(&served) && served.text() == "new";
        (is_due && is_refreshed).then_some(()).ok_or(served)
    })
    .await;
    let marked = f.get("serve", "0").await;
    assert_eq!(marked.header("cache-control"), Some("no-cache"));
}

async fn consistent_reads_use_the_primary(f: &Followed) {
    let token = f.token();
    let answers = [
        f.get_after("tolerant", "1", "now").await,
        f.get_after("tolerant", "1", &token).await,
        f.get_after("serve", "1", &token).await,
        f.get("strict", "1").await,
    ];
    for answer in answers {
        answer.assert_value("new");
        assert!(
            answer.cache_status().starts_with("gcache; fwd=miss; ttl=0"),
            "{answer:?}"
        );
    }
    for result in results(&multi_get(f, "tolerant", 10, &[(AFTER, "now")]).await) {
        assert_eq!(result["value"], "new", "{result}");
    }
    let uncached = get_with(f, "tolerant/1", &[(AFTER, &token), ONLY_IF_CACHED]).await;
    uncached.assert_problem(504, "not-cached", &[]);
    // Within its bound, a plain read is still served from the entry that these reads bypassed.
    f.get("tolerant", "1").await.assert_value("old");
    assert!(
        f.metric("gcache_changes_reads_total", &["outcome=\"primary\""])
            .await
            >= 14.0
    );
}

async fn every_client_sees_the_mark(f: &Followed) {
    until("a multi-get marks hits and misses", async || {
        let results = results(&multi_get(f, "serve", 12, &[]).await);
        results
            .iter()
            .all(|result| result["detail"] == "behind")
            .then_some(())
            .ok_or(results)
    })
    .await;
    let name = "gcache_frontend_degraded_answers_total";
    assert!(sum(f.cluster.frontend_admin(0), name, &["detail=\"behind\""]).await >= 12.0);
    until("gRPC marks values and absent keys", async || {
        let found = unary_get(f, "serve", "2", None)
            .await
            .expect("the row exists");
        let absent = unary_get(f, "serve", "11", None)
            .await
            .expect_err("there is no such row");
        let is_marked = [found.metadata(), absent.metadata()]
            .iter()
            .all(|metadata| {
                metadata
                    .get("gcache-detail")
                    .is_some_and(|detail| detail == "behind")
            });
        (is_marked && found.get_ref().detail() == Detail::Behind)
            .then_some(())
            .ok_or(found)
    })
    .await;
}

async fn only_plain_reads_survive_the_primary(f: &Followed) {
    until("a plain miss reads the replica", async || {
        // Only a fenced key needs the primary.
        ask(f.cluster.http(0), "DELETE", "/v1/tolerant/100").await;
        let answer = f.get("tolerant", "100").await;
        answer
            .cache_status()
            .ends_with("detail=replica")
            .then_some(())
            .ok_or(answer)
    })
    .await;
    until(
        "on_behind decides between an entry and an error",
        async || {
            let (served, failed) = (f.get("serve", "1").await, f.get("origin", "1").await);
            served.assert_value("new");
            (is_behind(&served) && failed.status >= 500)
                .then_some(())
                .ok_or([served, failed])
        },
    )
    .await;
    for key in ["1", "100"] {
        for answer in [
            f.get_after("tolerant", key, "now").await,
            f.get("strict", key).await,
        ] {
            assert!(answer.status >= 500, "{answer:?}");
        }
    }
}

#[tokio::test]
async fn by_default_no_interface_serves_a_row_past_the_bound() {
    let fields = "max_staleness = '1s'\nstale = '1h'\nstale_if_error = '1h'\ncopies = 2\nnear_cache = true\n";
    let f = Followed::start(Options {
        nodes: 2,
        sql: SQL,
        groups: &(followed_table("t", "t", "k", "v") + fields),
        set: &[resp::ENABLE],
        ..Options::default()
    })
    .await;
    for key in 0..8 {
        f.cached("t", &key.to_string(), "old").await;
    }
    let mut client = resp::Client::connect(f.cluster.resp(0)).await;
    // The new table is not published, so the group stays behind. At first, gcache cannot read it either.
    f.sql(
        "create table u as select k, 'new' v from t; alter table u add primary key (k); \
         revoke all on u from cache; drop table t; alter table u rename to t",
    );
    f.sql("select pg_sleep(1.1)");
    for key in 0..8 {
        let answer = f.get("t", &key.to_string()).await;
        assert!(answer.status >= 500, "{answer:?}");
        let reply = client.call(&format!("GET t:{key}")).await;
        assert!(matches!(reply, resp::Reply::Error(_)), "{reply:?}");
    }
    f.sql("grant select on t to cache");
    for key in 0..8 {
        until("the row is loaded", async || {
            let answer = f.get("t", &key.to_string()).await;
            (answer.status == 200).then_some(()).ok_or(answer)
        })
        .await;
        f.get("t", &key.to_string()).await.assert_value("new");
        assert_eq!(client.call(&format!("GET t:{key}")).await.text(), "new");
    }
}
