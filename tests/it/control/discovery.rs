//! Clusters whose seeds are a DNS name that resolves to several addresses.

use std::net::IpAddr;
use tokio::time::Instant;

use gcache_core::topology::model::member::MemberStatus;

use crate::testkit::builder::Builder;
use crate::testkit::cloud_map::{CloudMap, Mood, Serving};
use crate::testkit::cluster::summary;
use crate::testkit::processes::{Processes, Seeds, name};
use crate::testkit::rows::group;
use crate::testkit::wait::{PATIENCE, until};

#[tokio::test]
async fn a_dns_name_suffices_for_a_cluster_and_its_frontend() {
    let mut grown = Builder::new(3).named_seeds().build();
    grown.resolve(&[0, 1, 2]);
    for node in [2, 0, 1] {
        grown.run(node);
    }
    grown.front();
    grown.complete(3).await;
    grown.ready(0).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    until("the group is served", async || {
        let answer = grown.get(0, "/v1/scores/Tom").await;
        if answer.status == 200 {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    grown.get(0, "/v1/scores/Tom").await.assert_value("630");
}

#[tokio::test]
async fn a_dns_name_without_addresses_is_reported_until_it_resolves() {
    let mut grown = Builder::new(3).named_seeds().build();
    grown.run(0);
    grown.front();
    grown.tells(0, "nodes.test:8001 has no address yet").await;
    until("the frontend runs without a topology", async || {
        let answer = grown.readiness(0).await?;
        if answer.text().contains("topology: not received yet") {
            Ok(())
        } else {
            Err(answer.text())
        }
    })
    .await;
    grown.resolve(&[0]);
    grown
        .tells(0, "the seed names do not yet resolve to another node")
        .await;
    grown.resolve(&[0, 1, 2]);
    grown.run(1);
    grown.run(2);
    grown.complete(3).await;
    grown.ready(0).await;
}

#[tokio::test]
async fn nodes_that_resolve_only_themselves_do_not_bootstrap_two_clusters() {
    let mut grown = Builder::new(3).named_seeds().build();
    for (node, data) in ["one", "two", "three"].into_iter().enumerate() {
        // Each node's first DNS response contains only its own address.
        grown.resolve(&[node]);
        grown.run_in(data, node, &[]);
        grown
            .tells(node, "the seed names do not yet resolve to another node")
            .await;
    }
    grown.resolve(&[0, 1, 2]);
    for node in 0..3 {
        grown.tells(node, "1 of 3 seeds are known to share").await;
    }
    grown.kill(&[1]);
    grown.run_in("two", 1, &["--bootstrap"]);
    grown.complete(3).await;
}

#[tokio::test]
async fn initial_members_meet_by_names_that_resolve_late_and_wrongly() {
    let mut grown = Builder::new(3).build();
    grown.seeds = Seeds::Name("a.test,b.test,c.test");
    let resolve = |grown: &Processes, records: &[(usize, &str)]| {
        let line = |&(node, name): &(usize, &str)| format!("{} {name}\n", grown.hosts[node]);
        grown.write("hosts", &records.iter().map(line).collect::<String>());
    };
    resolve(&grown, &[(0, "a.test"), (0, "b.test")]);
    for (node, data) in ["one", "two", "three"].into_iter().enumerate() {
        grown.run_in(data, node, &["--bootstrap-expect", "3"]);
    }
    let problems = "seeds a.test:8001 and b.test:8001 are the same node n1; seed c.test:8001 has no address yet";
    grown.tells(0, problems).await;
    resolve(&grown, &[(0, "a.test"), (1, "b.test"), (2, "c.test")]);
    grown.complete(3).await;
}

/// A cluster whose processes discover each other only through this Cloud Map service.
async fn of_cloud_map(nodes: usize) -> (Processes, CloudMap, Serving) {
    let cloud_map = CloudMap::default();
    let (address, serving) = cloud_map.serve(0).await;
    let endpoint: &'static str = format!("http://{address}").leak();
    let env = vec![
        ("AWS_ENDPOINT_URL_SERVICEDISCOVERY", endpoint),
        ("AWS_REGION", "eu-central-1"),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let mut grown = Builder::new(nodes).build();
    grown.seeds = Seeds::Text("cloudmap:test/nodes");
    (grown.env, grown.env_frontends) = (env.clone(), env);
    (grown, cloud_map, serving)
}

fn at(grown: &Processes, nodes: impl IntoIterator<Item = usize>) -> Vec<IpAddr> {
    let nodes = nodes.into_iter();
    nodes.map(|node| grown.hosts[node].into()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twelve_nodes_and_fifty_frontends_form_and_heal_by_cloud_map_alone() {
    const NODES: usize = 12;
    const FRONTENDS: usize = 50;
    let (mut grown, cloud_map, _serving) = of_cloud_map(NODES + 3).await;
    // At the default interval, 600 pipelines send 6,000 pings per second, which alone saturates a busy machine.
    grown
        .set_frontends
        .extend(["pipeline.ping_interval=1s", "pipeline.ping_timeout=3s"].map(Into::into));
    cloud_map.register(at(&grown, 0..NODES));
    for node in 0..NODES {
        grown.run(node);
    }
    grown.complete(NODES).await;
    for _ in 0..FRONTENDS {
        grown.front();
    }
    for frontend in 0..FRONTENDS {
        grown.ready(frontend).await;
    }
    let (mut asked, began) = (0, Instant::now());
    cloud_map.calls();
    until("every process has polled again", async || {
        asked += cloud_map.calls().values().sum::<usize>();
        if asked >= NODES + FRONTENDS {
            Ok(())
        } else {
            Err(asked)
        }
    })
    .await;
    let rate = asked as f64 / (NODES + FRONTENDS) as f64 / began.elapsed().as_secs_f64();
    assert!(rate <= 1.0, "{rate} calls per second per idle process");
    // Whatever Cloud Map returns next, no process forgets the live nodes.
    cloud_map.is(Mood::Throttles);
    cloud_map.calls();
    until("every process is refused", async || {
        asked += cloud_map.calls().values().sum::<usize>();
        if asked >= 2 * (NODES + FRONTENDS) {
            Ok(())
        } else {
            Err(asked)
        }
    })
    .await;
    grown.complete(NODES).await;
    grown.ready(FRONTENDS - 1).await;
    // Replace three nodes as ECS does, at new addresses. At most one voter may fail at a time.
    let state = grown.agreed(PATIENCE).await.unwrap();
    let votes = |node: &usize| {
        let member = state.members().find(|it| *it.name == *name(*node));
        member.is_some_and(|member| state.quorum().voters.contains(&member.id))
    };
    let (voters, others): (Vec<_>, Vec<_>) = (0..NODES).partition(votes);
    let gone = [voters[0], others[0], others[1]];
    grown.kill(&gone);
    for node in NODES..NODES + 3 {
        grown.run(node);
    }
    let left = (0..NODES + 3).filter(|node| !gone.contains(node));
    cloud_map.register(at(&grown, left));
    cloud_map.is(Mood::Answers);
    until("all live nodes are up", async || {
        let state = grown.agreed(PATIENCE).await?;
        let up = state
            .members()
            .filter(|member| member.status == MemberStatus::Up);
        let moved = !state.table().is_moving();
        if up.count() == NODES && moved {
            Ok(())
        } else {
            Err(summary(&state))
        }
    })
    .await;
    // Frontends that start now know none of the original nodes.
    grown.front();
    grown.ready(FRONTENDS).await;
}
