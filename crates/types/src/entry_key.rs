//! The kinds of cache entries, and the key prefixes that distinguish them. Pure.
//!
//! `statements::model::keys` has the whole formats.

/// The start of a version's key.
pub const VERSION_MARKER: &str = "v/";

/// The start of a stored result's key, which continues with a digest. No key of a row contains NUL.
pub const RESULT_MARKER: &str = "\0result/";

/// The length of that digest.
const DIGEST_BYTES: usize = 32;

/// The length of an admitted dependency's version key without its values.
const DEPENDENCY_PREFIX_BYTES: usize = 20;

/// What a key stands for. A node determines it once, when a read arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A row of a table group or query group.
    Row,
    /// Random bits that stand for the state of a statement's dependency. Loading one needs no query.
    Version,
    /// A statement's rows under certain versions.
    Result,
}

impl EntryKind {
    /// Classifies a key of a group, without validating it.
    #[inline]
    pub fn of(has_statements: bool, key: &[u8]) -> Self {
        if !has_statements {
            Self::Row
        } else if key.starts_with(VERSION_MARKER.as_bytes()) {
            Self::Version
        } else {
            Self::Result
        }
    }
}

/// The part that a key has in common with the keys that it replaces in the cache, if there are any. Only this part is
/// hashed. A result replaces the one under other versions, so this is its key after the digest.
#[inline]
pub fn shared_slot(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(RESULT_MARKER.as_bytes())?
        .get(DIGEST_BYTES..)
}

/// The part that all version keys of an admitted dependency share. No key of a row has it, because text has no NUL.
pub fn dependency_prefix(key: &[u8]) -> Option<&[u8]> {
    key.get(..DEPENDENCY_PREFIX_BYTES)
        .filter(|it| it.ends_with(b"/\0") && it.starts_with(VERSION_MARKER.as_bytes()))
}

/// The ID of the dependency or statement in a version or result key.
pub fn id_of(key: &[u8]) -> Option<u64> {
    let rest = match shared_slot(key) {
        Some(result) => result.get("/o/".len()..),
        None => key.get(VERSION_MARKER.len()..),
    };
    u64::from_str_radix(str::from_utf8(rest?.get(..16)?).ok()?, 16).ok()
}
