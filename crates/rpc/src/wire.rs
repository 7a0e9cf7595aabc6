//! Pipeline messages: batches of calls or responses, with their keys or values packed into one buffer.
//!
//! Keys and values are stored outside their records, so that a receiver can slice them from the frame without copying.
//! `body` encodes the same format without building these messages.

pub mod etag;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::proto::{Answer, Call, PipelineReply, PipelineRequest, Trace};
use gcache_core::cache::Entry;
use gcache_types::ids::SpanContext;

/// Approximate size of a record, excluding its key, value and text.
pub(super) const RECORD_BYTES: usize = 32;

/// A larger value is not copied if it is the only one in its message.
const MAX_COPIED_BYTES: usize = 1_024;

/// A message made of a batch of items.
pub trait Frame: Sized + Send + 'static {
    /// The type of the batched items.
    type Item: Send + 'static;

    /// The approximate encoded size of an item in bytes, used to limit the message size.
    fn weight(item: &Self::Item) -> usize;

    /// Splits off a first part of about the given size. Returns `None` if the rest fits or the item cannot be split.
    fn cut(_item: &mut Self::Item, _bytes: usize) -> Option<Self::Item> {
        None
    }

    /// Builds a message from control fields and zero or more items.
    fn assemble(control: ControlFields, items: Vec<Self::Item>) -> Self;
}

/// The control fields of a message, which bypass the item queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ControlFields {
    /// The sequence number of a ping or pong; 0 if none.
    pub ping: u64,
    /// Whether the sender is shutting down.
    pub draining: bool,
    /// Forces a message as a heartbeat, even if it is otherwise empty.
    pub alive: bool,
}

/// A call and its key, waiting to be sent.
#[derive(Debug)]
pub struct CallItem {
    /// The record; `key_bytes` and `deadline_ms` are filled in on sending.
    pub call: Call,
    /// The key.
    pub key: Bytes,
    /// The caller's span, if the call is traced.
    pub trace: Option<SpanContext>,
    /// The caller's deadline.
    pub until: Instant,
}

/// A received response and its value.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The record.
    pub answer: Answer,
    /// The value, as a slice of the received frame.
    pub value: Bytes,
}

/// A message whose record lengths do not match its payload.
#[derive(Debug, thiserror::Error)]
#[error("malformed message: its records declare {claimed} bytes, but it contains {present}")]
pub struct Malformed {
    claimed: usize,
    present: usize,
}

/// Builds the trace record for the call at the given index of a message.
pub(super) fn trace_record(index: usize, context: SpanContext) -> Trace {
    let [high, low] = context.trace;
    let span = context.span.map_or(0, Into::into);
    let index = len_u32(index);
    Trace {
        place: index,
        high,
        low,
        span,
    }
}

/// Decodes the caller's span from a trace record.
pub fn context_of(trace: &Trace) -> SpanContext {
    SpanContext {
        trace: [trace.high, trace.low],
        span: trace.span.try_into().ok(),
    }
}

impl Frame for PipelineRequest {
    type Item = CallItem;

    #[inline]
    fn weight(item: &CallItem) -> usize {
        RECORD_BYTES + item.key.len()
    }

    fn assemble(control: ControlFields, items: Vec<CallItem>) -> Self {
        let mut keys = BytesMut::with_capacity(items.iter().map(|item| item.key.len()).sum());
        let mut traces = Vec::new();
        let calls = items
            .into_iter()
            .enumerate()
            .map(|(index, item)| {
                let CallItem {
                    mut call,
                    key,
                    trace,
                    until: _,
                } = item;
                traces.extend(trace.map(|context| trace_record(index, context)));
                call.key_bytes = len_u32(key.len());
                keys.extend_from_slice(&key);
                call
            })
            .collect();
        Self {
            ping: control.ping,
            calls,
            keys: keys.freeze(),
            traces,
        }
    }
}

impl Frame for PipelineReply {
    type Item = ResponseItem;

    #[inline]
    fn weight(item: &ResponseItem) -> usize {
        RECORD_BYTES + item.answer.message.len() + item.bytes().len()
    }

    fn cut(item: &mut ResponseItem, bytes: usize) -> Option<ResponseItem> {
        let remaining = item.bytes().len();
        if remaining <= bytes {
            return None;
        }
        let rest = len_u32(remaining - bytes);
        // The first part carries the response's fields.
        let tail = Answer {
            id: item.answer.id,
            value_bytes: rest,
            ..Answer::default()
        };
        let mut first = ResponseItem {
            answer: std::mem::replace(&mut item.answer, tail),
            value: item.value.clone(),
        };
        first.answer.value_bytes = len_u32(bytes);
        first.answer.rest_bytes = rest;
        Some(first)
    }

    fn assemble(control: ControlFields, mut items: Vec<ResponseItem>) -> Self {
        let values = match &items[..] {
            [only] if only.bytes().len() > MAX_COPIED_BYTES => Bytes::from_owner(only.clone()),
            _ => {
                let total = items.iter().map(|item| item.bytes().len()).sum();
                let mut values = BytesMut::with_capacity(total);
                items
                    .iter()
                    .for_each(|item| values.extend_from_slice(item.bytes()));
                values.freeze()
            }
        };
        for item in &mut items {
            item.answer.value_bytes = len_u32(item.bytes().len());
        }
        Self {
            pong: control.ping,
            draining: control.draining,
            answers: items.into_iter().map(|item| item.answer).collect(),
            values,
        }
    }
}

#[inline]
pub(super) fn len_u32(len: usize) -> u32 {
    u32::try_from(len).expect("keys and values are bounded far below 4 GiB")
}

