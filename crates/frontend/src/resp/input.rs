//! A connection's received bytes, and the commands of a transaction that is being executed.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// The size range of one read. The size doubles whenever a read fills the buffer.
const READ_MIN_BYTES: usize = 2 << 10;
const READ_MAX_BYTES: usize = 32 << 10;

/// A buffer of unparsed input. It holds at most one command and one read, provided that the caller reads only when no
/// complete command is buffered.
#[derive(Default)]
pub(super) struct Input {
    /// Initialized throughout; `start..end` is unparsed.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    read_bytes: usize,
}

impl Input {
    pub(super) fn unparsed(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub(super) fn consume(&mut self, bytes: usize) {
        self.start += bytes;
    }

    /// Puts `commands` before the unparsed bytes.
    pub(super) fn prepend(&mut self, commands: &[u8]) {
        if let Some(start) = self.start.checked_sub(commands.len()) {
            self.buffer[start..self.start].copy_from_slice(commands);
            self.start = start;
        } else {
            self.buffer = [commands, self.unparsed()].concat();
            (self.start, self.end) = (0, self.buffer.len());
        }
    }

    /// Reads once, and returns the number of bytes: 0 at the end of the stream.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<usize>> {
        self.reserve_for_read();
        let mut free = ReadBuf::new(&mut self.buffer[self.end..][..self.read_bytes]);
        ready!(Pin::new(stream).poll_read(cx, &mut free))?;
        let read = free.filled().len();
        self.end += read;
        if read == self.read_bytes {
            self.read_bytes *= 2;
        }
        Poll::Ready(Ok(read))
    }

    fn reserve_for_read(&mut self) {
        self.read_bytes = self.read_bytes.clamp(READ_MIN_BYTES, READ_MAX_BYTES);
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let needed = self.end + self.read_bytes;
        if self.buffer.len() < needed {
            self.buffer.resize(needed, 0);
        } else if self.buffer.len() > needed + READ_MAX_BYTES {
            self.buffer.truncate(needed);
            self.buffer.shrink_to_fit();
        }
    }
}
