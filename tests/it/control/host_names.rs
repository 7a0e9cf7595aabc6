//! Processes that bind to or advertise host names. Each has its own network namespace and /etc/hosts, which needs root.

use std::time::Duration;

use gcache_core::topology::model::member::MemberStatus;

use super::addresses::until_targets;
use crate::harness::control::logs;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::{Processes, Seeds, name};
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// The namespaces have no DNS server, so a name that is not in /etc/hosts should fail quickly.
const RESOLVER: [(&str, &str); 1] = [("RES_OPTIONS", "timeout:1 attempts:1")];

/// Three hosts whose names are the seeds and do not resolve yet.
fn cluster() -> Processes {
    let mut cluster = Builder::apart(3, 1).build();
    cluster.seeds = Seeds::Name("N1.test,n2.test,n3.test");
    cluster.env_frontends = RESOLVER.into();
    cluster.write("hosts", "");
    cluster
}

/// A hosts file with the current addresses.
fn hosts(cluster: &Processes) -> String {
    let line = |node: usize| format!("{} {}.test\n", cluster.hosts[node], name(node));
    (0..3).map(line).collect::<String>() + &format!("{} f1.test\n", cluster.place.frontend(0))
}

fn run(cluster: &mut Processes, node: usize, flags: &str) {
    let id = name(node);
    let line = format!("node --id {id} --data-dir data --origin memory:rows.jsonl {flags}");
    cluster.run_as(node, &RESOLVER, &line.split(' ').collect::<Vec<_>>());
}

fn run_on_wildcard(cluster: &mut Processes, node: usize) {
    let flags = format!("--host 0.0.0.0 --advertise-host {}.test", name(node));
    run(cluster, node, &flags);
}

/// Reads enough keys to reach every node.
async fn until_served(cluster: &Processes) {
    for key in 0..12 {
        until("the frontend serves the row", async || {
            let answer = cluster.get(0, &format!("/v1/scores/key-{key}")).await;
            (answer.text() == format!("value-{key}"))
                .then_some(())
                .ok_or(answer)
        })
        .await;
    }
}

#[tokio::test]
async fn names_may_resolve_late_change_their_addresses_and_stop_resolving() {
    let mut cluster = cluster();
    run_on_wildcard(&mut cluster, 0);
    run_on_wildcard(&mut cluster, 1);
    let bound_by_name = "--host n3.test --set process.resolve_timeout=5m";
    run(&mut cluster, 2, bound_by_name);
    cluster.set_frontends = vec!["process.advertise_host=f1.test".into()];
    cluster.front();
    let warning = "the advertised name n1.test does not resolve";
    cluster.tells(0, warning).await;
    logs(cluster.process(2), "waiting for --host to resolve").await;

    cluster.write("hosts", &hosts(&cluster));
    cluster.complete(3).await;
    cluster.ready(0).await;
    cluster.apply(&group("scores", "ttl = '60s'")).await;
    until_served(&cluster).await;
    let targets = ["n1", "n2", "n3", "f1"].map(|name| format!("{name}.test:2112"));
    until_targets(cluster.node_admin(0), targets.into()).await;
    let health = cluster.operate(&["healthcheck", "--host", "n3.test"]).await;
    assert_eq!(health.code, Some(0), "{}", health.stderr);
    logs(cluster.process(0), "advertised name resolved").await;
    until("the warning is gone", async || {
        let readiness = get(cluster.node_admin(0), "/readyz?verbose").await.text();
        (!readiness.contains(warning))
            .then_some(())
            .ok_or(readiness)
    })
    .await;

    // Each node restarts at the previous address of another, while the names still have the old ones.
    cluster.kill(&[0, 1, 2]);
    cluster.hosts.rotate_left(1);
    run_on_wildcard(&mut cluster, 0);
    run_on_wildcard(&mut cluster, 1);
    run(&mut cluster, 2, bound_by_name);
    logs(cluster.process(2), "it resolves to").await;
    cluster.write("hosts", &hosts(&cluster));
    cluster.complete(3).await;
    until_served(&cluster).await;

    // A name is resolved on connecting, so two followers may still have each other's old addresses. After this
    // transfer, the survivors are a former leader and its follower.
    let successor = name((cluster.leader().await + 1) % 3);
    cluster.json(&["cluster", "transfer", &successor]).await;
    cluster.complete(3).await;

    // After an election during a DNS outage, a member renews its lease at the new leader's last known address.
    let leader = cluster.leader().await;
    cluster.write("hosts", "");
    cluster.kill(&[leader]);
    until("only the previous leader is down", async || {
        let state = cluster.agreed(Duration::from_secs(5)).await?;
        let down = state.members().filter(|it| it.status == MemberStatus::Down);
        let down: Vec<_> = down.map(|it| it.name.to_string()).collect();
        (down == [name(leader)]).then_some(()).ok_or(down.join(","))
    })
    .await;
    for node in cluster.running() {
        cluster.tells(node, "lease: valid").await;
    }
    until_served(&cluster).await;
}

