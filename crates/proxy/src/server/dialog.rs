//! Exchanges the proxy's own messages with a server connection that no client is using.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use crate::protocol::wire;
use gcache_postgres::Duplex;

/// The limit of all replies in one dialog.
const MAX_BYTES: usize = 1 << 20;

pub(super) struct Dialog<'a> {
    stream: BufReader<&'a mut dyn Duplex>,
    remaining: usize,
}

impl<'a> Dialog<'a> {
    pub(super) fn new(stream: &'a mut dyn Duplex) -> Self {
        Self {
            stream: BufReader::with_capacity(1 << 10, stream),
            remaining: MAX_BYTES,
        }
    }

    pub(super) async fn send(&mut self, messages: &[u8]) -> io::Result<()> {
        self.stream.write_all(messages).await?;
        self.stream.flush().await
    }

    /// The type and the body of the next message.
    pub(super) async fn receive(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let mut header = [0; wire::HEADER_BYTES];
        self.stream.read_exact(&mut header).await?;
        let (kind, length) = (wire::header(&header).filter(|(_, it)| *it <= self.remaining))
            .ok_or_else(|| io::Error::other("its reply is invalid or too long"))?;
        self.remaining -= length;
        let mut body = vec![0; length - header.len()];
        self.stream.read_exact(&mut body).await?;
        Ok((kind, body))
    }

    /// Returns the replies to all queries and `Sync` messages. `is_strict` ends the dialog at an error, after which the
    /// server may skip them.
    pub(super) async fn ask(mut self, requests: &[u8], is_strict: bool) -> io::Result<Vec<u8>> {
        self.send(requests).await?;
        let (mut replies, ends) = (Vec::new(), wire::messages(requests));
        let mut pending = ends.filter(|it| matches!(it.kind, b'Q' | b'S')).count();
        while pending > 0 {
            let (kind, body) = self.receive().await?;
            if kind == b'E' && is_strict {
                let message = wire::error_field(&body, b'M').unwrap_or_default();
                return Err(io::Error::other(String::from_utf8_lossy(message)));
            }
            pending -= usize::from(kind == b'Z');
            wire::write(&mut replies, kind, &[&body]);
        }
        self.finish().and(Ok(replies))
    }

    /// A server that has sent more is ending the session.
    pub(super) fn finish(self) -> io::Result<()> {
        let is_complete = self.stream.buffer().is_empty();
        is_complete
            .then_some(())
            .ok_or_else(|| io::Error::other("it has ended the session"))
    }
}
