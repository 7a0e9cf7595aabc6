//! Connections that move between worker threads, on the frontend and on the node.

use std::cell::Cell;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::fixture::{BIG_BYTES, Fixture, ok};
use super::security::{connect_tls, install_certificate};
use crate::harness::claims::claims;
use crate::harness::control::logs;
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, request};
use crate::testkit::resp::{Client, Reply, encode_all};
use crate::testkit::rows::{ROWS, group, value};
use crate::testkit::wait::{in_time, until};

const ACTIVE: &str = "gcache_process_active_workers";
const MOVES: &str = "gcache_process_connection_moves_total";

/// Changes the number of active workers every few milliseconds, whatever the load.
const ROTATE: (&str, &str) = ("GCACHE_TEST_ROTATE_WORKERS", "1");

const TOKEN: &str = "app-0123456789abcdef";

#[tokio::test]
async fn clients_do_not_notice_when_their_connections_move() {
    let mut cluster = Builder::new(1).build();
    let created = cluster.operate(&["certs", "new", "certs"]).await;
    assert_eq!(created.code, Some(0), "{}", created.stderr);
    cluster.bundle = Some("certs/operator.pem");
    cluster.env = vec![ROTATE, ("GCACHE__TLS__BUNDLE", "certs/node.pem")];
    cluster.env_frontends = vec![ROTATE, ("GCACHE__TLS__BUNDLE", "certs/frontend.pem")];
    let mut f = Fixture::memory_on(cluster, &["process.workers=3"]).await;
    f.add_frontend(&[]).await;
    claims!(&f;
        a_moved_connection_uses_the_pipelines_of_its_new_worker,
        a_pipeline_that_is_never_empty_keeps_its_order,
        a_transaction_and_a_partial_command_survive,
        pipelined_http_requests_keep_their_order,
        the_node_moves_pipelines_without_failing_a_read,
    );

    f.cluster.write("token", TOKEN);
    let certificate = install_certificate(&f);
    f.add_frontend(&[
        "frontend.tls_certificate=cert.pem",
        "frontend.tls_key=key.pem",
        "frontend.tokens=name=app;file=token",
        "frontend.access=all",
    ])
    .await;
    tls_and_the_session_survive(&f, connect_tls(&f, certificate).await).await;

    f.add_frontend(&[
        "frontend.write_timeout=1s",
        "frontend.max_unread=16MiB",
        "process.log=info,gcache::frontend::resp=debug",
    ])
    .await;
    no_reply_follows_those_that_a_write_timeout_discarded(&f).await;
}

#[tokio::test]
async fn a_light_load_uses_one_worker_unless_their_number_is_set() {
    let mut f = Fixture::memory(&[]).await;
    for (setting, active) in [("process.workers=0", 1.0), ("process.workers=3", 3.0)] {
        f.add_frontend(&[setting]).await;
        let mut clients = Vec::new();
        for _ in 0..8 {
            let mut client = f.connect().await;
            assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
            clients.push(client);
        }
        f.until_metric(ACTIVE, &[], active).await;
    }
    assert_eq!(f.metric(MOVES, &[]).await, 0.0);
}

/// Repeats `round` until the process at `admin` has moved connections `count` more times.
async fn across_moves(admin: SocketAddr, count: f64, mut round: impl AsyncFnMut()) {
    let before = metrics::sum(admin, MOVES, &[]).await;
    until("connections have moved", async || {
        round().await;
        let moves = metrics::sum(admin, MOVES, &[]).await - before;
        (moves >= count).then_some(()).ok_or(moves)
    })
    .await;
    round().await;
}

fn gets(rows: impl Iterator<Item = usize>) -> Vec<String> {
    rows.map(|row| format!("GET scores:key-{row}")).collect()
}

/// Each pipeline opens its lease stream with its first read of a group that has a near cache.
async fn a_moved_connection_uses_the_pipelines_of_its_new_worker(f: &Fixture) {
    let near = group("near", "ttl = '1h'\nnear_cache = true");
    f.cluster.write("near.toml", &near);
    f.cluster.json(&["group", "apply", "near.toml"]).await;
    let (mut client, mut rows) = (f.connect().await, 0..);
    until("one client has used all three pipelines", async || {
        let row = rows.next().unwrap();
        // An error until the frontend knows the group.
        let reply = client.call(&format!("GET near:key-{row}")).await;
        let streams = metrics::sum(f.cluster.node_admin(0), "gcache_node_lease_streams", &[]).await;
        (streams >= 3.0).then_some(()).ok_or((streams, reply))
    })
    .await;
}

