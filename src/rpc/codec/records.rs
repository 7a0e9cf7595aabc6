//! Records that have hardly anything but small numbers, in protobuf's encoding.
//!
//! prost reads and writes byte by byte through traits of buffers, which took 1,500 of the 4,700 instructions of a look-up.
//! Here the fields of a record are an array on their way in, and a few instructions each on their way out. Whatever is
//! not a number is left to prost.

use std::iter::successors;

use bytes::BufMut;
use prost::Message;
use prost::encoding::message;

use crate::rpc::proto::{Answer, Call};

/// The fields of a record by their numbers; 0 stands for none, as in protobuf.
type Numbers = [u64; 16];

/// A message whose fields have numbers below 16 and are numbers, most of them.
pub(in crate::rpc) trait Record: Message + Default {
    /// The number of the field that is text; 0 if none is.
    const TEXT: usize;

    /// Whether its text, if it has any, is empty.
    fn is_numbers(&self) -> bool;

    /// Gives `put` its fields, each with its number, in their order. Inlined, so that each becomes a few instructions.
    fn each(&self, put: impl FnMut(u32, u64));

    /// The record with these fields. What protobuf has in fewer bits is cut.
    fn of(numbers: Numbers) -> Self;
}

impl Record for Call {
    const TEXT: usize = 0;

    #[inline]
    fn is_numbers(&self) -> bool {
        true
    }

    #[inline]
    fn each(&self, mut put: impl FnMut(u32, u64)) {
        put(1, self.id);
        put(2, signed(self.op));
        put(3, signed(self.role));
        put(4, self.group.into());
        put(5, self.key_bytes.into());
        put(6, self.epoch);
        put(7, self.deadline_ms.into());
        put(8, self.borrow_ms.into());
    }

    #[inline]
    fn of(numbers: Numbers) -> Self {
        Self {
            id: numbers[1],
            op: numbers[2] as i32,
            role: numbers[3] as i32,
            group: numbers[4] as u32,
            key_bytes: numbers[5] as u32,
            epoch: numbers[6],
            deadline_ms: numbers[7] as u32,
            borrow_ms: numbers[8] as u32,
        }
    }
}

impl Record for Answer {
    const TEXT: usize = 9;

    #[inline]
    fn is_numbers(&self) -> bool {
        self.message.is_empty()
    }

    #[inline]
    fn each(&self, mut put: impl FnMut(u32, u64)) {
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

    #[inline]
    fn of(numbers: Numbers) -> Self {
        Self {
            id: numbers[1],
            status: numbers[2] as i32,
            value_bytes: numbers[3] as u32,
            via: numbers[4] as i32,
            age_ms: numbers[5],
            ttl_ms: (numbers[6] >> 1) as i64 ^ -((numbers[6] & 1) as i64),
            stored: numbers[7] != 0,
            collapsed: numbers[8] != 0,
            message: String::new(),
            epoch: numbers[10],
            detail: numbers[11] as i32,
            rest_bytes: numbers[12] as u32,
            lent_ms: numbers[13] as u32,
        }
    }
}

/// An `int32` or an `enum`: ten bytes if it is negative.
fn signed(value: i32) -> u64 {
    i64::from(value) as u64
}

/// An `sint64`.
fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

/// The type of fields that are numbers of seven bits a byte, the lowest first, the last byte below 128.
const VARINT: u8 = 0;

/// That of fields that begin with their length.
const LENGTH_DELIMITED: u8 = 2;

/// What stands before a field whose number is below 16.
const fn key(field: u32, wire_type: u8) -> u8 {
    (field as u8) << 3 | wire_type
}

/// Room for any record and its prefix. A `u8` indexes it without a bounds check.
type Window = [u8; 256];

/// Records are gathered on the stack, and appended once they have this many bytes.
const BLOCK_BYTES: usize = 512;

/// Appends `records` as so many fields with this number.
#[inline]
pub(in crate::rpc) fn write<'a, R: Record + 'a>(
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
        let is_short = record.is_numbers() && len < 0x80;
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

/// Writes the numbers of a record after the two bytes of its prefix, and returns how many bytes they take. That is at most
/// 11 for each of 15 fields.
#[inline]
fn fill(window: &mut Window, record: &impl Record) -> u8 {
    let mut at = 2u8;
    let mut put = |byte| {
        window[usize::from(at)] = byte;
        at += 1;
    };
    record.each(|field, number| {
        if number == 0 {
            return;
        }
        put(key(field, VARINT));
        let mut left = number;
        while left >= 0x80 {
            put(left as u8 | 0x80);
            left >>= 7;
        }
        put(left as u8);
    });
    at - 2
}

/// Reads the records with this number that `bytes` begin with, and returns how many bytes they take. It ends where there
/// is anything else, or what only prost can judge.
pub(in crate::rpc) fn read<R: Record>(field: u32, bytes: &[u8], records: &mut Vec<R>) -> usize {
    let next = |bytes| next(field, bytes);
    if records.capacity() == 0 {
        // Counting them costs less than growing the list.
        records.reserve(successors(next(bytes), |(_, behind)| next(behind)).count());
    }
    let mut left = bytes;
    while let Some((record, behind)) = next(left)
        && let Some(record) = parse(record)
    {
        records.push(record);
        left = behind;
    }
    bytes.len() - left.len()
}

/// The record that `bytes` begin with, if it is a short one with this number, and what is behind it.
#[inline]
fn next(field: u32, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [first, len @ 0..0x80, rest @ ..] if *first == key(field, LENGTH_DELIMITED) => {
            rest.split_at_checked(usize::from(*len))
        }
        _ => None,
    }
}

/// The fields of a record; none if one is anything but a number, or nothing that protobuf allows.
#[inline]
fn parse<R: Record>(mut record: &[u8]) -> Option<R> {
    let mut numbers = Numbers::default();
    while let [first, second, rest @ ..] = record {
        let field = usize::from(first >> 3);
        // The highest bit is set in the key of a field above 15.
        if first & 0x87 != VARINT || field == 0 || field == R::TEXT {
            return None;
        }
        record = rest;
        numbers[field] = if *second < 0x80 {
            u64::from(*second)
        } else {
            number(*second, &mut record)?
        };
    }
    record.is_empty().then(|| R::of(numbers))
}

/// Reads the rest of a number whose `first` byte is not its last.
#[inline]
fn number(first: u8, bytes: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (u64::from(first & 0x7f), 7);
    while let [byte, rest @ ..] = *bytes {
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            // The tenth has one bit left.
            return (shift < 63 || *byte < 2).then_some(number);
        }
        shift += 7;
        if shift > 63 {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rpc::proto::{PipelineReply, PipelineRequest};

    /// Numbers of all lengths, and often none.
    fn any_number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..=64u32).prop_map(|(number, bits)| number.checked_shr(bits).unwrap_or(0))
    }

