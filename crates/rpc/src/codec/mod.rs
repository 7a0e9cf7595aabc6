//! The protobuf codec for `proto/cache.proto`. It uses prost, except for pipeline records: a message has hundreds of
//! them, so `records` provides a faster, wire-compatible encoding.

pub(super) mod records;

use std::marker::PhantomData;
use std::mem::take;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, encode_key, encode_varint};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::proto::{
    DemandReply, DemandRequest, ExplainReply, ExplainRequest, GetReply, GetRequest,
    HandOverMessage, HandOverReply, PipelineReply, PipelineRequest,
};
use super::wire::RECORD_BYTES;

/// Serialization of a service message.
pub(crate) trait Encoding: Message + Default + Send + 'static {
    /// Appends the message.
    fn write(self, buf: &mut EncodeBuf<'_>) {
        self.encode_raw(buf);
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// `bytes` is not a valid message.
    fn read(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::decode(bytes)
    }
}

impl Encoding for GetRequest {}
impl Encoding for GetReply {}
impl Encoding for ExplainRequest {}
impl Encoding for ExplainReply {}
impl Encoding for DemandRequest {}
impl Encoding for DemandReply {}
impl Encoding for HandOverMessage {}
impl Encoding for HandOverReply {}

/// The numbers of the fields `PipelineRequest.calls` and `PipelineReply.answers`.
pub(super) const RECORDS: u32 = 2;

/// The numbers of the fields `PipelineRequest.keys` and `PipelineReply.values`.
pub(super) const PAYLOAD: u32 = 3;

/// Maximum bytes per `memcpy`. glibc uses `rep movsb` for longer copies, which is five times slower on AMD CPUs if the
/// destination's page offset is slightly above the source's (glibc bug 30994). That is the case for values that follow
/// one or two records.
const MAX_COPY_BYTES: usize = 2_048;

impl Encoding for PipelineRequest {
    fn write(mut self, buf: &mut EncodeBuf<'_>) {
        records::write(RECORDS, &take(&mut self.calls), buf);
        self.encode_raw(buf);
    }

    fn read(bytes: Bytes) -> Result<Self, DecodeError> {
        read_with(bytes, |message: &mut Self| &mut message.calls)
    }
}

impl Encoding for PipelineReply {
    fn write(mut self, buf: &mut EncodeBuf<'_>) {
        let (answers, values) = (take(&mut self.answers), take(&mut self.values));
        // Reserve once, because growing the buffer copies it.
        buf.reserve(answers.len() * RECORD_BYTES + values.len());
        records::write(RECORDS, &answers, buf);
        put_payload_header(values.len(), buf);
        put_bytes(&values, buf);
        self.encode_raw(buf);
    }

    fn read(bytes: Bytes) -> Result<Self, DecodeError> {
        read_with(bytes, |message: &mut Self| &mut message.answers)
    }
}

/// Appends the field header for `len` bytes of keys or values.
#[inline]
pub(super) fn put_payload_header(len: usize, buf: &mut impl BufMut) {
    if len > 0 {
        encode_key(PAYLOAD, WireType::LengthDelimited, buf);
        encode_varint(len as u64, buf);
    }
}

/// Appends bytes of any length.
#[inline]
pub(super) fn put_bytes(bytes: &[u8], buf: &mut impl BufMut) {
    for part in bytes.chunks(MAX_COPY_BYTES) {
        buf.put_slice(part);
    }
}

/// Decodes a message, using the fast path for the field that `records` selects.
fn read_with<M: Message + Default, R: records::Record>(
    mut bytes: Bytes,
    records: impl Fn(&mut M) -> &mut Vec<R>,
) -> Result<M, DecodeError> {
    let mut message = M::default();
    while bytes.has_remaining() {
        let read = records::read(RECORDS, &bytes, records(&mut message));
        bytes.advance(read);
        if bytes.has_remaining() {
            let (field, wire_type) = decode_key(&mut bytes)?;
            message.merge_field(field, wire_type, &mut bytes, DecodeContext::default())?;
        }
    }
    Ok(message)
}

/// The codec of the generated client and server.
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Encoding, U: Encoding> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Half<T>;
    type Decoder = Half<U>;

    fn encoder(&mut self) -> Half<T> {
        Half(PhantomData)
    }

    fn decoder(&mut self) -> Half<U> {
        Half(PhantomData)
    }
}

/// The encoder or decoder of a [`Codec`].
pub(crate) struct Half<T>(PhantomData<T>);

impl<T: Encoding> Encoder for Half<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.write(buf);
        Ok(())
    }
}

impl<T: Encoding> Decoder for Half<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        // Zero-copy: the message references the receive buffer.
        let message = T::read(buf.copy_to_bytes(buf.remaining()));
        message
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prost_reads_values_of_any_length_as_they_were_written() {
        for len in [0, 1, MAX_COPY_BYTES, MAX_COPY_BYTES + 1, 100_000] {
            let values: Vec<u8> = (0..len).map(|index| (index % 251) as u8).collect();
            let mut bytes = Vec::new();
            put_payload_header(len, &mut bytes);
            put_bytes(&values, &mut bytes);
            assert_eq!(PipelineReply::decode(&bytes[..]).unwrap().values, values);
        }
    }
}
