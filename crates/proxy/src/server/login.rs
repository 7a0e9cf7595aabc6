//! Takes a client from its first packet to the start of its authentication, or serves a request without a session.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::advice::USE_POOL;
use super::authentication::Credentials;
use super::client::{Client, Owner};
use super::failure::{Failure, INVALID_AUTHORIZATION, PROTOCOL_VIOLATION, TOO_MANY_CONNECTIONS};
use super::{State, Worker, connection, pooling, report};
use crate::protocol::startup::{self, Login, Offer, Packet, packet_length};
use crate::protocol::wire;
use crate::session::relay::Relay;
use gcache_postgres::{Duplex, Link, Upstream};
use gcache_runtime::security::FrontendTls;
use gcache_runtime::task::boxed;

/// The time for a client's startup message, and for the delivery of a cancel request.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for a startup message near the limit of connections, where other clients wait for this one.
const CROWDED_STARTUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The time from the startup message to the end of the login.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(50);

/// If a held read does not end within this time of a cancel request, the server is probably waiting for a lock.
const HELD_CANCEL_TIMEOUT: Duration = Duration::from_millis(100);

/// A client can request GSSAPI encryption and TLS.
const MAX_STARTUP_PACKETS: usize = 3;

/// A longer message of a login is relayed without inspection.
const MAX_INSPECTED_BYTES: usize = 16 << 10;

const INVALID_STARTUP: &str = "gcache proxy has received no valid startup message; it speaks \
    PostgreSQL's protocol, without TLS unless it has a certificate";

const NEEDS_TLS: &str = "gcache proxy accepts a client on another machine only with TLS; connect with sslmode=verify-full";

const CANNOT_BIND: &str = "gcache proxy cannot relay this SCRAM login over TLS, because the client \
    announces channel binding, as Npgsql does; start the proxy with --pool, or connect to it with TLS";

/// Serves a client until either side closes the connection.
pub(super) async fn serve(mut client: Client, worker: Arc<Worker>, is_crowded: bool) {
    let (login, packet) = match boxed(receive(&mut client, &worker.state, is_crowded)).await {
        Ok(Some(startup)) => startup,
        Ok(None) => return,
        Err(failure) => return failure.report(&mut client).await,
    };
    let credentials = Credentials {
        packet,
        user: login.user.clone(),
        password: None,
    };
    if let Some(pooler) = worker.state.pooler.clone().filter(|_| login.is_cacheable) {
        return boxed(pooling::admit(client, login, credentials, worker, pooler)).await;
    }
    let (state, started_at) = (&*worker.state, Instant::now());
    let deadline = started_at + LOGIN_TIMEOUT;
    let started = timeout_at(
        deadline,
        boxed(start(&mut client, login, credentials, &worker)),
    )
    .await;
    let (mut relay, mut link) = match started.unwrap_or(Err(Failure::timed_out())) {
        Ok(started) => started,
        Err(failure) => return failure.report(&mut client).await,
    };
    connection::run(&mut relay, &mut client, &mut link, &worker, Some(deadline)).await;
    worker.with_context(|it| relay.close(it));
    if relay.is_logged_in
        && state.pooler.is_none()
        && (state.advice.lock()).is_due(started_at.elapsed(), state.started_at.elapsed())
    {
        tracing::info!("{USE_POOL}");
    }
}

