//! Properties of the proxy's parsers and of its state machine.

use std::time::Duration;

use super::client::commands::Reply;
use super::policy::local::Local;
use super::policy::{Context, Shared};
use super::protocol::batch::{Batch, Extent, extent};
use super::protocol::startup::{Login, Packet};
use super::protocol::values::Codec;
use super::protocol::wire::{self, Description};
use super::session::relay::Relay;
use gcache_types::property::{Property, take, texts};

/// The properties that the fuzzer checks in this crate.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "relayed stream",
        check: relayed,
        seeds: || vec![conversation()],
        tokens: "P B D E S Q H C F c d f Z G T 1 2 3 I N \0\0\0\x04 \0\0\0\x05 BEGIN PREPARE SELECT FROM",
    },
    Property {
        name: "lone read",
        check: lone_read,
        seeds: || vec![messages(&BATCH[1..])],
        tokens: "B D E S H C P \0 \0\x01 \0\0\0\x04",
    },
    Property {
        name: "prepared read",
        check: crate::preparation::check_text,
        seeds: || {
            texts(&[
                "SELECT a, 1.5 /* b */ FROM t JOIN u ON c = 'd''e' WHERE f IN (1, 3000000000) -- g",
            ])
        },
        tokens: "' '' \" /* */ -- \n $1 $$ E U& :: ( ) , ; . = < IN AND BETWEEN LIKE 0 2147483648 é date",
    },
    Property {
        name: "binary value",
        check: value,
        seeds: || {
            let texts = [
                "-12.5",
                "{1,NULL}",
                "{\"a\\\"\",b}",
                "2025-01-02 03:04:05.6+05:30",
                "1 mon -04:05:06",
            ];
            let binary = [
                &b"\0\x02\0\0\x40\0\0\x01\0\x0c\x13\x88"[..],
                b"\0\0\x01\x02\x03\x04\x05\x06",
            ];
            texts
                .map(str::as_bytes)
                .into_iter()
                .chain(binary)
                .map(Vec::from)
                .collect()
        },
        tokens: "{ } , \" \\ NULL infinity NaN - + : . 9999999999 days BC",
    },
    Property {
        name: "gcache's reply",
        check: |input| drop(Reply::decode(input).map(|it| it.map(|it| (it.outcome(), it.skip())))),
        seeds: || {
            texts(&[
                "$-1\r\n",
                "-NOAUTH a\r\n",
                "*3\r\n$1\r\na\r\n$11\r\ngcache; hit\r\n:0\r\n",
            ])
        },
        tokens: "\r\n + - : $ * $-1 *3 ;\tskip=",
    },
];

const BATCH: [(u8, &[u8]); 5] = [
    (b'P', b"\0SELECT a FROM t WHERE b = $1\0\0\x01\0\0\0\x17"),
    (b'B', b"\0\0\0\x01\0\x01\0\x01\0\0\0\x04\0\0\0\x07\0\0"),
    (b'D', b"P\0"),
    (b'E', b"\0\0\0\0\0"),
    (b'S', b""),
];

const ROW_DESCRIPTION: &[u8] = b"\0\x01a\0\0\0\0\0\0\0\0\0\0\x17\0\x04\xff\xff\xff\xff\0\0";

fn messages(messages: &[(u8, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for (kind, body) in messages {
        wire::write(&mut out, *kind, &[body]);
    }
    out
}

/// Segments of input, each after its direction and its length.
fn conversation() -> Vec<u8> {
    let ready = (b'Z', &b"I"[..]);
    let segments = [
        (
            1,
            messages(&[(b'K', b"12345678"), (b'S', b"TimeZone\0UTC\0"), ready]),
        ),
        (0, messages(&BATCH)),
        (
            1,
            messages(&[
                (b'1', b""),
                (b'2', b""),
                (b'T', ROW_DESCRIPTION),
                (b'C', b"SELECT 0\0"),
                ready,
            ]),
        ),
        (
            0,
            messages(&[(b'Q', b"COPY t FROM STDIN\0"), (b'd', b"1\n"), (b'c', b"")]),
        ),
        (
            1,
            messages(&[(b'G', b"\0\0\0"), (b'E', b"SERROR\0\0"), ready]),
        ),
    ];
    segments
        .into_iter()
        .flat_map(|(side, bytes)| [vec![side, bytes.len() as u8], bytes].concat())
        .collect()
}

/// Without gcache, each side gets the other's bytes in order, apart from an incomplete last message.
fn relayed(mut input: &[u8]) {
    let shared = Shared {
        threshold: Some(Duration::ZERO),
        ..Shared::default()
    };
    let context = &mut Context {
        shared: &shared,
        local: &mut Local::default(),
        now: Duration::ZERO,
    };
    let login = Login {
        is_cacheable: true,
        ..Login::default()
    };
    let (mut relay, mut requests, mut replies) = (Relay::new(login), Vec::new(), Vec::new());
    while !input.is_empty() {
        let (side, length) = (take::<1>(&mut input), take::<1>(&mut input) as usize);
        let segment = input
            .split_off(..length.min(input.len()))
            .unwrap_or_default();
        if side % 2 == 0 {
            relay.receive_from_client(segment, context);
            requests.extend_from_slice(segment);
        } else {
            relay.receive_from_server(segment, context);
            replies.extend_from_slice(segment);
        }
    }
    relay.end_batch_wait(context);
    let complete = |bytes: &[u8]| {
        wire::messages(bytes)
            .map(|it| wire::HEADER_BYTES + it.body.len())
            .sum::<usize>()
    };
    assert!(!relay.is_broken && requests.starts_with(relay.server_output()));
    assert!(complete(&requests) < requests.len() || requests == relay.server_output());
    if !replies.windows(5).any(|it| it == b"-PLUS") {
        assert!(
            replies.starts_with(relay.client_output())
                && relay.client_output().len() >= complete(&replies)
        );
    }
}

/// The replies to a lone read are whole messages.
fn lone_read(input: &[u8]) {
    drop(Packet::parse(input));
    let Extent::Lone(count) = extent(input) else {
        return;
    };
    let description =
        Description::parse(b"\0\x01\0\0\0\x17", ROW_DESCRIPTION).expect("it is valid");
    let result = br#"{"columns":[{"name":"a","type":23}],"rows":[["1"],[null]]}"#;
    let replies = Batch::new(&input[..count])
        .and_then(|it| it.replies(result, &it.convert(description, &[])?.1, false));
    let replies = replies.unwrap_or_default();
    let mut rest = &*replies;
    while wire::take_message(&mut rest).is_some() {}
    assert!(rest.is_empty());
}

/// No input causes a panic, and a value that has been converted once is stable.
fn value(input: &[u8]) {
    for oid in [
        16, 17, 20, 700, 701, 1007, 1009, 1082, 1083, 1184, 1186, 1700, 2950, 3802,
    ] {
        let codec = Codec::of(oid, &[]).expect("it is supported");
        let round_trip = |text: &str| {
            let mut binary = Vec::new();
            codec.write_binary(text, &mut binary)?;
            codec.to_text(&binary)
        };
        for text in [
            codec.to_text(input),
            round_trip(&String::from_utf8_lossy(input)),
        ]
        .into_iter()
        .flatten()
        {
            // Only the server's own style of an interval is parsed.
            assert!(
                oid == 1186 || round_trip(&text).as_ref() == Some(&text),
                "{oid}: {text}"
            );
        }
    }
}
