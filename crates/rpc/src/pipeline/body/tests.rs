//! Tests that the bodies are wire-compatible with prost and do not copy large values.

use bytes::Buf;
use futures_util::{FutureExt, StreamExt};
use http_body_util::BodyExt;
use proptest::prelude::*;
use prost::Message;
use tokio::time::Instant;

use super::encode::Encode;
use super::*;
use crate::pipeline::outbox::{BatchLimits, Outbox, QueuePolicy, SendMetrics, outbox};
use crate::pipeline::unsent::Unsent;
use crate::proto::{Answer, Call, Op};
use crate::wire::etag::Validator;
use crate::wire::{self, CallItem, Frame, ResponseItem};
use gcache_core::cache::{Entry, EntryParts};
use gcache_types::hash::content_hash;
use gcache_types::ids::{Generation, GroupId, Millis, Partition, SpanContext, Tenure};

const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// A closed outbox that has been filled by `fill`.
fn filled<F: Frame>(fill: impl Fn(&Outbox<F>)) -> OutboxStream<F> {
    let limits = BatchLimits {
        items: 40,
        bytes: 2 * CHUNK_BYTES,
    };
    let policy = QueuePolicy::Count {
        unsent: Unsent::new(usize::MAX),
        in_parts: true,
    };
    let (outbox, sending) = outbox(limits, SendMetrics::unseen(), policy);
    fill(&outbox);
    outbox.close();
    sending
}

fn chunks<E: Encode>(sending: OutboxStream<E::Message>, encoder: E) -> Vec<Bytes> {
    let frames = Encoded::new(sending, encoder).into_data_stream();
    frames.map(Result::unwrap).collect().now_or_never().unwrap()
}

fn decode_with_prost<M: Message + Default>(chunks: &[Bytes]) -> Vec<M> {
    let (mut bytes, mut messages) = (Bytes::from(chunks.concat()), Vec::new());
    while bytes.has_remaining() {
        assert_eq!(bytes.get_u8(), 0);
        let len = bytes.get_u32() as usize;
        messages.push(M::decode(bytes.split_to(len)).unwrap());
    }
    messages
}

fn decoded(chunks: impl IntoIterator<Item = Bytes>) -> Vec<(Answer, Bytes)> {
    let (mut decoder, mut replies) = (Decoder::new(MAX_MESSAGE_BYTES), Vec::new());
    for chunk in chunks {
        decoder.push(chunk);
        while decoder.decode().unwrap() {
            let message = decoder.message().replies().unwrap();
            replies.extend(message.map(|reply| (reply.answer, reply.value)));
        }
    }
    replies
}

fn answer(id: usize, len: usize) -> ResponseItem {
    let value: Vec<u8> = (0..len).map(|index| ((index + id) % 251) as u8).collect();
    let entry = Entry::new(&EntryParts {
        partition: Partition(7),
        tenure: Tenure(5),
        generation: Generation(2),
        filled_at: Millis(1_000),
        fresh_ms: 100,
        ..EntryParts::new(GroupId(3), b"key", &value)
    });
    assert_eq!(entry.value(), value);
    let answer = Answer {
        id: id as u64,
        ttl_ms: 60_000,
        ..Answer::default()
    };
    let value = Some(entry);
    ResponseItem { answer, value }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn responses_survive_any_division_into_frames(
        lengths in prop::collection::vec(prop_oneof![30 => 0..200usize, 2 => 4_080..4_130usize, 1 => 0..5 * CHUNK_BYTES], 0..99),
        frame_bytes in prop_oneof![7..99usize, 99..MAX_MESSAGE_BYTES],
    ) {
        let mut items: Vec<_> = lengths.iter().enumerate().map(|(id, len)| answer(id, *len)).collect();
        items.iter_mut().for_each(|item| Validator::Hash.apply(item));
        let fill = |outbox: &Outbox<PipelineReply>| {
            outbox.ping(9);
            outbox.drain();
            outbox.push_all(items.clone());
        };
        let expected: Vec<_> = filled(fill).collect().now_or_never().unwrap();
        let chunks = chunks(filled(fill), ResponseEncoder);
        prop_assert!(decode_with_prost::<PipelineReply>(&chunks) == expected);

        let replies = expected.into_iter().flat_map(|message| wire::replies(message).unwrap());
        let expected: Vec<_> = replies.map(|reply| (reply.answer, reply.value)).collect();
        prop_assert!(decoded(chunks.concat().chunks(frame_bytes).map(Bytes::copy_from_slice)) == expected);
    }
}

#[test]
fn a_large_value_is_never_copied_and_a_small_one_releases_its_frame() {
    let items = [answer(1, 9), answer(2, CHUNK_BYTES), answer(3, 9)];
    let sending = filled(|outbox| assert!(outbox.push_all(items.clone())));
    let frames = chunks(sending, ResponseEncoder);
    let mut replies = decoded(frames.clone());
    let is_in_frame = |value: &Bytes| frames[0].as_ptr_range().contains(&value.as_ptr());
    assert!(is_in_frame(&replies[0].1));
    replies
        .iter_mut()
        .for_each(|(_, value)| release_frame(value));
    assert!(!is_in_frame(&replies[0].1));
    assert_eq!(replies[1].1.as_ptr(), items[1].bytes().as_ptr());
}

#[test]
fn only_a_node_that_understands_validators_receives_them() {
    let validators = [
        Validator::None,
        Validator::Hash,
        Validator::IfNoneMatch([7; 16]),
    ];
    let trace = Some(SpanContext {
        trace: [1, 2],
        span: None,
    });
    let fill = |outbox: &Outbox<PipelineRequest>| {
        outbox.ping(9);
        for validator in validators {
            let mut call = Call::default();
            call.set_op(Op::Cached);
            let key = validator.attach(&mut call, "Tom".into());
            let until = Instant::now();
            outbox.push(CallItem {
                call,
                key,
                trace,
                until,
            });
        }
    };
    let chunks = chunks(filled(fill), CallEncoder);
    let message: PipelineRequest = decode_with_prost(&chunks).remove(0);
    assert_eq!(message.ping, 9);
    let received = wire::calls(message).unwrap().map(|(mut call, key, span)| {
        let mut key = &key[..];
        let validator = Validator::detach(&mut call, &mut key);
        assert_eq!(
            (call.op, key, span),
            (Op::Cached.into(), &b"Tom"[..], trace)
        );
        validator
    });
    assert!(received.eq(validators));
}

#[test]
fn only_a_large_value_with_the_known_hash_is_omitted() {
    for (len, is_known, has_hash, has_value) in [
        (4_096, true, false, true),
        (4_097, true, true, false),
        (4_097, false, true, true),
    ] {
        let mut item = answer(1, len);
        let hash = content_hash(item.bytes());
        Validator::IfNoneMatch(if is_known { hash } else { [0; 16] }).apply(&mut item);
        assert_eq!(etag::hash_of(&item.answer), has_hash.then_some(hash));
        assert_eq!(item.value.is_some(), has_value);
    }
}

#[test]
fn a_bad_message_is_rejected_before_its_bytes_are_buffered() {
    for (bytes, reason) in [
        (&[1, 0, 0, 0, 9][..], "compressed"),
        (&[0, 0, 16, 0, 1], "pipeline.max_message"),
        (&[0, 0, 0, 0, 2, 0x1a, 1, 0, 0], "beyond its end"),
    ] {
        let mut decoder = Decoder::new(MAX_MESSAGE_BYTES);
        decoder.push(Bytes::copy_from_slice(bytes));
        let error = decoder.decode().unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
