//! Fuzz property for the row encoding of the Raft log.

use prost_for_raft::Message;
use raft::eraftpb::{Entry, HardState};

use super::rows::{self, BadRow};
use crate::disk::{Batch, Column, Write};
use gcache_types::property::Property;

/// Fuzz properties of the log's on-disk rows.
pub const PROPERTIES: &[Property] = &[Property {
    name: "log-row",
    check: row,
    seeds: || {
        let entry = Entry {
            index: 7,
            term: 2,
            data: b"command".to_vec(),
            ..Entry::default()
        };
        vec![entry.encode_to_vec(), vec![1; 4], vec![1; 16], vec![1; 32]]
    },
    tokens: "",
}];

/// The value of the one row that `put` writes.
fn written(put: impl FnOnce(&mut Batch)) -> Vec<u8> {
    let mut batch = Batch::new();
    put(&mut batch);
    let [Write::Put { value, .. }] = batch.writes() else {
        unreachable!("one row is put");
    };
    value.clone()
}

/// A payload round-trips, and fails its checksum when corrupted or read under another key.
fn row(input: &[u8]) {
    let value = |column, key: &[u8]| written(|batch| rows::put(batch, column, key, input.to_vec()));
    let _ = rows::payload(Column::Meta, rows::HARD_KEY, input);

    let mut hard = value(Column::Meta, rows::HARD_KEY);
    assert_eq!(
        rows::message(rows::HARD_KEY, &hard).ok(),
        HardState::decode(input).ok()
    );
    assert_eq!(
        rows::payload(Column::Log, rows::HARD_KEY, &hard),
        Err(BadRow::Checksum)
    );
    assert_eq!(rows::ident(&hard), Err(BadRow::Checksum));
    hard[input.len() / 2] ^= 1;
    assert_eq!(
        rows::payload(Column::Meta, rows::HARD_KEY, &hard),
        Err(BadRow::Checksum)
    );

    assert_eq!(
        rows::format(&value(Column::Meta, rows::FORMAT_KEY)).is_ok(),
        input.len() == 4
    );
    let stored = value(Column::Meta, rows::IDENT_KEY);
    if let Ok(ident) = rows::ident(&stored) {
        assert_eq!(written(|batch| rows::put_ident(batch, &ident)), stored);
    }
    let stored = value(Column::Meta, rows::TRUNCATED_KEY);
    if let Ok(position) = rows::truncated(&stored) {
        assert_eq!(
            written(|batch| rows::put_truncated(batch, position)),
            stored
        );
    }
    let key = rows::entry_key(7).to_vec();
    let entry = rows::entry(&(key.clone(), value(Column::Log, &key))).ok();
    assert_eq!(
        entry,
        Entry::decode(input).ok().filter(|entry| entry.index == 7)
    );
}
