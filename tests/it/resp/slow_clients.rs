//! Clients that read their replies late or never.

use tokio::net::TcpSocket;
use tokio::task::JoinSet;

use super::fixture::{BIG_BYTES, Fixture, RESP};
use crate::testkit::proc;
use crate::testkit::resp::{Client, Reply, encode_all};
use crate::testkit::wait::until;

const MAX_UNREAD: u64 = 16 << 20;

/// Connects with small socket buffers, so that the kernel absorbs little of the test's traffic.
async fn connect_with_small_buffers(f: &Fixture) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(128 << 10).unwrap();
    socket.set_send_buffer_size(128 << 10).unwrap();
    Client::over(socket.connect(f.resp()).await.unwrap())
}

pub(super) async fn a_blocking_client_can_write_a_huge_pipeline_before_reading(f: &Fixture) {
    // 12 MiB each way: more than the server's socket buffers, and less than its limit on unsent replies.
    const PAIRS: usize = 3000;
    let text = "x".repeat(4096);
    let mut client = connect_with_small_buffers(f).await;
    let pair = encode_all(&[&format!("ECHO {text}"), "GET scores:Tom"]);
    client.send(&pair.repeat(PAIRS)).await;
    for _ in 0..PAIRS {
        assert_eq!(client.reply().await, Reply::bulk(&text));
        assert_eq!(client.reply().await, Reply::bulk("630"));
    }
}

#[tokio::test]
async fn clients_that_never_read_stay_within_max_unread_and_delay_no_other() {
    let max_unread = format!("frontend.max_unread={MAX_UNREAD}");
    let mut f = Fixture::memory(&[&max_unread]).await;
    f.add_frontend(&[]).await;
    a_reading_client_gets_more_than_the_limit(&f).await;

    f.add_frontend(&["frontend.write_timeout=1s"]).await;
    let mut other = f.connect().await;
    other.call("GET scores:big").await;
    let peak = || proc::peak_bytes(f.frontend().id()).expect("the frontend runs");
    let before = peak();
    let echo = format!("ECHO {}", "x".repeat(4096));
    let mut floods = JoinSet::new();
    for command in [
        "GET scores:big",
        "GET others:big",
        "MGET scores:big lazy:big",
        &echo,
    ] {
        let mut client = connect_with_small_buffers(&f).await;
        // The frontend now wrongly expects small values of the group `others`.
        client.call("GET others:Tom").await;
        let commands = encode_all(&[command]).repeat(1024);
        floods.spawn(async move { while client.write(&commands).await.is_ok() {} });
    }
    let mut most_unread: f64 = 0.0;
    until(
        "the write timeout closes every flooding client",
        async || {
            assert_eq!(other.call("GET others:Tom").await, Reply::bulk("630"));
            most_unread = most_unread.max(f.metric("gcache_frontend_unread_bytes", &[]).await);
            while floods.try_join_next().is_some() {}
            floods.is_empty().then_some(()).ok_or(floods.len())
        },
    )
    .await;
    // Small replies may use another quarter.
    let limit = 1.25 * MAX_UNREAD as f64;
    assert!((1.0..=limit).contains(&most_unread), "{most_unread} bytes");
    let growth = peak().saturating_sub(before);
    assert!(growth < MAX_UNREAD + (64 << 20), "{} MiB", growth >> 20);
    f.until_metric("gcache_frontend_connections", &[RESP], 1.0)
        .await;
    drop(other);
    f.until_metric("gcache_frontend_unread_bytes", &[], 0.0)
        .await;
    f.until_waiting(0).await;
}

/// Backpressure pauses a pipeline whose replies exceed the limit, and fails none of its commands.
async fn a_reading_client_gets_more_than_the_limit(f: &Fixture) {
    const COMMANDS: usize = 2 * MAX_UNREAD as usize / BIG_BYTES;
    let mut client = connect_with_small_buffers(f).await;
    // The frontend now expects small values, and starts all reads at once.
    client.call("GET scores:Tom").await;
    client
        .send(&encode_all(&["GET scores:big"; COMMANDS]))
        .await;
    until("unsent replies are counted", async || {
        let unread = f.metric("gcache_frontend_unread_bytes", &[]).await;
        (unread > 0.0).then_some(()).ok_or(unread)
    })
    .await;
    let expected = Reply::bulk("x".repeat(BIG_BYTES));
    for index in 0..COMMANDS {
        assert_eq!(client.reply().await, expected, "reply {index}");
    }
}
