//! A smart shutdown of PostgreSQL waits for all sessions, so gcache must notice it and disconnect.

use crate::harness::followed::{Followed, Options, followed_table, logical_server, origin_url};
use crate::harness::fronted::{server, table};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::postgres::Tls;
use crate::testkit::wait::until;

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select n, 'old' from generate_series(0, 29) n";

#[tokio::test]
async fn all_nodes_disconnect_from_a_replica_and_the_primary_and_follow_it_again() {
    let options = Options {
        nodes: 3,
        sql: SQL,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let replica_folder = tempfile::tempdir().unwrap();
    let mut replica = postgres.replica(replica_folder.path(), &["wal_level=logical"]);
    let replicas = format!("origin.replicas={}", origin_url(&[&replica]));
    let (url, set) = (origin_url(&[&postgres]), [replicas.as_str()]);
    let options = Options {
        set: &set,
        ..options
    };
    let mut followed = Followed::without_groups(folder, postgres, &url, &options).await;
    followed.apply(&followed_table("t", "t", "k", "v")).await;
    followed.spare().await;
    for node in 0..3 {
        followed.cluster.tells(node, "[+] replica").await;
    }
    for key in 0..30 {
        followed.cached("t", &key.to_string(), "old").await;
    }

    replica.stop_smart();
    followed.postgres.stop_smart();
    assert_eq!(followed.get("t", "1").await.text(), "old");
    followed.postgres.resume();
    followed.current().await;
    followed.sql("update t set v = 'new'");
    followed.cached("t", "1", "new").await;
}

#[tokio::test]
async fn the_check_needs_no_follow_and_leaves_no_error_in_the_servers_log() {
    let files = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (cert, key) = (files.path().join("cert.pem"), files.path().join("key.pem"));
    std::fs::write(&cert, certified.cert.pem()).unwrap();
    std::fs::write(&key, certified.signing_key.serialize_pem()).unwrap();
    let (folder, postgres) = server(SQL, &["log_connections=on"], Some(Tls { cert, key }));
    let url = format!("{}?sslmode=require", postgres.url());
    let mut followed = Followed::without_groups(folder, postgres, &url, &Options::default()).await;
    followed.apply(&table("t", "t", "k", "v")).await;
    followed.cached("t", "1", "old").await;

    let skipped = followed.postgres.log().len();
    let log = until("the server has been checked twice", async || {
        let log = followed.postgres.log().split_off(skipped);
        let logins = log.matches("connection authorized").count();
        let is_checked = log.matches("connection received").count() >= logins + 2;
        if is_checked { Ok(log) } else { Err(log) }
    })
    .await;
    assert!(
        log.lines().all(|line| line.contains("LOG:  connection ")),
        "{log}"
    );
    followed.postgres.stop_smart();
}

#[tokio::test]
async fn behind_a_pooler_the_reader_closes_its_direct_connections() {
    let options = Options {
        sql: SQL,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let block = Block::claim();
    let pooler = PgBouncer::start(&postgres, folder.path(), block.outside()).await;
    let direct = format!("changes.url={}", origin_url(&[&postgres]));
    let set = ["origin.pooler=transaction", direct.as_str()];
    let options = Options {
        set: &set,
        ..options
    };
    let mut followed = Followed::without_groups(folder, postgres, &pooler.url(), &options).await;
    followed.apply(&followed_table("t", "t", "k", "v")).await;
    followed.current().await;
    drop(pooler);
    followed.postgres.stop_smart();
}
