//! Asks a client for its password, and logs in to the server with it.
//!
//! A relayed SCRAM exchange cannot be repeated for a pool, and fails with TLS on both of its connections.

use std::io;
use std::time::Duration;

use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::client::Client;
use super::dialog::Dialog;
use super::failure::{Failure, INVALID_AUTHORIZATION, PROTOCOL_VIOLATION};
use crate::protocol::wire::{self, Reader};
use gcache_postgres::Link;
use gcache_runtime::task::spawn_blocking;

const PASSWORD_TIMEOUT: Duration = Duration::from_secs(10);

/// PostgreSQL's own limit.
const MAX_PASSWORD_BYTES: usize = 65_535;

/// The codes of the authentication messages.
const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

const UNSUPPORTED: &str = "gcache proxy can log in only with a password while it pools or has TLS, \
    but PostgreSQL has asked for another method";

pub(super) type Password = Zeroizing<Vec<u8>>;

/// What a client has given for its login.
pub(super) struct Credentials {
    /// Its startup message.
    pub(super) packet: Vec<u8>,
    pub(super) user: Box<[u8]>,
    pub(super) password: Option<Password>,
}

/// A successful login.
pub(super) struct Greeting {
    /// The server's messages, without its requests for a password.
    pub(super) messages: Vec<u8>,
    pub(super) is_challenged: bool,
}

impl Credentials {
    /// Asks the client at most once.
    pub(super) async fn password(&mut self, client: &mut Client) -> Result<&[u8], Failure> {
        let password = match self.password.take() {
            Some(password) => password,
            None => (timeout(PASSWORD_TIMEOUT, ask(client))
                .await
                .unwrap_or(Ok(None))?)
            .ok_or_else(|| {
                Failure::refused(
                    PROTOCOL_VIOLATION,
                    "gcache proxy has received no valid password message",
                )
            })?,
        };
        Ok(self.password.insert(password))
    }

    pub(super) async fn log_in(
        &mut self,
        link: &mut Link,
        client: &mut Client,
    ) -> Result<Greeting, Failure> {
        let (binding, mut dialog) = (link.channel_binding(), Dialog::new(&mut *link.stream));
        let (mut messages, mut is_challenged, mut is_accepted) = (Vec::new(), false, false);
        dialog
            .send(&self.packet)
            .await
            .map_err(Failure::cannot_connect)?;
        loop {
            let (kind, body) = dialog.receive().await.map_err(Failure::cannot_connect)?;
            let mut request = Reader(&body);
            match (kind, request.u32()) {
                (b'E', _) => return Err(Failure::Server(body)),
                // The server has trusted the proxy's address, or has asked its machine for the proxy's user.
                (b'R', Some(OK)) if !is_challenged && !client.owner.is_own().await => {
                    return Err(Failure::needs_password());
                }
                (b'R', Some(OK)) => is_accepted = true,
                (b'R', Some(code @ (CLEARTEXT | MD5 | SASL))) if !is_challenged && !is_accepted => {
                    is_challenged = true;
                    let user = self.user.clone();
                    let password = self.password(client).await?;
                    match (code, request.array()) {
                        (SASL, _) => {
                            scram(&mut dialog, password, &body[4..], binding.clone()).await?
                        }
                        (MD5, Some(salt)) => {
                            respond(
                                &mut dialog,
                                &[md5_hash(&user, password, salt).as_bytes(), b"\0"],
                            )
                            .await?
                        }
                        _ => respond(&mut dialog, &[password, b"\0"]).await?,
                    }
                    continue;
                }
                (b'R', _) => return Err(Failure::refused(INVALID_AUTHORIZATION, UNSUPPORTED)),
                (b'N' | b'v', _) => {}
                _ if !is_accepted => {
                    return Err(Failure::cannot_connect("it has skipped the login"));
                }
                _ => {}
            }
            wire::write(&mut messages, kind, &[&body]);
            if kind == b'Z' {
                dialog.finish().map_err(Failure::cannot_connect)?;
                return Ok(Greeting {
                    messages,
                    is_challenged,
                });
            }
        }
    }
}

/// `None` if the reply is no password.
async fn ask(client: &mut Client) -> io::Result<Option<Password>> {
    let (mut request, mut header, stream) = (Vec::new(), [0; wire::HEADER_BYTES], client.stream());
    wire::write(&mut request, b'R', &[&CLEARTEXT.to_be_bytes()]);
    stream.write_all(&request).await?;
    stream.flush().await?;
    stream.read_exact(&mut header).await?;
    let Some((b'p', length @ ..=MAX_PASSWORD_BYTES)) = wire::header(&header) else {
        return Ok(None);
    };
    let mut password = Zeroizing::new(vec![0; length - header.len()]);
    stream.read_exact(&mut password).await?;
    Ok((password.pop() == Some(0) && !password.contains(&0)).then_some(password))
}

async fn respond(dialog: &mut Dialog<'_>, parts: &[&[u8]]) -> Result<(), Failure> {
    // A buffer that grows would leave copies.
    let length = wire::HEADER_BYTES + parts.iter().map(|it| it.len()).sum::<usize>();
    let mut message = Zeroizing::new(Vec::with_capacity(length));
    wire::write(&mut message, b'p', parts);
    dialog.send(&message).await.map_err(Failure::cannot_connect)
}

/// The data of the server's next message, which must have this code.
async fn challenge(dialog: &mut Dialog<'_>, code: u32) -> Result<Vec<u8>, Failure> {
    match dialog.receive().await.map_err(Failure::cannot_connect)? {
        (b'E', body) => Err(Failure::Server(body)),
        (b'R', body) if body.starts_with(&code.to_be_bytes()) => Ok(body[4..].into()),
        _ => Err(unproven("it has not completed SCRAM")),
    }
}

fn unproven(reason: impl std::fmt::Display) -> Failure {
    let message = format!("gcache proxy cannot authenticate PostgreSQL: {reason}");
    Failure::refused(INVALID_AUTHORIZATION, message)
}

/// Returns once the server has proved that it knows the password too.
async fn scram(
    dialog: &mut Dialog<'_>,
    password: &[u8],
    mechanisms: &[u8],
    binding: Option<Vec<u8>>,
) -> Result<(), Failure> {
    let has = |name: &str| {
        mechanisms
            .split(|it| *it == 0)
            .any(|it| it == name.as_bytes())
    };
    let (mechanism, binding) = match binding {
        Some(hash) if has(SCRAM_SHA_256_PLUS) => (
            SCRAM_SHA_256_PLUS,
            ChannelBinding::tls_server_end_point(hash),
        ),
        _ if !has(SCRAM_SHA_256) => {
            return Err(Failure::refused(INVALID_AUTHORIZATION, UNSUPPORTED));
        }
        Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    let mut scram = ScramSha256::new(password, binding);
    let length = (scram.message().len() as u32).to_be_bytes();
    respond(
        dialog,
        &[mechanism.as_bytes(), b"\0", &length, scram.message()],
    )
    .await?;
    let salt = challenge(dialog, SASL_CONTINUE).await?;
    // Deriving the key takes milliseconds, for which this thread's other sessions would wait.
    let derived = spawn_blocking(move || scram.update(&salt).and(Ok(scram))).await;
    let mut scram = derived.map_err(unproven)?.map_err(unproven)?;
    respond(dialog, &[scram.message()]).await?;
    (scram.finish(&challenge(dialog, SASL_FINAL).await?)).map_err(unproven)
}
