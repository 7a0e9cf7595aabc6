//! `gcache serve`: one process with durable state and a groups file, and its growth to three hosts.

use std::net::SocketAddr;

use nix::sys::signal::Signal::SIGHUP;

use super::{SQL, diagnosed, healthy};
use crate::harness::control::logs;
use crate::harness::followed::{Options, followed_table, is_hit, logical_server, origin_url};
use crate::harness::fronted::table;
use crate::harness::metrics::sum;
use crate::testkit::address::{HTTP, RESP};
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, get, try_ask};
use crate::testkit::process::{Process, Start};
use crate::testkit::processes::{Processes, Seeds, name};
use crate::testkit::resp::{Client, Reply};
use crate::testkit::rows::{group, value};
use crate::testkit::wait::{in_time, until};

pub(super) fn serve(cluster: &Processes, node: usize, more: &[&str]) -> Process {
    let (name, host, data) = (
        name(node),
        cluster.hosts[node].to_string(),
        format!("data-{node}"),
    );
    let args = [
        "serve",
        "--origin",
        &cluster.origin,
        "--groups",
        "groups.toml",
        "--id",
        &name,
        "--host",
        &host,
        "--data-dir",
        &data,
    ];
    Start::new(&name, cluster.folder()).gcache(&[&args, more].concat())
}

pub(super) async fn read(cluster: &Processes, node: usize, path: &str) -> Answer {
    get(SocketAddr::from((cluster.hosts[node], HTTP)), path).await
}

async fn until_status(cluster: &Processes, path: &str, status: u16) {
    until(&format!("{path} returns {status}"), async || {
        let answer = read(cluster, 0, path).await;
        (answer.status == status).then_some(()).ok_or(answer)
    })
    .await;
}

#[tokio::test]
async fn it_follows_rows_and_applies_only_valid_groups_files() {
    let (_folder, postgres) = logical_server(&Options {
        sql: SQL,
        ..Options::default()
    });
    let mut cluster = Builder::new(1).build();
    cluster.origin = origin_url(&[&postgres]);
    let (valid, no_table) = (
        followed_table("t", "t", "k", "v"),
        followed_table("u", "missing", "k", "v"),
    );
    for (invalid, cause) in [("[groups.t", "groups.toml"), (&no_table, "missing")] {
        cluster.write("groups.toml", invalid);
        let ended = serve(&cluster, 0, &[]).ended().await;
        let error = ended.stderr.rsplit("gcache: ").next().unwrap();
        assert!(ended.code == Some(2) && error.contains(cause), "{ended:?}");
    }
    cluster.write("groups.toml", &valid);
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    healthy(&cluster).await;
    read(&cluster, 0, "/v1/t/1").await.assert_value("app");
    assert!(is_hit(&read(&cluster, 0, "/v1/t/1").await));
    postgres.sql("update t set v = 'new' where k = 1");
    let mut client = Client::connect((cluster.hosts[0], RESP).into()).await;
    until("the change arrives", async || {
        let reply = client.call("GET t:1").await;
        (reply.text() == "new").then_some(()).ok_or(reply)
    })
    .await;

    // The valid part of an invalid file is not applied either.
    let renamed = followed_table("renamed", "t", "k", "v");
    for (invalid, cause) in [
        (String::new(), "no groups"),
        (renamed.clone() + &no_table, "missing"),
    ] {
        cluster.write("groups.toml", &invalid);
        cluster.process(0).signal(SIGHUP);
        diagnosed(&cluster, "n1", "groups-file", cause).await;
        assert_eq!(cluster.state().await.revision(), 1);
    }
    cluster.stop(0).await;
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    diagnosed(&cluster, "n1", "groups-file", "the previous groups remain").await;
    until_status(&cluster, "/v1/t/1", 200).await;

    cluster.write("groups.toml", &renamed);
    cluster.process(0).signal(SIGHUP);
    until_status(&cluster, "/v1/renamed/1", 200).await;
    until_status(&cluster, "/v1/t/1", 404).await;
    healthy(&cluster).await;
}

