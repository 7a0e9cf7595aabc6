//! The client's side of `token_proof`: without TLS, a token goes only to a server that has proved that it knows it.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Stream;
use gcache_core::resp_reply::{Malformed, Token, next_token};
use gcache_types::token_proof::{self, TokenDigest};

/// The size limit of a reply, which any process may have sent.
pub(crate) const MAX_PROOF_BYTES: usize = 1024;

/// How much of an unproved server's error is shown.
const MAX_ERROR_CHARS: usize = 60;

/// The reason that a server must not get the token.
#[derive(Debug, thiserror::Error)]
pub enum ProofError {
    /// What gcache replies to a wrong token. The connection remains usable.
    #[error("the server does not know the token")]
    UnknownToken,
    /// The server gave no valid proof, for this reason.
    #[error(
        "the server has not proved that it knows the token ({0}); check its address, and upgrade gcache before its clients"
    )]
    Unproved(String),
    /// The proof is for another connection, as when something forwards this one.
    #[error(
        "the server on this host has proved another connection than this client's; if a published port, tunnel or load balancer forwards to gcache, use TLS or pass --forwarded"
    )]
    OtherConnection,
    /// The connection failed.
    #[error(transparent)]
    Exchange(#[from] Box<dyn std::error::Error + Send + Sync>),
}

impl From<io::Error> for ProofError {
    fn from(error: io::Error) -> Self {
        Self::Exchange(error.into())
    }
}

impl From<Malformed> for ProofError {
    fn from(_: Malformed) -> Self {
        Self::Unproved("invalid reply".to_owned())
    }
}

/// The challenge for one plaintext connection.
pub struct ProofRequest {
    key: TokenDigest,
    nonce: String,
    local: SocketAddr,
    peer: SocketAddr,
    is_forwarded: bool,
}

impl ProofRequest {
    /// `None` with TLS, where the verified certificate is the proof.
    pub(super) fn new(
        token: &[u8],
        stream: &Stream,
        is_forwarded: bool,
    ) -> io::Result<Option<Self>> {
        let Some(socket) = stream.as_plain() else {
            return Ok(None);
        };
        Ok(Some(Self {
            key: token_proof::digest(token),
            nonce: format!("{:032x}", rand::random::<u128>()),
            local: canonical(socket.local_addr()?),
            peer: canonical(socket.peer_addr()?),
            is_forwarded,
        }))
    }

    /// `NONCE MAC`.
    pub fn challenge(&self) -> String {
        let mac = token_proof::client_mac(&self.key, &self.nonce);
        format!("{} {mac}", self.nonce)
    }

    /// Checks the fields of the server's reply.
    pub fn verify(&self, fields: &[&[u8]]) -> Result<(), ProofError> {
        let &[ip, port, client_ip, client_port, proof] = fields else {
            return Err(Malformed.into());
        };
        let server = address(ip, port).ok_or(Malformed)?;
        let client = address(client_ip, client_port).ok_or(Malformed)?;
        let expected = token_proof::server_proof(&self.key, &self.nonce, server, client);
        if !token_proof::is_equal(&expected, proof) {
            return Err(ProofError::Unproved("wrong proof".to_owned()));
        }
        // Another local user could relay the exchange to the real server. A remote peer may be a load balancer.
        let is_local = self.peer.ip().is_loopback() || self.peer.ip() == self.local.ip();
        if is_local && !self.is_forwarded && (server, client) != (self.peer, self.local) {
            return Err(ProofError::OtherConnection);
        }
        Ok(())
    }

    /// Sends `GCACHE.PROVE` and checks the reply, without a timeout.
    pub async fn exchange_resp(&self, stream: &mut Stream) -> Result<(), ProofError> {
        let challenge = self.challenge();
        let words = ["GCACHE.PROVE"].into_iter().chain(challenge.split(' '));
        let words: Vec<_> = words
            .map(|it| format!("${}\r\n{it}\r\n", it.len()))
            .collect();
        let command = format!("*{}\r\n{}", words.len(), words.concat());
        stream.write_all(command.as_bytes()).await?;
        let (mut input, mut length) = (vec![0; MAX_PROOF_BYTES], 0);
        while length < input.len() {
            match stream.read(&mut input[length..]).await? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                count => length += count,
            }
            if let Some(fields) = resp_fields(&input[..length])? {
                return self.verify(&fields);
            }
        }
        Err(Malformed.into())
    }
}

/// The strings of the only reply in `input`. `None` if it is incomplete.
fn resp_fields(mut input: &[u8]) -> Result<Option<Vec<&[u8]>>, ProofError> {
    let (mut fields, mut count) = (Vec::new(), None);
    while count != Some(fields.len()) {
        let Some((token, length)) = next_token(input)? else {
            return Ok(None);
        };
        match (token, count) {
            (Token::Array(size), None) => count = Some(size),
            (Token::Value(Some(field)), Some(_)) => fields.push(field),
            (Token::Error(text), None) => return Err(refusal(text)),
            _ => return Err(Malformed.into()),
        }
        input = &input[length..];
    }
    if input.is_empty() {
        Ok(Some(fields))
    } else {
        Err(Malformed.into())
    }
}

fn refusal(error: &[u8]) -> ProofError {
    if error.starts_with(b"WRONGPASS") {
        return ProofError::UnknownToken;
    }
    let words = error.iter().map(|byte| char::from(*byte));
    let words = words.take_while(|it| it.is_ascii_alphabetic() || *it == ' ');
    let words: String = words.take(MAX_ERROR_CHARS).collect();
    ProofError::Unproved(words.trim_end().to_owned())
}

fn address(ip: &[u8], port: &[u8]) -> Option<SocketAddr> {
    let ip = str::from_utf8(ip).ok()?.parse().ok()?;
    let port = str::from_utf8(port).ok()?.parse().ok()?;
    Some(canonical(SocketAddr::new(ip, port)))
}

/// Without an IPv6 scope or an IPv4 mapping.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each is a server's and a client's address, separated by a space.
    fn verify(own: &str, proved: &str) -> Result<(), ProofError> {
        let parse = |text: &str| -> [SocketAddr; 2] {
            let (server, client) = text.split_once(' ').unwrap();
            [server, client].map(|it| canonical(it.parse().unwrap()))
        };
        let ([peer, local], [server, client]) = (parse(own), parse(proved));
        let request = ProofRequest {
            key: token_proof::digest(b"token"),
            nonce: "0".repeat(32),
            local,
            peer,
            is_forwarded: false,
        };
        let proof = token_proof::server_proof(&request.key, &request.nonce, server, client);
        let [server, client] = [server, client].map(|it| format!("{} {}", it.ip(), it.port()));
        let reply = format!("{server} {client} {proof}");
        request.verify(&reply.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn only_a_peer_on_this_host_must_prove_this_connection() {
        let proved = "127.0.0.1:9 127.0.0.1:5";
        for (own, is_accepted) in [
            (proved, true),
            ("[::ffff:127.0.0.1]:9 [::ffff:127.0.0.1]:5", true),
            ("10.0.0.2:9 10.0.0.1:5", true),
            ("127.0.0.1:9 127.0.0.1:6", false),
            ("127.0.0.2:9 127.0.0.1:5", false),
            ("[::1]:9 [::1]:5", false),
            ("10.0.0.1:9 10.0.0.1:5", false),
        ] {
            let result = verify(own, proved);
            assert_eq!(result.is_ok(), is_accepted, "{own}: {result:?}");
        }
    }
}
