//! Encodes the items of an outbox into DATA frames, without an intermediate message.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body, Frame};
use prost::Message;
use tonic::Status;

use super::PREFIX_BYTES;
use crate::codec::{RECORDS, put_bytes, put_payload_header, records};
use crate::pipeline::outbox::OutboxStream;
use crate::proto::{PipelineReply, PipelineRequest};
use crate::wire::{
    self, CallItem, ControlFields, RECORD_BYTES, ResponseItem, len_u32, trace_record,
};

/// The target size of a DATA frame, since each frame costs a system call. Ready messages share a frame until it reaches
/// this size. A value of at least this size gets its own frame and is not copied.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The initial size of a stream's buffer. It is reused once its frames are written.
const BUFFER_BYTES: usize = 16 << 10;

/// Encoded bytes that the transport has not taken yet.
pub(super) struct Output {
    /// Completed chunks, which precede `buffer`.
    chunks: VecDeque<Bytes>,
    buffer: BytesMut,
}

impl Output {
    /// Reserves about `bytes` for a message, and returns the offset of its prefix.
    fn begin(&mut self, bytes: usize) -> usize {
        self.buffer.reserve(PREFIX_BYTES + RECORD_BYTES + bytes);
        self.buffer.put_slice(&[0; PREFIX_BYTES]);
        self.buffer.len() - PREFIX_BYTES
    }

    /// Completes the message that begins at `start`, except for the `len` bytes of its keys or values, which must
    /// follow.
    fn begin_payload(&mut self, start: usize, len: usize) {
        put_payload_header(len, &mut self.buffer);
        let total = len_u32(self.buffer.len() - start - PREFIX_BYTES + len);
        self.buffer[start + 1..start + PREFIX_BYTES].copy_from_slice(&total.to_be_bytes());
    }

    fn share(&mut self, bytes: Bytes) {
        if !self.buffer.is_empty() {
            self.chunks.push_back(self.buffer.split().freeze());
        }
        self.chunks.push_back(bytes);
    }
}

type Items<E> = VecDeque<<<E as Encode>::Message as wire::Frame>::Item>;

/// The encoding of one direction of a pipeline.
pub(super) trait Encode {
    type Message: wire::Frame;

    /// Whether the stream ends with a status.
    const IS_RESPONSE: bool;

    /// Appends a message equivalent to the result of [`assemble`](wire::Frame::assemble), and empties `items`.
    fn encode(&self, control: ControlFields, items: &mut Items<Self>, output: &mut Output);
}

/// Encodes calls from a frontend to a node.
pub(super) struct CallEncoder;

impl Encode for CallEncoder {
    type Message = PipelineRequest;

    const IS_RESPONSE: bool = false;

    fn encode(&self, control: ControlFields, items: &mut VecDeque<CallItem>, output: &mut Output) {
        let mut fields = PipelineRequest {
            ping: control.ping,
            ..PipelineRequest::default()
        };
        let calls = items.make_contiguous();
        let mut key_bytes = 0;
        for (index, item) in calls.iter_mut().enumerate() {
            item.call.key_bytes = len_u32(item.key.len());
            key_bytes += item.key.len();
            if let Some(context) = item.trace {
                fields.traces.push(trace_record(index, context));
            }
        }
        let start = output.begin(calls.len() * RECORD_BYTES + key_bytes);
        let buffer = &mut output.buffer;
        records::write(RECORDS, calls.iter().map(|item| &item.call), buffer);
        fields.encode_raw(buffer);
        output.begin_payload(start, key_bytes);
        for item in calls {
            output.buffer.extend_from_slice(&item.key);
        }
        items.clear();
    }
}

/// Encodes responses from a node to a frontend.
pub(super) struct ResponseEncoder;

impl Encode for ResponseEncoder {
    type Message = PipelineReply;

    const IS_RESPONSE: bool = true;

    fn encode(
        &self,
        control: ControlFields,
        items: &mut VecDeque<ResponseItem>,
        output: &mut Output,
    ) {
        let fields = PipelineReply {
            pong: control.ping,
            draining: control.draining,
            ..PipelineReply::default()
        };
        let answers = items.make_contiguous();
        let (mut value_bytes, mut copied_bytes) = (0, 0);
        for item in answers.iter_mut() {
            let len = item.bytes().len();
            item.answer.value_bytes = len_u32(len);
            value_bytes += len;
            if len < CHUNK_BYTES {
                copied_bytes += len;
            }
        }
        let start = output.begin(answers.len() * RECORD_BYTES + copied_bytes);
        let buffer = &mut output.buffer;
        records::write(RECORDS, answers.iter().map(|item| &item.answer), buffer);
        fields.encode_raw(buffer);
        output.begin_payload(start, value_bytes);
        for item in answers.iter() {
            let value = item.bytes();
            if value.len() < CHUNK_BYTES {
                put_bytes(value, &mut output.buffer);
            } else {
                output.share(Bytes::from_owner(item.clone()));
            }
        }
        items.clear();
    }
}

/// The body that sends an outbox's items.
pub(super) struct Encoded<E: Encode> {
    sending: OutboxStream<E::Message>,
    encoder: E,
    /// Empty between messages.
    items: Items<E>,
    output: Output,
    has_ended: bool,
}

// No field is structurally pinned.
impl<E: Encode> Unpin for Encoded<E> {}

impl<E: Encode> Encoded<E> {
    pub(super) fn new(sending: OutboxStream<E::Message>, encoder: E) -> Self {
        let output = Output {
            chunks: VecDeque::new(),
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
        };
        Self {
            sending,
            encoder,
            items: VecDeque::new(),
            output,
            has_ended: false,
        }
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let output = &mut self.output;
        while output.chunks.is_empty() && output.buffer.len() < CHUNK_BYTES {
            match self.sending.poll_batch(cx, &mut self.items) {
                Poll::Ready(Some(control)) => self.encoder.encode(control, &mut self.items, output),
                _ if !output.buffer.is_empty() => break,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
        let chunk = output.chunks.pop_front();
        Poll::Ready(Some(
            chunk.unwrap_or_else(|| output.buffer.split().freeze()),
        ))
    }
}

impl<E: Encode> Body for Encoded<E> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(None);
        }
        this.poll_chunk(cx).map(|chunk| match chunk {
            Some(chunk) => Some(Ok(Frame::data(chunk))),
            None => {
                this.has_ended = true;
                let status = (Status::GRPC_STATUS, HeaderValue::from_static("0"));
                E::IS_RESPONSE.then(|| Ok(Frame::trailers(HeaderMap::from_iter([status]))))
            }
        })
    }
}
