//! Encodes replies, and buffers them until the socket takes them. Pure.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// The size at which the buffer starts a new chunk. Larger values are sent without a copy; smaller ones are copied,
/// because each would keep a node's whole message in memory.
const CHUNK_BYTES: usize = 64 << 10;

/// The capacity that an empty buffer keeps.
const RETAINED_BYTES: usize = 16 << 10;

/// The protocol version of a connection's replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Resp2 = 2,
    Resp3 = 3,
}

fn header(out: &mut Vec<u8>, kind: u8, number: impl itoa::Integer) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub(super) fn integer(out: &mut Vec<u8>, number: impl itoa::Integer) {
    header(out, b':', number);
}

/// Starts an array of `len` elements.
pub(super) fn array(out: &mut Vec<u8>, len: usize) {
    header(out, b'*', len);
}

/// Starts a map of `len` pairs, which RESP2 sends as a flat array.
pub(super) fn map(out: &mut Vec<u8>, version: Version, len: usize) {
    match version {
        Version::Resp2 => array(out, 2 * len),
        Version::Resp3 => header(out, b'%', len),
    }
}

#[inline]
pub(super) fn bulk(out: &mut Vec<u8>, value: &[u8]) {
    // A header of constant size is written without a call to memcpy.
    let (len, digit) = (value.len(), |number: usize| b'0' + (number % 10) as u8);
    match len {
        10..100 => out.extend_from_slice(&[b'$', digit(len / 10), digit(len), b'\r', b'\n']),
        100..1_000 => {
            let digits = [digit(len / 100), digit(len / 10), digit(len)];
            out.extend_from_slice(&[b'$', digits[0], digits[1], digits[2], b'\r', b'\n']);
        }
        _ => header(out, b'$', len),
    }
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Encodes text for display: a verbatim string in RESP3.
pub(super) fn text(out: &mut Vec<u8>, version: Version, text: &str) {
    match version {
        Version::Resp2 => bulk(out, text.as_bytes()),
        Version::Resp3 => {
            header(out, b'=', "txt:".len() + text.len());
            out.extend_from_slice(format!("txt:{text}\r\n").as_bytes());
        }
    }
}

pub(super) fn null(out: &mut Vec<u8>, version: Version) {
    out.extend_from_slice(match version {
        Version::Resp2 => b"$-1\r\n",
        Version::Resp3 => b"_\r\n",
    });
}

/// The unsent bytes of one connection. The caller limits their number.
#[derive(Debug, Default)]
pub(super) struct Output {
    chunks: VecDeque<Bytes>,
    chunks_len: usize,
    /// The writable buffer, which is sent after the chunks.
    tail: Vec<u8>,
}

impl Output {
    pub(super) fn len(&self) -> usize {
        self.chunks_len + self.tail.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the buffer to which the next reply is appended.
    pub(super) fn tail(&mut self) -> &mut Vec<u8> {
        if self.tail.len() >= CHUNK_BYTES {
            self.seal();
        }
        &mut self.tail
    }

    /// Appends a bulk string.
    pub(super) fn value(&mut self, value: Bytes) {
        if value.len() < CHUNK_BYTES {
            return bulk(self.tail(), &value);
        }
        header(&mut self.tail, b'$', value.len());
        self.seal();
        self.push(value);
        self.tail.extend_from_slice(b"\r\n");
    }

    fn seal(&mut self) {
        let tail = std::mem::take(&mut self.tail);
        // Drop the spare capacity, which the memory accounting would miss.
        self.push(tail.into_boxed_slice().into());
    }

    fn push(&mut self, chunk: Bytes) {
        self.chunks_len += chunk.len();
        self.chunks.push_back(chunk);
    }

    /// Fills `slices` with the first unsent bytes, and returns how many slices are used.
    pub(super) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let chunks = self.chunks.iter().map(|chunk| &chunk[..]);
        let parts = chunks.chain([&self.tail[..]]);
        let mut used = 0;
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
            used += 1;
        }
        used
    }

    /// Removes the first `count` bytes, which have been sent.
    pub(super) fn advance(&mut self, mut count: usize) {
        while let Some(chunk) = self.chunks.front_mut() {
            let sent = count.min(chunk.len());
            chunk.advance(sent);
            self.chunks_len -= sent;
            count -= sent;
            if !chunk.is_empty() {
                return;
            }
            self.chunks.pop_front();
        }
        self.tail.drain(..count);
        if self.tail.is_empty() && self.tail.capacity() > RETAINED_BYTES {
            self.tail = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bulk_string_has_its_length_in_decimal() {
        for len in 0..1_100 {
            let (value, mut out) = ("v".repeat(len), Vec::new());
            bulk(&mut out, value.as_bytes());
            assert_eq!(out, format!("${len}\r\n{value}\r\n").as_bytes());
        }
    }

    #[test]
    fn partial_writes_send_every_byte_once_and_in_order() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut output, mut expected, mut sent) = (Output::default(), Vec::new(), Vec::new());
        for round in 0..400 {
            if round < 100 {
                let len = random.usize(..2 * CHUNK_BYTES) >> (random.usize(..2) * 8);
                let value = vec![random.u8(..); len];
                bulk(&mut expected, &value);
                output.value(value.into());
            }
            let mut slices = [IoSlice::new(&[]); 3];
            let used = output.slices(&mut slices);
            let parts: Vec<&[u8]> = slices[..used].iter().map(|slice| &**slice).collect();
            let offered = parts.concat();
            let taken = random.usize(..CHUNK_BYTES).min(offered.len());
            sent.extend_from_slice(&offered[..taken]);
            output.advance(taken);
            assert_eq!(output.len(), expected.len() - sent.len());
        }
        assert!(output.is_empty() && sent == expected);
    }
}
