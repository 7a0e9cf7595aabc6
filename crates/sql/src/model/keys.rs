//! The keys under which nodes cache the entries of a statement group. Pure.
//!
//! | Entry | Key |
//! |---|---|
//! | A version | `v/DEPENDENCY/\0[/VALUE...]` |
//! | A result | `\0result/DIGEST/FORMAT/STATEMENT/REQUEST` |
//! | A result that is never stored | `u/FORMAT//REQUEST` |
//!
//! A `REQUEST` is `NAME[/~zZONE][/~iSTYLE][/ARGUMENT...]`, with `~n` for NULL. If that is too long, a frontend still sends it, and
//! the node replaces it with `NAME/~hSHA256`. A version without values changes with any row of its table.
//!
//! `DEPENDENCY` and `STATEMENT` are the IDs of an admission. Before cluster version 19, both are the derivation's hash,
//! and the dependency's index replaces the NUL.

use std::borrow::Cow;

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use gcache_types::entry_key::{RESULT_MARKER, VERSION_MARKER, dependency_prefix};
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::GroupId;
use gcache_types::keys::parts;

/// The length of a result key without its statement and arguments.
const RESULT_PREFIX_BYTES: usize = 60;

/// The maximum length of a request that is part of its key.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_KEY_BYTES - RESULT_PREFIX_BYTES;

/// The maximum length of any request. Its call fits in the lowest `pipeline.max_message`.
pub const MAX_LONG_REQUEST_BYTES: usize = 60 << 10;

const NULL: &str = "~n";
const ZONE: &str = "~z";
const INTERVAL_STYLE: &str = "~i";
const SHORTENED: &str = "/~h";

/// Identifies a dependency in version keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DependencyId {
    /// By the hash of a derivation without admissions, and its position there.
    Indexed {
        /// The derivation's hash.
        derivation: u64,
        /// The position in its dependencies.
        index: usize,
    },
    /// By the ID that the reader assigned on admission.
    Admitted(u64),
}

/// The representation of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A JSON array of row objects.
    Objects,
    /// The column types, and the rows in PostgreSQL's text output.
    Table,
}

/// A value of `IntervalStyle` other than `postgres`, which gcache's sessions have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntervalStyle {
    /// For example `P1DT2H`.
    Iso8601,
    /// For example `@ 1 day 2 hours`.
    PostgresVerbose,
    /// For example `1 2:00:00`.
    SqlStandard,
}

impl IntervalStyle {
    /// The setting's value in PostgreSQL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Iso8601 => "iso_8601",
            Self::PostgresVerbose => "postgres_verbose",
            Self::SqlStandard => "sql_standard",
        }
    }

    /// The inverse of [`Self::name`]. `None` for `postgres` and for unknown names.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = [Self::Iso8601, Self::PostgresVerbose, Self::SqlStandard].into_iter();
        all.find(|it| it.name() == name)
    }
}

/// The versions for which a result is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The ID of the statement's derivation.
    pub derivation: u64,
    /// The digest of the versions of the request's dependencies.
    pub digest: u128,
}

/// The key of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResultKey<'a> {
    /// How the value represents its rows.
    pub format: Format,
    /// `None` for an uncached read.
    pub stamp: Option<Stamp>,
    /// The statement's name and its arguments.
    pub request: &'a str,
}

impl<'a> ResultKey<'a> {
    /// The cache key, which [`Self::parse`] reads back.
    pub fn encode(&self) -> Bytes {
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

    /// `None` unless `key` has the format of a result key.
    pub fn parse(key: &'a [u8]) -> Option<Self> {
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

impl ResultKey<'_> {
    /// Whether the request has been replaced by its SHA-256.
    pub fn is_shortened(&self) -> bool {
        self.request.contains(SHORTENED)
    }
}

/// Builds a request. `None` is NULL.
pub(crate) fn request_key<'a>(
    name: &str,
    zone: Option<&str>,
    interval_style: Option<IntervalStyle>,
    arguments: impl IntoIterator<Item = Option<&'a str>>,
) -> String {
    let mut key = name.as_bytes().to_vec();
    if let Some(zone) = zone {
        push_part(&mut key, zone);
        let start = name.len() + 1;
        key.splice(start..start, ZONE.bytes());
    }
    if let Some(style) = interval_style {
        key.extend(["/", INTERVAL_STYLE, style.name()].concat().bytes());
    }
    for argument in arguments {
        match argument {
            Some(text) => push_part(&mut key, text),
            None => key.extend(b"/".iter().chain(NULL.as_bytes())),
        }
    }
    String::from_utf8(key).expect("only ASCII is replaced")
}

/// The unescaped parts of a request.
pub(crate) struct RequestParts<'a> {
    pub(crate) name: &'a str,
    pub(crate) zone: Option<Cow<'a, str>>,
    pub(crate) interval_style: Option<IntervalStyle>,
    pub(crate) arguments: Vec<Option<Cow<'a, str>>>,
}