#[tokio::test]
async fn a_name_that_maps_to_loopback_on_its_own_host_is_advertised_but_not_bound() {
    let mut cluster = cluster();
    let machine = gethostname::gethostname().to_string_lossy().into_owned();
    let elsewhere = cluster.hosts[1];
    let lines = format!("127.0.1.1 {machine}.test\n{elsewhere} n2.test\n");
    cluster.write("hosts", &lines);
    for (host, code, error) in [
        (&*format!("{machine}.test"), 2, "loopback address 127.0.1.1"),
        ("n2.test", 1, &*format!("it resolves to {elsewhere}")),
        ("missing.test", 1, "did not resolve to an address"),
    ] {
        let flags = format!("--host {host} --set process.resolve_timeout=2s");
        run(&mut cluster, 0, &flags);
        let ended = cluster.nodes[0].take().expect("it was started");
        let ended = ended.ended().await;
        assert_eq!(ended.code, Some(code), "{}", ended.stderr);
        for part in [error, "pass --host 0.0.0.0 --advertise-host"] {
            assert!(ended.stderr.contains(part), "{}", ended.stderr);
        }
    }

    for node in 0..3 {
        // A new file each time: the running nodes keep theirs.
        std::fs::remove_file(cluster.folder().join("hosts")).expect("the file exists");
        let own = format!("{} ", cluster.hosts[node]);
        cluster.write("hosts", &hosts(&cluster).replace(&own, "127.0.1.1 "));
        run_on_wildcard(&mut cluster, node);
        logs(cluster.process(node), "node started").await;
    }
    cluster.complete(3).await;

    // A frontend that follows n3 over loopback is listed under the name of n3. It can resolve no other node.
    std::fs::remove_file(cluster.folder().join("hosts")).expect("the file exists");
    cluster.write("hosts", "127.0.1.1 n3.test\n");
    let beside = cluster.hosts[2];
    cluster.hosts.push(beside);
    cluster.nodes.push(None);
    cluster.seeds = Seeds::Name("n3.test");
    let frontend = ["frontend", "--host", "0.0.0.0", "--admin-port", "2113"];
    cluster.run_as(3, &RESOLVER, &frontend);
    let targets = "n1.test:2112 n2.test:2112 n3.test:2112 n3.test:2113".split(' ');
    until_targets(cluster.node_admin(0), targets.map(String::from).collect()).await;
}

#[tokio::test]
async fn a_misspelled_name_appears_in_readiness_logs_and_command_errors() {
    let mut cluster = cluster();
    cluster.write("hosts", &hosts(&cluster));
    let flags = |name: &str| format!("--host 0.0.0.0 --advertise-host {name} --bootstrap-expect 3");
    run(&mut cluster, 1, &flags("typo.test"));
    cluster.tells(1, "waiting for all 3 initial members").await;
    run(&mut cluster, 0, &flags("n1.test"));
    run(&mut cluster, 2, &flags("n3.test"));
    cluster.tells(1, "must be able to reach typo.test:").await;
    logs(cluster.process(0), "typo.test:7000").await;

    // On a busy machine, the command may report a timeout instead.
    let status = until("the command names the failed lookup", async || {
        let status = cluster
            .operate_at("typo.test", &["cluster", "status"])
            .await;
        if status.stderr.contains("does not resolve") {
            Ok(status)
        } else {
            Err(status)
        }
    })
    .await;
    assert_eq!(status.code, Some(1), "{status:?}");
}

#[tokio::test]
async fn status_does_not_report_a_lost_quorum_when_only_the_command_cannot_reach_the_voters() {
    let mut cluster = cluster();
    cluster.write("hosts", &hosts(&cluster));
    let flags = "--host 0.0.0.0 --advertise-host typo.test --bootstrap";
    run(&mut cluster, 0, flags);
    until("status names the unreachable address", async || {
        let status = cluster.operate_at("n1.test", &["cluster", "status"]).await;
        let line = "unknown: this command cannot reach n1 at typo.test";
        status.stdout.contains(line).then_some(()).ok_or(status)
    })
    .await;
}
