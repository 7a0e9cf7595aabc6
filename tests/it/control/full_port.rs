//! Clients that fill a port lock out neither nodes, nor operators, nor health checks.

use futures_util::stream;
use gcache_rpc::proto::PipelineRequest;
use gcache_rpc::proto::cache_client::CacheClient;
use gcache_runtime::net::raise_open_files;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::control::moves::{ask_for_all, fill};
use crate::control::renewal::{serve, with_bundles};
use crate::harness::control::logs;
use crate::harness::grpc::connect;
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, ask, get, request};
use crate::testkit::processes::Processes;
use crate::testkit::wait::{in_time, until};

/// Starts three nodes that admit two of the frontend's four workers, and checks that the refusals are reported.
async fn overfill(grown: &mut Processes) {
    grown.set_nodes.push("node.max_connections=2".into());
    grown.set_frontends.push("process.workers=4".into());
    serve(grown).await;
    let readiness = until("half of the pipelines are refused", async || {
        let text = grown.readiness(0).await?.text();
        if text.contains("[!] pipelines: 6 of 12 refused") {
            Ok(text)
        } else {
            Err(text)
        }
    })
    .await;
    for setting in ["node.max_connections", "process.workers"] {
        assert!(readiness.contains(setting), "{readiness}");
        logs(&grown.frontends[0], setting).await;
    }
    let (name, limit) = (
        "gcache_node_refused_calls_total",
        "limit=\"max_connections\"",
    );
    for node in 0..3 {
        assert!(sum(grown.node_admin(node), name, &[limit]).await >= 2.0);
    }
    // Owners answer every read, whichever worker receives it.
    fill(grown, ask_for_all).await;
}

/// Kills the leader. Deletes then need new connections for leases, replication and perhaps the topology.
async fn fail_over(grown: &mut Processes) {
    let leader = grown.leader().await;
    grown.kill(&[leader]);
    for row in 0..30 {
        until("a delete is acknowledged", async || {
            let answer = ask(grown.http(0), "DELETE", &format!("/v1/scores/key-{row}")).await;
            (answer.status == 204).then_some(()).ok_or(answer)
        })
        .await;
    }
    assert_ne!(grown.leader().await, leader);
}

#[tokio::test]
async fn surplus_pipelines_are_refused_and_closed_and_the_cluster_fails_over() {
    let mut grown = Builder::new(3).build();
    overfill(&mut grown).await;

    // These clients keep their connections after the refusal.
    let mut kept = Vec::new();
    for _ in 0..50 {
        let mut client = CacheClient::new(connect(&grown, 0).await);
        let opening = client.pipeline(stream::pending::<PipelineRequest>());
        let refusal = in_time("the node responds", opening).await.unwrap_err();
        assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
        kept.push(client);
    }
    let mut health = HealthClient::new(connect(&grown, 0).await);
    health.check(HealthCheckRequest::default()).await.unwrap();
    until("the node closes refused connections", async || {
        let open = sum(grown.node_admin(0), "gcache_grpc_connections", &[]).await;
        (open < 25.0).then_some(()).ok_or(open)
    })
    .await;
    fail_over(&mut grown).await;
}

#[tokio::test]
async fn a_full_port_with_tls_admits_nodes_and_operators() {
    let mut grown = with_bundles();
    overfill(&mut grown).await;
    fail_over(&mut grown).await;
}

#[tokio::test]
async fn a_port_that_does_not_accept_is_not_reported_as_a_tls_problem() {
    let grown = Builder::new(1).build();
    let _backlog = tokio::net::TcpListener::bind(grown.grpc(0)).await.unwrap();
    let stderr = grown.operate(&["cluster", "status"]).await.stderr;
    assert!(stderr.contains("node.max_connections"), "{stderr}");
    assert!(!stderr.contains("TLS"), "{stderr}");
}

#[tokio::test]
async fn health_checks_pass_while_clients_overfill_the_http_ports() {
    /// More than a port holds, including the connections that wait.
    const CLIENTS: usize = 1_200;
    raise_open_files();
    let mut grown = Builder::new(1).build();
    // Waiting clients do not time out during the test.
    grown.set_frontends = vec![
        "frontend.max_connections=4".into(),
        "frontend.header_timeout=5m".into(),
    ];
    grown.run(0);
    grown.front();
    grown.ready(0).await;
    let mut clients = Vec::new();
    for (port, count) in [(grown.frontend_admin(0), 80), (grown.http(0), CLIENTS)] {
        for _ in 0..count {
            let mut client = Connection::open(port).await.unwrap();
            client.send(&request("GET", "/", &[], b"")).await.unwrap();
            clients.push(client);
        }
        let health = in_time("a health check gets a response", get(port, "/livez")).await;
        assert_eq!(health.status, 200, "{health:?}");
    }
}
