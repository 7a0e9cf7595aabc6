//! Fast protobuf encoding for records that consist mostly of small integers.
//!
//! prost reads and writes byte by byte through buffer traits, which costs 1,500 of a lookup's 4,700 instructions. Here
//! each field takes a few instructions. Records with text, or with unknown or out-of-order fields, fall back to prost.

use std::iter::successors;

use bytes::BufMut;
use prost::Message;
use prost::encoding::message;

use crate::proto::{Answer, Call};

/// A message with field numbers below 16 and mostly integer fields.
pub(crate) trait Record: Message + Default {
    /// Whether all string fields are empty.
    fn is_numeric(&self) -> bool;

    /// Calls `put` with each field's number and value, in order. Inlining reduces each call to a few instructions.
    fn for_each_field(&self, put: impl FnMut(u32, u64));

    /// Builds a record by calling `get` with each field number, in order. Values are truncated to narrower types, as in
    /// protobuf.
    fn from_fields(get: impl FnMut(u32) -> u64) -> Self;
}

impl Record for Call {
    #[inline]
    fn is_numeric(&self) -> bool {
        true
    }

    #[inline(always)]
    fn for_each_field(&self, mut put: impl FnMut(u32, u64)) {
        put(1, self.id);
        put(2, signed(self.op));
        put(3, signed(self.role));
        put(4, self.group.into());
        put(5, self.key_bytes.into());
        put(6, self.epoch);
        put(7, self.deadline_ms.into());
        put(8, self.borrow_ms.into());
    }

    #[inline(always)]
    fn from_fields(mut get: impl FnMut(u32) -> u64) -> Self {
        Self {
            id: get(1),
            op: get(2) as i32,
            role: get(3) as i32,
            group: get(4) as u32,
            key_bytes: get(5) as u32,
            epoch: get(6),
            deadline_ms: get(7) as u32,
            borrow_ms: get(8) as u32,
        }
    }
}

impl Record for Answer {
    #[inline]
    fn is_numeric(&self) -> bool {
        self.message.is_empty()
    }

    #[inline(always)]
    fn for_each_field(&self, mut put: impl FnMut(u32, u64)) {
        put(1, self.id);
        put(2, signed(self.status));
        put(3, self.value_bytes.into());
        put(4, signed(self.via));
        put(5, self.age_ms);
        put(6, zigzag(self.ttl_ms));
        put(7, self.stored.into());
        put(8, self.collapsed.into());
        put(10, self.epoch);
        put(11, signed(self.detail));
        put(12, self.rest_bytes.into());
        put(13, self.lent_ms.into());
    }

    #[inline(always)]
    fn from_fields(mut get: impl FnMut(u32) -> u64) -> Self {
        Self {
            id: get(1),
            status: get(2) as i32,
            value_bytes: get(3) as u32,
            via: get(4) as i32,
            age_ms: get(5),
            ttl_ms: unzigzag(get(6)),
            stored: get(7) != 0,
            collapsed: get(8) != 0,
            message: String::new(),
            epoch: get(10),
            detail: get(11) as i32,
            rest_bytes: get(12) as u32,
            lent_ms: get(13) as u32,
        }
    }
}

/// Encodes an `int32` or an `enum`. A negative value takes ten bytes.
fn signed(value: i32) -> u64 {
    i64::from(value) as u64
}

/// Encodes an `sint64`.
fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// The protobuf wire type of varints.
const VARINT: u8 = 0;

/// The protobuf wire type of length-prefixed fields.
const LENGTH_DELIMITED: u8 = 2;

/// The one-byte tag of a field whose number is below 16.
const fn key(field: u32, wire_type: u8) -> u8 {
    (field as u8) << 3 | wire_type
}

/// A buffer that fits any record and its prefix. A `u8` indexes it without a bounds check.
type Window = [u8; 256];

/// Records are buffered on the stack, and flushed once they exceed this many bytes.
const BLOCK_BYTES: usize = 512;

/// Appends `records` as the repeated field `field`.
#[inline]
pub(crate) fn write<'a, R: Record + 'a>(
    field: u32,
    records: impl IntoIterator<Item = &'a R>,
    buf: &mut impl BufMut,
) {
    let mut block = [0; BLOCK_BYTES + size_of::<Window>()];
    let mut used = 0;
    for record in records {
        let window: &mut Window = block[used..]
            .first_chunk_mut()
            .expect("a full block is flushed");
        let len = fill(window, record);
        let is_short = record.is_numeric() && len < 0x80;
        if is_short {
            window[0] = key(field, LENGTH_DELIMITED);
            window[1] = len;
            used += 2 + usize::from(len);
        }
        if !is_short || used > BLOCK_BYTES {
            buf.put_slice(&block[..used]);
            used = 0;
        }
        if !is_short {
            message::encode(field, record, buf);
        }
    }
    buf.put_slice(&block[..used]);
}

/// Writes a record's integer fields after its two-byte prefix. Returns their length: at most 11 bytes for each of 15
/// fields.
#[inline(always)]
fn fill(window: &mut Window, record: &impl Record) -> u8 {
    let mut offset = 2u8;
    let mut put = |byte| {
        window[usize::from(offset)] = byte;
        offset += 1;
    };
    record.for_each_field(
        #[inline(always)]
        |field, number| {
            if number == 0 {
                return;
            }
            put(key(field, VARINT));
            let mut remaining = number;
            while remaining >= 0x80 {
                put(remaining as u8 | 0x80);
                remaining >>= 7;
            }
            put(remaining as u8);
        },
    );
    offset - 2
}

