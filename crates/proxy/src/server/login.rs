//! Takes a client from its first packet to the start of its authentication, or serves a request without a session.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::{
    self, CANNOT_CONNECT_NOW, Client, LOGIN_TIMED_OUT, Link, PROTOCOL_VIOLATION,
};
use super::{State, Worker, report};
use crate::protocol::startup::{self, Login, Offer, Packet, packet_length};
use crate::protocol::wire;
use crate::session::relay::Relay;
use gcache_postgres::{Duplex, Upstream};
use gcache_runtime::task::boxed;

/// The time for a client's startup message, and for the delivery of a cancel request.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for a startup message near the limit of connections, where other clients wait for this one.
const CROWDED_STARTUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The time from the startup message to the end of the login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(50);

/// If a held read does not end within this time of a cancel request, the server is probably waiting for a lock.
const HELD_CANCEL_TIMEOUT: Duration = Duration::from_millis(100);

/// A client can request GSSAPI encryption and TLS.
const MAX_STARTUP_PACKETS: usize = 3;

/// A longer message of a login is relayed without inspection.
const MAX_INSPECTED_BYTES: usize = 16 << 10;

const TOO_MANY_CONNECTIONS: &str = "53300";
const INVALID_AUTHORIZATION: &str = "28000";

const INVALID_STARTUP: &str = "gcache proxy has received no valid startup message; it speaks \
    PostgreSQL's protocol without TLS";

const CANNOT_BIND: &str = "gcache proxy cannot relay this SCRAM login over TLS, because the client \
    announces channel binding, as Npgsql does; such a client needs a server on loopback that accepts connections \
    without TLS, and sslmode=prefer or sslmode=disable in --upstream";

const NEEDS_PASSWORD: &str = "gcache proxy relays a login without a password only for root and for its own \
    user, because PostgreSQL has identified only the proxy; require a password in pg_hba.conf";

