//! The size, time and connection limits that RESP shares with HTTP.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::fixture::{Fixture, RESP, array, assert_usable};
use crate::harness::claims::claims;
use crate::testkit::http::{Connection, get};
use crate::testkit::resp::{Client, Reply, encode_all};
use crate::testkit::wait::{in_time, until};

/// The interval between two bytes of a slow client.
const BYTE_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::test]
async fn the_frontend_limits_apply_to_resp() {
    let mut f = Fixture::memory(&[]).await;
    f.add_frontend(&[
        "frontend.max_body_bytes=4KiB",
        "frontend.multi_get_max_keys=5",
        "frontend.multi_get_max_bytes=1KiB",
        "frontend.header_timeout=500ms",
        "frontend.idle_timeout=500ms",
    ])
    .await;
    claims!(&f;
        too_many_keys_are_an_error,
        too_large_values_fail_an_mget,
        an_oversized_command_closes_the_connection,
        an_oversized_transaction_is_aborted,
        partial_commands_time_out_and_idle_connections_do_not,
        idle_connections_have_tcp_keepalive,
    );
    f.add_frontend(&["frontend.max_connections=4"]).await;
    both_protocols_share_max_connections(&f).await;
}

async fn too_many_keys_are_an_error(f: &Fixture) {
    let mut client = f.connect().await;
    for name in ["MGET", "EXISTS", "DEL", "UNLINK", "GCACHE.EXPIRE"] {
        let command = name.to_owned() + &" scores:key-1".repeat(5);
        let reply = client.call(&command).await;
        assert!(!reply.is_error(""), "{name}: {reply:?}");
        let reply = client.call(&(command + " scores:key-1")).await;
        reply.assert_error("BADBODY", "multi_get_max_keys");
    }
    assert_usable(&mut client).await;
}

async fn too_large_values_fail_an_mget(f: &Fixture) {
    let mut client = f.connect().await;
    let value = Reply::bulk("x".repeat(400));
    let reply = client.call("MGET scores:medium others:medium").await;
    assert_eq!(reply, array([value.clone(), value]));
    let keys = "scores:medium others:medium lazy:medium";
    let reply = client.call(&format!("MGET {keys}")).await;
    reply.assert_error("VALUESTOOLARGE values-too-large:", "multi_get_max_bytes");
    // The limit is on the values in an MGET reply.
    let reply = client.call(&format!("EXISTS {keys}")).await;
    assert_eq!(reply, Reply::Integer(3));
    assert!(client.call("GET scores:big").await.text().len() > 1024);
}

async fn an_oversized_command_closes_the_connection(f: &Fixture) {
    let text = "x".repeat(4000);
    let many_arguments = "MGET".to_owned() + &" scores:Tom".repeat(400);
    let setting = "frontend.max_body_bytes";
    for (input, cause) in [
        (encode_all(&[format!("ECHO {text}{text}")]), setting),
        (encode_all(&[many_arguments]), setting),
        (
            format!("ECHO {text}{text}\r\n").into_bytes(),
            "too big inline request",
        ),
        (b"*2\r\n$4\r\nECHO\r\n$4097\r\n".to_vec(), setting),
    ] {
        let mut client = f.connect().await;
        // The limit applies to each command, not to a pipeline.
        let replies = client.pipeline(&vec![format!("ECHO {text}"); 3]).await;
        assert_eq!(replies, vec![Reply::bulk(&text); 3]);
        client.send(&input).await;
        client.reply().await.assert_error("PROTOCOL", cause);
        client.assert_closed().await;
    }
}

async fn an_oversized_transaction_is_aborted(f: &Fixture) {
    let mut client = f.connect().await;
    let echo = format!("ECHO {}", "x".repeat(1500));
    let replies = client
        .pipeline(&["MULTI", &echo, &echo, &echo, "EXEC"])
        .await;
    replies[3].assert_error("BODYTOOLARGE", "max_body_bytes");
    replies[4].assert_error("EXECABORT", "");
    let replies = client.pipeline(&["MULTI", &echo, &echo, "EXEC"]).await;
    assert_eq!(replies[3].elements().len(), 2);
}

async fn partial_commands_time_out_and_idle_connections_do_not(f: &Fixture) {
    let (mut unused, mut idle) = (f.connect().await, f.connect().await);
    assert_usable(&mut idle).await;
    let mut silent = f.connect().await;
    silent.send(b"*2\r\n$3\r\nGET\r\n$10\r\nscores").await;
    // It would need more than the test's time limit to complete its command.
    let mut slow = f.connect().await;
    slow.send(b"*2\r\n$4\r\nECHO\r\n$4000\r\n").await;
    in_time("the slow client is closed", async {
        while slow.write(b"x").await.is_ok() {
            if timeout(BYTE_INTERVAL, slow.until_closed()).await.is_ok() {
                break;
            }
        }
    })
    .await;
    silent
        .reply()
        .await
        .assert_error("PROTOCOL", "header_timeout");
    silent.assert_closed().await;

    // A younger HTTP connection reaches the idle timeout.
    let mut http = Connection::open(f.http()).await.unwrap();
    let _closed_or_reset = in_time("the idle timeout passes", http.rest()).await;
    assert_usable(&mut idle).await;
    assert_usable(&mut unused).await;
}

async fn idle_connections_have_tcp_keepalive(f: &Fixture) {
    let stream = TcpStream::connect(f.resp()).await.unwrap();
    let ports = [f.resp().port(), stream.local_addr().unwrap().port()];
    let ports = ports.map(|port| format!(":{port:04X}"));
    let mut client = Client::over(stream);
    assert_usable(&mut client).await;
    let ticks = until("the server's socket has a keepalive timer", async || {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let mut rows = table
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row = rows.find(|row| row[1].ends_with(&ports[0]) && row[2].ends_with(&ports[1]));
        // The sixth column has the timer's kind, which is 2 for keepalive, and its remaining time in 1/100 s.
        let ticks = row.as_ref().and_then(|row| row[5].strip_prefix("02:"));
        ticks
            .and_then(|ticks| u64::from_str_radix(ticks, 16).ok())
            .ok_or(format!("{row:?}"))
    })
    .await;
    assert!(ticks <= 60 * 100, "{ticks}");
}

async fn both_protocols_share_max_connections(f: &Fixture) {
    let mut clients = vec![f.connect().await, f.connect().await, f.connect().await];
    for client in &mut clients {
        assert_usable(client).await;
    }
    let mut http = Connection::open(f.http()).await.unwrap();
    let response = http.ask("GET", "/v1/scores/Tom").await.unwrap();
    response.assert_value("630");
    let mut refused = f.connect().await;
    let reply = refused.call("PING").await;
    reply.assert_error("OVERLOADED max number of clients reached", "");
    refused.assert_closed().await;
    f.until_metric("gcache_frontend_connections", &[RESP], 3.0)
        .await;
    assert_eq!(get(f.http(), "/health").await.status, 200);
    clients.pop();
    until("a closed connection frees its slot", async || {
        let reply = f.connect().await.call("PING").await;
        (reply == Reply::simple("PONG")).then_some(()).ok_or(reply)
    })
    .await;
}
