//! Fuzz property for the check that distinguishes a truncated RocksDB WAL from a corrupt one.

use super::tail::{checksum, corruption_offset};
use gcache_types::property::{Property, take};

/// Fuzz properties of corruption detection in the RocksDB WAL.
pub const PROPERTIES: &[Property] = &[Property {
    name: "wal",
    check: wal,
    seeds: || {
        vec![
            b"\x09\x00payload".to_vec(),
            [record(b"a"), record(b"b")].concat(),
        ]
    },
    tokens: "",
}];

/// A complete record in RocksDB's format.
fn record(payload: &[u8]) -> Vec<u8> {
    let typed = [&[1][..], payload].concat();
    let length = payload.len() as u16;
    [
        &checksum(&typed).to_le_bytes()[..],
        &length.to_le_bytes(),
        &typed,
    ]
    .concat()
}

/// A truncated WAL is accepted, and a corrupt length before a complete record is detected.
///
/// The input is checked as a WAL, and then provides a position and a payload.
fn wal(mut input: &[u8]) {
    assert!(corruption_offset(input).is_none_or(|offset| offset < input.len()));
    let position = take::<2>(&mut input) as usize;
    // Use text, which has no record type bytes: a record embedded in the payload would look like a later record.
    let payload: Vec<u8> = input.iter().take(256).map(|byte| byte | 0x20).collect();
    let mut log = record(&payload).repeat(3);
    assert_eq!(corruption_offset(&log[..position % (log.len() + 1)]), None);
    let second = log.len() / 3;
    // The highest bit of the length, which follows the four bytes of the checksum.
    log[second + 5] |= 0x80;
    assert_eq!(corruption_offset(&log), Some(second));
}