    fn any_numbers() -> impl Strategy<Value = Numbers> {
        prop::array::uniform16(any_number())
    }

    fn any_answer() -> impl Strategy<Value = Answer> {
        (any_numbers(), "|[a-zé]{1,200}").prop_map(|(numbers, message)| Answer {
            message,
            ..Answer::of(numbers)
        })
    }

    /// What is read of a message that has these bytes, and by prost.
    fn both<M: Message + Default + crate::rpc::codec::Encoding>(
        bytes: Vec<u8>,
    ) -> (Option<M>, Option<M>) {
        (
            M::read(bytes.clone().into()).ok(),
            M::decode(&bytes[..]).ok(),
        )
    }

    proptest! {
        #[test]
        fn prost_reads_what_is_written(
            calls in prop::collection::vec(any_numbers().prop_map(Call::of), 0..40),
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
        fn what_prost_writes_is_read_as_prost_reads_it_even_if_it_is_damaged(
            answers in prop::collection::vec(any_answer(), 0..9),
            (ping, values) in (any::<u64>(), prop::collection::vec(any::<u8>(), 0..99)),
            (at, with) in (any::<prop::sample::Index>(), any::<Option<u8>>()),
        ) {
            let message = PipelineReply {
                pong: ping,
                answers,
                values: values.into(),
                draining: ping % 2 == 0,
                ..PipelineReply::default()
            };
            let mut bytes = message.encode_to_vec();
            if !bytes.is_empty() {
                let at = at.index(bytes.len());
                match with {
                    Some(with) => bytes[at] = with,
                    None => bytes.truncate(at),
                }
            }
            let (ours, theirs) = both::<PipelineReply>(bytes.clone());
            prop_assert_eq!(ours, theirs);
            // The same as calls: most fields are other ones there.
            let (ours, theirs) = both::<PipelineRequest>(bytes);
            prop_assert_eq!(ours, theirs);
        }
    }

    #[test]
    fn a_record_of_a_later_version_is_read_without_what_is_new() {
        let mut bytes = Vec::new();
        // One field that fits among ours, one beyond, and one that is text.
        for more in [&[0x78, 1][..], &[0x80, 1, 1], &[0x7a, 1, b'x']] {
            let mut record = vec![key(1, VARINT), 7];
            record.extend_from_slice(more);
            bytes.extend([key(2, LENGTH_DELIMITED), record.len() as u8]);
            bytes.extend(record);
        }
        let (ours, theirs) = both::<PipelineRequest>(bytes);
        assert_eq!(ours, theirs);
        assert_eq!(ours.unwrap().calls.len(), 3);
    }
}