/// Decodes the leading records of `field`, and returns the bytes consumed. Stops at any other field, or at a record
/// that needs prost.
pub(crate) fn read<R: Record>(field: u32, bytes: &[u8], records: &mut Vec<R>) -> usize {
    let next = |bytes| next(field, bytes);
    if records.capacity() == 0 {
        // Counting the records costs less than growing the vector.
        records.reserve(successors(next(bytes), |(_, tail)| next(tail)).count());
    }
    let mut remaining = bytes;
    while let Some((record, tail)) = next(remaining)
        && let Some(record) = parse(record)
    {
        records.push(record);
        remaining = tail;
    }
    bytes.len() - remaining.len()
}

/// Splits off the first record if it belongs to `field` and has a one-byte length. Also returns the remaining bytes.
#[inline]
fn next(field: u32, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [first, len @ 0..0x80, rest @ ..] if *first == key(field, LENGTH_DELIMITED) => {
            rest.split_at_checked(usize::from(*len))
        }
        _ => None,
    }
}

/// Parses a record, unless it needs prost.
#[inline(always)]
fn parse<R: Record>(mut bytes: &[u8]) -> Option<R> {
    let record = R::from_fields(
        #[inline(always)]
        |field| take_field(field, &mut bytes),
    );
    bytes.is_empty().then_some(record)
}

/// Consumes `field` if it is next in `bytes` and has at most 63 bits. Otherwise returns 0, the value of an absent
/// field.
#[inline(always)]
fn take_field(field: u32, bytes: &mut &[u8]) -> u64 {
    let input = *bytes;
    if input.first() != Some(&key(field, VARINT)) {
        return 0;
    }
    let mut number = 0;
    for index in 0..9 {
        let Some(byte) = input.get(1 + index) else {
            break;
        };
        number |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            *bytes = &input[2 + index..];
            return number;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proto::{PipelineReply, PipelineRequest};

    /// Integers of every bit length, including zero.
    fn any_number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..=64u32).prop_map(|(number, bits)| number.checked_shr(bits).unwrap_or(0))
    }

    fn any_record<R: Record + std::fmt::Debug>() -> impl Strategy<Value = R> {
        prop::array::uniform16(any_number())
            .prop_map(|numbers| R::from_fields(|field| numbers[field as usize]))
    }

    fn any_answer() -> impl Strategy<Value = Answer> {
        (any_record(), "|[a-zé]{1,200}")
            .prop_map(|(answer, message): (Answer, String)| Answer { message, ..answer })
    }

    /// Decodes `bytes` with this codec and with prost.
    fn decode_both<M: Message + Default + crate::codec::Encoding>(
        bytes: Vec<u8>,
    ) -> (Option<M>, Option<M>) {
        (
            M::read(bytes.clone().into()).ok(),
            M::decode(&bytes[..]).ok(),
        )
    }

    proptest! {
        #[test]
        fn prost_decodes_the_encoders_output(
            calls in prop::collection::vec(any_record::<Call>(), 0..40),
            answers in prop::collection::vec(any_answer(), 0..9),
        ) {
            let mut bytes = Vec::new();
            write(2, &calls, &mut bytes);
            prop_assert_eq!(PipelineRequest::decode(&bytes[..]).unwrap().calls, calls);
            let mut bytes = Vec::new();
            write(2, &answers, &mut bytes);
            prop_assert_eq!(PipelineReply::decode(&bytes[..]).unwrap().answers, answers);
        }

        #[test]
        fn decoding_matches_prost_even_for_corrupted_input(
            answers in prop::collection::vec(any_answer(), 0..9),
            (ping, values) in (any::<u64>(), prop::collection::vec(any::<u8>(), 0..99)),
            (offset, replacement) in (any::<prop::sample::Index>(), any::<Option<u8>>()),
        ) {
            let message = PipelineReply {
                pong: ping,
                answers,
                values: values.into(),
                draining: ping % 2 == 0,
            };
            let mut bytes = message.encode_to_vec();
            if !bytes.is_empty() {
                let offset = offset.index(bytes.len());
                match replacement {
                    Some(replacement) => bytes[offset] = replacement,
                    None => bytes.truncate(offset),
                }
            }
            let (actual, expected) = decode_both::<PipelineReply>(bytes.clone());
            prop_assert_eq!(actual, expected);
            // Decode the same bytes as a request, where most field numbers have other meanings.
            let (actual, expected) = decode_both::<PipelineRequest>(bytes);
            prop_assert_eq!(actual, expected);
        }
    }

    #[test]
    fn unknown_fields_of_a_later_version_are_skipped() {
        let mut bytes = Vec::new();
        // Unknown fields: one numbered below 16, one above, and a string.
        for unknown_field in [&[0x78, 1][..], &[0x80, 1, 1], &[0x7a, 1, b'x']] {
            let mut record = vec![key(1, VARINT), 7];
            record.extend_from_slice(unknown_field);
            bytes.extend([key(2, LENGTH_DELIMITED), record.len() as u8]);
            bytes.extend(record);
        }
        let (actual, expected) = decode_both::<PipelineRequest>(bytes);
        assert_eq!(actual, expected);
        assert_eq!(actual.unwrap().calls.len(), 3);
    }
}