/// Returns the client's startup message, or `None` after a request without a session.
async fn receive(
    client: &mut Client,
    state: &State,
    is_crowded: bool,
) -> Result<Option<(Login, Vec<u8>)>, Failure> {
    let too_many = || {
        let message = format!(
            "too many connections to gcache proxy, whose limit is {}",
            state.limits.sessions
        );
        Failure::Refused(TOO_MANY_CONNECTIONS, message)
    };
    let invalid = || Failure::refused(PROTOCOL_VIOLATION, INVALID_STARTUP);
    let startup = read_startup(client, state.tls.as_ref());
    let packet = if is_crowded {
        (timeout(CROWDED_STARTUP_TIMEOUT, startup).await).map_err(|_| too_many())?
    } else {
        (timeout(STARTUP_TIMEOUT, startup).await).map_err(|_| invalid())?
    };
    let packet = packet?.ok_or_else(invalid)?;
    let served = match Packet::parse(&packet[4..]) {
        Packet::Startup(_) if matches!(client.owner, Owner::Remote) && !client.is_encrypted() => {
            return Err(Failure::refused(INVALID_AUTHORIZATION, NEEDS_TLS));
        }
        Packet::Startup(_) if state.sessions.is_draining() => return Err(Failure::shutting_down()),
        Packet::Startup(login) => {
            let permit = Arc::clone(&state.session_permits).try_acquire_owned();
            client.permits.push(permit.map_err(|_| too_many())?);
            return Ok(Some((login, packet)));
        }
        Packet::Cancel(key) => {
            timeout(STARTUP_TIMEOUT, boxed(cancel(key, client.owner, state))).await
        }
        Packet::Report => timeout(STARTUP_TIMEOUT, boxed(report::send(client, state))).await,
        Packet::Tls | Packet::Gssapi => return Err(invalid()),
    };
    served.map_err(io::Error::from)??;
    Ok(None)
}

