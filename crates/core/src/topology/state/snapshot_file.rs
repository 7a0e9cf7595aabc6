//! The backup file format, written by `gcache cluster snapshot` and read by `gcache cluster recover`. Pure.
//!
//! ```text
//! 0   8  the bytes "gcachess"
//! 8   4  the format's version, little-endian: 1
//! 12  8  the length of the state in bytes, little-endian
//! 20  8  xxh3 of the state, little-endian
//! 28     the state, encoded as in a Raft snapshot
//! ```

use super::State;
use super::codec::DecodeError;

/// The first bytes of a snapshot file.
const MAGIC: &[u8; 8] = b"gcachess";

/// The version of the layout. Other versions are refused.
const FORMAT: u32 = 1;

/// The size of the header that precedes the state.
const HEADER_BYTES: usize = 28;

/// An unrecognized, unsupported or corrupt snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFile {
    /// The magic bytes or the header are missing.
    #[error("not a gcache snapshot file: create one with `gcache cluster snapshot FILE`")]
    Foreign,
    /// Written by another version of gcache.
    #[error("the file has format {found}, but this version of gcache supports format {FORMAT}")]
    Format {
        /// The format of the file.
        found: u32,
    },
    /// The file's length does not match its header.
    #[error("the file contains {found} bytes of state instead of {wanted}: the copy is incomplete")]
    Length {
        /// The length in the header.
        wanted: u64,
        /// The length of the rest of the file.
        found: u64,
    },
    /// The checksum does not match.
    #[error("checksum mismatch: the file is corrupt, use another copy")]
    Checksum,
    /// The state cannot be decoded.
    #[error(transparent)]
    State(#[from] DecodeError),
}

/// Encodes `state` as the content of a snapshot file.
#[must_use]
pub fn encode(state: &State) -> Vec<u8> {
    let encoded = state.encode();
    let mut file = Vec::with_capacity(HEADER_BYTES + encoded.len());
    file.extend_from_slice(MAGIC);
    file.extend_from_slice(&FORMAT.to_le_bytes());
    file.extend_from_slice(&(encoded.len() as u64).to_le_bytes());
    file.extend_from_slice(&xxhash_rust::xxh3::xxh3_64(&encoded).to_le_bytes());
    file.extend_from_slice(&encoded);
    file
}

/// Decodes the state in the content of a snapshot file.
///
/// # Errors
/// Returns [`BadFile`] if the file is unrecognized, unsupported or corrupt.
pub fn decode(file: &[u8]) -> Result<State, BadFile> {
    let rest = file.strip_prefix(MAGIC).ok_or(BadFile::Foreign)?;
    let (format, rest) = rest.split_first_chunk().ok_or(BadFile::Foreign)?;
    let found = u32::from_le_bytes(*format);
    if found != FORMAT {
        return Err(BadFile::Format { found });
    }
    let (length, rest) = rest.split_first_chunk().ok_or(BadFile::Foreign)?;
    let (checksum, state) = rest.split_first_chunk().ok_or(BadFile::Foreign)?;
    let (expected, found) = (u64::from_le_bytes(*length), state.len() as u64);
    if expected != found {
        return Err(BadFile::Length {
            wanted: expected,
            found,
        });
    }
    if xxhash_rust::xxh3::xxh3_64(state) != u64::from_le_bytes(*checksum) {
        return Err(BadFile::Checksum);
    }
    Ok(State::decode(state)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::cluster;

    #[test]
    fn a_written_state_is_read_back() {
        let state = cluster(3);
        assert_eq!(decode(&encode(&state)), Ok(state));
    }

    #[test]
    fn all_corruption_is_reported() {
        let file = encode(&cluster(2));
        for length in 0..file.len() {
            assert!(decode(&file[..length]).is_err(), "cut at {length}");
        }
        for index in 0..file.len() {
            let mut damaged = file.clone();
            damaged[index] ^= 1;
            assert!(decode(&damaged).is_err(), "flipped at {index}");
        }
        let mut longer = file.clone();
        longer.push(0);
        let error = decode(&longer).unwrap_err();
        assert!(matches!(error, BadFile::Length { .. }));
        let mut later = file;
        later[8] = 2;
        assert_eq!(decode(&later), Err(BadFile::Format { found: 2 }));
        assert_eq!(decode(b"[groups.scores]"), Err(BadFile::Foreign));
    }
}
