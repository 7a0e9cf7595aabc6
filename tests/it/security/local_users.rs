//! Other users of the machine get neither rows nor administration without a credential.

mod client_ports;
mod stopped_node;

use std::net::SocketAddr;
use std::os::unix::fs::fchown;

use procfs::net::TcpState;
use procfs::process::FDTarget;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::testkit::address::{ADMIN, HTTP};
use crate::testkit::builder::Builder;
use crate::testkit::process::{GCACHE, Process, Start};
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::{in_time, until};

const ROOT: u32 = 0;
const SERVICE: u32 = 61_001;
const OTHER: u32 = 61_002;

const TOKENS: &str = "[[frontend.tokens]]\nname = 'app'\nfile = 'token'\n";

/// The preface and empty settings, to which a gRPC or Raft server responds with its own settings.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS_FRAME: u8 = 4;

fn prepare() -> Processes {
    crate::testkit::privilege::require();
    let cluster = Builder::new(1).build();
    cluster.write("groups.toml", &group("scores", "ttl = '1h'"));
    cluster.write("token", &"a".repeat(64));
    cluster.write("tokens.toml", TOKENS);
    cluster
}

/// Runs gcache as `user`, with access to the test's files.
fn run_as(cluster: &Processes, user: u32, line: &str) -> Process {
    let line = format!(
        "--reuid {user} --inh-caps +dac_override --ambient-caps +dac_override {} {line}",
        *GCACHE
    );
    let args: Vec<_> = line.split_whitespace().collect();
    Start::new("gcache", cluster.folder()).program("setpriv", &args)
}

fn server(cluster: &Processes, command: &str) -> Process {
    let (origin, host) = (&cluster.origin, cluster.hosts[0]);
    let line = format!("{command} --origin {origin} --host {host}");
    run_as(cluster, SERVICE, &line)
}

fn listening(process: &Process) -> Vec<SocketAddr> {
    let process =
        procfs::process::Process::new(process.id().cast_signed()).expect("the process is running");
    let targets: Vec<_> = process
        .fd()
        .expect("the process is running")
        .flatten()
        .map(|it| it.target)
        .collect();
    let sockets = [
        process.tcp().expect("the process is running"),
        process.tcp6().unwrap_or_default(),
    ]
    .concat();
    let own = sockets.into_iter().filter(|socket| {
        let is_socket =
            |it: &FDTarget| matches!(it, FDTarget::Socket(inode) if *inode == socket.inode);
        socket.state == TcpState::Listen && targets.iter().any(is_socket)
    });
    own.map(|socket| socket.local_address).collect()
}

fn socket_of(user: u32) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a free descriptor");
    fchown(&socket, Some(user), None).expect("root may do so");
    socket
}

async fn connect_as(user: u32, server: SocketAddr) -> TcpStream {
    let stream = socket_of(user).connect(server).await;
    stream.expect("the server is listening")
}

/// Sends `request` from a socket of `user`. Returns the start of the response, which is empty if the server closes.
async fn exchange(user: u32, server: SocketAddr, request: &[u8]) -> Vec<u8> {
    let mut stream = connect_as(user, server).await;
    // The server may have closed the connection already.
    let _reset = stream.write_all(request).await;
    let mut response = vec![0; 1024];
    let length = in_time("the server responds or closes", stream.read(&mut response)).await;
    response.truncate(length.unwrap_or(0));
    response
}

async fn speaks_http2(user: u32, server: SocketAddr) -> bool {
    exchange(user, server, HTTP2).await.get(3) == Some(&SETTINGS_FRAME)
}

async fn until_healthy(cluster: &Processes, arguments: &str) -> String {
    until("doctor succeeds", async || {
        let ended = run_as(cluster, ROOT, &format!("doctor {arguments}"))
            .ended()
            .await;
        if ended.code == Some(0) {
            Ok(ended.stdout)
        } else {
            Err(ended)
        }
    })
    .await
}

async fn until_ready(process: &Process, admin: SocketAddr) {
    until("the process is ready", async || {
        let status = crate::testkit::http::try_ask(admin, "GET", "/readyz").await;
        let is_ready = status.is_ok_and(|it| it.status == 200);
        is_ready.then_some(()).ok_or(process.stderr())
    })
    .await;
}

