//! A listener of another user on a node's port receives nothing.

use std::net::SocketAddr;

use procfs::net::{TcpNetEntry, TcpState};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

use super::{OTHER, ROOT, SERVICE, listening, prepare, run_as, server, socket_of, until_ready};
use crate::harness::learning::learning_group;
use crate::testkit::address::{ADMIN, HTTP, RESP};
use crate::testkit::wait::{in_time, until};

fn listen_as(owner: u32, address: SocketAddr) -> TcpListener {
    let socket = socket_of(owner);
    socket.set_reuseaddr(true).expect("the option exists");
    socket.bind(address).expect("the port is free");
    socket.listen(1024).expect("the socket is bound")
}

/// Accepts a connection once its client has sent or closed. An accepted socket belongs to this process, which is root.
async fn accept_decided(listener: &TcpListener) -> TcpStream {
    let address = listener.local_addr().expect("the socket is bound");
    until("the queued clients send or close", async || {
        let mut queued = procfs::net::tcp().expect("/proc is mounted");
        queued.retain(|it| {
            it.local_address == address
                && matches!(it.state, TcpState::Established | TcpState::CloseWait)
        });
        let is_decided = |it: &TcpNetEntry| it.rx_queue > 0 || it.state == TcpState::CloseWait;
        let is_done = !queued.is_empty() && queued.iter().all(is_decided);
        is_done.then_some(()).ok_or(queued)
    })
    .await;
    listener.accept().await.expect("a free descriptor").0
}

/// Whether a client sends a request. If `is_expected`, it waits for one despite connections that time out.
async fn gets_request(listener: &TcpListener, is_expected: bool) -> bool {
    loop {
        match accept_decided(listener).await.read_u8().await {
            // A liveness ping has no data.
            Ok(gcache_runtime::net::PING) => {}
            Err(_) if is_expected => {}
            first_byte => return first_byte.is_ok(),
        }
    }
}

#[tokio::test]
async fn a_restarted_dev_cluster_sends_nothing_to_its_previous_ports() {
    let cluster = prepare();
    let command = "dev --groups groups.toml --data-dir data";
    let admin = (cluster.hosts[0], ADMIN).into();
    let mut first = server(&cluster, command);
    until_ready(&first, admin).await;
    let mut ports = listening(&first);
    ports.retain(|it| ![HTTP, RESP, ADMIN].contains(&it.port()));
    first.kill();
    let listeners: Vec<_> = ports.into_iter().map(|it| listen_as(OTHER, it)).collect();

    let mut second = server(&cluster, command);
    until_ready(&second, admin).await;
    second.kill();
    let mut connections = 0;
    for listener in listeners {
        // It is nonblocking, so this ends after the queued connections.
        let listener = listener.into_std().unwrap();
        while let Ok((mut stream, _)) = listener.accept() {
            let mut sent = Vec::new();
            let _reset = std::io::Read::read_to_end(&mut stream, &mut sent);
            assert!(
                sent.iter().all(|it| *it == gcache_runtime::net::PING),
                "{sent:?}"
            );
            connections += 1;
        }
    }
    assert!(connections > 0);
}

#[tokio::test]
async fn only_a_listener_of_the_same_user_or_root_is_taken_for_a_node() {
    let cluster = prepare();
    let host = cluster.hosts[0];
    cluster.write("token.toml", &learning_group("['t']"));
    let frontend = format!("frontend --host {host}");
    let node = format!(
        "node --host {host} --data-dir data --origin {}",
        cluster.origin
    );
    let open = format!("{frontend} --set node.peer_authentication=never");
    for (user, command, owner, is_trusted) in [
        (SERVICE, &*frontend, OTHER, false),
        (ROOT, &frontend, OTHER, false),
        (SERVICE, &node, OTHER, false),
        (SERVICE, "group apply groups.toml", OTHER, false),
        (ROOT, "group apply token.toml", OTHER, false),
        (ROOT, "group apply groups.toml", OTHER, true),
        (SERVICE, &frontend, SERVICE, true),
        (SERVICE, &frontend, ROOT, true),
        (SERVICE, &open, OTHER, true),
    ] {
        let listener = listen_as(owner, (host, 0).into());
        let seed = listener.local_addr().unwrap();
        let _process = run_as(&cluster, user, &format!("{command} --seeds {seed}"));
        let claim = format!("{user} trusts {owner} in {command}: {is_trusted}");
        let verdict = gets_request(&listener, is_trusted);
        assert_eq!(in_time(&claim, verdict).await, is_trusted, "{claim}");
    }
}
