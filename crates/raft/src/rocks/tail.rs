//! Distinguishes a torn tail in RocksDB's write-ahead log (WAL) from a corrupt record length.
//!
//! RocksDB treats a record that extends past the end of the file as torn by a crash, and discards the rest of the file.
//! A flipped bit in a length looks the same, but hides synced records. Nothing follows a torn record, so a complete
//! record after an incomplete one proves corruption.

use std::io;
use std::path::Path;

/// The WAL block size. Records do not cross block boundaries.
const BLOCK: usize = 32 << 10;

/// Size of a record header: checksum, length and type.
const HEADER: usize = 4 + 2 + 1;

/// The record types: full, first, middle and last.
const TYPES: std::ops::RangeInclusive<u8> = 1..=4;

/// CRC-32C's polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Checks the WAL files in `directory`, and describes the first corruption found. Read-only.
///
/// # Errors
/// A file cannot be read.
pub(super) fn find_corruption(directory: &Path) -> io::Result<Option<String>> {
    let files = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        files => files?,
    };
    for file in files {
        let path = file?.path();
        if path.extension().is_none_or(|extension| extension != "log") {
            continue;
        }
        let bytes = match std::fs::read(&path) {
            // The process that holds the lock has deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            bytes => bytes?,
        };
        if let Some(offset) = corruption_offset(&bytes) {
            let reason = format!(
                "{}: a corrupt record at offset {offset} makes later records unreadable",
                path.display()
            );
            return Ok(Some(reason));
        }
    }
    Ok(None)
}

/// Returns the offset of a record that extends past the end of `log` although complete records follow it.
pub(super) fn corruption_offset(log: &[u8]) -> Option<usize> {
    let block_start = log.len().checked_sub(1)? / BLOCK * BLOCK;
    let block = log.get(block_start..)?;
    let mut offset = 0;
    while let Some(length) = record_bytes(block, offset) {
        if length == HEADER && block[offset..offset + HEADER].iter().all(|byte| *byte == 0) {
            // Preallocated space that was never written.
            return None;
        }
        offset += length;
        if offset > block.len() {
            let record_start = offset - length;
            let starts_record = |later: usize| is_valid_record(block, later);
            return (record_start + 1..block.len())
                .any(starts_record)
                .then_some(block_start + record_start);
        }
    }
    None
}

/// Returns the declared size of the record at `offset`, or `None` if its header is incomplete.
fn record_bytes(block: &[u8], offset: usize) -> Option<usize> {
    let header = block.get(offset..offset + HEADER)?;
    Some(HEADER + usize::from(u16::from_le_bytes([header[4], header[5]])))
}

/// Whether a complete record with a valid checksum starts at `offset`.
fn is_valid_record(block: &[u8], offset: usize) -> bool {
    let record = record_bytes(block, offset).and_then(|length| block.get(offset..offset + length));
    record.is_some_and(|record| {
        let stored = u32::from_le_bytes([record[0], record[1], record[2], record[3]]);
        TYPES.contains(&record[6]) && stored == checksum(&record[6..])
    })
}

/// RocksDB's masked CRC-32C. It is masked because the data may itself contain checksums.
pub(super) fn checksum(bytes: &[u8]) -> u32 {
    let crc = !bytes.iter().fold(!0_u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            (crc >> 1) ^ (POLYNOMIAL & (crc & 1).wrapping_neg())
        })
    });
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}
