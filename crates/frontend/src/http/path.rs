//! Parses a request path into a group name and a key. Pure.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use crate::request::{KeyError, check_key};
use gcache_types::hash::MAX_KEY_BYTES;

/// A parsed request path.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Path<'a> {
    /// `/v1/{group}/{key}`.
    Key {
        group: Cow<'a, str>,
        key: Cow<'a, [u8]>,
    },
    /// `/v1/{group}`.
    Group(Cow<'a, str>),
    /// Anything else.
    Other(&'a str),
}

/// An invalid key in a path.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadKey {
    #[error("the key is empty; use /v1/{{group}}/{{key}} with a key of 1 to {MAX_KEY_BYTES} bytes")]
    Missing,
    #[error(transparent)]
    Invalid(#[from] KeyError),
    #[error("malformed percent-encoding at byte {0} of the key; encode % as %25")]
    Malformed(usize),
}

/// Parses a raw, percent-encoded path.
///
/// # Errors
/// [`BadKey`].
pub(super) fn parse(path: &str) -> Result<Path<'_>, BadKey> {
    let Some(rest) = path.strip_prefix("/v1/") else {
        return Ok(Path::Other(path));
    };
    // Names are short: a plain loop beats the setup of a string search.
    let Some(slash) = rest.bytes().position(|byte| byte == b'/') else {
        return Ok(Path::Group(name(rest)));
    };
    match &rest[slash + 1..] {
        "" => Err(BadKey::Missing),
        key => Ok(Path::Key {
            group: name(&rest[..slash]),
            key: decode(key)?,
        }),
    }
}

/// Decodes a group name. Malformed escapes are left unchanged, so the name matches no group.
fn name(encoded: &str) -> Cow<'_, str> {
    if !encoded.as_bytes().contains(&b'%') {
        return Cow::Borrowed(encoded);
    }
    percent_decode_str(encoded).decode_utf8_lossy()
}

/// Decodes a percent-encoded key. Any byte is allowed, including unencoded slashes.
fn decode(encoded: &str) -> Result<Cow<'_, [u8]>, BadKey> {
    let bytes = encoded.as_bytes();
    if !bytes.contains(&b'%') {
        check_key(bytes)?;
        return Ok(Cow::Borrowed(bytes));
    }
    let mut key = Vec::with_capacity(bytes.len().min(MAX_KEY_BYTES));
    let mut offset = 0;
    while let Some(&byte) = bytes.get(offset) {
        if byte == b'%' {
            let digits = bytes
                .get(offset + 1..offset + 3)
                .ok_or(BadKey::Malformed(offset))?;
            let high = hex(digits[0]).ok_or(BadKey::Malformed(offset))?;
            let low = hex(digits[1]).ok_or(BadKey::Malformed(offset))?;
            key.push(high << 4 | low);
            offset += 3;
        } else {
            key.push(byte);
            offset += 1;
        }
    }
    check_key(&key)?;
    Ok(key.into())
}

fn hex(digit: u8) -> Option<u8> {
    // A hexadecimal digit fits in a `u8`.
    char::from(digit).to_digit(16).map(|value| value as u8)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn key(path: &str) -> Result<Bytes, BadKey> {
        parse(path).map(|path| match path {
            Path::Key { key, .. } => key.into_owned().into(),
            other => panic!("{other:?} is not a key"),
        })
    }

    #[test]
    fn every_byte_may_be_in_a_key() {
        let path: String = (0..=255).map(|byte| format!("%{byte:02x}")).collect();
        assert_eq!(
            key(&format!("/v1/g/{path}")).unwrap(),
            (0..=255).collect::<Vec<u8>>()
        );
        assert_eq!(key("/v1/g/a/b//c").unwrap(), "a/b//c");
        assert_eq!(key("/v1/g/a%2Fb").unwrap(), "a/b");
        assert_eq!(key("/v1/g/+").unwrap(), "+");
    }

    #[test]
    fn malformed_encoding_is_reported_with_its_position() {
        for (path, offset) in [
            ("/v1/g/ab%", 2),
            ("/v1/g/%4", 0),
            ("/v1/g/x%zz", 1),
            ("/v1/g/%+1", 0),
        ] {
            assert_eq!(key(path), Err(BadKey::Malformed(offset)), "{path}");
        }
    }

    #[test]
    fn a_key_is_bounded_by_its_decoded_length() {
        let max_key = "%41".repeat(MAX_KEY_BYTES);
        assert_eq!(
            key(&format!("/v1/g/{max_key}")).unwrap().len(),
            MAX_KEY_BYTES
        );
        assert_eq!(
            key(&format!("/v1/g/{max_key}x")),
            Err(KeyError::TooLong(MAX_KEY_BYTES + 1).into())
        );
        assert_eq!(key("/v1/g/"), Err(BadKey::Missing));
    }

    #[test]
    fn other_paths_are_distinguished() {
        assert_eq!(
            parse("/v1/my%2Dscores"),
            Ok(Path::Group("my-scores".into()))
        );
        assert_eq!(parse("/livez"), Ok(Path::Other("/livez")));
        assert_eq!(parse("/v1"), Ok(Path::Other("/v1")));
    }
}