#[tokio::test]
async fn a_groups_file_waits_for_the_database() {
    let (_folder, mut postgres) = logical_server(&Options {
        sql: SQL,
        ..Options::default()
    });
    let mut cluster = Builder::new(1).build();
    cluster.origin = origin_url(&[&postgres]);
    cluster.write("groups.toml", &followed_table("t", "t", "k", "v"));
    postgres.stop();
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    diagnosed(&cluster, "n1", "groups-file", "not applied: postgres://").await;
    postgres.resume();
    healthy(&cluster).await;
    read(&cluster, 0, "/v1/t/1").await.assert_value("app");
}

#[tokio::test]
async fn it_grows_to_three_hosts_that_survive_the_loss_of_the_first_disk() {
    let mut cluster = Builder::new(3).build();
    cluster.write("groups.toml", &group("scores", "ttl = '60s'"));
    cluster.seeds = Seeds::First(1);
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    healthy(&cluster).await;
    let id = cluster.state().await.cluster();

    cluster.must(&["certs", "new", "certs"]).await;
    cluster.stop(0).await;
    (cluster.seeds, cluster.bundle) = (Seeds::All, Some("certs/operator.pem"));
    let seeds = cluster.seeds();
    let shared = [
        "--seeds",
        &seeds,
        "--bootstrap-expect",
        "3",
        "--set",
        "tls.bundle=certs/node.pem",
    ];
    for node in [2, 1, 0] {
        cluster.nodes[node] = Some(serve(&cluster, node, &shared));
    }
    cluster.complete(3).await;
    healthy(&cluster).await;

    cluster.write("groups.toml", &group("outdated", "ttl = '60s'"));
    cluster.kill(&[0]);
    std::fs::remove_dir_all(cluster.folder().join("data-0")).unwrap();
    cluster.nodes[0] = Some(serve(&cluster, 0, &shared));
    logs(cluster.process(0), "ignoring the groups file").await;
    healthy(&cluster).await;
    let state = cluster.state().await;
    assert_eq!((state.cluster(), state.revision()), (id, 1));
    for node in 0..3 {
        read(&cluster, node, "/v1/scores/key-1")
            .await
            .assert_value("value-1");
    }
    assert_eq!(cluster.must(&["doctor", "--frontends", "3"]).await, "");

    cluster.write("groups.toml", &group("added", "ttl = '60s'"));
    cluster.process(0).signal(SIGHUP);
    diagnosed(&cluster, "n1", "groups-file", "gcache group apply").await;
    cluster
        .must(&["group", "apply", "--prune", "groups.toml"])
        .await;
    healthy(&cluster).await;

    // A recovery has one member at first, whose file must not replace the recovered groups.
    cluster.write("groups.toml", &group("outdated", "ttl = '60s'"));
    cluster.kill(&[0, 1, 2]);
    cluster
        .must(&["cluster", "recover", "--data-dir", "data-0", "--force"])
        .await;
    cluster.nodes[0] = Some(serve(&cluster, 0, &shared));
    healthy(&cluster).await;
    read(&cluster, 0, "/v1/added/key-1")
        .await
        .assert_value("value-1");
}

/// The number of calls that the first process has sent to itself on a pipeline.
async fn local_calls(cluster: &Processes) -> f64 {
    let name = "gcache_pipeline_sent_batch_calls_sum";
    sum(cluster.node_admin(0), name, &["peer=\"n1\""]).await
}

#[tokio::test]
async fn it_reaches_its_own_node_in_memory() {
    let (_folder, postgres) = logical_server(&Options {
        sql: SQL,
        ..Options::default()
    });
    postgres.sql("update t set v = repeat('x', 900000) where k = 9");
    let mut cluster = Builder::new(1).build();
    cluster.origin = origin_url(&[&postgres]);
    cluster.write(
        "groups.toml",
        &(table("t", "t", "k", "v") + "near_cache = true\n"),
    );
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    healthy(&cluster).await;
    let mut client = Client::connect((cluster.hosts[0], RESP).into()).await;
    let expected = [Reply::bulk("app"), Reply::bulk("x".repeat(900_000))];
    assert_eq!(client.call("MGET t:1 t:9").await.elements(), expected);
    assert_eq!(local_calls(&cluster).await, 2.0);
    for _ in 0..20 {
        assert_eq!(client.call("MGET t:1 t:9").await.elements(), expected);
    }
    assert_eq!(local_calls(&cluster).await, 2.0, "a hit needs no message");

    postgres.sql("update t set v = 'new' where k = 1");
    let replies = client
        .pipeline(&["GET t:1", "DEL t:1", "GET t:1", "GET t:2"])
        .await;
    let values = [0, 2, 3].map(|index| replies[index].text());
    assert_eq!(values, ["app", "new", "app"]);
    postgres.sql("update t set v = 'reset' where k = 1");
    cluster.must(&["group", "reset", "t"]).await;
    assert_eq!(client.call("GET t:1").await.text(), "reset");
    assert_eq!(read(&cluster, 0, "/v1/t/9").await.text().len(), 900_000);
    let streams = sum(
        cluster.node_admin(0),
        "gcache_grpc_open_streams",
        &["method=\"Pipeline\""],
    );
    assert_eq!(streams.await, 0.0);
}