/// Returns the calls of a message, each with its key.
///
/// # Errors
/// [`Malformed`]: the whole message is rejected.
pub fn calls(message: PipelineRequest) -> Result<impl Iterator<Item = ReceivedCall>, Malformed> {
    check_keys(&message)?;
    let mut keys = message.keys;
    let mut traces = message.traces.into_iter().peekable();
    let calls = message.calls.into_iter().enumerate();
    Ok(calls.map(move |(index, call)| {
        let key = keys.split_to(call.key_bytes as usize);
        let trace = traces.next_if(|trace| trace.place as usize == index);
        (call, key, trace.as_ref().map(context_of))
    }))
}

/// Checks that the calls of a message use exactly its key bytes.
#[inline]
pub fn check_keys(message: &PipelineRequest) -> Result<(), Malformed> {
    let lengths = message.calls.iter().map(|call| call.key_bytes as usize);
    check(lengths.sum(), message.keys.len())
}

/// Returns the responses in a message, each with its value.
///
/// # Errors
/// [`Malformed`]: the whole message is rejected.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn replies(message: PipelineReply) -> Result<impl Iterator<Item = Reply>, Malformed> {
    check_values(&message.answers, message.values.len())?;
    let mut values = message.values;
    Ok(message.answers.into_iter().map(move |answer| {
        let value = values.split_to(answer.value_bytes as usize);
        Reply { answer, value }
    }))
}

/// Checks that the value lengths of `answers` add up to `present`, the size of the message's payload.
pub(super) fn check_values(answers: &[Answer], present: usize) -> Result<(), Malformed> {
    let lengths = answers.iter().map(|answer| answer.value_bytes as usize);
    check(lengths.sum(), present)
}

fn check(claimed: usize, present: usize) -> Result<(), Malformed> {
    if claimed == present {
        Ok(())
    } else {
        Err(Malformed { claimed, present })
    }
}

/// A received call, with its key and the caller's span.
pub type ReceivedCall = (Call, Bytes, Option<SpanContext>);

/// A response and its value, waiting to be sent.
#[derive(Clone, Debug)]
pub struct ResponseItem {
    /// The record. Before sending, `value_bytes` is 0 for a whole value. For a part, it is the part's length, and
    /// `rest_bytes` is the length that follows.
    pub answer: Answer,
    /// The entry that holds the value, if any.
    pub value: Option<Entry>,
}

impl ResponseItem {
    /// The value, or the part of it that this item carries.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        let value = self.value.as_ref().map_or(&[][..], Entry::value);
        match self.answer.value_bytes as usize {
            0 => value,
            part => {
                let end = value.len() - self.answer.rest_bytes as usize;
                &value[end - part..end]
            }
        }
    }
}

/// Lets a message reference a large cached value without copying it.
impl AsRef<[u8]> for ResponseItem {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::cache::Entry;
    use gcache_core::cache::EntryParts;
    use gcache_types::ids::{Generation, GroupId, Millis, Partition, Tenure};

    const TRACE: SpanContext = SpanContext {
        trace: [1, 2],
        span: std::num::NonZeroU64::new(3),
    };

    fn item(id: u64, key: &'static [u8]) -> CallItem {
        let call = Call {
            id,
            ..Call::default()
        };
        CallItem {
            call,
            key: Bytes::from_static(key),
            trace: (id == 2).then_some(TRACE),
            until: Instant::now(),
        }
    }

    #[test]
    fn calls_round_trip() {
        let message = PipelineRequest::assemble(
            ControlFields {
                ping: 9,
                ..ControlFields::default()
            },
            vec![item(1, b"Tom"), item(2, b""), item(3, b"x")],
        );
        assert_eq!(message.ping, 9);
        let decoded: Vec<_> = calls(message)
            .unwrap()
            .map(|(call, key, trace)| (call.id, key, trace))
            .collect();
        let expected = [
            (1, "Tom".into(), None),
            (2, "".into(), Some(TRACE)),
            (3, "x".into(), None),
        ];
        assert_eq!(decoded, expected);
    }

    #[test]
    fn a_large_value_is_split_into_parts_with_its_metadata_in_the_first() {
        let parts = EntryParts {
            partition: Partition(7),
            tenure: Tenure(5),
            generation: Generation(2),
            filled_at: Millis(1_000),
            fresh_ms: 100,
            stale_ms: 50,
            stale_if_error_ms: 200,
            ..EntryParts::new(GroupId(3), b"friends", b"Tom and Joe")
        };
        let answer = Answer {
            id: 5,
            age_ms: 7,
            ..Answer::default()
        };
        let mut item = ResponseItem {
            answer,
            value: Some(Entry::new(&parts)),
        };
        let mut sent = Vec::new();
        while let Some(part) = PipelineReply::cut(&mut item, 4) {
            sent.push(part);
        }
        sent.push(item);
        let parts = replies(PipelineReply::assemble(ControlFields::default(), sent)).unwrap();
        let parts: Vec<_> = parts
            .map(|Reply { answer, value }| (answer.id, answer.age_ms, answer.rest_bytes, value))
            .collect();
        let expected = [
            (5, 7, 7, "Tom ".into()),
            (5, 0, 3, "and ".into()),
            (5, 0, 0, "Joe".into()),
        ];
        assert_eq!(parts, expected);
    }

    #[test]
    fn an_inconsistent_message_is_rejected() {
        let mut message =
            PipelineRequest::assemble(ControlFields::default(), vec![item(1, b"Tom")]);
        message.calls[0].key_bytes = u32::MAX;
        assert!(calls(message).is_err());
    }
}
