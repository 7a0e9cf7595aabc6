//! Row encoding of the Raft log: keys and checksummed values.
//!
//! The checksum also covers the column and key, so it detects misplaced rows as well as flipped bits.

use prost_for_raft::Message;
use raft::eraftpb::Entry;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::disk::{Batch, Column, Row};
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

use super::Ident;
use super::invariants::Position;

/// The version of the row layout. A log with another version is rejected.
pub(crate) const FORMAT: u32 = 1;

/// Row of `Meta`: [`FORMAT`].
pub(super) const FORMAT_KEY: &[u8] = b"format";
/// Row of `Meta`: the cluster, node and incarnation.
pub(super) const IDENT_KEY: &[u8] = b"ident";
/// Row of `Meta`: raft's hard state.
pub(super) const HARD_KEY: &[u8] = b"hard";
/// Row of `Meta`: the latest snapshot, if any.
pub(super) const SNAPSHOT_KEY: &[u8] = b"snapshot";
/// Row of `Meta`: the position of the last compacted entry.
pub(super) const TRUNCATED_KEY: &[u8] = b"truncated";

/// A row decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadRow {
    /// The row is corrupt or stored under the wrong key.
    Checksum,
    /// The checksum matches, but the payload is invalid.
    Content,
}

impl BadRow {
    /// Returns a description for error messages.
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Checksum => "an invalid checksum",
            Self::Content => "invalid content",
        }
    }
}

/// The key of the entry at `index`. Big-endian, so that keys sort by index.
pub(super) fn entry_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Writes `payload` followed by its checksum.
pub(super) fn put(batch: &mut Batch, column: Column, key: &[u8], mut payload: Vec<u8>) {
    let sum = checksum(column, key, &payload);
    payload.extend_from_slice(&sum.to_le_bytes());
    batch.put(column, key, payload);
}

/// Verifies the checksum of a row written by [`put`], and returns its payload.
pub(super) fn payload<'row>(
    column: Column,
    key: &[u8],
    value: &'row [u8],
) -> Result<&'row [u8], BadRow> {
    let (payload, sum) = value.split_last_chunk().ok_or(BadRow::Checksum)?;
    if u64::from_le_bytes(*sum) != checksum(column, key, payload) {
        return Err(BadRow::Checksum);
    }
    Ok(payload)
}

fn checksum(column: Column, key: &[u8], payload: &[u8]) -> u64 {
    let key_hash = xxh3_64_with_seed(
        key,
        match column {
            Column::Log => 0,
            Column::Meta => 1,
        },
    );
    let content = xxh3_64_with_seed(payload, key_hash);
    // Hash again so that a zeroed block does not verify, regardless of the hash of empty input.
    xxh3_64(&content.to_le_bytes())
}

/// Writes a raft-rs protobuf message as a metadata row.
pub(super) fn put_message(batch: &mut Batch, key: &[u8], message: &impl Message) {
    put(batch, Column::Meta, key, message.encode_to_vec());
}

/// Writes an entry under its index.
pub(super) fn put_entry(batch: &mut Batch, entry: &Entry) {
    let key = entry_key(entry.index);
    put(batch, Column::Log, &key, entry.encode_to_vec());
}

/// Decodes an entry, and checks its index against the key.
pub(super) fn entry((key, value): &Row) -> Result<Entry, BadRow> {
    let payload = payload(Column::Log, key, value)?;
    let entry = Entry::decode(payload).map_err(|_| BadRow::Content)?;
    if entry_key(entry.index) != key[..] {
        return Err(BadRow::Content);
    }
    Ok(entry)
}

/// Decodes a row written by [`put_message`].
pub(super) fn message<M: Message + Default>(key: &[u8], value: &[u8]) -> Result<M, BadRow> {
    M::decode(payload(Column::Meta, key, value)?).map_err(|_| BadRow::Content)
}

/// Writes [`FORMAT`].
pub(super) fn put_format(batch: &mut Batch) {
    put(
        batch,
        Column::Meta,
        FORMAT_KEY,
        FORMAT.to_le_bytes().to_vec(),
    );
}

/// Decodes the row written by [`put_format`] in any version of gcache.
pub(super) fn format(value: &[u8]) -> Result<u32, BadRow> {
    let payload = payload(Column::Meta, FORMAT_KEY, value)?;
    let bytes = payload.try_into().map_err(|_| BadRow::Content)?;
    Ok(u32::from_le_bytes(bytes))
}

/// Writes the identity row.
pub(super) fn put_ident(batch: &mut Batch, ident: &Ident) {
    let mut payload = ident.cluster.0.to_le_bytes().to_vec();
    payload.extend_from_slice(&ident.node.0.to_le_bytes());
    payload.extend_from_slice(&ident.incarnation.0.to_le_bytes());
    put(batch, Column::Meta, IDENT_KEY, payload);
}

/// Decodes the identity row.
pub(super) fn ident(value: &[u8]) -> Result<Ident, BadRow> {
    let payload = payload(Column::Meta, IDENT_KEY, value)?;
    let (cluster, rest) = payload.split_first_chunk().ok_or(BadRow::Content)?;
    let (node, incarnation) = two_numbers(rest)?;
    Ok(Ident {
        cluster: ClusterId(u128::from_le_bytes(*cluster)),
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
    })
}

/// Writes the position of the last compacted entry.
pub(super) fn put_truncated(batch: &mut Batch, position: Position) {
    let mut payload = position.index.to_le_bytes().to_vec();
    payload.extend_from_slice(&position.term.to_le_bytes());
    put(batch, Column::Meta, TRUNCATED_KEY, payload);
}

/// Decodes the position of the last compacted entry.
pub(super) fn truncated(value: &[u8]) -> Result<Position, BadRow> {
    let payload = payload(Column::Meta, TRUNCATED_KEY, value)?;
    let (index, term) = two_numbers(payload)?;
    Ok(Position { index, term })
}

fn two_numbers(bytes: &[u8]) -> Result<(u64, u64), BadRow> {
    let (first, second) = bytes.split_first_chunk().ok_or(BadRow::Content)?;
    let second = second.try_into().map_err(|_| BadRow::Content)?;
    Ok((u64::from_le_bytes(*first), u64::from_le_bytes(second)))
}
