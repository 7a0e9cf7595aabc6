//! The TCP relay of the tests and benchmarks, which injects faults and counts round trips.
//!
//! It runs on threads, so that it keeps working while a test blocks. It imports nothing from the test kit, so that
//! other targets can compile this file alone (`#[path]`).

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{park, sleep, spawn};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The offset of the `pgoutput` message in a `CopyData` message's body.
const PGOUTPUT_OFFSET: usize = 25;

/// How a relay forwards each connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Any protocol, unchanged.
    Plain,
    /// Parses the responses, so clients must not use TLS. Only this mode holds, counts and loses messages.
    Postgres,
    /// Closes connections from the target's own IP address, like a NAT gateway without hairpinning.
    Gateway,
    /// Closes the connection after this many bytes from the client.
    CutAfter(u64),
    /// Delivers each HTTP/2 request in one write.
    Http2,
}

/// A running relay. It stops accepting connections when dropped.
pub(crate) struct Relay {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// `None` once the relay is dropped.
    target: Option<SocketAddr>,
    /// The OID of a table whose updates are lost on the streams that began before this time.
    muted: Option<(u32, Instant)>,
    /// A text, and the number of round trips that have sent it.
    counted: Option<(&'static str, usize)>,
    /// The text of the next request to hold.
    hold: Option<&'static str>,
    is_holding: bool,
    /// Only connections that were opened in this generation carry data.
    generation: usize,
    silences_new: bool,
    accepted: usize,
}

impl Relay {
    /// Relays `address`, whose port may be 0, to `server` in [`Mode::Postgres`].
    pub(crate) fn start(address: impl Into<SocketAddr>, server: impl Into<SocketAddr>) -> Self {
        Self::listen(address.into(), server.into(), Mode::Postgres)
    }

    /// Relays a free port of `host` to `target`.
    pub(crate) fn with_mode(host: Ipv4Addr, target: impl Into<SocketAddr>, mode: Mode) -> Self {
        Self::listen((host, 0).into(), target.into(), mode)
    }

    fn listen(address: SocketAddr, target: SocketAddr, mode: Mode) -> Self {
        let listener = TcpListener::bind(address).expect("the address is free");
        let address = listener.local_addr().expect("it is bound");
        let state = Arc::new(Mutex::new(State {
            target: Some(target),
            ..State::default()
        }));
        let shared = Arc::clone(&state);
        spawn(move || {
            for client in listener.incoming().flatten() {
                let mut state = shared.lock();
                let Some(target) = state.target else {
                    return;
                };
                state.accepted += 1;
                let generation = (!state.silences_new).then_some(state.generation);
                drop(state);
                let shared = Arc::clone(&shared);
                spawn(move || relay(&client, target, mode, generation, &shared));
            }
        });
        Self { address, state }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to `server`. Open ones stay where they are.
    pub(crate) fn redirect(&self, server: impl Into<SocketAddr>) {
        self.state.lock().target = Some(server.into());
    }

    /// Stops all traffic on the open connections without closing them. New connections work.
    pub(crate) fn silence(&self) {
        self.state.lock().generation += 1;
    }

    /// Sets whether connections that are accepted from now on are silent. Those that are stay so.
    pub(crate) fn silence_new(&self, is_silent: bool) {
        self.state.lock().silences_new = is_silent;
    }

    /// The number of connections accepted so far.
    pub(crate) fn accepted(&self) -> usize {
        self.state.lock().accepted
    }

    /// Starts to count the round trips that send `text`, and returns the previous count.
    pub(crate) fn count_round_trips(&self, text: &'static str) -> usize {
        let previous = self.state.lock().counted.replace((text, 0));
        previous.map_or(0, |(_, count)| count)
    }

    /// Holds the next request that contains `text`, and thus its connection, until [`Self::release`].
    pub(crate) fn hold(&self, text: &'static str) {
        self.state.lock().hold = Some(text);
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.state.lock().is_holding
    }

    pub(crate) fn release(&self) {
        self.state.lock().is_holding = false;
    }

    /// Makes the running replication streams lose a table's updates, as a WAL sender before PostgreSQL 17.5 can.
    pub(crate) fn lose_updates(&self, table_oid: u32) {
        self.state.lock().muted = Some((table_oid, Instant::now()));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.release();
        self.state.lock().target = None;
        let _woken = TcpStream::connect(self.address);
    }
}

/// Reads one end of a connection. Once that is silenced, a read never returns, so not even EOF is forwarded.
struct Reader<'a> {
    stream: &'a TcpStream,
    /// `None` if the connection was silent from the start.
    generation: Option<usize>,
    state: &'a Mutex<State>,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.stream.read(buffer);
        while Some(self.state.lock().generation) != self.generation {
            park();
        }
        result
    }
}

