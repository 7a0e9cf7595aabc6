//! Reads, invalidations, refused commands, and the errors of each.

use super::fixture::{BIG_BYTES, Fixture, SPECIAL, array, assert_usable};
use crate::testkit::http::{ask, get};
use crate::testkit::resp::{Reply, encode};
use crate::testkit::wait::until;

/// Every command that takes a key.
const KEY_COMMANDS: [&str; 9] = [
    "GET",
    "MGET",
    "EXISTS",
    "TTL",
    "PTTL",
    "GCACHE.GET",
    "DEL",
    "UNLINK",
    "GCACHE.EXPIRE",
];

pub(super) async fn reads_return_null_only_for_missing_rows(f: &Fixture) {
    let mut client = f.connect().await;
    let (tom, empty) = (Reply::bulk("630"), Reply::bulk(""));
    let mixed = [tom.clone(), Reply::Null, empty.clone(), tom.clone()];
    for (command, expected) in [
        ("GET scores:Tom", tom),
        ("get scores:empty", empty),
        ("GET scores:tom", Reply::Null),
        ("GET scores:big", Reply::bulk("x".repeat(BIG_BYTES))),
        (
            "MGET scores:Tom others:none others:empty scores:Tom",
            array(mixed),
        ),
        ("EXISTS scores:none", Reply::Integer(0)),
        (
            "EXISTS others:key-20 scores:none others:key-20 scores:empty",
            Reply::Integer(3),
        ),
    ] {
        assert_eq!(client.call(command).await, expected, "{command}");
    }
    for command in KEY_COMMANDS {
        let reply = client.call(&format!("{command} typo:Tom")).await;
        let expected = "NOSUCHGROUP no-such-group: group \"typo\" does not exist";
        assert_eq!(reply, Reply::Error(expected.into()), "{command}");
    }
    let keys: Vec<_> = (0..1000).map(|n| format!("small:key-{n}")).collect();
    let values = (0..1000).map(|n| Reply::bulk(format!("value-{n}")));
    let reply = client.call(&format!("MGET {}", keys.join(" "))).await;
    assert_eq!(reply, Reply::Array(values.collect()));
}

pub(super) async fn keys_are_split_at_the_first_colon_and_not_decoded(f: &Fixture) {
    let mut client = f.connect().await;
    let longest = format!("scores:{}", "k".repeat(512));
    for (key, expected) in [
        (format!("scores:{SPECIAL}").as_bytes(), Reply::bulk(SPECIAL)),
        (longest.as_bytes(), Reply::bulk("long")),
        (b"scores:%54om", Reply::Null),
        (b"scores::Tom", Reply::Null),
        (b"scores:\xff\xfe", Reply::Null),
    ] {
        client.send(&encode(&[&b"GET"[..], key])).await;
        assert_eq!(client.reply().await, expected, "{}", key.escape_ascii());
    }
    for command in KEY_COMMANDS {
        for (key, prefix, part) in [
            ("Tom", "BADKEY bad-key:", "group:key"),
            ("", "BADKEY bad-key:", "group:key"),
            ("scores:", "BADKEY bad-key:", "empty"),
            (&format!("{longest}k"), "BADKEY bad-key:", "512"),
            // Django's key prefix.
            (":1:scores:Tom", "NOSUCHGROUP ", "group"),
            ("Scores:Tom", "NOSUCHGROUP no-such-group:", "Scores"),
        ] {
            let reply = client.call(&format!("{command} {key}")).await;
            reply.assert_error(prefix, part);
        }
    }
}

pub(super) async fn invalidations_count_the_keys_named(f: &Fixture) {
    let mut client = f.connect().await;
    for command in ["DEL", "UNLINK", "GCACHE.EXPIRE"] {
        client.call("MGET scores:key-30 others:key-30").await;
        assert!(f.is_cached("scores:key-30").await);
        let command = format!("{command} scores:key-30 others:key-30 scores:none scores:key-30");
        for _ in 0..2 {
            assert_eq!(client.call(&command).await, Reply::Integer(4));
        }
        for key in ["scores:key-30", "others:key-30"] {
            let reply = client.call(&format!("GCACHE.GET {key}")).await;
            assert!(reply.elements()[1].text().contains("fwd="), "{reply:?}");
        }
    }
    // Both protocols address the same entry.
    assert_eq!(
        ask(f.http(), "DELETE", "/v1/scores/key-30").await.status,
        204
    );
    assert_eq!(client.call("TTL scores:key-30").await, Reply::Integer(-2));
}

