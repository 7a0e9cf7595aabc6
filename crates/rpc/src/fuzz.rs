//! Fuzz properties for the messages of pipelines, lease streams and transfers.

use std::fmt::Debug;

use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use prost::Message;
use tonic::codec::{Codec as _, EncodeBody};

use super::codec::{Codec, Encoding};
use super::near_cache::wire::{LeaseRequest, LeaseUpdate};
use super::pipeline::body::Decoder;
use super::pipeline::parts::Reassembler;
use super::proto::{Answer, Call, HandOverBatch, PipelineReply, PipelineRequest, Trace};
use super::transfer::{self, ReceivedItem};
use super::wire;
use super::wire::etag::{self, Validator};
use gcache_core::cache::{Entry, EntryParts, History, Invalidation, InvalidationKind, Item, Usage};
use gcache_core::membership::bootstrap::Report;
use gcache_core::near_cache::{Grant, MAX_TERM_MS, Renewal, Tracker, Update, Validity, term_end};
use gcache_core::ownership::LeaseState;
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES, PARTITIONS};
use gcache_types::ids::{Epoch, Generation, GroupId, Millis, Partition, Tenure};
use gcache_types::property::{Property, take, texts};

/// Fuzz properties of the gRPC wire formats.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "request",
        check: request,
        seeds: request_seeds,
        tokens: "",
    },
    Property {
        name: "reply",
        check: reply,
        seeds: reply_seeds,
        tokens: "",
    },
    Property {
        name: "batch",
        check: batch,
        seeds: batch_seeds,
        tokens: "",
    },
    Property {
        name: "lease request",
        check: lease_request,
        seeds: || {
            let renewal = Renewal {
                sent_at: Millis(70_000),
                term_ms: 500,
            };
            vec![LeaseRequest::new(Some(renewal), 3).encode_to_vec()]
        },
        tokens: "",
    },
    Property {
        name: "lease update",
        check: lease_update,
        seeds: lease_update_seeds,
        tokens: "",
    },
    Property {
        name: "age",
        check: age,
        seeds: || {
            let seed = |times: [u32; 7]| times.iter().flat_map(|ms| ms.to_le_bytes()).collect();
            vec![
                seed([100, 60_000, 5_000, 9_000, 30_000, 1_000, 29_000]),
                seed([0, 1_000, 500, 0, 1_200, 70_000, 250]),
            ]
        },
        tokens: "",
    },
    Property {
        name: "timeout header",
        check: timeout_header,
        seeds: || texts(&["99999999H", "250m", "0n"]),
        tokens: "H M S m u n",
    },
    Property {
        name: "bootstrap report",
        check: bootstrap_report,
        seeds: || texts(&["3 17 42 empty node-0", "1 0 7 has-state - later"]),
        tokens: "starting empty joining has-state -",
    },
];

/// A parsed report survives a round trip through its header.
fn bootstrap_report(input: &[u8]) {
    if let Some(report) = Report::parse(&String::from_utf8_lossy(input)) {
        let mut headers = tonic::metadata::MetadataMap::new();
        super::control::bootstrap::write_report(&report, &mut headers);
        assert_eq!(headers.len(), 1);
        assert_eq!(Report::parse(&report.to_string()), Some(report));
    }
}

/// A valid `grpc-timeout` has one to eight digits and a unit.
fn timeout_header(input: &[u8]) {
    if let Ok(value) = http::HeaderValue::from_bytes(input) {
        let mut headers = http::HeaderMap::new();
        headers.insert("grpc-timeout", value);
        let timeout = super::server::connection::client_timeout(&headers);
        assert!(timeout.is_none() || (2..=9).contains(&input.len()));
    }
}

/// Bytes before a message in a gRPC stream.
const GRPC_HEADER_BYTES: usize = 5;

/// Maximum size of a value reassembled from parts.
const MAX_VALUE_BYTES: usize = 64;

fn request_seeds() -> Vec<Vec<u8>> {
    let call = |id: u64| Call {
        id,
        op: 1,
        group: 7,
        key_bytes: 3,
        epoch: id << 20,
        deadline_ms: 2_000,
        ..Call::default()
    };
    let message = PipelineRequest {
        ping: 1,
        calls: vec![call(1), call(300)],
        keys: "TomSam".into(),
        traces: vec![Trace {
            place: 1,
            high: 1,
            low: 2,
            span: 3,
        }],
    };
    vec![message.encode_to_vec()]
}

fn reply_seeds() -> Vec<Vec<u8>> {
    let answer = |id: u64, rest_bytes: u32, message: &str| Answer {
        id,
        value_bytes: 3,
        rest_bytes,
        age_ms: 70_000,
        ttl_ms: -5,
        stored: true,
        message: message.to_owned(),
        ..Answer::default()
    };
    let message = PipelineReply {
        pong: 1,
        answers: vec![
            answer(1, 3, ""),
            answer(2, 0, &"0f".repeat(16)),
            answer(1, 0, ""),
        ],
        values: "630567589".into(),
        ..PipelineReply::default()
    };
    vec![message.encode_to_vec()]
}

