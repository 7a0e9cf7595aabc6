//! The keys under which nodes cache the entries of a statement group. Pure.
//!
//! | Entry | Key |
//! |---|---|
//! | A version | `v/DEPENDENCY/\0[/VALUE...]` |
//! | A result | `\0result/DIGEST/FORMAT/STATEMENT/NAME[/ARGUMENT...]` |
//! | A result that is never stored | `u/FORMAT//NAME[/ARGUMENT...]` |
//!
//! `DEPENDENCY` and `STATEMENT` are the IDs of an admission. Before cluster version 19, both are the derivation's hash,
//! and the dependency's index replaces the NUL.

use bytes::Bytes;

use crate::hash::{MAX_KEY_BYTES, RESULT_MARKER, without_digest};

/// The length of a result key without its statement and arguments.
const RESULT_PREFIX_BYTES: usize = 60;

/// The maximum length of a statement's name with its arguments.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_KEY_BYTES - RESULT_PREFIX_BYTES;

/// The length of an admitted dependency's version key without its values.
const DEPENDENCY_PREFIX_BYTES: usize = 20;

/// Identifies a dependency in version keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DependencyId {
    /// By the hash of a derivation without admissions, and its position there.
    Indexed {
        derivation: u64,
        index: usize,
    },
    Admitted(u64),
}

/// The representation of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// A JSON array of row objects.
    Objects,
    /// The column types, and the rows in PostgreSQL's text output.
    Table,
}

/// The versions for which a result is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The ID of the statement's derivation.
    pub(crate) derivation: u64,
    pub(crate) digest: u128,
}

/// The key of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResultKey<'a> {
    pub(crate) format: Format,
    /// `None` for an uncached read.
    pub(crate) stamp: Option<Stamp>,
    /// The statement's name and its arguments.
    pub(crate) request: &'a str,
}

impl<'a> ResultKey<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        let mut key = Vec::with_capacity(RESULT_PREFIX_BYTES + self.request.len());
        let format = match self.format {
            Format::Objects => b"/o/",
            Format::Table => b"/t/",
        };
        if let Some(Stamp { derivation, digest }) = self.stamp {
            for part in [
                RESULT_MARKER.as_bytes(),
                &hex((digest >> 64) as u64),
                &hex(digest as u64),
                format,
                &hex(derivation),
            ] {
                key.extend_from_slice(part);
            }
        } else {
            key.push(b'u');
            key.extend_from_slice(format);
        }
        key.push(b'/');
        key.extend_from_slice(self.request.as_bytes());
        key.into()
    }

    pub(crate) fn parse(key: &'a [u8]) -> Option<Self> {
        let key = str::from_utf8(key).ok()?;
        let stamped = key.strip_prefix(RESULT_MARKER);
        let mut parts = stamped.unwrap_or(key).splitn(4, '/');
        let digest = parts.next()?;
        let format = match parts.next()? {
            "o" => Format::Objects,
            "t" => Format::Table,
            _ => return None,
        };
        let stamp = match (stamped, parts.next()?) {
            (None, "") if digest == "u" => None,
            (None, _) => return None,
            (Some(_), derivation) => Some(Stamp {
                derivation: u64::from_str_radix(derivation, 16).ok()?,
                digest: u128::from_str_radix(digest, 16).ok()?,
            }),
        };
        let request = parts.next()?;
        Some(Self {
            format,
            stamp,
            request,
        })
    }
}

/// The version key of a dependency with these column values.
pub(crate) fn version_key<'a>(
    dependency: DependencyId,
    values: impl Iterator<Item = &'a str>,
) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    key.extend_from_slice(b"v/");
    match dependency {
        DependencyId::Indexed { derivation, index } => {
            key.extend_from_slice(&hex(derivation));
            push_part(&mut key, itoa::Buffer::new().format(index));
        }
        DependencyId::Admitted(id) => {
            key.extend_from_slice(&hex(id));
            key.extend_from_slice(b"/\0");
        }
    }
    values.for_each(|value| push_part(&mut key, value));
    key
}

/// Whether a key of a statement group is that of a version.
#[inline]
pub(crate) fn is_version(key: &[u8]) -> bool {
    key.starts_with(b"v/")
}

/// The part that all version keys of an admitted dependency share. No key of a row has it, because text has no NUL.
pub(crate) fn dependency_prefix(key: &[u8]) -> Option<&[u8]> {
    key.get(..DEPENDENCY_PREFIX_BYTES)
        .filter(|it| it.ends_with(b"/\0") && is_version(it))
}

/// The ID in a version or result key.
pub(crate) fn id_of(key: &[u8]) -> Option<u64> {
    let rest = without_digest(key).map_or(key.get("v/".len()..), |rest| rest.get("/o/".len()..));
    u64::from_str_radix(str::from_utf8(rest?.get(..16)?).ok()?, 16).ok()
}

/// Appends a part, escaped as in a composite key.
fn push_part(key: &mut Vec<u8>, part: &str) {
    key.push(b'/');
    for byte in part.bytes() {
        match byte {
            b'~' => key.extend_from_slice(b"~0"),
            b'/' => key.extend_from_slice(b"~1"),
            _ => key.push(byte),
        }
    }
}

/// Cheaper than `format!`, which would be a large part of a hit.
fn hex(number: u64) -> [u8; 16] {
    std::array::from_fn(|index| b"0123456789abcdef"[(number >> (60 - 4 * index)) as usize & 15])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_keys_round_trip_within_the_key_limit() {
        let request = &"a/".repeat(MAX_REQUEST_BYTES / 2);
        let stamp = Stamp {
            derivation: 0xab,
            digest: u128::MAX / 7,
        };
        for (format, stamp) in [(Format::Objects, None), (Format::Table, Some(stamp))] {
            let key = ResultKey {
                format,
                stamp,
                request,
            };
            let bytes = key.encode();
            assert_eq!(ResultKey::parse(&bytes), Some(key));
            assert_eq!(id_of(&bytes) == Some(0xab), stamp.is_some());
            assert!(bytes.len() <= MAX_KEY_BYTES && !is_version(&bytes));
        }
    }

    #[test]
    fn results_that_differ_only_in_their_digest_have_one_hash() {
        let hash = |digest, request| {
            let key = ResultKey {
                format: Format::Objects,
                stamp: Some(Stamp {
                    derivation: 1,
                    digest,
                }),
                request,
            };
            crate::hash::KeyHash::of(crate::ids::GroupId(1), &key.encode())
        };
        assert_eq!(hash(0, "a"), hash(u128::MAX, "a"));
        assert_ne!(hash(0, "a"), hash(0, "b"));
    }

    #[test]
    fn version_keys_escape_their_values() {
        let indexed = DependencyId::Indexed {
            derivation: 0xab,
            index: 3,
        };
        let key = version_key(indexed, ["a/~", ""].into_iter());
        assert_eq!(key, b"v/00000000000000ab/3/a~1~0/");
        assert_eq!(dependency_prefix(&key), None);
    }

    #[test]
    fn the_keys_of_an_admitted_dependency_share_a_prefix() {
        let id = DependencyId::Admitted(0xab);
        let (key, prefix) = (
            version_key(id, ["7"].into_iter()),
            version_key(id, [].into_iter()),
        );
        assert_eq!(dependency_prefix(&key), Some(&prefix[..]));
        assert_eq!(id_of(&prefix), Some(0xab));
    }
}