pub(super) async fn ttl_reports_freshness_without_loading(f: &Fixture) {
    let mut client = f.connect().await;
    client.call("GET lazy:none").await;
    for command in ["TTL lazy:key-40", "PTTL lazy:key-40", "TTL lazy:none"] {
        assert_eq!(client.call(command).await, Reply::Integer(-2), "{command}");
    }
    assert!(!f.is_cached("lazy:key-40").await);
    let commands = ["GET lazy:key-40", "PTTL lazy:key-40", "TTL lazy:key-40"];
    let replies = client.pipeline(&commands).await;
    let [_, Reply::Integer(milliseconds), Reply::Integer(seconds)] = replies[..] else {
        panic!("{replies:?}");
    };
    assert!(
        (3_400_000..=3_600_000).contains(&milliseconds),
        "{replies:?}"
    );
    assert!((3_400..=3_600).contains(&seconds), "{replies:?}");
    until("TTL rounds down", async || {
        let Reply::Integer(before) = client.call("PTTL lazy:key-40").await else {
            panic!("PTTL returns an integer");
        };
        let Reply::Integer(seconds) = client.call("TTL lazy:key-40").await else {
            panic!("TTL returns an integer");
        };
        assert!(seconds * 1000 <= before, "{seconds} s after {before} ms");
        // Only here does rounding down differ from rounding to the nearest second.
        (before % 1000 > 700).then_some(()).ok_or(before)
    })
    .await;
    for command in ["TTL lazy:key-41", "PTTL lazy:key-42"] {
        let (_, key) = command.split_once(' ').unwrap();
        client.call(&format!("GET {key}")).await;
        client.call(&format!("GCACHE.EXPIRE {key}")).await;
        assert_eq!(client.call(command).await, Reply::Integer(0), "{command}");
    }
}

pub(super) async fn gcache_get_returns_the_cache_status_and_age(f: &Fixture) {
    let mut client = f.connect().await;
    for (key, value) in [
        ("key-50", Reply::bulk("value-50")),
        ("none-50", Reply::Null),
    ] {
        for status in ["gcache; fwd=miss", "gcache; hit"] {
            let reply = client.call(&format!("GCACHE.GET scores:{key}")).await;
            let [found, cache_status, Reply::Integer(0..200)] = reply.elements() else {
                panic!("{reply:?}");
            };
            assert_eq!(*found, value);
            assert!(cache_status.text().starts_with(status), "{reply:?}");
        }
    }
    until("the status and a nonzero age equal HTTP's", async || {
        let response = get(f.http(), "/v1/scores/key-50").await;
        let age: i64 = response.header("age").unwrap().parse().unwrap();
        let status = Reply::bulk(response.cache_status());
        let expected = array([Reply::bulk("value-50"), status, Reply::Integer(age)]);
        let reply = client.call("GCACHE.GET scores:key-50").await;
        (age > 0 && reply == expected).then_some(()).ok_or(reply)
    })
    .await;
}

pub(super) async fn one_failed_key_fails_the_whole_command(f: &Fixture) {
    let mut client = f.connect().await;
    for (key, prefix) in [
        ("broken:Tom", "BADSTATEMENT bad-statement:"),
        ("small:big", "VALUETOOLARGE value-too-large:"),
        ("typo:Tom", "NOSUCHGROUP no-such-group:"),
        ("scores:", "BADKEY bad-key:"),
    ] {
        for command in [
            format!("GET {key}"),
            format!("GCACHE.GET {key}"),
            format!("MGET scores:Tom {key} scores:none"),
            format!("EXISTS {key} scores:Tom"),
        ] {
            client.call(&command).await.assert_error(prefix, "");
        }
    }
}

