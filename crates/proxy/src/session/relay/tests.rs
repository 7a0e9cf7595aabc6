//! Prepared reads in the cases that a real server cannot be made to produce on demand.

use std::time::Duration;

use super::Relay;
use crate::policy::local::Local;
use crate::policy::{Context, Shared};
use crate::protocol::startup::Login;
use crate::protocol::wire::{self, Reader};

const READ: &[u8] = b"Q\0\0\0\x14SELECT a FROM t\0";
const FACTS: &[u8] =
    br#"{"tables":[{"oid":20000,"row_type":"t","width":1}],"overloads":"{}","newest":[1,1],
    "columns":[],"settings":[]}"#;

/// One connection of a proxy without a group, and its server.
struct Connection {
    relay: Relay,
    shared: Shared,
    local: Local,
    process_id: &'static [u8],
    /// The server fails the first request with this type that contains this text, with this SQLSTATE.
    failure: Option<(u8, &'static str, &'static str)>,
    /// The texts that the server has parsed, and the simple queries that it has run.
    log: Vec<String>,
}

impl Connection {
    fn new(process_id: &'static [u8]) -> Self {
        let mut connection = Self {
            relay: Relay::new(Login {
                is_cacheable: true,
                ..Login::default()
            }),
            shared: Shared {
                is_alone: true,
                preparation: Some(Default::default()),
                ..Shared::default()
            },
            local: Local::default(),
            process_id,
            failure: None,
            log: Vec::new(),
        };
        let mut greeting = Vec::new();
        for (kind, body) in [
            (b'S', &b"server_version\x0015.1\0"[..]),
            (b'K', b"1234abcd"),
            (b'Z', b"I"),
        ] {
            wire::write(&mut greeting, kind, &[body]);
        }
        connection.event(|relay, cx| relay.receive_from_server(&greeting, cx));
        connection.take_replies();
        connection
    }

    fn event<T>(&mut self, handle: impl FnOnce(&mut Relay, &mut Context<'_>) -> T) -> T {
        let (shared, local, now) = (&self.shared, &mut self.local, Duration::from_secs(1));
        handle(&mut self.relay, &mut Context { shared, local, now })
    }

    /// Answers the requests so far, one byte at a time.
    fn serve(&mut self) {
        let requests = self.relay.server_output().to_vec();
        self.relay.sent_to_server(requests.len());
        let (mut out, mut is_skipping, mut row) = (Vec::new(), false, None);
        for request in wire::messages(&requests) {
            let text = String::from_utf8_lossy(request.body).into_owned();
            let fails = |(kind, part, _): &mut (u8, &str, &str)| {
                *kind == request.kind && text.contains(*part)
            };
            if is_skipping && request.kind != b'S' {
                continue;
            } else if let Some((_, _, code)) = self.failure.take_if(fails) {
                wire::write_error(&mut out, "ERROR", code, "");
                is_skipping = true;
            }
            let replies: &[u8] = match request.kind {
                b'S' => b"Z",
                _ if is_skipping => b"",
                b'Q' => b"TCZ",
                b'P' => b"1",
                b'B' => b"2",
                b'C' => b"3",
                b'D' if text.starts_with('S') => b"tT",
                b'D' => b"T",
                _ => b"DC",
            };
            if matches!(request.kind, b'P' | b'Q') {
                self.log.push(format!("{}{text}", char::from(request.kind)));
            }
            if text.contains("pg_backend_pid") {
                row = Some(self.process_id);
            } else if text.contains("_gcache_proxy_admission") {
                row = Some(FACTS);
            }
            for kind in replies {
                match (kind, row) {
                    (b'D', Some(row)) => wire::write(
                        &mut out,
                        b'D',
                        &[b"\0\x01", &(row.len() as u32).to_be_bytes(), row],
                    ),
                    (b'D', None) => {}
                    (b'Z', _) => wire::write(&mut out, b'Z', &[b"I"]),
                    _ => wire::write(&mut out, *kind, &[b"\0\0"]),
                }
            }
        }
        for byte in out {
            self.event(|relay, cx| relay.receive_from_server(&[byte], cx));
        }
    }

    /// The types of the client's replies, and the SQLSTATE of an error.
    fn take_replies(&mut self) -> String {
        while !self.relay.server_output().is_empty() {
            self.serve();
        }
        assert!(!self.relay.is_broken && self.relay.is_between_transactions());
        let output = self.relay.client_output().to_vec();
        self.relay.sent_to_client(output.len());
        let describe = |it: wire::Message<'_>| match wire::error_field(it.body, b'C') {
            Some(code) if it.kind == b'E' => String::from_utf8_lossy(code).into_owned(),
            _ => char::from(it.kind).into(),
        };
        wire::messages(&output).map(describe).collect()
    }

