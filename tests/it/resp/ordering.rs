//! The order of commands on a connection, and reads that wait for a slow database.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::net::TcpStream;

use super::fixture::{Fixture, UUID, array, assert_usable, make_hot};
use crate::harness::claims::claims;
use crate::harness::metrics;
use crate::testkit::resp::{Client, Reply, encode_all};
use crate::testkit::wait::until;

#[tokio::test]
async fn pipelined_commands_run_concurrently_and_keep_their_order() {
    let mut f = Fixture::postgres(&["hot.max_age=500ms"]).await;
    f.add_frontend(&[]).await;
    claims!(f;
        values_are_binary_safe,
        a_read_after_an_invalidation_returns_the_new_row,
        operations_on_one_key_start_in_order,
        a_slow_read_delays_only_the_replies_behind_it,
        deletes_are_carried_out_after_a_disconnect,
        a_connection_has_at_most_1024_keys_in_flight,
    );
}

async fn values_are_binary_safe(f: &Fixture) {
    let all: Vec<u8> = (0..=255).collect();
    assert_eq!(
        f.connect().await.call("GET blobs:1").await,
        Reply::Bulk(all)
    );
}

async fn a_read_after_an_invalidation_returns_the_new_row(f: &Fixture) {
    let mut client = f.connect().await;
    let lower = format!("uuids:{UUID}");
    let upper = format!("uuids:{}", UUID.to_uppercase());
    let mut round = 0;
    for (deleted, read) in [("rows:1", "rows:1"), (&upper, &lower), (&lower, &upper)] {
        for invalidation in ["DEL", "UNLINK rows:2 rows:3", "GCACHE.EXPIRE"] {
            for is_transaction in [false, true] {
                round += 1;
                make_hot(&mut client, read).await;
                f.sql(&format!(
                    "update t set v = '{round}' where k = 1; update uuids set v = '{round}'"
                ));
                let mut commands = vec![
                    format!("GET {read}"),
                    format!("{invalidation} {deleted}"),
                    format!("GET {read}"),
                    format!("MGET rows:4 {read}"),
                    format!("GCACHE.GET {read}"),
                ];
                if is_transaction {
                    commands.insert(0, "MULTI".into());
                    commands.push("EXEC".into());
                }
                let all = client.pipeline(&commands).await;
                let replies = if is_transaction {
                    all[6].elements()
                } else {
                    &all
                };
                let new = Reply::bulk(round.to_string());
                let values = [
                    &replies[2],
                    &replies[3].elements()[1],
                    &replies[4].elements()[0],
                ];
                assert_eq!(values, [&new; 3], "{commands:?}: {replies:?}");
            }
        }
    }
}

async fn operations_on_one_key_start_in_order(f: &Fixture) {
    let commands: Vec<_> = (100..400)
        .flat_map(|key| {
            ["GET", "DEL", "TTL", "GET", "TTL"].map(|name| format!("{name} rows:{key}"))
        })
        .collect();
    let replies = f.connect().await.pipeline(&commands).await;
    for replies in replies.chunks(5) {
        let old = Reply::bulk("old");
        let expected = [old.clone(), Reply::Integer(1), Reply::Integer(-2), old];
        assert_eq!(replies[..4], expected);
        assert!(matches!(replies[4], Reply::Integer(1..)), "{replies:?}");
    }
}

async fn a_slow_read_delays_only_the_replies_behind_it(f: &Fixture) {
    let mut client = f.connect().await;
    client.call("GET rows:12").await;
    let blocked = f.block_loads();
    let commands = [
        "GET rows:10",
        "GET gated:10",
        "GET rows:11",
        "DEL rows:12",
        "PING",
    ];
    client.send(&encode_all(&commands)).await;
    // A half-closed connection still gets every reply.
    client.half_close().await;
    assert_eq!(client.reply().await, Reply::bulk("old"));
    f.until_cached("rows:11", true).await;
    f.until_cached("rows:12", false).await;
    assert_usable(&mut f.connect().await).await;
    drop(blocked);
    let rest = client.until_closed().await;
    let expected = "$3\r\nold\r\n$3\r\nold\r\n:1\r\n+PONG\r\n";
    assert_eq!(String::from_utf8_lossy(&rest), expected);
}

