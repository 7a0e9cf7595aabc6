//! Without TLS, a command sends its token only to a server that has proved that it knows it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use gcache_runtime::client::{OF_COMMANDS, ask_as};
use gcache_runtime::security::ClientCredentials;
use http::Method;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::harness::dev::Dev;
use crate::testkit::process::{Ended, Start};
use crate::testkit::relay::{Mode, Relay};

const TOKEN: &str = "ops-0123456789abcdef";
const UNKNOWN: &str = "unknown-0123456789abcdef";
const LOAD: &str = "loadgen --group scores --keys 1 --key-format key-{} --rate 1 --duration 100ms";
/// The sample data has no such key. A refused read would be a 401.
const SERVED: &str = "statuses   404 1\n";

/// Each command that sends a token, with the scheme of its URL.
const COMMANDS: [(&str, &str); 4] = [
    ("get scores Tom", "http"),
    ("del scores Tom", "http"),
    (LOAD, "http"),
    (LOAD, "redis"),
];

async fn run(folder: &Path, token: &str, command: &str) -> Ended {
    let env = [("GCACHE_TOKEN", token)];
    let args: Vec<_> = command.split(' ').collect();
    let process = Start::new("command", folder).env(&env).gcache(&args);
    process.ended().await
}

/// A listener that answers everything with `reply`, and what it has received.
async fn impostor(reply: String) -> (SocketAddr, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    let received = Arc::new(Mutex::new(String::new()));
    let shared = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (shared, reply) = (Arc::clone(&shared), reply.clone());
            tokio::spawn(async move {
                let mut input = vec![0; 4096];
                while let Ok(length @ 1..) = stream.read(&mut input).await {
                    *shared.lock() += &*String::from_utf8_lossy(&input[..length]);
                    let _closed = stream.write_all(reply.as_bytes()).await;
                }
            });
        }
    });
    (address, received)
}

#[tokio::test]
async fn an_impostor_gets_no_token() {
    let folder = tempfile::tempdir().unwrap();
    let http = |status, body: &str| {
        let length = body.len();
        format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}")
    };
    let zeros = "0".repeat(64);
    let refused = "has not proved that it knows the token";
    let replies = [
        ("http", http("200 OK", "630"), refused),
        (
            "http",
            http("200 OK", &format!("::1 1 ::1 2 {zeros}")),
            refused,
        ),
        ("http", http("404 Not Found", ""), refused),
        ("http", http("401 Unauthorized", ""), "401"),
        ("redis", "+OK\r\n".to_owned(), refused),
        ("redis", "-ERR unknown command\r\n".to_owned(), refused),
        (
            "redis",
            format!("*5\r\n$3\r\n::1\r\n$1\r\n1\r\n$3\r\n::1\r\n$1\r\n2\r\n$64\r\n{zeros}\r\n"),
            refused,
        ),
        (
            "redis",
            format!("*5\r\n$9999\r\n{}", zeros.repeat(64)),
            refused,
        ),
        ("redis", "-WRONGPASS bad-token\r\n".to_owned(), "WRONGPASS"),
    ];
    for (scheme, reply, expected) in replies {
        for (command, _) in COMMANDS.iter().filter(|it| it.1 == scheme) {
            let (address, received) = impostor(reply.clone()).await;
            let command = format!("{command} --url {scheme}://{address}");
            let ended = run(folder.path(), TOKEN, &command).await;
            let received = received.lock().clone();
            assert!(!received.contains(TOKEN), "{command}: {received}");
            let output = ended.stdout + &ended.stderr;
            assert!(output.contains(expected), "{command}, {reply}: {output}");
        }
    }
}

#[tokio::test]
async fn the_library_sends_an_impostor_no_spelling_of_a_token() {
    for scheme in ["Bearer ", "bearer   ", " BEARER "] {
        let (address, received) = impostor("HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
        let credentials = ClientCredentials::signed(Some(&format!("{scheme}{TOKEN}"))).unwrap();
        let url = format!("http://{address}/");
        let result = ask_as(&credentials, Method::GET, &url, OF_COMMANDS).await;
        assert!(result.is_err(), "{scheme}");
        assert!(!received.lock().contains(TOKEN), "{scheme}");
    }
}

#[tokio::test]
async fn a_local_relay_gets_the_token_only_if_it_is_declared() {
    let env = [
        ("GCACHE__FRONTEND__TOKENS", "name=ops;env=TOKEN"),
        ("GCACHE__FRONTEND__ACCESS", "all"),
        ("TOKEN", TOKEN),
    ];
    let dev = Dev::start_in(&env, &["--nodes", "1"]).await;
    let folder = dev.folder.path();
    for (command, scheme) in COMMANDS {
        let server = if scheme == "http" {
            dev.http
        } else {
            dev.resp()
        };
        let relay = Relay::with_mode(Ipv4Addr::LOCALHOST, server, Mode::Plain);
        let direct = format!("{command} --url {scheme}://{server}");
        let relayed = format!("{command} --url {scheme}://{}", relay.address());
        let refused = run(folder, TOKEN, &relayed).await;
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(refused.stderr.contains("--forwarded"), "{refused:?}");
        for accepted in [&direct, &format!("{relayed} --forwarded")] {
            let ended = run(folder, TOKEN, accepted).await;
            let is_served = command != LOAD || ended.stdout.contains(SERVED);
            assert!(ended.code == Some(0) && is_served, "{accepted}: {ended:?}");
        }
    }
    let get = format!("get scores Tom --url http://{}", dev.http);
    let ended = run(folder, UNKNOWN, &get).await;
    let expected = "the server does not know the token (401";
    assert!(ended.stderr.contains(expected), "{ended:?}");
}

#[tokio::test]
async fn a_server_that_needs_no_token_is_read_without_it() {
    let dev = Dev::start(&["--nodes", "1"]).await;
    for (command, scheme) in COMMANDS {
        let server = if scheme == "http" {
            dev.http
        } else {
            dev.resp()
        };
        let direct = format!("{command} --url {scheme}://{server}");
        let ended = run(dev.folder.path(), UNKNOWN, &direct).await;
        let is_served = command != LOAD || ended.stdout.contains(SERVED);
        assert!(ended.code == Some(0) && is_served, "{direct}: {ended:?}");
    }
}
