//! Advertised addresses that differ from the bind addresses, and IPv6. Host names are in `host_names`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_json::{Value, json};

use super::renewal::with_bundles;
use crate::harness::control::logs;
use crate::harness::followed::{Options, followed_table, is_hit, logical_server, origin_url};
use crate::testkit::address::{ADMIN, GRPC, RAFT};
use crate::testkit::builder::Builder;
use crate::testkit::http::{get, try_ask};
use crate::testkit::process::Start;
use crate::testkit::processes::{Processes, Seeds};
use crate::testkit::relay::{Mode, Relay};
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// A NAT gateway without hairpinning: it forwards ports of one address, except for the process behind each port.
struct Gateway {
    address: Ipv4Addr,
    relays: Vec<Relay>,
}

impl Gateway {
    fn new(address: Ipv4Addr) -> Self {
        let relays = Vec::new();
        Self { address, relays }
    }

    /// Forwards a free port to `target`, and returns it.
    fn publish(&mut self, target: SocketAddr) -> u16 {
        let relay = Relay::with_mode(self.address, target, Mode::Gateway);
        let port = relay.address().port();
        self.relays.push(relay);
        port
    }

    /// Publishes the ports of every node.
    fn publish_nodes(&mut self, cluster: &Processes) -> Vec<Published> {
        let mut nodes = Vec::new();
        for &host in &cluster.hosts {
            nodes.push(Published {
                host: self.address,
                grpc: self.publish((host, GRPC).into()),
                raft: self.publish((host, RAFT).into()),
                admin: self.publish((host, ADMIN).into()),
            });
        }
        nodes
    }
}

/// A node's ports on the gateway.
struct Published {
    host: Ipv4Addr,
    grpc: u16,
    raft: u16,
    admin: u16,
}

fn run_nodes(cluster: &mut Processes, nodes: &[Published]) {
    for (index, node) in nodes.iter().enumerate() {
        let flags = format!(
            "--advertise-host {} --advertise-grpc-port {} --advertise-raft-port {} --advertise-admin-port {}",
            node.host, node.grpc, node.raft, node.admin
        );
        cluster.run_with(index, &flags.split(' ').collect::<Vec<_>>());
    }
}

/// Waits until `cluster members` lists exactly these addresses.
async fn until_advertised(cluster: &Processes, nodes: &[Published]) {
    let expected = |it: &Published| json!([it.host, it.grpc, it.raft, it.admin]).to_string();
    let expected: BTreeSet<_> = nodes.iter().map(expected).collect();
    until("the members have their advertised addresses", async || {
        let ended = cluster.operate(&["cluster", "members", "--json"]).await;
        let listed: Value = serde_json::from_str(&ended.stdout).map_err(|_| ended.stderr)?;
        let members = listed["members"].as_array().expect("a list").iter();
        let fields = ["host", "grpc_port", "raft_port", "admin_port"];
        let address = |member: &Value| json!(fields.map(|field| &member[field])).to_string();
        let listed: BTreeSet<_> = members.map(address).collect();
        (listed == expected)
            .then_some(())
            .ok_or(format!("{listed:?}"))
    })
    .await;
}

/// Waits until `/targets` on the admin port `admin` lists exactly these addresses.
pub(super) async fn until_targets(admin: SocketAddr, expected: BTreeSet<String>) {
    until("/targets has the advertised addresses", async || {
        let listed = get(admin, "/targets").await.json();
        let groups = listed.as_array().into_iter().flatten();
        let targets = groups.filter_map(|group| group["targets"][0].as_str());
        let targets: BTreeSet<_> = targets.map(str::to_owned).collect();
        (targets == expected).then_some(()).ok_or(targets)
    })
    .await;
}

