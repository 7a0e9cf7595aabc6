//! Key validation. Pure.

use gcache_types::hash::MAX_KEY_BYTES;

/// Why a byte string is not a key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KeyError {
    #[error(
        "the key is empty; keys are 1 to {MAX_KEY_BYTES} bytes, so a row with an empty key cannot be served"
    )]
    Empty,
    #[error("the key is {0} bytes long; at most {MAX_KEY_BYTES} are allowed")]
    TooLong(usize),
}

/// Checks the length of a key. A key may contain any bytes.
#[inline]
pub(crate) fn check_key(key: &[u8]) -> Result<(), KeyError> {
    match key.len() {
        0 => Err(KeyError::Empty),
        len if len > MAX_KEY_BYTES => Err(KeyError::TooLong(len)),
        _ => Ok(()),
    }
}
