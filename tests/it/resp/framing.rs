//! Inline commands, split commands, and input that is not RESP.

use super::fixture::{Fixture, assert_usable};
use crate::testkit::http::request;
use crate::testkit::resp::{Reply, encode_all, shown};

pub(super) async fn inline_and_empty_commands_are_accepted(f: &Fixture) {
    let mut client = f.connect().await;
    let input = b"PING\r\n\r\n*0\r\n  get   scores:Tom\n\nECHO \"a b\"\r\n*1\r\n$4\r\nPING\r\n";
    client.send(input).await;
    client.half_close().await;
    let replies = shown(&client.until_closed().await);
    assert_eq!(replies, r"+PONG\r\n$3\r\n630\r\n$3\r\na b\r\n+PONG\r\n");
}

pub(super) async fn commands_may_be_split_at_any_byte(f: &Fixture) {
    let mut client = f.connect().await;
    let ping = encode_all(&["PING"]);
    for command in [&encode_all(&["GET scores:Tom"])[..], b"GET scores:Tom\r\n"] {
        for split in 1..command.len() {
            // The reply to PING shows that the server has read the first part, and does not wait for the second.
            client.send(&[&ping, &command[..split]].concat()).await;
            assert_eq!(client.reply().await, Reply::simple("PONG"));
            client.send(&command[split..]).await;
            assert_eq!(client.reply().await, Reply::bulk("630"), "{split}");
        }
    }
}

pub(super) async fn malformed_input_gets_an_error_and_a_close(f: &Fixture) {
    const PROTOCOL: &str = "PROTOCOL Protocol error:";
    let nested = b"*1\r\n".repeat(10_000);
    let endless_length = [&b"*"[..], &[b'1'; 100_000]].concat();
    let endless_line = vec![b'a'; (1 << 20) + 16];
    for (input, prefix) in [
        (&b"*x\r\n"[..], PROTOCOL),
        (b"*\r\n", PROTOCOL),
        (b"*1\r\n:1\r\n", PROTOCOL),
        (b"*1\r\n$-1\r\n", PROTOCOL),
        (b"*1\r\n$+4\r\nPING\r\n", PROTOCOL),
        (b"*1\r\n$3\r\nPING\r\n", PROTOCOL),
        (b"ECHO \"unbalanced\r\n", PROTOCOL),
        (&nested, PROTOCOL),
        (&endless_length, PROTOCOL),
        (&endless_line, PROTOCOL),
        (b"*2147483647\r\n", PROTOCOL),
        (b"*2\r\n$3\r\nGET\r\n$536870912\r\n", PROTOCOL),
        (b"*1\r\n$18446744073709551615\r\n", PROTOCOL),
        (b"*1\r\n$18446744073709551620\r\nPING\r\n", PROTOCOL),
    ] {
        let mut client = f.connect().await;
        let valid = encode_all(&["GET scores:Tom"]);
        client.send(&[&valid, input].concat()).await;
        assert_eq!(client.reply().await, Reply::bulk("630"), "{}", shown(input));
        let reply = client.reply().await;
        assert!(reply.is_error(prefix), "{}: {reply:?}", shown(input));
        client.assert_closed().await;
    }
    assert_usable(&mut f.connect().await).await;
}

pub(super) async fn http_gets_an_error_and_its_body_is_not_run(f: &Fixture) {
    f.connect().await.call("GET scores:key-80").await;
    for method in ["POST", "GET", "PUT"] {
        let mut client = f.connect().await;
        let body = b"DEL scores:key-80\r\n";
        client.send(&request(method, "/", &[], body)).await;
        let replies = String::from_utf8(client.until_closed().await).unwrap();
        assert!(replies.contains("HTTP"), "{method}: {replies:?}");
        let are_errors = replies
            .lines()
            .all(|line| line.starts_with("-ERR") || line.starts_with("-PROTOCOL"));
        assert!(are_errors, "{method}: {replies:?}");
    }
    assert!(f.is_cached("scores:key-80").await);
}
