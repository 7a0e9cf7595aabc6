//! Network partitions: isolated nodes report it and acknowledge nothing, the others continue, and afterwards there is a
//! single history.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::harness::fronted::server;
use crate::harness::load::Load;
use crate::harness::metrics::sum;
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::network::HUB;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Ended;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// Three nodes and frontends on separate hosts. They serve `scores` from a PostgreSQL server that all can reach.
struct Parted {
    grown: Processes,
    postgres: Postgres,
    _folder: TempDir,
}

impl Parted {
    async fn start(frontends: usize, rows: &str) -> Self {
        let builder = Builder::apart(3, frontends);
        let (folder, postgres) = server(rows, &["listen_addresses=*"], None);
        let origin = postgres.url().replace("127.0.0.1", &HUB.to_string());
        let grown = builder.origin(&origin).start().await;
        grown.apply(&group("scores", "ttl = '60s'")).await;
        grown.frontends_ready().await;
        Self {
            grown,
            postgres,
            _folder: folder,
        }
    }

    fn versions(&self) -> Versions {
        let frontends = 0..self.grown.frontends.len();
        let frontends: Vec<_> = frontends.map(|index| self.grown.http(index)).collect();
        Versions::start(self.postgres.url(), &frontends)
    }

    fn others(&self, node: usize) -> Vec<Ipv4Addr> {
        let others = self.grown.hosts.iter().copied();
        let own = self.grown.hosts[node];
        others.filter(|host| *host != own).collect()
    }

    /// Runs an operator's command against only these nodes.
    async fn at(&self, nodes: &[Ipv4Addr], args: &[&str]) -> Ended {
        let seeds: Vec<_> = nodes.iter().map(Ipv4Addr::to_string).collect();
        self.grown.operate_at(&seeds.join(","), args).await
    }
}

/// The direction in which a node's links to the other nodes are cut.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cut {
    Both,
    /// It receives no packets.
    Deaf,
    /// Its outgoing packets are dropped.
    Mute,
}