/// Why a connection ends before its session.
enum Failure {
    /// The SQLSTATE and the message for the client.
    Refused(&'static str, String),
    /// The body of the server's `ErrorResponse`.
    Server(Vec<u8>),
    Client(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Client(error)
    }
}

fn cannot_connect(reason: impl std::fmt::Display) -> Failure {
    let message = format!("gcache proxy cannot connect to PostgreSQL: {reason}");
    Failure::Refused(CANNOT_CONNECT_NOW, message)
}

/// Serves a client until either side closes the connection.
pub(super) async fn serve(
    mut client: Client,
    worker: Arc<Worker>,
    is_crowded: bool,
) -> io::Result<()> {
    let mut error = Vec::new();
    match run(&mut client, &worker, is_crowded).await {
        Ok(()) => return Ok(()),
        Err(Failure::Client(error)) => return Err(error),
        Err(Failure::Server(body)) => wire::write(&mut error, b'E', &[&body]),
        Err(Failure::Refused(code, message)) => {
            wire::write_error(&mut error, "FATAL", code, &message);
        }
    }
    client.stream.write_all(&error).await
}

async fn run(client: &mut Client, worker: &Arc<Worker>, is_crowded: bool) -> Result<(), Failure> {
    let (state, stream) = (&*worker.state, &mut client.stream);
    let too_many = || {
        let message = format!(
            "too many connections to gcache proxy, whose limit is {}",
            state.limits.sessions
        );
        Failure::Refused(TOO_MANY_CONNECTIONS, message)
    };
    let invalid = || Failure::Refused(PROTOCOL_VIOLATION, INVALID_STARTUP.to_owned());
    let packet = if is_crowded {
        let packet = timeout(CROWDED_STARTUP_TIMEOUT, read_startup(stream)).await;
        packet.map_err(|_| too_many())?
    } else {
        let packet = timeout(STARTUP_TIMEOUT, read_startup(stream)).await;
        packet.map_err(|_| invalid())?
    };
    let packet = packet?.ok_or_else(invalid)?;
    let login = match Packet::parse(&packet[4..]) {
        Packet::Startup(login) => login,
        Packet::Cancel(key) => {
            let cancelled = timeout(STARTUP_TIMEOUT, boxed(cancel(key, &packet, state))).await;
            return Ok(cancelled.map_err(io::Error::from)??);
        }
        Packet::Report => {
            let sent = timeout(STARTUP_TIMEOUT, boxed(report::send(client, state))).await;
            return Ok(sent.map_err(io::Error::from)??);
        }
        Packet::Encryption => return Err(invalid()),
    };
    if state.sessions.is_draining() {
        let message = "gcache proxy is shutting down".to_owned();
        return Err(Failure::Refused(CANNOT_CONNECT_NOW, message));
    }
    let _permit = (state.session_permits.try_acquire()).map_err(|_| too_many())?;
    let deadline = Instant::now() + LOGIN_TIMEOUT;
    let started = timeout_at(deadline, boxed(start(client, login, packet, worker))).await;
    let (relay, link) =
        started.map_err(|_| Failure::Refused(CANNOT_CONNECT_NOW, LOGIN_TIMED_OUT.to_owned()))??;
    connection::run(relay, client, link, worker, deadline).await;
    Ok(())
}

/// Declines encryption, and returns the first other packet with its length. `None` if there is no valid one.
async fn read_startup(client: &mut Box<dyn Duplex>) -> io::Result<Option<Vec<u8>>> {
    for _ in 0..MAX_STARTUP_PACKETS {
        let start = client.read_u32().await?.to_be_bytes();
        let Some(length) = packet_length(start) else {
            break;
        };
        let mut packet = start.to_vec();
        packet.resize(length, 0);
        client.read_exact(&mut packet[4..]).await?;
        if Packet::parse(&packet[4..]) != Packet::Encryption {
            return Ok(Some(packet));
        }
        client.write_all(b"N").await?;
    }
    Ok(None)
}

async fn connect(worker: &Worker) -> Result<Link, Failure> {
    let (state, started_at) = (&*worker.state, Instant::now());
    let connected = (state.upstream.connect(None).await).and_then(|(stream, socket)| {
        // A name can lead elsewhere than it did at the start.
        if Upstream::leads_to(socket.remote, state.address) {
            return Err("--upstream is the proxy's own address".to_owned());
        }
        Ok(Link { stream, socket })
    });
    state.set_upstream_problem(connected.as_ref().err());
    let link = connected.map_err(cannot_connect)?;
    worker.local.lock().record_round_trip(started_at.elapsed());
    Ok(link)
}

/// Connects to the server, and relays the login for as long as it could need another connection.
///
/// A client that is offered no channel binding can report that in its SCRAM exchange, which a server with TLS takes for
/// an attack. The proof covers that flag, so the login can succeed only on a connection without TLS.
async fn start(
    client: &mut Client,
    login: Login,
    packet: Vec<u8>,
    worker: &Worker,
) -> Result<(Relay, Link), Failure> {
    let (state, owner, client) = (&*worker.state, client.owner, &mut client.stream);
    let (mut relay, mut link) = (Relay::new(login), connect(worker).await?);
    let greeting = greet(&mut link.stream, &packet).await?;
    let offer = startup::offer(&greeting);
    // Under `ident`, the server has queried this machine for the user of the proxy's socket.
    let is_too_long = offer.is_none() && greeting.len() >= MAX_INSPECTED_BYTES;
    if (offer == Some(Offer::Unchallenged) || is_too_long) && !owner.is_own(state.address).await {
        return Err(Failure::Refused(
            INVALID_AUTHORIZATION,
            NEEDS_PASSWORD.to_owned(),
        ));
    }
    worker.with_context(|it| relay.receive_from_server(&greeting, it));
    if offer != Some(Offer::ScramWithBinding) {
        return Ok((relay, link));
    }
    client.write_all(relay.client_output()).await?;
    relay.sent_to_client(relay.client_output().len());
    let response = read_until(client, |it| wire::messages(it).next().is_some()).await?;
    if startup::announces_binding(&response) {
        link = restart_without_tls(link, &packet, state).await?;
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
        let _end = read_until(&mut link.stream, |_| false).await;
    }
    drop(link);
    let connected = state.upstream.connect_without_tls(address).await;
    let (mut stream, socket) = connected.ok_or_else(refusal)?.map_err(cannot_connect)?;
    let greeting = greet(&mut stream, packet).await?;
    if startup::offer(&greeting) == Some(Offer::Scram) {
        return Ok(Link { stream, socket });
    }
    // A driver retries or tries its next host only after some errors, such as one for too many connections.
    let error = wire::messages(&greeting).find(|it| it.kind == b'E');
    let code = Some(INVALID_AUTHORIZATION.as_bytes());
    Err(error
        .filter(|it| wire::error_field(it.body, b'C') != code)
        .map_or_else(refusal, |it| Failure::Server(it.body.to_vec())))
}

/// Sends the startup message, and returns at least the replies up to the first request for authentication.
async fn greet(server: &mut Box<dyn Duplex>, packet: &[u8]) -> Result<Vec<u8>, Failure> {
    server.write_all(packet).await.map_err(cannot_connect)?;
    server.flush().await.map_err(cannot_connect)?;
    let greeting = read_until(server, |it| startup::offer(it).is_some()).await;
    greeting.map_err(cannot_connect)
}

/// Also returns at the end of the stream, and at the limit.
async fn read_until(
    stream: &mut Box<dyn Duplex>,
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
async fn cancel(key: &[u8], packet: &[u8], state: &State) -> io::Result<()> {
    let (address, reply) = state.sessions.cancel(key).unzip();
    // A request that the server got after the held read had ended could cancel the client's next statement.
    if let Some(reply) = reply
        && timeout(HELD_CANCEL_TIMEOUT, reply).await == Ok(Ok(false))
    {
        return Ok(());
    }
    let connected = state.upstream.connect(address).await;
    let (mut server, socket) = connected.map_err(io::Error::other)?;
    if Upstream::leads_to(socket.remote, state.address) {
        return Ok(());
    }
    server.write_all(packet).await?;
    server.flush().await?;
    server.read_u8().await.map(drop)
}
