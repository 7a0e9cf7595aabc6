//! Reads the calls of a pipeline message without copying or reference-counting their keys.

use gcache_rpc::proto::{Call, PipelineRequest, Trace};
use gcache_rpc::wire::etag::Validator;
use gcache_rpc::wire::{self, Malformed};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, SpanContext};

/// A call of a message, with its validator detached.
#[derive(Clone, Copy)]
pub(super) struct Incoming<'a> {
    pub(super) call: Call,
    /// A slice of the message's keys.
    pub(super) key: &'a [u8],
    pub(super) validator: Validator,
    pub(super) trace: Option<SpanContext>,
}

/// The remaining calls of a message.
#[derive(Clone)]
pub(super) struct Calls<'a> {
    calls: &'a [Call],
    keys: &'a [u8],
    traces: &'a [Trace],
    /// The index of the next call in the message.
    index: usize,
}

impl<'a> Calls<'a> {
    pub(super) fn new(message: &'a PipelineRequest) -> Result<Self, Malformed> {
        wire::check_keys(message)?;
        Ok(Self {
            calls: &message.calls,
            keys: &message.keys,
            traces: &message.traces,
            index: 0,
        })
    }

    /// The hashes of the remaining calls' keys.
    pub(super) fn hashes(&self) -> impl Iterator<Item = KeyHash> + use<'a> {
        let hash = |next: Incoming<'_>| KeyHash::of(GroupId(next.call.group), next.key);
        self.clone().map(hash)
    }
}

impl<'a> Iterator for Calls<'a> {
    type Item = Incoming<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Incoming<'a>> {
        let mut call = *self.calls.get(self.index)?;
        let (mut key, keys) = self.keys.split_at(call.key_bytes as usize);
        self.keys = keys;
        let trace = match self.traces {
            [trace, rest @ ..] if trace.place as usize == self.index => {
                self.traces = rest;
                Some(wire::context_of(trace))
            }
            _ => None,
        };
        self.index += 1;
        let validator = Validator::detach(&mut call, &mut key);
        Some(Incoming {
            call,
            key,
            validator,
            trace,
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn calls_are_decoded_with_their_bare_keys_validators_and_traces() {
        let sent = [
            ("Tom", Validator::IfNoneMatch([7; 16]), false),
            ("", Validator::None, true),
            ("Ada", Validator::Hash, false),
        ];
        let (mut message, mut keys) = (PipelineRequest::default(), Vec::new());
        for (key, validator, _) in sent {
            let mut call = Call::default();
            let key = validator.attach(&mut call, Bytes::from_static(key.as_bytes()));
            call.key_bytes = key.len() as u32;
            keys.extend_from_slice(&key);
            message.calls.push(call);
        }
        message.keys = keys.into();
        message.traces.push(Trace {
            place: 1,
            ..Trace::default()
        });
        let calls = Calls::new(&message).unwrap();
        let hashes = sent.map(|(key, ..)| KeyHash::of(GroupId(0), key.as_bytes()));
        assert_eq!(calls.hashes().collect::<Vec<_>>(), hashes);
        let received = calls.map(|incoming| {
            let key = str::from_utf8(incoming.key).unwrap();
            (key, incoming.validator, incoming.trace.is_some())
        });
        assert_eq!(received.collect::<Vec<_>>(), sent);

        message.calls[2].key_bytes += 1;
        assert!(Calls::new(&message).is_err());
    }
}