#[tokio::test]
async fn hits_in_memory_need_the_nodes_lease() {
    let mut cluster = Builder::new(3).build();
    cluster.write(
        "groups.toml",
        &group("scores", "ttl = '1h'\non_isolated = 'refuse'"),
    );
    let seeds = cluster.seeds();
    for node in 0..3 {
        let shared = ["--seeds", &seeds, "--bootstrap-expect", "3"];
        cluster.nodes[node] = Some(serve(&cluster, node, &shared));
    }
    cluster.complete(3).await;
    cluster.must(&["group", "apply", "groups.toml"]).await;
    cluster.until_balanced().await;
    until_status(&cluster, "/v1/scores/key-0", 200).await;
    let mut client = Client::connect((cluster.hosts[0], RESP).into()).await;
    let reads: Vec<_> = (0..60).map(|row| format!("GET scores:key-{row}")).collect();
    let values: Vec<_> = (0..60).map(|row| Reply::bulk(value(row))).collect();
    until(
        "the node's own keys are served without a message",
        async || {
            let before = local_calls(&cluster).await;
            let replies = client.pipeline(&reads).await;
            let is_served =
                replies == values && before > 1.0 && local_calls(&cluster).await == before;
            is_served.then_some(()).ok_or(replies)
        },
    )
    .await;

    cluster.kill(&[1, 2]);
    until("every read is refused", async || {
        let replies = client.pipeline(&reads).await;
        let is_refused = replies
            .iter()
            .zip(&values)
            .all(|(reply, value)| reply != value);
        is_refused.then_some(()).ok_or(replies)
    })
    .await;
}

#[tokio::test]
async fn a_change_that_a_reload_will_undo_has_a_warning() {
    let mut cluster = Builder::new(1).build();
    cluster.write("groups.toml", &group("scores", "ttl = '60s'"));
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    healthy(&cluster).await;
    cluster.write("other.toml", &group("other", "ttl = '60s'"));
    cluster.write("groups.toml", &group("edited", "ttl = '60s'"));
    for (command, is_undone) in [
        (["group", "apply", "other.toml"], true),
        (["group", "apply", "./groups.toml"], false),
        (["group", "rollback", "1"], true),
    ] {
        let ended = cluster.operate(&command).await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(
            ended.stderr.contains("/groups.toml too"),
            is_undone,
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn the_first_read_after_a_passed_health_check_succeeds() {
    let mut cluster = Builder::new(1).build();
    cluster.write("groups.toml", &group("scores", "ttl = '60s'"));
    let (host, http) = (
        cluster.hosts[0].to_string(),
        (cluster.hosts[0], HTTP).into(),
    );
    let origin = cluster.origin.clone();
    let dev = [
        "dev",
        "--origin",
        &origin,
        "--groups",
        "groups.toml",
        "--host",
        &host,
    ];
    // The last two starts find a data directory, and the very last also a new group.
    for (is_dev, name) in [
        (true, "scores"),
        (false, "scores"),
        (false, "scores"),
        (false, "added"),
    ] {
        cluster.write("groups.toml", &group(name, "ttl = '60s'"));
        cluster.nodes[0] = Some(if is_dev {
            Start::new("dev", cluster.folder()).gcache(&dev)
        } else {
            serve(&cluster, 0, &[])
        });
        in_time("/health passes", async {
            while !try_ask(http, "GET", "/health")
                .await
                .is_ok_and(|it| it.status == 200)
            {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
        })
        .await;
        read(&cluster, 0, &format!("/v1/{name}/key-1"))
            .await
            .assert_value("value-1");
        cluster.stop(0).await;
    }
}
