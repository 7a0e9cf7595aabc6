//! `MULTI`, `EXEC` and `DISCARD`.

use super::fixture::{Fixture, array, assert_usable, ok};
use crate::testkit::resp::Reply;

pub(super) async fn exec_returns_the_replies_of_the_queued_commands(f: &Fixture) {
    let mut client = f.connect().await;
    let commands = [
        "MULTI",
        "GET scores:Tom",
        "MGET scores:none others:Tom",
        "PING",
        "DEL scores:key-70",
        "GET broken:Tom",
        "EXEC",
    ];
    let replies = client.pipeline(&commands).await;
    assert_eq!(replies[0], ok());
    assert_eq!(replies[1..6], vec![Reply::simple("QUEUED"); 5]);
    let (failed, succeeded) = replies[6].elements().split_last().unwrap();
    let expected = [
        Reply::bulk("630"),
        array([Reply::Null, Reply::bulk("630")]),
        Reply::simple("PONG"),
        Reply::Integer(1),
    ];
    assert_eq!(succeeded, expected);
    failed.assert_error("BADSTATEMENT bad-statement:", "");

    assert_eq!(client.pipeline(&["MULTI", "EXEC"]).await, [ok(), array([])]);
    for command in ["EXEC", "DISCARD"] {
        let expected = Reply::Error(format!("ERR {command} without MULTI"));
        assert_eq!(client.call(command).await, expected);
    }
    let replies = client.pipeline(&["MULTI", "MULTI", "DISCARD"]).await;
    replies[1].assert_error("ERR", "nested");
    assert_eq!(replies[2], ok());

    // More keys than a connection may have in flight.
    let mut commands = vec!["MULTI".to_owned()];
    commands.extend((0..2500).map(|n| format!("GET others:key-{}", n % 1000)));
    commands.push("EXEC".to_owned());
    let values = (0..2500).map(|n| Reply::bulk(format!("value-{}", n % 1000)));
    let reply = client.pipeline(&commands).await.pop();
    assert_eq!(reply, Some(Reply::Array(values.collect())));
}

pub(super) async fn a_rejected_command_aborts_the_transaction(f: &Fixture) {
    let mut client = f.connect().await;
    client.call("GET scores:key-71").await;
    for (command, prefix) in [
        ("NOSUCH", "ERR unknown command"),
        ("GET", "ERR wrong number of arguments"),
        ("SET scores:Tom 1", "ERR gcache is read-through"),
        ("GET typo:Tom", "NOSUCHGROUP no-such-group:"),
        ("GET Tom", "BADKEY bad-key:"),
    ] {
        let commands = ["MULTI", "DEL scores:key-71", command, "PING", "EXEC"];
        let replies = client.pipeline(&commands).await;
        replies[2].assert_error(prefix, "");
        assert_eq!(replies[3], Reply::simple("QUEUED"));
        replies[4].assert_error("EXECABORT", "");
        assert_usable(&mut client).await;
    }
    let replies = client
        .pipeline(&["MULTI", "DEL scores:key-71", "EXEC now"])
        .await;
    replies[2].assert_error("EXECABORT", "wrong number of arguments");
    assert_usable(&mut client).await;
    assert!(f.is_cached("scores:key-71").await);
}

pub(super) async fn queued_deletes_run_only_on_exec(f: &Fixture) {
    let mut client = f.connect().await;
    client.call("GET scores:key-72").await;
    let queue = ["MULTI", "DEL scores:key-72"];
    client.pipeline(&queue).await;
    assert_eq!(client.call("DISCARD").await, ok());

    let mut leaving = f.connect().await;
    leaving.pipeline(&queue).await;
    leaving.half_close().await;
    leaving.assert_closed().await;

    client.pipeline(&queue).await;
    assert!(f.is_cached("scores:key-72").await);
    assert_eq!(client.call("EXEC").await, array([Reply::Integer(1)]));
    assert!(!f.is_cached("scores:key-72").await);
}

#[tokio::test]
async fn open_transactions_count_against_max_unread_and_time_out() {
    let mut f = Fixture::memory(&[]).await;
    f.add_frontend(&["frontend.max_unread=1MiB"]).await;
    let echo = format!("ECHO {}", "x".repeat(700 << 10));
    let (mut first, mut second) = (f.connect().await, f.connect().await);
    let replies = first.pipeline(&["MULTI", &echo]).await;
    assert_eq!(replies[1], Reply::simple("QUEUED"));
    let replies = second.pipeline(&["MULTI", &echo, "EXEC"]).await;
    replies[1].assert_error("OVERLOADED overloaded:", "frontend.max_unread");
    replies[2].assert_error("EXECABORT", "");
    assert_eq!(first.call("DISCARD").await, ok());
    f.until_metric("gcache_frontend_unread_bytes", &[], 0.0)
        .await;

    f.add_frontend(&["frontend.idle_timeout=1s"]).await;
    let (mut idle, mut open) = (f.connect().await, f.connect().await);
    assert_eq!(open.call("MULTI").await, ok());
    let reply = open.reply().await;
    reply.assert_error("PROTOCOL Protocol error:", "frontend.idle_timeout");
    open.assert_closed().await;
    assert_usable(&mut idle).await;
}
