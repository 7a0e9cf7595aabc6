//! The challenge and response by which a server proves that it knows a token, before a client sends that token.
//!
//! Both are HMACs under the token's SHA-256 digest, which is all that a server stores. The challenge is authenticated,
//! so that a stranger gets no material for guessing the token. The response covers both ends of the connection, so
//! that a listener cannot obtain one from the real server on another connection.

use std::net::SocketAddr;

use ring::digest::SHA256;
use ring::hmac::{HMAC_SHA256, Key, sign};
use subtle::ConstantTimeEq;

/// The HTTP equivalent of `GCACHE.PROVE`.
pub const HTTP_PATH: &str = "/prove";

/// The header of a request to [`HTTP_PATH`], with the value `NONCE MAC`.
pub const CHALLENGE_HEADER: &str = "gcache-challenge";

const NONCE_DIGITS: usize = 32;
const MAC_DIGITS: usize = 64;

/// The SHA-256 digest of a token. It is a secret: its holder can pose as the server.
pub type TokenDigest = [u8; 32];

/// Hashes a token into the key of the proof's MACs.
pub fn digest(token: &[u8]) -> TokenDigest {
    let digest = ring::digest::digest(&SHA256, token);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The MAC that a client sends with `nonce`.
pub fn client_mac(key: &TokenDigest, nonce: &str) -> String {
    mac(key, &format!("gcache client {nonce}"))
}

/// The server's proof on a connection with these two ends.
pub fn server_proof(
    key: &TokenDigest,
    nonce: &str,
    server: SocketAddr,
    client: SocketAddr,
) -> String {
    let ends = end_fields(server, client).join(" ");
    mac(key, &format!("gcache server {nonce} {ends}"))
}

fn end_fields(server: SocketAddr, client: SocketAddr) -> Vec<String> {
    let fields = |end: SocketAddr| [end.ip().to_canonical().to_string(), end.port().to_string()];
    [fields(server), fields(client)].concat()
}

/// The two ends of a connection, as its server sees them.
#[derive(Clone, Copy)]
pub struct Ends {
    /// The connection's local address.
    pub server: SocketAddr,
    /// The peer's address.
    pub client: SocketAddr,
}

/// Compares MACs in constant time.
pub fn is_equal(expected: &str, received: &[u8]) -> bool {
    expected.as_bytes().ct_eq(received).into()
}

fn mac(key: &TokenDigest, message: &str) -> String {
    hex(sign(&Key::new(HMAC_SHA256, key), message.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    nibbles
        .map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)]))
        .collect()
}

/// A client's well-formed challenge.
#[derive(Clone, Copy)]
pub struct Challenge<'a> {
    nonce: &'a str,
    mac: &'a str,
}

/// A nonce or MAC has the wrong length, or is not lowercase hexadecimal.
#[derive(Debug, thiserror::Error)]
#[error(
    "expected a nonce of {NONCE_DIGITS} and a MAC of {MAC_DIGITS} lowercase hexadecimal digits"
)]
pub struct MalformedChallenge;

impl<'a> Challenge<'a> {
    /// Checks the format of a client's nonce and MAC. It does not verify the MAC.
    pub fn parse(nonce: &'a [u8], mac: &'a [u8]) -> Result<Self, MalformedChallenge> {
        let digits = |text: &'a [u8], count| {
            let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let text = str::from_utf8(text).ok();
            text.filter(|it| it.len() == count && it.bytes().all(is_digit))
                .ok_or(MalformedChallenge)
        };
        Ok(Self {
            nonce: digits(nonce, NONCE_DIGITS)?,
            mac: digits(mac, MAC_DIGITS)?,
        })
    }

    /// Returns the IP address and port of the server, those of the client, and the proof, if one of `keys` made the
    /// challenge. It tries all of them, so that the time taken does not reveal which.
    pub fn respond(self, keys: &[TokenDigest], ends: Ends) -> Option<Vec<String>> {
        let key = keys.iter().fold(None, |found, key| {
            let is_match = is_equal(&client_mac(key, self.nonce), self.mac.as_bytes());
            is_match.then_some(key).or(found)
        })?;
        let mut fields = end_fields(ends.server, ends.client);
        fields.push(server_proof(key, self.nonce, ends.server, ends.client));
        Some(fields)
    }
}