fn batch_seeds() -> Vec<Vec<u8>> {
    let usage = Usage {
        history: History(5),
        is_spare: true,
    };
    let invalidation = Invalidation {
        group: GroupId(3),
        hash: KeyHash::of(GroupId(3), b"Sam"),
        key: b"Sam"[..].into(),
        verb: InvalidationKind::Expire,
        is_echo: true,
    };
    let items = [
        Item::Entry(entry(Millis(100), [60_000, 5_000, 9_000]), usage),
        Item::Void(invalidation),
        Item::Keep([Partition(17)].into(), Tenure(4)),
    ];
    vec![transfer::batch(&items, 1, true, Millis(900)).encode_to_vec()]
}

fn lease_update_seeds() -> Vec<Vec<u8>> {
    let update = Update {
        recalls: 3,
        is_reset: true,
        keys: vec![KeyHash(1), KeyHash(u64::MAX)],
        grant: Some(Grant {
            sent_at: Millis(70_000),
            term_ms: 500,
            groups: vec![(GroupId(3), 120)],
        }),
    };
    vec![LeaseUpdate::from(update).encode_to_vec()]
}

fn entry(filled_at: Millis, [fresh_ms, stale_ms, stale_if_error_ms]: [u32; 3]) -> Entry {
    Entry::new(&EntryParts {
        partition: Partition(0),
        tenure: Tenure(5),
        generation: Generation(2),
        filled_at,
        fresh_ms,
        stale_ms,
        stale_if_error_ms,
        ..EntryParts::new(GroupId(3), b"Tom", b"630")
    })
}

/// Decodes a message, and panics unless the codec agrees with prost in both directions.
fn decode<M: Encoding + Clone + Debug + PartialEq>(input: &[u8]) -> Option<M> {
    let message = M::read(Bytes::copy_from_slice(input)).ok();
    assert_eq!(message, M::decode(input).ok());
    let message = message?;
    let encoder = Codec::<M, M>::default().encoder();
    let body = EncodeBody::new_client(
        encoder,
        futures_util::stream::iter([Ok(message.clone())]),
        None,
        None,
    );
    let body = body
        .collect()
        .now_or_never()
        .expect("the body is ready")
        .expect("a short message");
    assert_eq!(
        M::decode(&body.to_bytes()[GRPC_HEADER_BYTES..])
            .ok()
            .as_ref(),
        Some(&message)
    );
    Some(message)
}

/// The calls of an accepted request use exactly its key bytes.
fn request(input: &[u8]) {
    let Some(message) = decode::<PipelineRequest>(input) else {
        return;
    };
    let hashes: Vec<KeyHash> = key_hashes(&message).collect();
    let Ok(calls) = wire::calls(message.clone()) else {
        return;
    };
    let mut keys = Vec::new();
    for (index, (call, key, _)) in calls.enumerate() {
        let (mut plain, mut plain_key) = (call, &key[..]);
        Validator::detach(&mut plain, &mut plain_key);
        assert!(key.starts_with(plain_key));
        assert_eq!(
            Validator::detach(&mut plain, &mut plain_key),
            Validator::None
        );
        assert_eq!(hashes[index], KeyHash::of(GroupId(call.group), &key));
        keys.extend_from_slice(&key);
    }
    assert_eq!(keys, message.keys);
}

fn fields(reply: wire::Reply) -> (Answer, Bytes) {
    (reply.answer, reply.value)
}

/// The replies that a frontend decodes from a message that arrives in frames of this size.
fn received(message: &[u8], frame_bytes: usize) -> Option<Vec<(Answer, Bytes)>> {
    let len = u32::try_from(message.len()).expect("a short input");
    let mut decoder = Decoder::new(message.len());
    for frame in [&[0][..], &len.to_be_bytes(), message]
        .concat()
        .chunks(frame_bytes)
    {
        assert!(!decoder.decode().expect("the prefix is valid"));
        decoder.push(Bytes::copy_from_slice(frame));
    }
    assert!(decoder.decode().ok()?);
    let replies = decoder.message().replies().ok()?;
    Some(replies.map(fields).collect())
}