async fn a_pipeline_that_is_never_empty_keeps_its_order(f: &Fixture) {
    const STEP: usize = 20;
    let mut client = f.connect().await;
    let step = |first: usize| encode_all(&gets((first..first + STEP).map(|row| row % ROWS)));
    client.send(&step(0)).await;
    let next = Cell::new(0);
    across_moves(f.admin(), 10.0, async || {
        for _ in 0..10 {
            let first = next.replace(next.get() + STEP);
            client.send(&step(first + STEP)).await;
            for row in first..first + STEP {
                assert_eq!(client.reply().await, Reply::bulk(value(row % ROWS)));
            }
        }
    })
    .await;
}

async fn a_transaction_and_a_partial_command_survive(f: &Fixture) {
    let mut client = f.connect().await;
    assert_eq!(client.call("MULTI").await, ok());
    let mut expected = Vec::new();
    across_moves(f.admin(), 5.0, async || {
        let row = expected.len() % ROWS;
        for byte in encode_all(&gets(row..=row)) {
            client.send(&[byte]).await;
        }
        assert_eq!(client.reply().await, Reply::simple("QUEUED"));
        expected.push(Reply::bulk(value(row)));
    })
    .await;
    assert_eq!(client.call("EXEC").await, Reply::Array(expected));
}

async fn pipelined_http_requests_keep_their_order(f: &Fixture) {
    let mut connection = Connection::open(f.http()).await.unwrap();
    let get = |key: &str| request("GET", &format!("/v1/scores/{key}"), &[], b"");
    let small = (0..50).flat_map(|row| get(&format!("key-{row}")));
    let requests: Vec<u8> = get("big").into_iter().chain(small).collect();
    across_moves(f.admin(), 10.0, async || {
        connection.send(&requests).await.unwrap();
        let big = connection.answer().await.unwrap();
        big.assert_value(&"x".repeat(BIG_BYTES));
        for row in 0..50 {
            connection.answer().await.unwrap().assert_value(&value(row));
        }
    })
    .await;
}

/// There is no other node, so a broken pipeline would fail reads.
async fn the_node_moves_pipelines_without_failing_a_read(f: &Fixture) {
    let mut client = f.connect().await;
    let mut commands = gets(0..100);
    let mut expected: Vec<_> = (0..100).map(|row| Reply::bulk(value(row))).collect();
    commands.extend(["DEL scores:big", "GET scores:big"].map(str::to_owned));
    expected.extend([Reply::Integer(1), Reply::bulk("x".repeat(BIG_BYTES))]);
    across_moves(f.cluster.node_admin(0), 30.0, async || {
        assert_eq!(client.pipeline(&commands).await, expected);
    })
    .await;
}

async fn tls_and_the_session_survive(
    f: &Fixture,
    mut client: Client<impl AsyncRead + AsyncWrite + Unpin + Send>,
) {
    let hello = format!("HELLO 3 AUTH default {TOKEN} SETNAME mover");
    let hello = client.call(&hello).await;
    assert!(matches!(hello, Reply::Map(_)), "{hello:?}");
    // More than the socket buffers hold, so that moves also find a blocked write.
    let mut commands = vec!["GET scores:big"; 4];
    let mut expected = vec![Reply::bulk("x".repeat(BIG_BYTES)); 4];
    // The reply to HELLO has the protocol version and the connection's ID.
    commands.extend(["HELLO", "CLIENT GETNAME"]);
    expected.extend([hello, Reply::bulk("mover")]);
    across_moves(f.admin(), 10.0, async || {
        assert_eq!(client.pipeline(&commands).await, expected);
    })
    .await;
}

async fn no_reply_follows_those_that_a_write_timeout_discarded(f: &Fixture) {
    let text = |number: usize| format!("{number:08}").repeat(500);
    let (mut reader, mut writer) = TcpStream::connect(f.resp()).await.unwrap().into_split();
    let writing = tokio::spawn(async move {
        for number in 0_usize.. {
            let command = encode_all(&[format!("ECHO {}", text(number))]);
            if writer.write_all(&command).await.is_err() {
                break;
            }
        }
    });
    logs(f.frontend(), "failed to send replies").await;
    in_time("the frontend closes the connection", async {
        for number in 0_usize.. {
            let expected = format!("$4000\r\n{}\r\n", text(number));
            let mut reply = vec![0; expected.len()];
            if reader.read_exact(&mut reply).await.is_err() {
                break;
            }
            assert!(reply == expected.as_bytes(), "reply {number} is wrong");
        }
    })
    .await;
    writing.abort();
}
