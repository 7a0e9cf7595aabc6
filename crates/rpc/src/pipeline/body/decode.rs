//! Decodes a node's messages from the DATA frames of a pipeline.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint};
use prost::{DecodeError, Message};

use super::PREFIX_BYTES;
use crate::codec::{PAYLOAD, RECORDS, records};
use crate::proto::PipelineReply;
use crate::wire::{self, Malformed, Reply};

/// Response capacity retained between messages: the highest `pipeline.max_batch`, plus one part.
const RETAINED_CAPACITY: usize = 4_097;

/// Consecutive chunks below this size are merged, so that per-chunk overhead does not exceed the data.
const SMALL_CHUNK_BYTES: usize = 64;

/// A fatal error in decoding a stream.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("malformed message: it is compressed, which was not negotiated")]
    Compressed,
    #[error("a message of {len} bytes exceeds the limit of {max} bytes (pipeline.max_message)")]
    TooLarge { len: usize, max: usize },
    #[error("malformed message: its values extend beyond its end")]
    Truncated,
    #[error("malformed message: {0}")]
    Protobuf(#[from] DecodeError),
}

/// A decoded message. Its buffers are reused for the next one.
#[derive(Default)]
pub(crate) struct Received {
    /// All fields except `values`.
    pub(crate) fields: PipelineReply,
    values: Chunks,
}

impl Received {
    /// The approximate size of the message in bytes, for metrics.
    pub(crate) fn weight(&self) -> usize {
        self.values.remaining() + self.fields.answers.len() * wire::RECORD_BYTES
    }

    /// Drains the responses, each with its value.
    ///
    /// # Errors
    /// [`Malformed`]: the whole message is rejected.
    pub(crate) fn replies(&mut self) -> Result<impl Iterator<Item = Reply>, Malformed> {
        let Self { fields, values } = self;
        wire::check_values(&fields.answers, values.remaining())?;
        Ok(fields.answers.drain(..).map(move |answer| {
            let value = values.copy_to_bytes(answer.value_bytes as usize);
            Reply { answer, value }
        }))
    }

    /// Replaces the message with one that needs no decoding.
    pub(super) fn set(&mut self, mut message: PipelineReply) {
        self.values.clear();
        self.values.push(std::mem::take(&mut message.values));
        self.fields = message;
    }

    fn read(&mut self, mut bytes: impl Buf) -> Result<(), Error> {
        let mut answers = std::mem::take(&mut self.fields.answers);
        answers.clear();
        answers.shrink_to(RETAINED_CAPACITY);
        self.fields = PipelineReply {
            answers,
            ..PipelineReply::default()
        };
        self.values.clear();
        while bytes.has_remaining() {
            let read = records::read(RECORDS, bytes.chunk(), &mut self.fields.answers);
            bytes.advance(read);
            if !bytes.has_remaining() {
                break;
            }
            match decode_key(&mut bytes)? {
                (PAYLOAD, WireType::LengthDelimited) => self.read_values(&mut bytes)?,
                (field, wire_type) => {
                    let context = DecodeContext::default();
                    self.fields
                        .merge_field(field, wire_type, &mut bytes, context)?;
                }
            }
        }
        Ok(())
    }

    fn read_values(&mut self, bytes: &mut impl Buf) -> Result<(), Error> {
        let len = usize::try_from(decode_varint(bytes)?).ok();
        let len = len.filter(|len| *len <= bytes.remaining());
        let mut remaining = len.ok_or(Error::Truncated)?;
        // In protobuf, the last occurrence of a field wins.
        self.values.clear();
        while remaining > 0 {
            let chunk = bytes.copy_to_bytes(remaining.min(bytes.chunk().len()));
            remaining -= chunk.len();
            self.values.push(chunk);
        }
        Ok(())
    }
}

/// Splits a stream into messages. It holds at most one incomplete message, if it is drained before each push.
pub(crate) struct Decoder {
    max_message_bytes: usize,
    input: Chunks,
    /// The length of the next message, once its prefix has been read.
    expected: Option<usize>,
    message: Received,
}

impl Decoder {
    pub(crate) fn new(max_message_bytes: usize) -> Self {
        Self {
            max_message_bytes,
            input: Chunks::default(),
            expected: None,
            message: Received::default(),
        }
    }

    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.input.push(chunk);
    }

    /// Decodes the next message into [`message`](Self::message). Returns false if it is incomplete.
    pub(crate) fn decode(&mut self) -> Result<bool, Error> {
        if self.expected.is_none() && self.input.remaining() >= PREFIX_BYTES {
            if self.input.get_u8() != 0 {
                return Err(Error::Compressed);
            }
            let (len, max) = (self.input.get_u32() as usize, self.max_message_bytes);
            if len > max {
                return Err(Error::TooLarge { len, max });
            }
            self.expected = Some(len);
        }
        let Some(len) = self.expected.take_if(|len| *len <= self.input.remaining()) else {
            return Ok(false);
        };
        self.message.read((&mut self.input).take(len))?;
        Ok(true)
    }

    /// The message that was decoded last.
    pub(crate) fn message(&mut self) -> &mut Received {
        &mut self.message
    }
}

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