/// The records of an accepted reply use exactly its value bytes, and parts add up to the announced length.
fn reply(input: &[u8]) {
    let message = decode::<PipelineReply>(input);
    let replies = message
        .clone()
        .and_then(|message| wire::replies(message).ok());
    let replies: Option<Vec<_>> = replies.map(Iterator::collect);
    for frame_bytes in [3, 70, usize::MAX] {
        let expected = replies
            .clone()
            .map(|replies| replies.into_iter().map(fields).collect());
        assert_eq!(received(input, frame_bytes), expected);
    }
    let (Some(message), Some(replies)) = (message, replies) else {
        return;
    };
    for reply in &replies {
        if let Some(hash) = etag::hash_of(&reply.answer) {
            assert_eq!(
                format!("{:032x}", u128::from_be_bytes(hash)),
                reply.answer.message
            );
        }
    }
    assert!(
        replies
            .iter()
            .flat_map(|reply| reply.value.iter())
            .eq(message.values.iter())
    );
    let mut reassembler = Reassembler::new(MAX_VALUE_BYTES);
    let results = replies
        .into_iter()
        .map_while(|reply| reassembler.take(reply).ok());
    for complete in results.flatten() {
        let (first, rest) = (
            complete.answer.value_bytes as usize,
            complete.answer.rest_bytes as usize,
        );
        assert_eq!(complete.value.len(), first + rest);
        assert!(rest == 0 || complete.value.len() <= MAX_VALUE_BYTES);
    }
}

/// Every item of an accepted batch can be stored.
fn batch(input: &[u8]) {
    let Ok(batch) = HandOverBatch::decode(input) else {
        return;
    };
    for item in transfer::items(batch.items, batch.bytes)
        .into_iter()
        .flatten()
    {
        match item {
            ReceivedItem::Entry(received) => {
                let now = Millis(1_000);
                let entry = Entry::new(&received.parts(now, Tenure(1)));
                let _ = (
                    entry.phase(now),
                    entry.ttl_left_ms(now),
                    entry.serves_on_error(now),
                );
            }
            ReceivedItem::Void(invalidation) => assert!(invalidation.key.len() <= MAX_KEY_BYTES),
            ReceivedItem::Keep(partitions, _) => {
                assert!(
                    partitions
                        .iter()
                        .all(|partition| usize::from(partition.0) < PARTITIONS)
                );
            }
        }
    }
}

/// No request obtains more than the maximum lease term, or confirms a recall in advance.
fn lease_request(input: &[u8]) {
    let Ok(request) = LeaseRequest::decode(input) else {
        return;
    };
    let (epoch, hash, now) = (Epoch(1), KeyHash(1), Millis(1_000));
    let validity = Validity {
        epoch,
        lease: LeaseState {
            until: Millis(u64::MAX),
            settled: epoch,
        },
        max_term_ms: u64::MAX,
        groups: Vec::new(),
    };
    let mut tracker = Tracker::new(epoch);
    assert!(tracker.lend(hash, epoch, 1, now));
    tracker.confirm(request.confirmed, now);
    if let Some(renewal) = request.renewal() {
        tracker.renew(renewal, &validity, now);
    }
    assert!(tracker.leased_until() <= term_end(now, MAX_TERM_MS));
    let must_wait = tracker
        .recall(hash, now)
        .is_some_and(|revocation| !tracker.is_finished(revocation, now));
    assert_eq!(must_wait, request.term_ms != 0);
}

/// An update survives a round trip through its wire type.
fn lease_update(input: &[u8]) {
    if let Ok(message) = LeaseUpdate::decode(input) {
        let groups = message.groups.clone();
        let covered = message.covered.iter().map(|it| it.parts().into());
        let converted = LeaseUpdate::from(Update::from(message.clone()));
        assert_eq!(
            LeaseUpdate {
                groups,
                covered: covered.collect(),
                ..converted
            },
            message
        );
    }
}

/// A transferred entry expires when the original does, regardless of the receiver's clock.
///
/// The input is the fill time, the three lifetimes, the age, the receiver's time and a delay.
fn age(mut input: &[u8]) {
    let [
        filled_at,
        fresh_ms,
        stale_ms,
        error_ms,
        age_ms,
        now,
        delay_ms,
    ] = [(); 7].map(|()| take::<4>(&mut input));
    let sent = entry(
        Millis(filled_at),
        [fresh_ms, stale_ms, error_ms].map(|ms| ms as u32),
    );
    let sent_at = Millis(filled_at + age_ms);
    let message =
        transfer::came(transfer::found(1, Some(&sent), sent_at)).expect("a valid message");
    let received = Entry::new(&message.parts(Millis(now), Tenure(9)));
    assert_eq!(received.age_ms(Millis(now)), age_ms.min(now));
    for later_ms in [0, delay_ms] {
        let (sender_now, receiver_now) = (Millis(sent_at.0 + later_ms), Millis(now + later_ms));
        assert_eq!(received.phase(receiver_now), sent.phase(sender_now));
        assert_eq!(
            received.serves_on_error(receiver_now),
            sent.serves_on_error(sender_now)
        );
    }
}

/// The hashes of a message's keys.
fn key_hashes(message: &PipelineRequest) -> impl Iterator<Item = KeyHash> {
    let mut keys = &message.keys[..];
    message.calls.iter().map_while(move |call| {
        let (key, tail) = keys.split_at_checked(call.key_bytes as usize)?;
        keys = tail;
        Some(KeyHash::of(GroupId(call.group), key))
    })
}