impl<'a> RequestParts<'a> {
    /// The inverse of [`request_key`].
    pub(crate) fn parse(request: &'a str) -> Option<Self> {
        let unescaped = |text| parts(text)?.pop();
        let mut texts = request.split('/').peekable();
        let name = texts.next()?;
        let zone = match texts.next_if(|it| it.starts_with(ZONE)) {
            Some(text) => Some(unescaped(&text[ZONE.len()..])?),
            None => None,
        };
        let interval_style = match texts.next_if(|it| it.starts_with(INTERVAL_STYLE)) {
            Some(text) => Some(IntervalStyle::named(&text[INTERVAL_STYLE.len()..])?),
            None => None,
        };
        let arguments = texts.map(|text| {
            if text == NULL {
                Some(None)
            } else {
                unescaped(text).map(Some)
            }
        });
        Some(Self {
            name,
            zone,
            interval_style,
            arguments: arguments.collect::<Option<_>>()?,
        })
    }
}

/// Splits a result key that is too long for the cache into the key with its request's SHA-256, and that request.
pub(crate) fn shorten(key: &[u8]) -> Option<(Bytes, &str)> {
    let long = ResultKey::parse(key).filter(|it| it.request.len() <= MAX_LONG_REQUEST_BYTES)?;
    let name = long.request.split('/').next()?;
    let request = format!("{name}{SHORTENED}{}", sha256_hex(long.request.as_bytes()));
    Some((
        ResultKey {
            request: &request,
            ..long
        }
        .encode(),
        long.request,
    ))
}

/// A version or result key with `*` in place of its values or arguments.
pub fn redacted(key: &[u8]) -> Vec<u8> {
    let kept = match ResultKey::parse(key) {
        Some(ResultKey { request, .. }) => {
            key.len() - request.len() + request.find('/').unwrap_or(request.len())
        }
        None => dependency_prefix(key).map_or(0, <[u8]>::len),
    };
    [&key[..kept], if kept < key.len() { b"/*" } else { b"" }].concat()
}

/// The SHA-256 digest as 64 lowercase hexadecimal digits.
pub fn sha256_hex(bytes: &[u8]) -> String {
    let sum = digest(&SHA256, bytes);
    let words = sum.as_ref().as_chunks::<8>().0.iter();
    words
        .flat_map(|it| hex(u64::from_be_bytes(*it)))
        .map(char::from)
        .collect()
}

/// The hash under which a node caches this key.
#[inline]
pub fn cached_hash(group: GroupId, key: &[u8]) -> KeyHash {
    let short = (key.len() > MAX_KEY_BYTES).then(|| shorten(key)).flatten();
    KeyHash::of(group, short.as_ref().map_or(key, |(short, _)| short))
}

/// The version key of a dependency with these column values.
pub fn version_key<'a>(dependency: DependencyId, values: impl Iterator<Item = &'a str>) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    key.extend_from_slice(VERSION_MARKER.as_bytes());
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
    use gcache_types::entry_key::{EntryKind, id_of};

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
            assert!(bytes.len() <= MAX_KEY_BYTES);
            assert_eq!(EntryKind::of(true, &bytes), EntryKind::Result);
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
            gcache_types::hash::KeyHash::of(gcache_types::ids::GroupId(1), &key.encode())
        };
        assert_eq!(hash(0, "a"), hash(u128::MAX, "a"));
        assert_ne!(hash(0, "a"), hash(0, "b"));
    }

    #[test]
    fn requests_round_trip_and_long_ones_are_hashed() {
        let long = "é/".repeat(300);
        let arguments = [
            None,
            Some("~n"),
            Some("~z"),
            Some("~h"),
            Some(""),
            Some(&*long),
        ];
        let request = request_key("s", Some("Asia/Tokyo"), None, arguments);
        let parts = RequestParts::parse(&request).unwrap();
        assert_eq!(
            (parts.name, parts.zone.as_deref()),
            ("s", Some("Asia/Tokyo"))
        );
        assert!(parts.arguments.iter().map(Option::as_deref).eq(arguments));
        let short = |request: &str| {
            let key = ResultKey {
                format: Format::Table,
                stamp: None,
                request,
            };
            assert!(!key.is_shortened());
            shorten(&key.encode()).unwrap().0
        };
        let key = short(&request);
        assert!(key.len() <= MAX_KEY_BYTES && ResultKey::parse(&key).unwrap().is_shortened());
        assert_ne!(key, short(&format!("{request}a")));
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
