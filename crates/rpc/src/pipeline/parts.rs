//! Reassembly of large values that are sent in parts.
//!
//! The first part carries the response's fields and the remaining length; later parts have the same call ID. A node
//! finishes one value before starting the next, but interleaves small responses.

use bytes::BytesMut;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::proto::{Answer, PipelineReply};
use crate::wire::Reply;

/// The request header that declares support for parts.
const HEADER: &str = "gcache-takes-parts";

/// Declares in `headers` that this frontend accepts values in parts. A node of release d935b66a sends whole values
/// otherwise.
pub(crate) fn accept_parts(headers: &mut MetadataMap) {
    headers.insert(HEADER, MetadataValue::from_static("true"));
}

/// A part that is inconsistent with the previous parts, or belongs to an oversized value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "malformed message: a part of value {id} has {part} bytes with {rest} to follow, but {expected} in total were \
     expected"
)]
pub(crate) struct BadPart {
    id: u64,
    part: usize,
    rest: usize,
    expected: usize,
}

/// A partially received response.
struct PartialValue {
    answer: Answer,
    value: BytesMut,
    total: usize,
}

/// Reassembles one value at a time.
pub(crate) struct Reassembler {
    max: usize,
    partial: Option<PartialValue>,
}

impl Reassembler {
    /// Creates a reassembler for values of up to `max` bytes.
    pub(crate) fn new(max: usize) -> Self {
        Self { max, partial: None }
    }

    /// Whether a message has parts.
    pub(crate) fn has_parts(&self, message: &PipelineReply) -> bool {
        // A part is always the last record of its message.
        let last = message.answers.last();
        self.partial.is_some() || last.is_some_and(|answer| answer.rest_bytes > 0)
    }

    /// Consumes a response or a part. Returns the response once its value is complete.
    pub(crate) fn take(&mut self, reply: Reply) -> Result<Option<Reply>, BadPart> {
        let Reply { answer, value } = reply;
        let (id, part, rest) = (answer.id, value.len(), answer.rest_bytes as usize);
        let is_next = self
            .partial
            .as_ref()
            .is_some_and(|partial| partial.answer.id == id);
        if rest == 0 && !is_next {
            return Ok(Some(Reply { answer, value }));
        }
        let mut partial = match self.partial.take() {
            Some(partial) => partial,
            None => {
                let total = (part + rest).min(self.max);
                let value = BytesMut::with_capacity(total);
                PartialValue {
                    answer,
                    value,
                    total,
                }
            }
        };
        let expected = partial.total - partial.value.len();
        if partial.answer.id != id || part + rest != expected {
            return Err(BadPart {
                id,
                part,
                rest,
                expected,
            });
        }
        partial.value.extend_from_slice(&value);
        if rest > 0 {
            self.partial = Some(partial);
            return Ok(None);
        }
        Ok(Some(Reply {
            answer: partial.answer,
            value: partial.value.freeze(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 10;

    fn part(id: u64, value: &'static str, rest_bytes: u32) -> Reply {
        let answer = Answer {
            id,
            rest_bytes,
            // Only the first part carries the response's fields.
            age_ms: if rest_bytes > 3 { 7 } else { 0 },
            ..Answer::default()
        };
        Reply {
            answer,
            value: value.into(),
        }
    }

    #[test]
    fn a_value_is_reassembled_from_parts_interleaved_with_small_values() {
        let mut reassembler = Reassembler::new(MAX);
        let mut take = |part| {
            let reply = reassembler.take(part).unwrap()?;
            Some((reply.answer.id, reply.answer.age_ms, reply.value))
        };
        assert_eq!(take(part(1, "Tom", 7)), None);
        assert_eq!(take(part(2, "x", 0)), Some((2, 0, "x".into())));
        assert_eq!(take(part(1, " and", 3)), None);
        assert_eq!(take(part(1, "Joe", 0)), Some((1, 7, "Tom andJoe".into())));
        assert_eq!(take(part(3, "a", 1)), None);
        assert_eq!(take(part(3, "b", 0)), Some((3, 0, "ab".into())));
    }

    #[test]
    fn inconsistent_parts_are_rejected() {
        for parts in [
            [part(1, "a", 2), part(1, "b", 0)],
            [part(1, "a", 2), part(1, "b", 2)],
            [part(1, "a", 2), part(2, "b", 2)],
        ] {
            let [first, second] = parts;
            let mut reassembler = Reassembler::new(MAX);
            assert!(reassembler.take(first).unwrap().is_none());
            assert!(reassembler.take(second).is_err());
        }
        assert!(
            Reassembler::new(MAX).take(part(1, "a", 10)).is_err(),
            "too long"
        );
    }
}
