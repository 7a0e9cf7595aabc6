//! The commands with which clients open and check a connection.

use std::collections::BTreeMap;

use super::fixture::{Fixture, array, assert_usable, ok};
use crate::testkit::resp::{Reply, encode, encode_all, shown};

/// The fields of a reply to `HELLO`, which is a map in RESP3 and a flat array in RESP2.
#[track_caller]
fn hello_fields(reply: &Reply, protocol: i64) -> BTreeMap<String, Reply> {
    let fields: BTreeMap<_, _> = match (reply, protocol) {
        (Reply::Map(pairs), 3) => pairs.iter().map(|it| (it.0.text(), it.1.clone())).collect(),
        (Reply::Array(flat), 2) => flat
            .chunks(2)
            .map(|it| (it[0].text(), it[1].clone()))
            .collect(),
        _ => panic!("not a HELLO reply in RESP{protocol}: {reply:?}"),
    };
    assert_eq!(fields["proto"], Reply::Integer(protocol));
    fields
}

pub(super) async fn hello_selects_the_protocol_at_its_position(f: &Fixture) {
    let mut client = f.connect().await;
    for (command, protocol) in [("HELLO", 2), ("HELLO 3", 3), ("hello", 3), ("HELLO 2", 2)] {
        let fields = hello_fields(&client.call(command).await, protocol);
        assert_eq!(fields["server"], Reply::bulk("gcache"));
        assert_eq!(fields["version"], Reply::bulk("7.2.4"));
        assert_eq!(fields["mode"], Reply::bulk("standalone"));
        assert_eq!(fields["role"], Reply::bulk("master"));
        assert_eq!(fields["modules"], array([]));
        assert!(matches!(fields["id"], Reply::Integer(1..)), "{fields:?}");
        assert_eq!(fields["id"], client.call("CLIENT ID").await);
    }
    let other_id = f.connect().await.call("CLIENT ID").await;
    assert_ne!(client.call("CLIENT ID").await, other_id);

    // Each read is still in flight when the next HELLO is parsed.
    let commands = [
        "GET scores:none-1",
        "HELLO 3",
        "GET scores:none-2",
        "MGET scores:none-3",
        "HELLO 2",
        "MGET scores:none-4",
        "QUIT",
    ];
    client.send(&encode_all(&commands)).await;
    let bytes = client.until_closed().await;
    let text = String::from_utf8_lossy(&bytes);
    assert!(text.starts_with("$-1\r\n%7\r\n"), "{text:?}");
    assert!(text.contains("*0\r\n_\r\n*1\r\n_\r\n*14\r\n"), "{text:?}");
    assert!(text.ends_with("*0\r\n*1\r\n$-1\r\n+OK\r\n"), "{text:?}");
}

pub(super) async fn a_failed_hello_changes_nothing(f: &Fixture) {
    let mut client = f.connect().await;
    for (command, prefix) in [
        ("HELLO 1", "NOPROTO"),
        ("HELLO 4", "NOPROTO"),
        ("HELLO three", "ERR"),
        ("HELLO 3 AUTH default", "ERR"),
        ("HELLO 3 SETNAME", "ERR"),
        ("HELLO 3 SETNAME a\nb", "ERR"),
        ("HELLO 3 SETNAME app UNKNOWN", "ERR"),
    ] {
        client.call(command).await.assert_error(prefix, "");
        hello_fields(&client.call("HELLO").await, 2);
        assert_eq!(client.call("CLIENT GETNAME").await, Reply::Null);
    }
}

pub(super) async fn a_pipelined_client_handshake_succeeds(f: &Fixture) {
    let mut client = f.connect().await;
    let commands = [
        "HELLO 3 SETNAME shop",
        "CLIENT SETINFO LIB-NAME redis-py",
        "CLIENT SETINFO LIB-VER 8.2.0",
        "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none",
        "SELECT 0",
        "CLIENT GETNAME",
        "GET scores:Tom",
    ];
    let replies = client.pipeline(&commands).await;
    hello_fields(&replies[0], 3);
    assert_eq!(replies[1..3], [ok(), ok()]);
    replies[3].assert_error("ERR unknown command", "");
    let expected = [ok(), Reply::bulk("shop"), Reply::bulk("630")];
    assert_eq!(replies[4..], expected);
    let version = concat!("gcache_version:", env!("CARGO_PKG_VERSION"));
    for command in ["INFO", "INFO REPLICATION", "info server unknown"] {
        let info = client.call(command).await.text();
        for line in [
            "redis_version:7.2.4",
            "redis_mode:standalone",
            "loading:0",
            "role:master",
            "connected_slaves:0",
            "cluster_enabled:0",
        ] {
            assert!(info.contains(&format!("{line}\r\n")), "{line} in {info}");
        }
        assert!(info.contains(version), "{info}");
    }
}

pub(super) async fn connection_commands_behave_as_in_redis(f: &Fixture) {
    let mut client = f.connect().await;
    for (command, expected) in [
        ("PING", Reply::simple("PONG")),
        ("pInG hello", Reply::bulk("hello")),
        ("ECHO ", Reply::bulk("")),
        ("CLIENT GETNAME", Reply::Null),
        ("client setname shop", ok()),
        ("CLIENT GETNAME", Reply::bulk("shop")),
        ("CLIENT SETNAME ", ok()),
        ("CLIENT GETNAME", Reply::Null),
    ] {
        assert_eq!(client.call(command).await, expected, "{command}");
    }
    for command in ["SELECT 1", "SELECT -1", "SELECT a", "CLIENT SETNAME a\r\nb"] {
        client.call(command).await.assert_error("ERR", "");
    }
    let binary: Vec<u8> = (0..=255).collect();
    client.send(&encode(&[&b"ECHO"[..], &binary])).await;
    assert_eq!(client.reply().await, Reply::Bulk(binary));

    let commands = ["GET scores:key-10", "QUIT", "DEL scores:key-10", "PING"];
    client.send(&encode_all(&commands)).await;
    let rest = shown(&client.until_closed().await);
    assert_eq!(rest, r"$8\r\nvalue-10\r\n+OK\r\n");
    assert!(f.is_cached("scores:key-10").await);
}

pub(super) async fn auth_without_tokens_behaves_as_redis_without_a_password(f: &Fixture) {
    let mut client = f.connect().await;
    let reply = client.call("AUTH secret").await;
    reply.assert_error("ERR", "without any password configured");
    assert_eq!(client.call("AUTH default secret").await, ok());
    let reply = client.call("AUTH ann secret").await;
    reply.assert_error("WRONGPASS", "");
    hello_fields(&client.call("HELLO 3 AUTH default secret").await, 3);
    assert_usable(&mut client).await;
}
