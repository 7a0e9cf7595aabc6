//! The RESP2 transport: sends a pipeline of commands and reads their replies in order.

mod decoder;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;

use std::convert::Infallible;
use std::io::Write;

use bytes::BytesMut;
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::time::Instant;

use self::decoder::{Decoder, Shape};
use super::{Cause, Reply, Route};
use crate::keys::Keys;
use crate::workload::Request;
use gcache_core::resp_reply::Malformed;
use gcache_runtime::security::Stream;

/// The minimum free space in the input buffer before a read.
const READ_BYTES: usize = 4 << 10;

/// A connection that is opened on demand.
#[derive(Debug)]
pub(super) struct Transport {
    group: String,
    socket: Option<Socket>,
    output: Vec<u8>,
}

#[derive(Debug)]
struct Socket {
    reader: Reader,
    writer: WriteHalf<Stream>,
    /// The error for the token.
    auth_error: Option<Box<str>>,
}

#[derive(Debug)]
struct Reader {
    stream: ReadHalf<Stream>,
    input: BytesMut,
}

impl Transport {
    pub(super) fn new(group: String) -> Self {
        Self {
            group,
            socket: None,
            output: Vec::new(),
        }
    }

    pub(super) async fn open(&mut self, route: &Route) -> Result<(), Cause> {
        self.socket = Some(Socket::open(route).await?);
        Ok(())
    }

    /// Sends the requests in one write, and passes each reply with the time of that write to `on_reply`.
    ///
    /// An error or a cancellation closes the connection.
    pub(super) async fn exchange(
        &mut self,
        exchange: &mut super::Exchange<'_>,
        requests: &[Request],
        mut on_reply: impl FnMut(Instant, Reply),
    ) -> Result<(), Cause> {
        let route = exchange.route;
        self.output.clear();
        for request in requests {
            encode(&mut self.output, &self.group, exchange.keys, request);
        }
        // A draining frontend closes idle connections. Nothing was sent yet, so reconnecting is not a retry.
        let reusable = self.socket.take();
        let reusable = reusable.and_then(|mut socket| socket.reader.is_idle().then_some(socket));
        let mut socket = if let Some(socket) = reusable {
            socket
        } else {
            *exchange.connects += 1;
            Socket::open(route).await?
        };
        let sent = *exchange.sent.insert(Instant::now());
        let read = async {
            for request in requests {
                let mut reply = socket
                    .reader
                    .read(shape(request), route.hash_bodies)
                    .await?;
                if reply.status == 401 && socket.auth_error.is_some() {
                    reply.error.clone_from(&socket.auth_error);
                }
                on_reply(sent, reply);
            }
            Ok(())
        };
        write_while(&mut socket.writer, &self.output, read).await?;
        self.socket = Some(socket);
        Ok(())
    }
}

/// Whether the server responds to `PING` in another protocol.
pub(crate) async fn is_other_protocol(route: &Route) -> bool {
    let ping = async { Socket::open(route).await?.call(&[b"PING"]).await };
    ping.await == Err(Cause::Protocol)
}

impl Socket {
    /// Connects and authenticates. A rejected token is not an error: as with HTTP, the frontend may serve reads without
    /// a token.
    async fn open(route: &Route) -> Result<Self, Cause> {
        let opened = route.connect().await?;
        let (stream, writer) = split(opened.stream);
        let mut socket = Self {
            reader: Reader {
                stream,
                input: BytesMut::new(),
            },
            writer,
            auth_error: None,
        };
        if opened.withholds_token {
            socket.auth_error = Some("WRONGPASS bad-token".into());
        } else if let Some(token) = route.credentials.token() {
            socket.auth_error = socket.call(&[b"AUTH", token]).await?.error;
        }
        Ok(socket)
    }

    /// Runs a command that returns a simple string.
    async fn call(&mut self, arguments: &[&[u8]]) -> Result<Reply, Cause> {
        let mut output = Vec::new();
        put_header(&mut output, '*', arguments.len());
        for argument in arguments {
            put_bulk(&mut output, &[argument]);
        }
        let read = self.reader.read(Shape::Status, false);
        write_while(&mut self.writer, &output, read).await
    }
}

impl Reader {
    async fn read(&mut self, shape: Shape, hash_bodies: bool) -> Result<Reply, Cause> {
        let mut decoder = Decoder::new(shape, hash_bodies);
        loop {
            let decoded = decoder.decode(&mut self.input);
            if let Some(reply) = decoded.map_err(|Malformed| Cause::Protocol)? {
                return Ok(reply);
            }
            self.input.reserve(READ_BYTES);
            if !matches!(self.stream.read_buf(&mut self.input).await, Ok(1..)) {
                return Err(Cause::Closed);
            }
        }
    }

    /// Whether the server has neither closed the connection nor sent anything since the last reply.
    fn is_idle(&mut self) -> bool {
        self.input.is_empty() && self.stream.read(&mut [0]).now_or_never().is_none()
    }
}

/// Writes while `read` runs, because a frontend stops reading a long pipeline until its replies are read.
async fn write_while<T>(
    writer: &mut WriteHalf<Stream>,
    output: &[u8],
    read: impl Future<Output = T>,
) -> T {
    let write = async {
        // After a failed write, `read` returns the server's last error or reports the closed connection.
        if writer.write_all(output).await.is_ok() {
            let _closed = writer.flush().await;
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        never = write => match never {},
        result = read => result,
    }
}

fn shape(request: &Request) -> Shape {
    match request {
        Request::Read(_) => Shape::ValueWithStatus,
        Request::Get(_) => Shape::Value,
        Request::Mget(indexes) => Shape::Values(indexes.len()),
        Request::Delete(_) => Shape::Count,
    }
}

fn encode(output: &mut Vec<u8>, group: &str, keys: &Keys, request: &Request) {
    let (name, indexes) = match request {
        Request::Read(index) => ("GCACHE.GET", std::slice::from_ref(index)),
        Request::Get(index) => ("GET", std::slice::from_ref(index)),
        Request::Mget(indexes) => ("MGET", &indexes[..]),
        Request::Delete(index) => ("DEL", std::slice::from_ref(index)),
    };
    put_header(output, '*', 1 + indexes.len());
    put_bulk(output, &[name.as_bytes()]);
    for index in indexes {
        put_bulk(output, &[group.as_bytes(), b":", &keys.key(*index)]);
    }
}

fn put_header(output: &mut Vec<u8>, kind: char, length: usize) {
    write!(output, "{kind}{length}\r\n").expect("writing to a vector cannot fail");
}

/// Appends the concatenation of `parts` as one bulk string.
fn put_bulk(output: &mut Vec<u8>, parts: &[&[u8]]) {
    put_header(output, '$', parts.iter().map(|part| part.len()).sum());
    for part in parts {
        output.extend_from_slice(part);
    }
    output.extend_from_slice(b"\r\n");
}
