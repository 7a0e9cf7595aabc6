//! Unusable addresses and ports: the error names them, with exit status 1, or 2 for a configuration error.

use std::net::TcpListener;

use crate::cli::bad_input::{assert_usage, files, run_in};
use crate::testkit::address::Block;

#[tokio::test]
async fn a_node_at_an_unconnectable_address_is_refused() {
    let files = files();
    let node = "node --id one --seeds 127.0.0.1 --data-dir data --origin memory:rows.csv";
    for host in ["0.0.0.0", "::"] {
        let command = format!("{node} --host {host}");
        let told = format!(
            "--host {host} is a wildcard address; a node needs an address that other processes can connect to"
        );
        let ended = run_in(files.path(), &[], &command).await;
        assert_usage(&command, &ended, &[&told]);
    }
}

#[tokio::test]
async fn a_port_in_use_is_named_and_exits_1() {
    let (files, block) = (files(), Block::claim());
    let host = block.node(0);
    let cluster = format!("--host {host} --seeds {host}");
    let node = format!("node {cluster} --data-dir data --id one --origin memory:rows.csv");
    for (command, port, purpose) in [
        (format!("frontend {cluster}"), 9999, "HTTP (--port)"),
        (
            format!("frontend {cluster}"),
            2112,
            "metrics (--admin-port)",
        ),
        (node.clone(), 8001, "gRPC (--grpc-port)"),
        (node, 7000, "Raft (--raft-port)"),
        (format!("dev --host {host}"), 9999, "HTTP (--port)"),
        (format!("dev --host {host}"), 2112, "metrics (--admin-port)"),
    ] {
        let _taken = TcpListener::bind((host, port)).unwrap();
        let ended = run_in(files.path(), &[], &command).await;
        assert_eq!(
            (ended.code, ended.stdout.as_str()),
            (Some(1), ""),
            "{command}: {}",
            ended.stderr
        );
        let told = format!("cannot listen on {host}:{port} for {purpose}: the port is in use");
        assert!(ended.stderr.contains(&told), "{command}: {}", ended.stderr);
    }
}

#[tokio::test]
async fn an_address_of_another_machine_exits_1() {
    let files = files();
    // TEST-NET-1 is not assigned to any machine.
    let ended = run_in(files.path(), &[], "dev --host 192.0.2.1 --set tls.mode=off").await;
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    assert!(
        ended
            .stderr
            .contains("the address is not available on this machine"),
        "{}",
        ended.stderr
    );
}

#[tokio::test]
async fn an_address_that_cannot_be_advertised_is_a_usage_error() {
    let (files, block) = (files(), Block::claim());
    let seeds = format!("--seeds {}", block.node(0));
    let node = format!("node --id one {seeds} --data-dir data --origin memory:rows.csv");
    for (flags, error) in [
        ("--advertise-host 0.0.0.0", "not a wildcard"),
        ("--advertise-host [::]", "not a wildcard"),
        ("--advertise-host cache.test:8001", "without a port"),
        ("--advertise-host 10.0.0.256", "a host name or IP address"),
        ("--advertise-host cache.test", "pass --host 0.0.0.0"),
        (
            "--host 127.0.0.1 --advertise-host 192.0.2.1",
            "pass --host 0.0.0.0",
        ),
        ("--host http://cache.test", "or a host name"),
        ("--advertise-admin-port 65536", "from 0 to 65535"),
    ] {
        for role in [&node, &format!("frontend {seeds}")] {
            let command = format!("{role} {flags}");
            let ended = run_in(files.path(), &[], &command).await;
            assert_usage(&command, &ended, &[error]);
        }
    }
}