pub(super) async fn an_invalid_key_does_not_cancel_other_invalidations(f: &Fixture) {
    let mut client = f.connect().await;
    let long = format!("scores:{}", "k".repeat(513));
    for (invalid, prefix) in [
        ("typo:Tom", "NOSUCHGROUP no-such-group:"),
        ("scores:", "BADKEY bad-key:"),
        ("Tom", "BADKEY bad-key:"),
        (&long, "BADKEY bad-key:"),
    ] {
        let keys = format!("{invalid} scores:key-80 {invalid} others:key-81");
        for commands in [
            format!("DEL {keys}"),
            format!("UNLINK {keys}"),
            format!("GCACHE.EXPIRE {keys}"),
            format!("MULTI;DEL scores:key-80;DEL {invalid};DEL others:key-81;EXEC"),
        ] {
            client.call("MGET scores:key-80 others:key-81").await;
            let replies = client
                .pipeline(&commands.split(';').collect::<Vec<_>>())
                .await;
            match &replies[..] {
                [reply] => reply.assert_error(prefix, ""),
                _ => replies[4].elements()[1].assert_error(prefix, ""),
            }
            for key in ["scores:key-80", "others:key-81"] {
                assert!(!f.is_cached(key).await, "{commands}: {key}");
            }
        }
    }
}

pub(super) async fn refused_commands_leave_the_connection_usable(f: &Fixture) {
    let mut client = f.connect().await;
    client.call("GET scores:key-60").await;
    let refusal = "ERR gcache is read-through: change the row, commit, then DEL the key";
    for command in [
        "SET scores:key-60 new",
        "set scores:key-60 new NX EX 10",
        "SETEX scores:key-60 10 new",
        "PSETEX scores:key-60 10 new",
        "SETNX scores:key-60 new",
        "MSET scores:key-60 new",
        "MSETNX scores:key-60 new",
        "GETSET scores:key-60 new",
        "EXPIRE scores:key-60 0",
        "PEXPIRE scores:key-60 0",
        "FLUSHDB",
        "FLUSHALL ASYNC",
    ] {
        let reply = client.call(command).await;
        assert_eq!(reply, Reply::Error(refusal.into()), "{command}");
    }
    assert!(f.is_cached("scores:key-60").await);
    let reply = client.call("CLIENT TRACKING ON").await;
    reply.assert_error("ERR", "acknowledged DEL");
    for name in ["NOSUCH", "hgetall", "SUBSCRIBE", "WATCH", "GETX", ""] {
        let reply = client.call(&format!("{name} scores:Tom")).await;
        reply.assert_error(&format!("ERR unknown command '{name}'"), "");
    }
    assert_usable(&mut client).await;
}

pub(super) async fn wrong_arguments_are_errors(f: &Fixture) {
    let mut client = f.connect().await;
    let others = ["ECHO", "AUTH", "SELECT", "CLIENT", "PING a b", "MULTI a"];
    let extra = ["GET scores:Tom scores:Tom", "TTL scores:Tom 1"];
    for command in [&KEY_COMMANDS[..], &others, &extra].concat() {
        let name = command.split(' ').next().unwrap().to_lowercase();
        let expected = format!("ERR wrong number of arguments for '{name}' command");
        assert_eq!(client.call(command).await, Reply::Error(expected));
    }
    for options in ["AFTER", "BEFORE now", "AFTER now now"] {
        let command = format!("GCACHE.GET scores:Tom {options}");
        client.call(&command).await.assert_error("ERR", "");
    }
    assert_usable(&mut client).await;
}

pub(super) async fn echoed_input_cannot_break_framing(f: &Fixture) {
    let mut client = f.connect().await;
    let long = "é".repeat(100_000);
    for text in [
        &b"a\r\n+OK\r\n"[..],
        b"a\nb\rc",
        b"\x1b[2J\0\xff",
        long.as_bytes(),
    ] {
        let group = [text, b":Tom"].concat();
        for command in [
            &[text, text][..],
            &[b"GET", text],
            &[b"GET", &group],
            &[b"CLIENT", text],
            &[b"CLIENT", b"SETINFO", text, text],
            &[b"HELLO", b"3", text],
            &[b"GCACHE.GET", b"scores:Tom", text, text],
            &[b"GCACHE.GET", b"scores:Tom", b"AFTER", text],
        ] {
            client.send(&encode(command)).await;
            let reply = client.reply().await;
            let is_safe = |text: &str| text.len() < 2048 && !text.contains(char::is_control);
            let is_expected = matches!(&reply, Reply::Error(text) if is_safe(text));
            assert!(is_expected, "{reply:?}");
            assert_usable(&mut client).await;
        }
    }
}