    fn send(&mut self) {
        self.log.clear();
        self.event(|relay, cx| relay.receive_from_client(READ, cx));
    }

    fn read(&mut self) -> String {
        self.send();
        self.take_replies()
    }

    fn has_sent_original(&self) -> bool {
        self.log.iter().any(|it| it.starts_with('Q'))
    }

    fn prepared() -> Self {
        let mut connection = Self::new(b"1234");
        (0..20).for_each(|_| assert_eq!(connection.read(), "TCZ"));
        assert_eq!(connection.log, [""; 0]);
        connection
    }
}

#[test]
fn a_simple_query_whose_commit_fails_is_not_completed() {
    let mut connection = Connection::prepared();
    connection.failure = Some((b'S', "", "40001"));
    assert_eq!(connection.read(), "T40001Z");
}

#[test]
fn the_original_follows_only_an_error_that_it_might_not_have_had() {
    for (code, replies) in [
        ("0A000", "TCZ"),
        ("26000", "TCZ"),
        ("40P01", "40P01Z"),
        ("53200", "53200Z"),
    ] {
        let mut connection = Connection::prepared();
        connection.failure = Some((b'B', "_gcache_proxy_2", code));
        assert_eq!(connection.read(), replies);
        assert_eq!(connection.has_sent_original(), replies == "TCZ");
    }
}

#[test]
fn a_cancel_request_that_the_server_has_missed_ends_the_read() {
    let mut connection = Connection::prepared();
    connection.failure = Some((b'B', "_gcache_proxy_1", "0A000"));
    connection.send();
    connection.event(Relay::cancel);
    assert_eq!(connection.take_replies(), "57014Z");
    assert!(!connection.has_sent_original());
}

#[test]
fn no_statement_is_left_behind_a_pooler() {
    let (mut connection, mut own) = (Connection::new(b"5678"), Vec::new());
    for _ in 0..50 {
        assert_eq!(connection.read(), "TCZ");
        assert!(connection.has_sent_original());
        own.extend(connection.log.drain(..).filter(|it| it.starts_with('P')));
    }
    let [identity] = &own[..] else {
        panic!("{own:?}")
    };
    assert_eq!(
        Reader(identity.as_bytes()).string(),
        Some(&b"P_gcache_proxy"[..])
    );
}

#[test]
fn sessions_that_keep_ending_early_stop_preparing() {
    let (mut shared, mut preparing) = (Connection::prepared().shared, 0);
    for _ in 0..150 {
        let mut connection = Connection {
            shared,
            ..Connection::new(b"1234")
        };
        (0..20).for_each(|_| assert_eq!(connection.read(), "TCZ"));
        preparing += usize::from(!connection.has_sent_original());
        connection.event(|relay, cx| relay.close(cx));
        shared = connection.shared;
    }
    assert!((90..=101).contains(&preparing), "{preparing}");
    let mut lasting = Connection {
        shared,
        ..Connection::new(b"1234")
    };
    let originals = (0..200).filter(|_| lasting.read() == "TCZ" && lasting.has_sent_original());
    assert!((99..105).contains(&originals.count()));
}