async fn until_cached(cluster: &Processes, value: &str) {
    for node in 0..3 {
        cluster.tells(node, "changes: current").await;
    }
    for key in 1..=12 {
        until("the value is cached", async || {
            let answer = cluster.get(0, &format!("/v1/t/{key}")).await;
            let is_cached = is_hit(&answer) && answer.text() == value;
            is_cached.then_some(()).ok_or(answer)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_mtls_runs_and_restarts_behind_forwarded_ports() {
    let (_folder, postgres) = logical_server(&Options {
        sql: "create table t (k int primary key, v text); insert into t select generate_series(1, 12), 'old'",
        ..Options::default()
    });
    let mut cluster = with_bundles();
    cluster.origin = origin_url(&[&postgres]);
    // The checker would hide a lost invalidation.
    cluster.set = vec!["changes.checks_per_second=0".into()];
    let mut gateway = Gateway::new(cluster.place.outside());
    let nodes = gateway.publish_nodes(&cluster);
    let seeds = nodes.iter().map(|it| format!("{}:{}", it.host, it.grpc));
    cluster.seeds = Seeds::Text(seeds.collect::<Vec<_>>().join(",").leak());
    // Without --bootstrap, a cluster forms only if the nodes recognize themselves among the seeds.
    run_nodes(&mut cluster, &nodes);
    let frontend_admin = gateway.publish(cluster.frontend_admin(0));
    cluster.set_frontends.extend([
        format!("process.advertise_host={}", gateway.address),
        format!("process.advertise_admin_port={frontend_admin}"),
    ]);
    cluster.front();
    cluster.complete(3).await;
    cluster.ready(0).await;
    until_advertised(&cluster, &nodes).await;

    cluster.apply(&followed_table("t", "t", "k", "v")).await;
    until_cached(&cluster, "old").await;
    postgres.sql("update t set v = 'new'");
    until_cached(&cluster, "new").await;

    let admin_ports = nodes.iter().map(|it| it.admin).chain([frontend_admin]);
    let targets = admin_ports.map(|port| format!("{}:{port}", gateway.address));
    until_targets(cluster.node_admin(0), targets.collect()).await;
    until("top scrapes all four processes", async || {
        let top = cluster.json(&["top", "--every", "1s"]).await;
        let processes = top["processes"].as_array().expect("a list").iter();
        let is_scraped =
            |it: &&Value| matches!(it["state"].as_str(), Some("leads" | "up" | "serves"));
        let scraped = processes.filter(is_scraped).count();
        (scraped == 4).then_some(()).ok_or(top)
    })
    .await;

    // Every stored address becomes wrong, and the seeds are the bind addresses, which lack the advertised Raft ports.
    cluster.kill(&[0, 1, 2]);
    drop(gateway);
    let mut gateway = Gateway::new(cluster.place.moved(0));
    let nodes = gateway.publish_nodes(&cluster);
    cluster.seeds = Seeds::All;
    run_nodes(&mut cluster, &nodes);
    until_advertised(&cluster, &nodes).await;
}

/// Ports that are free on `address` now.
fn free_ports<const N: usize>(address: IpAddr) -> [u16; N] {
    let bind = |()| std::net::TcpListener::bind((address, 0)).expect("the address is local");
    let listeners = [(); N].map(bind);
    listeners.map(|it| it.local_addr().expect("it is bound").port())
}

#[tokio::test]
async fn a_node_and_a_frontend_run_on_ipv6() {
    let (files, host) = (Builder::new(0).build(), IpAddr::from(Ipv6Addr::LOCALHOST));
    files.write("groups.toml", &group("scores", "ttl = '60s'"));
    let [grpc, node_admin, http, frontend_admin] = free_ports(host);
    let seeds = format!("--seeds [::1]:{grpc}");
    let start = |name, line: String| {
        Start::new(name, files.folder()).gcache(&line.split(' ').collect::<Vec<_>>())
    };
    let node = start(
        "node",
        format!(
            "node --id n1 --host [::1] --advertise-host 0:0::1 --grpc-port {grpc} --raft-port 0 --admin-port {node_admin} \
             {seeds} --data-dir data --origin memory:rows.jsonl"
        ),
    );
    let _frontend = start(
        "frontend",
        format!("frontend --host ::1 --port {http} --admin-port {frontend_admin} {seeds}"),
    );
    logs(&node, "cluster bootstrapped").await;
    for command in [
        format!("healthcheck --ready --host [::1] --admin-port {node_admin}"),
        format!("group apply groups.toml {seeds}"),
    ] {
        until(&command, async || {
            let ended = start("command", command.clone()).ended().await;
            (ended.code == Some(0)).then_some(()).ok_or(ended.stderr)
        })
        .await;
    }
    until("the frontend serves the row", async || {
        let answer = try_ask((host, http).into(), "GET", "/v1/scores/Tom").await;
        let text = answer.map_err(|error| error.to_string())?.text();
        (text == "630").then_some(()).ok_or(text)
    })
    .await;
    let targets = [node_admin, frontend_admin].map(|port| format!("[::1]:{port}"));
    until_targets((host, node_admin).into(), targets.into()).await;
}