#[tokio::test]
async fn no_listener_serves_another_user() {
    // `dev` has three nodes.
    for (command, cluster_ports) in [
        ("serve", 2),
        ("dev", 6),
        ("serve --config tokens.toml", 2),
        ("dev --config tokens.toml", 6),
    ] {
        let cluster = prepare();
        let process = server(&cluster, &format!("{command} --groups groups.toml"));
        until_ready(&process, (cluster.hosts[0], ADMIN).into()).await;
        let mut protected = 0;
        for address in listening(&process) {
            // The HTTP and admin ports also speak HTTP/2.
            if ![HTTP, ADMIN].contains(&address.port()) && speaks_http2(SERVICE, address).await {
                assert!(!speaks_http2(OTHER, address).await, "{command} {address}");
                assert!(speaks_http2(ROOT, address).await);
                protected += 1;
            }
            for request in [
                "GET /v1/scores/key-1 HTTP/1.1\r\nHost: localhost\r\n\r\n",
                "GET scores:key-1\r\n\r\n",
            ] {
                let response = exchange(OTHER, address, request.as_bytes()).await;
                let response = String::from_utf8_lossy(&response);
                assert!(!response.contains("value-1"), "{address}: {response}");
            }
        }
        assert_eq!(protected, cluster_ports, "{command}");
    }
}

#[tokio::test]
async fn only_root_and_the_services_user_run_operator_commands() {
    for protection in ["", "--set node.peer_authentication=always"] {
        let cluster = prepare();
        let _process = server(
            &cluster,
            &format!("serve --groups groups.toml {protection}"),
        );
        let seeds = format!("--seeds {}", cluster.hosts[0]);
        assert_eq!(until_healthy(&cluster, &seeds).await, "");
        for (user, code) in [(ROOT, 0), (SERVICE, 0), (OTHER, 1)] {
            cluster.write("more.toml", &group(&format!("of-{user}"), "ttl = '1h'"));
            let apply = run_as(&cluster, user, &format!("group apply more.toml {seeds}"));
            let apply = apply.ended().await;
            assert_eq!(apply.code, Some(code), "{user}: {apply:?}");
            assert_eq!(
                apply.stderr.contains("use sudo"),
                user == OTHER,
                "{apply:?}"
            );
            let doctor = run_as(&cluster, user, &format!("doctor {seeds}"))
                .ended()
                .await;
            assert_eq!(doctor.code, Some(code), "{user}: {doctor:?}");
            assert_eq!(
                doctor.stdout.contains("use sudo"),
                user == OTHER,
                "{doctor:?}"
            );
        }
        let list = run_as(&cluster, ROOT, &format!("group list {seeds}"));
        let groups = list.ended().await.stdout;
        let is_listed = |user| groups.contains(&format!("of-{user}"));
        assert!(is_listed(SERVICE) && !is_listed(OTHER), "{groups}");
    }
}

#[tokio::test]
async fn doctor_warns_of_open_ports_only_if_there_are_tokens() {
    for (settings, is_reported) in [
        ("--set node.peer_authentication=never", false),
        (
            "--config tokens.toml --set node.peer_authentication=never",
            true,
        ),
    ] {
        let cluster = prepare();
        let _process = server(&cluster, &format!("serve --groups groups.toml {settings}"));
        let report = until_healthy(&cluster, &format!("--wait --seeds {}", cluster.hosts[0])).await;
        assert_eq!(report.contains("[open-ports]"), is_reported, "{report}");
        assert!(speaks_http2(OTHER, cluster.grpc(0)).await);
    }
}

#[tokio::test]
async fn plaintext_is_checked_during_a_migration_to_mtls() {
    let cluster = prepare();
    assert_eq!(
        run_as(&cluster, ROOT, "certs new certs").ended().await.code,
        Some(0)
    );
    let tls = "--set tls.mode=migrate --set tls.bundle=certs/node.pem";
    let _process = server(&cluster, &format!("serve --groups groups.toml {tls}"));
    until_healthy(&cluster, &format!("--wait --seeds {}", cluster.hosts[0])).await;
    assert!(
        speaks_http2(SERVICE, cluster.grpc(0)).await && !speaks_http2(OTHER, cluster.grpc(0)).await
    );
}