fn relay(
    client: &TcpStream,
    target: SocketAddr,
    mode: Mode,
    generation: Option<usize>,
    state: &Mutex<State>,
) -> io::Result<()> {
    if mode == Mode::Gateway && client.peer_addr()?.ip() == target.ip() {
        return Ok(());
    }
    let server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let [requests, responses] = [client, &server].map(|stream| Reader {
        stream,
        generation,
        state,
    });
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _ended = match mode {
                Mode::Postgres => forward_requests(requests, &server, state),
                Mode::CutAfter(bytes) => {
                    copy(requests.take(bytes), &server).and(server.shutdown(Shutdown::Both))
                }
                Mode::Http2 => forward_http2_requests(requests, &server),
                _ => copy(requests, &server),
            };
            let _closed = server.shutdown(Shutdown::Write);
        });
        let _ended = match mode {
            Mode::Postgres => forward_responses(responses, client, state),
            _ => copy(responses, client),
        };
        client.shutdown(Shutdown::Both)
    })
}

fn copy(mut from: impl Read, mut to: &TcpStream) -> io::Result<()> {
    io::copy(&mut from, &mut to).map(drop)
}

#[expect(clippy::disallowed_methods, reason = "runs on its own thread")]
fn forward_requests(
    mut client: Reader<'_>,
    mut server: &TcpStream,
    state: &Mutex<State>,
) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 20];
    while let length @ 1.. = client.read(&mut buffer)? {
        let contains = |text: &str| String::from_utf8_lossy(&buffer[..length]).contains(text);
        let is_counted = state.lock().counted.as_mut().is_some_and(|(text, count)| {
            let has_text = contains(text);
            *count += usize::from(has_text);
            has_text
        });
        if state.lock().hold.take_if(|text| contains(text)).is_some() {
            state.lock().is_holding = true;
            while state.lock().is_holding {
                sleep(Duration::from_millis(10));
            }
        }
        if is_counted {
            // Pipelined requests accumulate meanwhile, and are read together.
            sleep(Duration::from_millis(10));
        }
        server.write_all(&buffer[..length])?;
    }
    Ok(())
}

fn forward_responses(
    server: Reader<'_>,
    client: &TcpStream,
    state: &Mutex<State>,
) -> io::Result<()> {
    let (mut input, mut output) = (BufReader::new(server), BufWriter::new(client));
    let mut streaming_since = None;
    loop {
        let mut header = [0; 5];
        input.read_exact(&mut header)?;
        let [tag, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        input.read_exact(&mut body)?;
        let is_lost = tag == b'd' && {
            let since = *streaming_since.get_or_insert_with(Instant::now);
            let message = body.get(PGOUTPUT_OFFSET..PGOUTPUT_OFFSET + 5);
            state.lock().muted.is_some_and(|(oid, at)| {
                since < at && message == Some(&[&b"U"[..], &oid.to_be_bytes()].concat())
            })
        };
        if !is_lost {
            output.write_all(&header)?;
            output.write_all(&body)?;
        }
        if input.buffer().is_empty() {
            output.flush()?;
        }
    }
}

fn forward_http2_requests(mut client: Reader<'_>, mut server: &TcpStream) -> io::Result<()> {
    const PREFACE_BYTES: usize = 24;
    const FRAME_HEADER_BYTES: usize = 9;
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const END_STREAM: u8 = 1;

    let mut pending = vec![0; PREFACE_BYTES];
    client.read_exact(&mut pending)?;
    let mut is_in_request = false;
    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        client.read_exact(&mut header)?;
        let [high, middle, low, kind, flags, ..] = header;
        pending.extend(header);
        let length = u32::from_be_bytes([0, high, middle, low]);
        client
            .by_ref()
            .take(length.into())
            .read_to_end(&mut pending)?;
        if matches!(kind, DATA | HEADERS) {
            is_in_request = flags & END_STREAM == 0;
        }
        if !is_in_request {
            server.write_all(&pending)?;
            pending.clear();
        }
    }
}