async fn deletes_are_carried_out_after_a_disconnect(f: &Fixture) {
    // More than a connection starts at once, so that some are still unparsed when the client leaves.
    let for_each_key = |name: &str| -> Vec<_> {
        (500..2000)
            .map(|key| format!("{name} rows:{key}"))
            .collect()
    };
    let mut other = f.connect().await;
    for (slow_key, resets) in [(20, false), (21, true)] {
        other.pipeline(&for_each_key("GET")).await;
        let blocked = f.block_loads();
        let stream = TcpStream::connect(f.resp()).await.unwrap();
        if resets {
            let socket = socket2::SockRef::from(&stream);
            socket.set_linger(Some(Duration::ZERO)).unwrap();
        }
        let mut client = Client::over(stream);
        let mut commands = vec!["PING".to_owned(), format!("GET gated:{slow_key}")];
        commands.extend(for_each_key("DEL"));
        client.send(&encode_all(&commands)).await;
        assert_eq!(client.reply().await, Reply::simple("PONG"));
        drop(client);
        drop(blocked);
        until("every key is deleted", async || {
            let replies = other.pipeline(&for_each_key("TTL")).await;
            let cached = replies
                .iter()
                .filter(|it| **it != Reply::Integer(-2))
                .count();
            (cached == 0).then_some(()).ok_or(cached)
        })
        .await;
    }
}

async fn a_connection_has_at_most_1024_keys_in_flight(f: &Fixture) {
    let mut client = f.connect().await;
    // The limit is lower until the frontend knows that the values are small.
    client.pipeline(&["GET gated:30"; 64]).await;
    f.until_waiting(0).await;
    let blocked = f.block_loads();
    let commands: Vec<_> = (1000..3500).map(|key| format!("GET gated:{key}")).collect();
    client.send(&encode_all(&commands)).await;
    f.until_waiting(1024).await;
    assert_eq!(
        f.connect().await.call("GET rows:30").await,
        Reply::bulk("old")
    );
    assert_eq!(f.metric("gcache_frontend_waiting_keys", &[]).await, 1024.0);
    drop(blocked);
    for _ in &commands {
        assert_eq!(client.reply().await, Reply::bulk("old"));
    }
}

#[tokio::test]
async fn timeouts_and_outages_are_retryable_and_overload_is_not() {
    let mut f = Fixture::postgres(&[]).await;
    f.add_frontend(&["resp.deadline=100ms"]).await;
    claims!(&f;
        a_miss_past_the_deadline_still_fills_the_cache,
        invalidations_outlast_the_read_deadline,
    );
    f.add_frontend(&["frontend.max_waiting_per_group=4"]).await;
    overload_is_an_error_that_clients_do_not_retry(&f).await;

    f.stop_database();
    let mut client = f.connect().await;
    for command in ["GET rows:90", "MGET gated:1 rows:91", "EXISTS rows:92"] {
        let reply = client.call(command).await;
        reply.assert_error("TRYAGAIN origin-unavailable:", "");
    }
    let reply = client.call("MGET gated:1").await;
    assert_eq!(reply, array([Reply::bulk("old")]));
}

async fn a_miss_past_the_deadline_still_fills_the_cache(f: &Fixture) {
    let mut client = f.connect().await;
    let blocked = f.block_loads();
    let commands = [
        "GET gated:1",
        "MGET rows:1 gated:1",
        "GCACHE.GET gated:1",
        "EXISTS gated:1",
    ];
    for reply in client.pipeline(&commands).await {
        reply.assert_error("TRYAGAIN deadline:", "");
    }
    assert_usable(&mut client).await;
    drop(blocked);
    f.until_cached("gated:1", true).await;
    let (name, label) = ("gcache_origin_loaded_keys_total", "group=\"gated\"");
    assert_eq!(
        metrics::sum(f.cluster.node_admin(0), name, &[label]).await,
        1.0
    );
}

async fn invalidations_outlast_the_read_deadline(f: &Fixture) {
    let (mut writer, mut reader) = (f.connect().await, f.connect().await);
    let _blocked = f.block_loads();
    f.cluster.process(0).signal(Signal::SIGSTOP);
    writer.send(&encode_all(&["PING", "DEL rows:2"])).await;
    writer.reply().await;
    let read = reader.call("GET gated:3").await;
    f.cluster.process(0).signal(Signal::SIGCONT);
    read.assert_error("TRYAGAIN deadline:", "");
    assert_eq!(writer.reply().await, Reply::Integer(1));
}

async fn overload_is_an_error_that_clients_do_not_retry(f: &Fixture) {
    let (mut waiting, mut client) = (f.connect().await, f.connect().await);
    let blocked = f.block_loads();
    waiting
        .send(&encode_all(&["MGET gated:11 gated:12 gated:13 gated:14"]))
        .await;
    f.until_waiting(4).await;
    let reply = client.call("GET gated:15").await;
    reply.assert_error("OVERLOADED overloaded:", "max_waiting_per_group");
    assert_eq!(client.call("GET rows:15").await, Reply::bulk("old"));
    drop(blocked);
    assert_eq!(
        waiting.reply().await.elements(),
        vec![Reply::bulk("old"); 4]
    );
}
