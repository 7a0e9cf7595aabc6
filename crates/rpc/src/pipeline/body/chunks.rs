//! Received bytes, kept in the buffers in which they arrived.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Consecutive chunks below this size are merged, so that per-chunk overhead does not exceed the data.
const SMALL_CHUNK_BYTES: usize = 64;

/// A queue of bytes. Taking a range that lies within one chunk copies nothing.
#[derive(Default)]
pub(super) struct Chunks {
    /// Empty only if the whole queue is empty.
    front: Bytes,
    rest: VecDeque<Bytes>,
    len: usize,
}

impl Chunks {
    #[inline]
    pub(super) fn push(&mut self, chunk: Bytes) {
        self.len += chunk.len();
        if self.front.is_empty() {
            self.front = chunk;
            return;
        }
        let last = self.rest.back_mut().unwrap_or(&mut self.front);
        if last.len().max(chunk.len()) < SMALL_CHUNK_BYTES {
            *last = [&last[..], &chunk[..]].concat().into();
        } else if !chunk.is_empty() {
            self.rest.push_back(chunk);
        }
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        self.advance(self.len);
    }

    #[inline]
    fn pop(&mut self) -> Bytes {
        self.len -= self.front.len();
        std::mem::replace(&mut self.front, self.rest.pop_front().unwrap_or_default())
    }

    #[cold]
    fn join(&mut self, len: usize) -> Bytes {
        assert!(len <= self.len, "the caller has checked the length");
        let mut joined = BytesMut::with_capacity(len);
        joined.put(self.take(len));
        joined.freeze()
    }
}

impl Buf for Chunks {
    #[inline]
    fn remaining(&self) -> usize {
        self.len
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        &self.front
    }

    #[inline]
    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "the caller has checked the length");
        while count > 0 && count >= self.front.len() {
            count -= self.pop().len();
        }
        self.front.advance(count);
        self.len -= count;
    }

    #[inline]
    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        if len < self.front.len() {
            self.len -= len;
            self.front.split_to(len)
        } else if len == self.front.len() {
            self.pop()
        } else {
            self.join(len)
        }
    }
}
