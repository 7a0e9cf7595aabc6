//! Lean HTTP and RESP connections that check every value. The client shares the cores with the servers.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::rows::{Rows, redis_key};
use crate::testkit::resp::shown;
use crate::workload::{KEY_BYTES, VALUE_BYTES};

/// Buffer space for the head of an HTTP response.
const HEAD_BYTES: usize = 1024;

pub(super) struct Socket {
    pub(super) stream: TcpStream,
    pub(super) request: Vec<u8>,
    received: Vec<u8>,
}

impl Socket {
    pub(super) async fn open(server: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            request: Vec::new(),
            received: Vec::new(),
        })
    }

    /// Sends the request, and reserves space for a response of this size.
    async fn send(&mut self, response_bytes: usize) -> anyhow::Result<()> {
        self.stream.write_all(&self.request).await?;
        self.request.clear();
        self.received.clear();
        // A read that does not fill the buffer tells tokio that the socket is empty, which saves a system call.
        self.received.reserve(response_bytes + 1);
        Ok(())
    }

    /// Sends the request, and checks that the response is exactly `expected`.
    pub(super) async fn exchange(&mut self, mut expected: &[u8]) -> anyhow::Result<()> {
        self.send(expected.len()).await?;
        while !expected.is_empty() {
            self.receive().await?;
            let received = &mut self.received;
            let Some(rest) = expected.strip_prefix(&received[..]) else {
                let pairs = received.iter().zip(expected);
                let equal = pairs.take_while(|(a, b)| a == b).count();
                bail!("unexpected reply: {}", shown(&received[equal..]));
            };
            expected = rest;
            received.clear();
        }
        Ok(())
    }

    async fn receive(&mut self) -> anyhow::Result<()> {
        let length = self.stream.read_buf(&mut self.received).await?;
        ensure!(length > 0, "the server closed the connection");
        Ok(())
    }
}

/// Compares replies with the expected bytes, which is cheaper than parsing them.
pub(super) struct Resp {
    socket: Socket,
    expected: Vec<u8>,
    /// What precedes a row's key in a command, and its value in a reply.
    key_prefix: Vec<u8>,
    value_prefix: Vec<u8>,
}

impl Resp {
    pub(super) async fn open(server: SocketAddr) -> anyhow::Result<Self> {
        let group = redis_key("");
        Ok(Self {
            socket: Socket::open(server).await?,
            expected: Vec::new(),
            key_prefix: format!("${}\r\n{group}", group.len() + KEY_BYTES).into(),
            value_prefix: format!("${VALUE_BYTES}\r\n").into(),
        })
    }

    /// Queues a GET of one row, or an MGET of several.
    pub(super) fn queue_read(&mut self, rows: &Rows, chosen: impl ExactSizeIterator<Item = usize>) {
        let request = &mut self.socket.request;
        match chosen.len() {
            1 => request.extend_from_slice(b"*2\r\n$3\r\nGET\r\n"),
            count => {
                let _ = write!(request, "*{}\r\n$4\r\nMGET\r\n", count + 1);
                let _ = write!(self.expected, "*{count}\r\n");
            }
        }
        for row in chosen {
            push_bulk(request, &self.key_prefix, rows.key(row));
            push_bulk(&mut self.expected, &self.value_prefix, rows.value(row));
        }
    }

    /// Sends the queued commands and checks their replies.
    pub(super) async fn exchange(&mut self) -> anyhow::Result<()> {
        self.socket.exchange(&self.expected).await?;
        self.expected.clear();
        Ok(())
    }
}

fn push_bulk(buffer: &mut Vec<u8>, prefix: &[u8], bytes: &[u8]) {
    buffer.extend_from_slice(prefix);
    buffer.extend_from_slice(bytes);
    buffer.extend_from_slice(b"\r\n");
}

/// Knows the length of each body, so it parses no header.
pub(super) struct Http(Socket);

impl Http {
    pub(super) async fn open(server: SocketAddr) -> anyhow::Result<Self> {
        Ok(Self(Socket::open(server).await?))
    }

    /// Reads a row, and returns the head of the response.
    pub(super) async fn read(&mut self, rows: &Rows, row: usize) -> anyhow::Result<&str> {
        self.call("GET", rows.key(row), "HTTP/1.1 200", rows.value(row))
            .await
    }

    pub(super) async fn invalidate(&mut self, rows: &Rows, row: usize) -> anyhow::Result<()> {
        self.call("DELETE", rows.key(row), "HTTP/1.1 204", b"")
            .await?;
        Ok(())
    }

    async fn call(
        &mut self,
        method: &str,
        key: &[u8],
        status: &str,
        body: &[u8],
    ) -> anyhow::Result<&str> {
        let socket = &mut self.0;
        let end = b" HTTP/1.1\r\nhost: localhost\r\n\r\n";
        for part in [method.as_bytes(), b" /v1/rows/", key, end] {
            socket.request.extend_from_slice(part);
        }
        socket.send(HEAD_BYTES + body.len()).await?;
        let head_bytes = loop {
            socket.receive().await?;
            let mut windows = socket.received.windows(4);
            if let Some(blank_line) = windows.position(|it| it == b"\r\n\r\n") {
                break blank_line + 4;
            }
            ensure!(socket.received.len() < HEAD_BYTES, "the head is too long");
        };
        ensure!(
            socket.received.starts_with(status.as_bytes()),
            "unexpected response: {}",
            shown(&socket.received)
        );
        while socket.received.len() < head_bytes + body.len() {
            socket.receive().await?;
        }
        let (head, received) = socket.received.split_at(head_bytes);
        ensure!(received == body, "{} has a wrong value", shown(key));
        str::from_utf8(head).context("the head is not text")
    }
}
