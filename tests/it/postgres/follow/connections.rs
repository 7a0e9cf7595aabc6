//! The connections that follow changes: TLS, `changes.url`, and their place among the node's connections.

use crate::harness::followed::{Followed, Options, followed_table, logical_server, origin_url};
use crate::harness::fronted::server;
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::postgres::Tls;
use crate::testkit::wait::until;

const SQL: &str = "create table t (k int primary key, v text); insert into t values (1, 'old'); \
    create publication gcache for table t;";

const LOGICAL: [&str; 2] = ["wal_level=logical", "synchronous_commit=on"];

const WAL_SENDERS: &str =
    "select distinct usename, ssl from pg_stat_replication join pg_stat_ssl using (pid)";

fn group() -> String {
    followed_table("t", "t", "k", "v")
}

async fn assert_follows(followed: &Followed) {
    followed.apply(&group()).await;
    followed.current().await;
    followed.cached("t", "1", "old").await;
    followed.sql("update t set v = 'new'");
    followed.cached("t", "1", "new").await;
}

/// Applying the group must fail with this text.
async fn assert_refused(followed: &Followed, expected: &str) {
    followed.cluster.write("groups.toml", &group());
    let ended = followed
        .cluster
        .operate(&["group", "apply", "groups.toml"])
        .await;
    let output = ended.stdout + &ended.stderr;
    assert!(
        ended.code != Some(0) && output.contains(expected),
        "{output}"
    );
}

#[tokio::test]
async fn the_stream_uses_tls_with_channel_binding_and_takes_no_connection_from_loads() {
    let files = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (cert, key) = (files.path().join("cert.pem"), files.path().join("key.pem"));
    std::fs::write(&cert, certified.cert.pem()).unwrap();
    std::fs::write(&key, certified.signing_key.serialize_pem()).unwrap();
    let (folder, postgres) = server(SQL, &LOGICAL, Some(Tls { cert, key }));
    let url = format!("{}?sslmode=require&channel_binding=require", postgres.url());
    let options = Options {
        set: &["origin.max_connections=1", "origin.initial_connections=1"],
        ..Options::default()
    };
    let followed = Followed::without_groups(folder, postgres, &url, &options).await;
    assert_follows(&followed).await;
    assert_eq!(followed.sql(WAL_SENDERS), "postgres|t");
}

#[tokio::test]
async fn behind_a_pooler_the_stream_needs_changes_url_and_uses_its_credentials() {
    let options = Options {
        sql: SQL,
        set: &["origin.pooler=transaction"],
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let block = Block::claim();
    let pooler = PgBouncer::start(&postgres, folder.path(), block.outside()).await;
    let direct = format!("changes.url={}", origin_url(&[&postgres]));
    let mut followed = Followed::without_groups(folder, postgres, &pooler.url(), &options).await;
    assert_refused(&followed, "set changes.url").await;

    restart_with(&mut followed, &direct).await;
    assert_follows(&followed).await;
    assert_eq!(followed.sql(WAL_SENDERS), "cache|f");
}

#[tokio::test]
async fn a_changes_url_that_leads_to_another_database_or_server_is_refused() {
    let options = Options {
        sql: SQL,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let (_other_folder, other) = logical_server(&options);
    postgres.sql("create database copy template postgres");
    let url = origin_url(&[&postgres]);
    let wrong_urls = [
        postgres.url_of("cache", "sesame", "copy"),
        origin_url(&[&other]),
    ];
    let mut followed = Followed::without_groups(folder, postgres, &url, &options).await;
    followed.apply(&group().replace("follow = true", "")).await;
    let generation = followed.generation("t").await;
    for wrong in wrong_urls {
        restart_with(&mut followed, &format!("changes.url={wrong}")).await;
        assert_refused(&followed, "different databases").await;
    }
    // The other server was not taken for a replacement of the database.
    followed.cached("t", "1", "old").await;
    assert_eq!(followed.generation("t").await, generation);
}

#[tokio::test]
async fn a_changes_url_that_finds_other_tables_by_the_same_names_is_refused() {
    let options = Options {
        sql: SQL,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    postgres.sql(
        "create schema tenant; create table tenant.t (like t including all); insert into tenant.t table t; \
         grant usage on schema tenant to cache; grant select on tenant.t to cache; \
         alter publication gcache add table tenant.t",
    );
    let public = origin_url(&[&postgres]);
    let tenant = format!("{public}?options=-csearch_path%3Dtenant");
    let mut followed = Followed::without_groups(folder, postgres, &tenant, &options).await;
    restart_with(&mut followed, &format!("changes.url={public}")).await;
    assert_refused(&followed, "the same search_path").await;

    restart_with(&mut followed, &format!("changes.url={tenant}")).await;
    followed.apply(&group()).await;
    followed.current().await;
    followed.cached("t", "1", "old").await;
    followed.sql("update tenant.t set v = 'new'");
    followed.cached("t", "1", "new").await;
}

#[tokio::test]
async fn the_reader_displaces_idle_connections_to_stay_within_the_budget() {
    const BUDGET: usize = 7;
    let options = Options {
        sql: SQL,
        set: &["origin.max_connections=20", "origin.initial_connections=20"],
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let url = origin_url(&[&postgres]);
    let followed = Followed::without_groups(folder, postgres, &url, &options).await;
    let budget = format!("origin.connections={BUDGET}");
    followed.cluster.json(&["settings", "set", &budget]).await;
    let connections = || {
        let count = followed.sql("select count(*) from pg_stat_activity where usename = 'cache'");
        count.parse::<usize>().unwrap()
    };
    until("the node keeps to its share", async || {
        let open = connections();
        (open <= BUDGET).then_some(()).ok_or(open)
    })
    .await;
    assert_follows(&followed).await;
    assert!(connections() <= BUDGET);
}

#[tokio::test]
async fn a_changes_url_with_several_hosts_skips_a_former_primary() {
    let options = Options {
        sql: SQL,
        ..Options::default()
    };
    let (folder, primary) = logical_server(&options);
    let standby_folder = tempfile::tempdir().unwrap();
    let standby = primary.replica(standby_folder.path(), &LOGICAL);
    let url = origin_url(&[&primary, &standby]);
    let options = Options {
        set: &[&format!("changes.url={url}")],
        ..options
    };
    let followed = Followed::without_groups(folder, primary, &url, &options).await;
    assert_follows(&followed).await;
    standby.sql("select pg_promote()");
    standby.sql("update t set v = 'promoted'");
    followed.cached("t", "1", "promoted").await;
    standby.sql("update t set v = 'followed'");
    followed.cached("t", "1", "followed").await;
}

async fn restart_with(followed: &mut Followed, setting: &str) {
    followed.cluster.kill(&[0]);
    followed.cluster.set_nodes = vec![setting.to_owned()];
    followed.cluster.run(0);
    followed.cluster.complete(1).await;
}
