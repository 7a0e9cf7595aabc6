//! The wire format of content hashes and conditional reads on a pipeline.
//!
//! A read uses flags in its operation and a suffix of its key, and a successful response carries the hash in
//! `message`.

use bytes::Bytes;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::proto::{Answer, Call, Status};
use crate::wire::ResponseItem;
use gcache_core::cache::Entry;
use gcache_types::hash::ContentHash;

/// The pipeline response header that declares support for content hashes.
const HEADER: &str = "gcache-content-hashes";

/// Flags of [`Call::op`].
const OP_WANTS_HASH: i32 = 0x10;
const OP_IF_NONE_MATCH: i32 = 0x20;
const OP_FLAGS: i32 = OP_WANTS_HASH | OP_IF_NONE_MATCH;

/// Declares in `headers` that this node supports a [`Validator`]. A frontend of release d935b66a sends none otherwise.
pub(crate) fn offer(headers: &mut MetadataMap) {
    headers.insert(HEADER, MetadataValue::from_static("true"));
}

/// Requests the stored hash of a large value, or makes a read conditional on it. Has no effect for a small value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Validator {
    /// An unconditional read that does not request the hash.
    #[default]
    None,
    /// The response includes the hash.
    Hash,
    /// The response includes the hash, and omits the value if the hash matches.
    IfNoneMatch(ContentHash),
}

impl Validator {
    /// Adds the validator to an otherwise complete read, and returns the bytes to send as its key. A read that fills
    /// the near cache needs the value, so it is never conditional.
    #[inline]
    pub fn attach(self, call: &mut Call, key: Bytes) -> Bytes {
        match self {
            Self::None => key,
            Self::IfNoneMatch(hash) if call.borrow_ms == 0 => {
                call.op |= OP_FLAGS;
                [&key[..], &hash].concat().into()
            }
            Self::Hash | Self::IfNoneMatch(_) => {
                request_hash(call);
                key
            }
        }
    }

    /// Reverses [`attach`](Self::attach). If the suffix is incomplete, the key becomes empty and thus invalid.
    #[inline]
    pub fn detach(call: &mut Call, key: &mut &[u8]) -> Self {
        let flags = take_flags(call);
        if flags == 0 {
            return Self::None;
        }
        if flags & OP_IF_NONE_MATCH == 0 {
            return Self::Hash;
        }
        let Some((rest, hash)) = key.split_last_chunk() else {
            *key = &[];
            return Self::None;
        };
        *key = rest;
        Self::IfNoneMatch(*hash)
    }

    /// Applies the validator to the node's final response.
    #[inline]
    pub fn apply(self, item: &mut ResponseItem) {
        if self != Self::None
            && let Some(hash) = item.value.as_ref().and_then(Entry::content_hash)
        {
            item.answer.message = format!("{:032x}", u128::from_be_bytes(hash));
            if self == Self::IfNoneMatch(hash) {
                item.value = None;
            }
        }
    }
}

/// Sets [`Validator::Hash`] on a read.
#[inline]
pub(crate) fn request_hash(call: &mut Call) {
    call.op |= OP_WANTS_HASH;
}

/// Removes the flags from a call's operation, and returns them.
#[inline]
pub(crate) fn take_flags(call: &mut Call) -> i32 {
    let flags = call.op & OP_FLAGS;
    call.op &= !OP_FLAGS;
    flags
}

/// Returns the content hash of a response, if the node sent one.
#[inline]
pub fn hash_of(answer: &Answer) -> Option<ContentHash> {
    if answer.message.is_empty() || answer.status() != Status::Ok {
        return None;
    }
    parse(answer.message.as_bytes())
}

/// Parses a hash from exactly 32 lowercase hexadecimal digits, as in an `ETag`.
pub fn parse(digits: &[u8]) -> Option<ContentHash> {
    if digits.len() != 2 * size_of::<ContentHash>() {
        return None;
    }
    let push = |number: u128, digit: &u8| match digit {
        b'0'..=b'9' => Some(number << 4 | u128::from(digit - b'0')),
        b'a'..=b'f' => Some(number << 4 | u128::from(digit - b'a' + 10)),
        _ => None,
    };
    digits.iter().try_fold(0, push).map(u128::to_be_bytes)
}