/// Negotiates encryption, and returns the first other packet with its length. `None` if there is no valid one.
///
/// It reads no byte ahead, so none that precedes the handshake can be taken for an encrypted one.
async fn read_startup(
    client: &mut Client,
    tls: Option<&FrontendTls>,
) -> io::Result<Option<Vec<u8>>> {
    if let Some(tls) = tls {
        boxed(client.accept_direct_tls(tls)).await?;
    }
    for _ in 0..MAX_STARTUP_PACKETS {
        let start = client.stream().read_u32().await?.to_be_bytes();
        // node-postgres ends a connection in this way before its startup, and takes a reply for an error.
        if wire::TERMINATE.starts_with(&start) {
            client.stream().read_u8().await?;
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let Some(length) = packet_length(start) else {
            break;
        };
        let mut packet = start.to_vec();
        packet.resize(length, 0);
        client.stream().read_exact(&mut packet[4..]).await?;
        match (Packet::parse(&packet[4..]), tls) {
            (Packet::Tls | Packet::Gssapi, _) if client.is_encrypted() => break,
            (Packet::Tls, Some(tls)) if client.can_encrypt() => {
                client.stream().write_all(b"S").await?;
                boxed(client.encrypt(tls)).await?;
            }
            (Packet::Tls | Packet::Gssapi, _) => client.stream().write_all(b"N").await?,
            _ => return Ok(Some(packet)),
        }
    }
    Ok(None)
}

pub(super) async fn connect(worker: &Worker) -> Result<Link, Failure> {
    let (state, started_at) = (&*worker.state, Instant::now());
    let connected = (state.upstream.connect(None).await).and_then(|link| {
        // A name can lead elsewhere than it did at the start.
        if Upstream::leads_to(link.socket.remote, state.address) {
            return Err("--upstream is the proxy's own address".to_owned());
        }
        Ok(link)
    });
    state.set_upstream_problem(connected.as_ref().err());
    let link = connected.map_err(Failure::cannot_connect)?;
    worker.local.lock().record_round_trip(started_at.elapsed());
    Ok(link)
}

/// Connects to the server, and logs in for a client with TLS. It relays any other's login for as long as that could need
/// another connection.
///
/// A client that is offered no channel binding can report that in its SCRAM exchange, which a server with TLS takes for
/// an attack. The proof covers that flag, so the login can succeed only on a connection without TLS.
async fn start(
    client: &mut Client,
    login: Login,
    mut credentials: Credentials,
    worker: &Worker,
) -> Result<(Relay, Link), Failure> {
    let (mut relay, mut link) = (Relay::new(login), connect(worker).await?);
    if client.is_encrypted() {
        let greeting = credentials.log_in(&mut link, client).await?;
        worker.with_context(|it| relay.receive_from_server(&greeting.messages, it));
        return Ok((relay, link));
    }
    let (state, owner, client) = (&*worker.state, client.owner, client.stream());
    let greeting = greet(&mut *link.stream, &credentials.packet).await?;
    let offer = startup::offer(&greeting);
    // Under `ident`, the server has queried this machine for the user of the proxy's socket.
    let is_too_long = offer.is_none() && greeting.len() >= MAX_INSPECTED_BYTES;
    if (offer == Some(Offer::Unchallenged) || is_too_long) && !owner.is_own().await {
        return Err(Failure::needs_password());
    }
    worker.with_context(|it| relay.receive_from_server(&greeting, it));
    if offer != Some(Offer::ScramWithBinding) {
        return Ok((relay, link));
    }
    client.write_all(relay.client_output()).await?;
    relay.sent_to_client(relay.client_output().len());
    let response = read_until(client, |it| wire::messages(it).next().is_some()).await?;
    if startup::announces_binding(&response) {
        link = restart_without_tls(link, &credentials.packet, state).await?;
    }
    worker.with_context(|it| relay.receive_from_client(&response, it));
    Ok((relay, link))
}

/// Replaces `link` with a connection without TLS, on which the server has requested SCRAM too.
async fn restart_without_tls(
    mut link: Link,
    packet: &[u8],
    state: &State,
) -> Result<Link, Failure> {
    let refusal = || Failure::Refused(INVALID_AUTHORIZATION, CANNOT_BIND.to_owned());
    let address = link.socket.remote.ip();
    // The backend counts against `max_connections` until it has closed its end.
    if link.stream.shutdown().await.is_ok() {
        let _end = read_until(&mut *link.stream, |_| false).await;
    }
    drop(link);
    let connected = state.upstream.connect_without_tls(address).await;
    let mut link = connected
        .ok_or_else(refusal)?
        .map_err(Failure::cannot_connect)?;
    let greeting = greet(&mut *link.stream, packet).await?;
    if startup::offer(&greeting) == Some(Offer::Scram) {
        return Ok(link);
    }
    // A driver retries or tries its next host only after some errors, such as one for too many connections.
    let error = wire::messages(&greeting).find(|it| it.kind == b'E');
    let code = Some(INVALID_AUTHORIZATION.as_bytes());
    Err(error
        .filter(|it| wire::error_field(it.body, b'C') != code)
        .map_or_else(refusal, |it| Failure::Server(it.body.to_vec())))
}

/// Sends the startup message, and returns at least the replies up to the first request for authentication.
async fn greet(server: &mut dyn Duplex, packet: &[u8]) -> Result<Vec<u8>, Failure> {
    server
        .write_all(packet)
        .await
        .map_err(Failure::cannot_connect)?;
    server.flush().await.map_err(Failure::cannot_connect)?;
    let greeting = read_until(server, |it| startup::offer(it).is_some()).await;
    greeting.map_err(Failure::cannot_connect)
}

/// Also returns at the end of the stream, and at the limit.
async fn read_until(
    stream: &mut dyn Duplex,
    is_complete: fn(&[u8]) -> bool,
) -> io::Result<Vec<u8>> {
    let mut input = Vec::with_capacity(1024);
    while !is_complete(&input) && input.len() < MAX_INSPECTED_BYTES {
        match stream.read_buf(&mut input).await {
            Ok(1..) => {}
            Err(error) if input.is_empty() => return Err(error),
            _ => break,
        }
    }
    Ok(input)
}

/// Returns once the cancellation has taken effect, which a client may wait for before its next statement.
async fn cancel(key: &[u8], owner: Owner, state: &State) -> io::Result<()> {
    let (address, packet) = match state.sessions.cancel(key) {
        Some(target) => {
            // A request that the server got after the held read had ended could cancel the client's next statement.
            if timeout(HELD_CANCEL_TIMEOUT, target.reply).await == Ok(Ok(false)) {
                return Ok(());
            }
            (Some(target.server), startup::cancel_request(&target.key))
        }
        // A pooled session has ended, and its backend may be another client's.
        None if state.pooler.is_some() || matches!(owner, Owner::Remote) => return Ok(()),
        None => (None, startup::cancel_request(key)),
    };
    let link = (state.upstream.connect(address).await).map_err(io::Error::other)?;
    if Upstream::leads_to(link.socket.remote, state.address) {
        return Ok(());
    }
    let mut server = link.stream;
    server.write_all(&packet).await?;
    server.flush().await?;
    server.read_u8().await.map(drop)
}
