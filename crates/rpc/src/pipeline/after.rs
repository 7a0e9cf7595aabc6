//! The wire format of `Gcache-After` in a pipeline call: a dedicated operation and a key suffix.
//!
//! Only followed groups accept the header.

use bytes::{Buf, BufMut, Bytes};

use crate::proto::{Call, Op};
use crate::wire::etag;
use gcache_core::changes::{After, Lsn, Position};

/// The name of the HTTP header, and of the metadata of a unary call.
pub const HEADER: &str = "gcache-after";

/// Size of the key suffix: a timeline and an LSN. Timelines start at 1, so 0 stands for [`After::Now`].
const SUFFIX_BYTES: usize = 12;

/// An invalid or unsupported `Gcache-After` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AfterError {
    /// The value cannot be parsed.
    #[error("invalid Gcache-After: {0}")]
    Malformed(gcache_core::changes::PositionError),
    /// The request has more than one value.
    #[error("invalid Gcache-After: the header is repeated; send only the newest token")]
    Repeated,
    /// The group does not follow the database.
    #[error(
        "the header Gcache-After requires a group that follows the database; set follow in its definition"
    )]
    NotFollowed,
}

/// Parses a read's `Gcache-After` values. `is_followed` is whether the group follows the database.
pub fn parse<'a>(
    mut values: impl Iterator<Item = &'a [u8]>,
    is_followed: bool,
) -> Result<Option<After>, AfterError> {
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(AfterError::Repeated);
    }
    let after = After::parse(value).map_err(AfterError::Malformed)?;
    if !is_followed {
        return Err(AfterError::NotFollowed);
    }
    Ok(Some(after))
}

/// Adds `after` to a read, and returns the bytes to send as its key.
pub fn attach(after: After, call: &mut Call, key: &[u8]) -> Bytes {
    let flags = etag::take_flags(call);
    let operation = if call.op() == Op::Cached {
        Op::CachedAfter
    } else {
        Op::GetAfter
    };
    call.op = operation as i32 | flags;
    let position = match after {
        After::Now => Position::default(),
        After::Position(position) => position,
    };
    let mut bytes = Vec::with_capacity(key.len() + SUFFIX_BYTES);
    bytes.put_slice(key);
    bytes.put_u32(position.timeline);
    bytes.put_u64(position.lsn.0);
    bytes.into()
}

/// Whether [`attach`] was applied to the call.
#[inline]
pub fn is_attached(call: &Call) -> bool {
    matches!(call.op(), Op::GetAfter | Op::CachedAfter)
}

/// The key of a call to which [`attach`] was applied. Empty if the suffix is incomplete.
pub fn bare_key(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(SUFFIX_BYTES)]
}

/// Reverses [`attach`]. If the suffix is incomplete, the key becomes empty and thus invalid.
pub fn detach(call: &mut Call, key: &mut Bytes) -> After {
    let is_cached_only = call.op() == Op::CachedAfter;
    call.set_op(if is_cached_only { Op::Cached } else { Op::Get });
    let Some(key_bytes) = key.len().checked_sub(SUFFIX_BYTES) else {
        key.clear();
        return After::Now;
    };
    let mut suffix = key.split_off(key_bytes);
    match (suffix.get_u32(), Lsn(suffix.get_u64())) {
        (0, _) => After::Now,
        (timeline, lsn) => After::Position(Position { timeline, lsn }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_and_its_key_survive_the_round_trip() {
        for text in ["now", "1:0/0", "FFFFFFFF:FFFFFFFF/FFFFFFFF"] {
            for op in [Op::Get, Op::Cached] {
                let (after, mut call) = (text.parse().unwrap(), Call::default());
                call.set_op(op);
                assert!(!is_attached(&call));
                let mut key = attach(after, &mut call, b"Tom");
                assert!(is_attached(&call));
                assert_eq!(detach(&mut call, &mut key), after);
                assert_eq!((call.op, &key[..]), (op.into(), &b"Tom"[..]));
            }
        }
    }

    #[test]
    fn a_fill_that_must_not_load_keeps_its_operation_and_its_flags() {
        let mut call = Call::default();
        call.set_op(Op::Cached);
        etag::request_hash(&mut call);
        let key = attach(After::Now, &mut call, b"Tom");
        let validator = etag::Validator::detach(&mut call, &mut &key[..]);
        assert_eq!(validator, etag::Validator::Hash);
        assert_eq!(call.op(), Op::CachedAfter);
        assert_eq!(bare_key(&key), b"Tom");
    }

    #[test]
    fn an_incomplete_suffix_leaves_no_key() {
        for length in 0..=SUFFIX_BYTES {
            let mut key = Bytes::from(vec![1; length]);
            detach(&mut Call::default(), &mut key);
            assert!(key.is_empty());
        }
    }
}