/// Isolates one node from the others until it is failed over, while all rows change.
///
/// One frontend reaches every node. The other reaches only that node, and keeps treating it as an owner.
async fn a_cut_breaks_no_promise(cut: Cut, is_leader: bool) {
    let parted = Parted::start(2, &rows()).await;
    let grown = &parted.grown;
    let victim = (grown.leader().await + usize::from(!is_leader)) % 3;
    let versions = parted.versions();
    versions.go_on_for(5).await;
    let network = grown.network();
    let (own, others) = ([grown.hosts[victim]], parted.others(victim));
    match cut {
        Cut::Both => network.cut(&own, &others),
        Cut::Deaf => network.cut_one_way(&others, &own),
        Cut::Mute => network.cut_one_way(&own, &others),
    }
    network.cut(&[network.frontend(1)], &others);
    grown.tells(victim, "isolated").await;
    until("the others fail it over", async || {
        let status = parted.at(&others, &["cluster", "status", "--json"]).await;
        let told: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
        if told["quorum"] == true && status.stdout.contains("\"down\"") {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
    versions.go_on_for(5).await;
    network.heal();
    grown.complete(3).await;
    versions.go_on_for(5).await;
    versions.assert_kept().await;
}

#[tokio::test]
async fn an_isolated_leader_violates_no_guarantee() {
    a_cut_breaks_no_promise(Cut::Both, true).await;
}

#[tokio::test]
async fn a_leader_that_cannot_receive_violates_no_guarantee() {
    a_cut_breaks_no_promise(Cut::Deaf, true).await;
}

#[tokio::test]
async fn a_leader_that_cannot_send_violates_no_guarantee() {
    a_cut_breaks_no_promise(Cut::Mute, true).await;
}

#[tokio::test]
async fn a_member_that_cannot_receive_violates_no_guarantee() {
    a_cut_breaks_no_promise(Cut::Deaf, false).await;
}

#[tokio::test]
async fn a_member_that_cannot_send_violates_no_guarantee() {
    a_cut_breaks_no_promise(Cut::Mute, false).await;
}

/// The revisions of the groups in these nodes' states.
async fn revisions(parted: &Parted, nodes: &[Ipv4Addr]) -> Result<Value, String> {
    let listed = parted.at(nodes, &["group", "list", "--json"]).await;
    let listed: Value = serde_json::from_str(&listed.stdout).map_err(|_| listed.stderr)?;
    Ok(listed["groups"].clone())
}

#[tokio::test]
async fn a_minority_with_a_frontend_serves_reads_refuses_writes_and_adopts_the_majority_history() {
    const APART: usize = 1;
    let parted = Parted::start(2, &rows()).await;
    let grown = &parted.grown;
    let victim = (grown.leader().await + 1) % 3;
    let versions = parted.versions();
    versions.go_on_for(5).await;
    let network = grown.network();
    let (own, others) = ([grown.hosts[victim]], parted.others(victim));
    network.cut(
        &[&own[..], &[network.frontend(APART)]].concat(),
        &[&others[..], &[network.frontend(0)]].concat(),
    );
    grown.tells(victim, "isolated").await;
    // Its node stops acknowledging once its lease has expired, and reads of all rows continue.
    let acknowledged = until("no acknowledgment is in flight", async || {
        let before = versions.acknowledged(APART);
        versions.go_on_for(3).await;
        let after = versions.acknowledged(APART);
        if before == after {
            Ok(after)
        } else {
            Err(after)
        }
    })
    .await;
    let isolated = versions.detailed(APART, "isolated");
    grown.write("other.toml", &group("teams", "ttl = '60s'"));
    let apply = ["group", "apply", "other.toml"];
    let refused = parted.at(&own, &apply);
    let (refused, ()) = tokio::join!(refused, versions.go_on_for(5));
    assert_eq!(versions.acknowledged(APART), acknowledged);
    assert!(versions.detailed(APART, "isolated") > isolated);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("no quorum"), "{refused:?}");
    let applied = parted.at(&others, &apply).await;
    assert_eq!(applied.code, Some(0), "{applied:?}");
    network.heal();
    grown.complete(3).await;
    // From here on no node is isolated, so every read reflects what the majority acknowledged.
    versions.go_on_for(5).await;
    versions.assert_kept().await;
    let told = revisions(&parted, &others).await;
    let told = told.expect("the majority responds");
    assert_eq!(told[0]["name"], "scores");
    assert_eq!(
        (&told[0]["generation"], &told[1]["id"]),
        (&json!(1), &json!(2))
    );
    // Check the state that the previously isolated node has applied locally, not the leader's.
    grown.applies(victim, "teams", 1).await;
    grown.applies(victim, "scores", 1).await;
    for frontend in [0, APART] {
        until("the owner serves the new group", async || {
            let answer = grown.get(frontend, "/v1/teams/key-1").await;
            if answer.status == 200 && !answer.cache_status().contains("detail=") {
                Ok(())
            } else {
                Err(answer)
            }
        })
        .await;
    }
}

#[tokio::test]
async fn without_a_database_only_an_isolated_frontend_is_unready() {
    let mut parted = Parted::start(2, &rows()).await;
    let (grown, network) = (&parted.grown, parted.grown.network());
    let leader = grown.leader().await;
    let (victim, others) = ((leader + 1) % 3, parted.others((leader + 1) % 3));
    parted.postgres.stop();
    network.cut(
        &[grown.hosts[victim], network.frontend(1)],
        &[&others[..], &[network.frontend(0)]].concat(),
    );
    until("the isolated frontend is unready", async || {
        let answer = grown.readiness(1).await?;
        if answer.status == 503 && answer.text().contains("origin is unreachable from there") {
            Ok(())
        } else {
            Err(answer.text())
        }
    })
    .await;
    grown.ready(0).await;
    // It can load again, although it is still isolated and receives no requests.
    parted.postgres.resume();
    parted.grown.ready(1).await;
}

#[tokio::test]
async fn a_frontend_isolated_with_two_of_six_nodes_fails_no_read() {
    let grown = Builder::apart(6, 1).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    grown.ready(0).await;
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(1_000).await;
    let network = grown.network();
    let own = [grown.hosts[4], grown.hosts[5], network.frontend(0)];
    network.cut(&own, &grown.hosts[..4]);
    // The owner, the standby and the next node in rank may all be unreachable before that is detected.
    load.go_on_for(2_000).await;
    let report = load.stop().await;
    report.assert_none_failed();
    assert!(report.detailed("last-resort") > 0);
}

#[tokio::test]
async fn a_node_that_returns_from_a_partition_loads_from_the_database_at_once() {
    let parted = Parted::start(2, &rows()).await;
    let (grown, network) = (&parted.grown, parted.grown.network());
    let victim = (grown.leader().await + 1) % 3;
    let (own, others) = (grown.hosts[victim], parted.others(victim));
    let port = parted.postgres.port();
    network.cut(&[own], &others);
    network.cut(&[network.frontend(1)], &others);
    network.refuse_hub_port(own, port, true);
    parted.postgres.sql(&format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_addr = '{own}'"
    ));
    grown.tells(victim, "isolated").await;

    let misses = Cell::new(0);
    let miss = async |frontend| {
        misses.set(misses.get() + 1);
        let path = format!("/v1/scores/absent-{}", misses.get());
        grown.get(frontend, &path).await
    };
    let logins = "gcache_origin_opened_connections_total";
    // After eight failures the node waits up to 5 s between logins.
    until("the node backs off from the database", async || {
        let _held_or_failed = timeout(Duration::from_millis(200), miss(1)).await;
        let failed = sum(grown.node_admin(victim), logins, &["outcome=\"failed\""]).await;
        (failed >= 8.0).then_some(()).ok_or(failed)
    })
    .await;
    until("the others fail it over", async || {
        let status = parted.at(&others, &["cluster", "status", "--json"]).await;
        let is_down = status.stdout.contains("\"down\"");
        is_down.then_some(()).ok_or(status)
    })
    .await;

    network.refuse_hub_port(own, port, false);
    network.heal();
    let read_misses = async {
        loop {
            let answer = miss(0).await.text();
            assert!(!answer.contains("origin-unavailable"), "{answer}");
            sleep(Duration::from_millis(10)).await;
        }
    };
    let returned = async {
        grown.complete(3).await;
        let before = misses.get();
        until("it has served misses", async || {
            (misses.get() > before + 30).then_some(()).ok_or(before)
        })
        .await;
    };
    tokio::select! {
        () = read_misses => {}
        () = returned => {}
    }
}
