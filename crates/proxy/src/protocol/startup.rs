//! Interprets the first messages of a connection, and adapts the server's offer of SASL mechanisms. Pure.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::wire::{self, Reader};

/// PostgreSQL's own limit.
const MAX_PACKET_BYTES: usize = 10_000;

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;

/// Asks the proxy for its report. Like the codes above, it is no version of the protocol.
pub(crate) const REPORT_REQUEST: u32 = 1234 << 16 | 9432;

const AUTHENTICATION_OK: [u8; 4] = [0; 4];
const AUTHENTICATION_SASL: [u8; 4] = 10_u32.to_be_bytes();

/// A packet that precedes authentication.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Packet<'a> {
    Tls,
    Gssapi,
    /// With the body of the session's `BackendKeyData`.
    Cancel(&'a [u8]),
    Report,
    /// The server judges its validity.
    Startup(Login),
}

/// What the proxy needs of a startup message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Box<[u8]>,
    pub(crate) database: Box<[u8]>,
    /// A hash of the settings among its other parameters.
    pub(crate) options: u64,
    /// False for a replication connection, and for another version of the protocol.
    pub(crate) is_cacheable: bool,
}

/// The total length of a packet that starts with these bytes, if it is valid.
pub(crate) fn packet_length(start: [u8; 4]) -> Option<usize> {
    Some(u32::from_be_bytes(start) as usize).filter(|it| (8..=MAX_PACKET_BYTES).contains(it))
}

/// A startup message with its parameters in order, since Go's drivers shuffle them. An invalid one stays as it is.
pub(crate) fn sorted(packet: &[u8]) -> Vec<u8> {
    let (header, body) = packet.split_at(packet.len().min(8));
    let strings = Vec::from_iter(body.split_inclusive(|it| *it == 0));
    let (pairs, end) = strings.as_chunks::<2>();
    if end != [b"\0"] || pairs.iter().any(|[name, _]| name == b"\0") {
        return packet.into();
    }
    // The sort is stable, and the server takes the last value of a setting, whatever its case.
    let mut pairs = pairs.to_vec();
    pairs.sort_by_key(|[name, _]| name.to_ascii_lowercase());
    [header, &pairs.as_flattened().concat(), b"\0"].concat()
}

/// Takes the body of a `BackendKeyData`.
pub(crate) fn cancel_request(key: &[u8]) -> Vec<u8> {
    [
        &(8 + key.len() as u32).to_be_bytes(),
        &CANCEL_REQUEST.to_be_bytes(),
        key,
    ]
    .concat()
}

impl<'a> Packet<'a> {
    /// Takes a packet without its length.
    pub(crate) fn parse(body: &'a [u8]) -> Self {
        let mut reader = Reader(body);
        let version = match reader.u32().unwrap_or_default() {
            SSL_REQUEST => return Self::Tls,
            GSS_REQUEST => return Self::Gssapi,
            CANCEL_REQUEST => return Self::Cancel(reader.0),
            REPORT_REQUEST => return Self::Report,
            version => version,
        };
        let mut login = Login {
            is_cacheable: version >> 16 == 3,
            ..Login::default()
        };
        // As in the server, the last value of a repeated parameter applies.
        while let Some(name) = reader.string().filter(|it| !it.is_empty()) {
            match (name, reader.string().unwrap_or_default()) {
                (b"user", user) => login.user = user.into(),
                (b"database", database) => login.database = database.into(),
                (b"replication", b"false" | b"off" | b"no" | b"0") => {}
                (b"replication", _) => login.is_cacheable = false,
                (b"application_name", _) => {}
                (name, value) => login.options ^= xxh3_64_with_seed(value, xxh3_64(name)),
            }
        }
        if login.database.is_empty() {
            login.database.clone_from(&login.user);
        }
        Self::Startup(login)
    }
}

/// The server's reply to a startup message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    /// The login has succeeded without a credential.
    Unchallenged,
    Scram,
    ScramWithBinding,
    /// Another method, or an error.
    Other,
}

/// Takes the server's first messages. `None` if they are incomplete.
pub(crate) fn offer(input: &[u8]) -> Option<Offer> {
    let message = wire::messages(input).find(|it| !matches!(it.kind, b'v' | b'N'))?;
    let mechanisms = (message.body.strip_prefix(&AUTHENTICATION_SASL))
        .filter(|_| message.kind == b'R')
        .unwrap_or_default();
    let has = |name: &[u8]| mechanisms.split(|it| *it == 0).any(|it| it == name);
    Some(
        if (message.kind, message.body) == (b'R', &AUTHENTICATION_OK[..]) {
            Offer::Unchallenged
        } else if has(b"SCRAM-SHA-256-PLUS") {
            Offer::ScramWithBinding
        } else if has(b"SCRAM-SHA-256") {
            Offer::Scram
        } else {
            Offer::Other
        },
    )
}

/// Whether `input` starts with a `SASLInitialResponse` with SCRAM's flag `y`: the client supports channel binding, but
/// was not offered it.
pub(crate) fn announces_binding(input: &[u8]) -> bool {
    wire::messages(input).next().is_some_and(|message| {
        let mut reader = Reader(message.body);
        message.kind == b'p'
            && reader.string() == Some(b"SCRAM-SHA-256")
            && (reader.value().flatten()).is_some_and(|it| it.starts_with(b"y,"))
    })
}

/// Appends an authentication request without the mechanisms that bind to the server's TLS channel. The client has no
/// such channel, and libpq takes their offer on a plain connection for an attack.
pub(crate) fn write_authentication(out: &mut Vec<u8>, body: &[u8]) {
    let Some(mechanisms) = body.strip_prefix(&AUTHENTICATION_SASL) else {
        return wire::write(out, b'R', &[body]);
    };
    let names = mechanisms.split_inclusive(|it| *it == 0);
    let mut parts = vec![&AUTHENTICATION_SASL[..]];
    parts.extend(names.filter(|it| !it.ends_with(b"-PLUS\0")));
    wire::write(out, b'R', &parts);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_user_applies_and_replication_is_only_relayed() {
        let login = |parameters: &str| {
            let packet = [b"\0\x03\0\x02", parameters.as_bytes()].concat();
            match Packet::parse(&packet) {
                Packet::Startup(it) => (it.user.into_vec(), it.is_cacheable),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(login("user\0a\0user\0b\0\0"), (b"b".into(), true));
        assert!(login("replication\0false\0\0").1);
        assert!(!login("user\0a\0replication\0database\0\0").1);
    }

    #[test]
    fn only_the_order_of_different_parameters_is_ignored() {
        let sorted = |it: &str| sorted(format!("12345678{it}").as_bytes());
        assert_eq!(sorted("b\0\0a\0c\0\0"), sorted("a\0c\0b\0\0\0"));
        assert_ne!(sorted("a\0b\0A\0c\0\0"), sorted("A\0c\0a\0b\0\0"));
        assert_ne!(sorted("b\0x\0\0a\0\0"), sorted("\0a\0b\0x\0\0"));
    }

    #[test]
    fn channel_binding_is_not_offered() {
        let mut out = Vec::new();
        write_authentication(&mut out, b"\0\0\0\x0aSCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0");
        assert_eq!(out, b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0");
    }
}
