//! A node's side of a pipeline: received calls and queued responses.

use bytes::Bytes;

use crate::cache::Entry;
use crate::ids::SpanContext;
use crate::rpc::proto::{Answer, Call};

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
    pub(in crate::rpc) fn bytes(&self) -> &[u8] {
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
