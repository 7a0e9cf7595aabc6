//! Properties of the replication stream's decoder, and of the conversion of its values to keys. Pure.

use bytes::Bytes;

use super::writer::{Cell, Writer};
use super::{DecodeError, Extractor};
use crate::changes::rules::{DependencyId, KeyColumn, KeyConversion, RuleAction, TableRule};
use crate::changes::{Event, Lsn, Work};
use gcache_sql::dependencies::key_plan::KeyColumns;
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::ids::GroupId;
use gcache_types::keys::{KeyFormat, check_formats, parts};
use gcache_types::property::{Property, take, texts};

/// Fuzz properties of replication stream decoding.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "splitting a replication stream changes nothing",
        check: splitting_changes_nothing,
        seeds: streams,
        tokens: "d w k B C S E c A R I U D T K O N n u t \0\0\0\x04 \0\0\0\x01 \0\0",
    },
    Property {
        name: "a changed row yields its old and its new key",
        check: a_row_yields_its_keys,
        seeds: || {
            let rows = ["a|b|c|d|e", "/|~|~1|x|y", "a|b|a|b|", "é||||"];
            let seed = |mode: u8| [&[mode], rows[usize::from(mode) % 4].as_bytes()].concat();
            (0..32).map(seed).collect()
        },
        tokens: "| / ~ ~0 ~1 é",
    },
    Property {
        name: "a converted value is a key that reads accept",
        check: a_converted_value_is_a_valid_key,
        seeds: || {
            texts(&[
                "1.500",
                "-0.50",
                "NaN",
                "US   ",
                "-infinity",
                "2024-03-05 10:00:00.5",
                "0044-03-15 23:59:59.999999+00 BC",
            ])
        },
        tokens: "0 9 . - : +00 BC infinity",
    },
];

const GROUP: GroupId = GroupId(1);

/// Table 1 has a composite key, table 2 a mapping, a version and a key, and table 3 resets.
fn extractor() -> Extractor {
    let column = KeyColumn::new;
    let pair = ["b", "a"].map(|name| column(name, KeyConversion::Verbatim));
    let rule = |relation, action| TableRule {
        relations: vec![relation],
        action,
        partition_shape: None,
    };
    let mapping = RuleAction::Map {
        mapping: 0,
        columns: vec![column("a", KeyConversion::Char)],
    };
    let number = vec![column("b", KeyConversion::Numeric(None))];
    let rules = [
        rule(
            1,
            RuleAction::Key {
                columns: pair.into(),
            },
        ),
        rule(2, mapping),
        rule(
            2,
            RuleAction::Version {
                of: DependencyId::Admitted(1),
                columns: Vec::new(),
                read: Some(["a".to_owned()].into()),
                logged: Some(["a".to_owned()].into()),
                logged_keys: [
                    KeyColumns::new(vec!["a".to_owned()]),
                    KeyColumns {
                        names: Vec::new(),
                        guard: Some(vec!["b".to_owned()]),
                    },
                ]
                .into(),
            },
        ),
        rule(2, RuleAction::Key { columns: number }),
        rule(3, RuleAction::Reset),
    ];
    let mut extractor = Extractor::new();
    extractor.set_group(GROUP, &rules);
    extractor
}

fn decode(stream: &[u8], read_bytes: usize) -> (Vec<Event>, Result<(), DecodeError>) {
    let (mut extractor, mut events) = (extractor(), Vec::new());
    let mut reads = stream.chunks(read_bytes);
    let result = reads.try_for_each(|read| extractor.feed(read, &mut events));
    (events, result)
}

fn streams() -> Vec<Vec<u8>> {
    let old = [Cell::Text(b"x "), Cell::Null, Cell::Text(b"1.50")];
    let new = [Cell::Unchanged, Cell::Text(b"value"), Cell::Text(b"2")];
    let stream = |(oid, is_streamed): (u32, bool)| {
        let mut writer = Writer::default();
        writer.frame(b'W', &[0; 3]).keepalive(5, true);
        if is_streamed {
            writer.stream_start(7);
        } else {
            writer.begin(7);
        }
        writer
            .relation(oid, &["*a", "v", "*b"])
            .row(b'I', oid, &[(b'N', &old)])
            .row(b'U', oid, &[(b'K', &old), (b'N', &new)])
            .row(b'D', oid, &[(b'O', &old)])
            .truncate(&[9, oid]);
        if is_streamed {
            writer.stream_stop().stream_abort(7, 8).stream_commit(7, 9);
        } else {
            writer.commit(9).frame(b'E', b"C57P01\0Mshutdown\0\0");
        }
        writer.bytes
    };
    let variants = (1..=4).flat_map(|oid| [(oid, false), (oid, true)]);
    variants.map(stream).collect()
}

fn splitting_changes_nothing(stream: &[u8]) {
    let unsplit = decode(stream, usize::MAX);
    for read_bytes in [1, 3, 26] {
        assert_eq!(decode(stream, read_bytes), unsplit);
    }
    let mut position = Lsn(0);
    for event in unsplit.0 {
        match event {
            Event::Change {
                work: Work::Key { key, .. },
                ..
            } => assert!((1..=MAX_KEY_BYTES).contains(&key.len()) && str::from_utf8(&key).is_ok()),
            Event::Keepalive { position: next } => {
                assert!(std::mem::replace(&mut position, next) <= next);
            }
            _ => {}
        }
    }
}

/// The input is an options byte followed by `|`-separated values: the old `a` and `b`, the new `a` and `b`, and any
/// non-key columns.
fn a_row_yields_its_keys(mut input: &[u8]) {
    let options = take::<1>(&mut input) as usize;
    let mut values = input.split(|byte| *byte == b'|');
    let [old, new] = [(); 2].map(|()| [(); 2].map(|()| values.next().unwrap_or_default()));
    let others: Vec<Cell<'_>> = values.take(20).map(Cell::Text).collect();
    // The key columns can be at any position among the others.
    let offset = (options >> 3) % (others.len() + 1);
    let mut names = vec!["v"; others.len()];
    names.splice(offset..offset, ["*a", "*b"]);
    let [old_cells, new_cells] =
        [old, new].map(|key| [&others[..offset], &key.map(Cell::Text), &others[offset..]].concat());
    let (old_tuple, new_tuple) = ((b'O', &old_cells[..]), (b'N', &new_cells[..]));
    let (tag, tuples, mut versions) = match options % 4 {
        0 => (b'I', vec![new_tuple], vec![new]),
        1 => (b'U', vec![new_tuple], vec![new]),
        2 => (b'U', vec![old_tuple, new_tuple], vec![old, new]),
        _ => (b'D', vec![old_tuple], vec![old]),
    };
    let mut writer = Writer::default();
    if options & 4 == 0 {
        writer.begin(7);
    } else {
        writer.stream_start(7);
    }
    writer.relation(1, &names).row(tag, 1, &tuples);

    let (events, result) = decode(&writer.bytes, 1 + options);
    assert_eq!(result, Ok(()));
    let extract_key = |event: Event| match event {
        Event::Change {
            xid: 7,
            work: Work::Key { group: GROUP, key },
        } => key,
        other => panic!("unexpected {other:?}"),
    };
    let keys: Vec<Bytes> = events.into_iter().map(extract_key).collect();
    versions.dedup();
    versions.retain(|version| {
        let escapes = version
            .concat()
            .into_iter()
            .filter(|byte| b"/~".contains(byte));
        let length = version[0].len() + 1 + version[1].len() + escapes.count();
        length <= MAX_KEY_BYTES && version.iter().all(|part| str::from_utf8(part).is_ok())
    });
    assert_eq!(keys.len(), versions.len());
    for (key, [a, b]) in keys.iter().zip(versions) {
        let parts = str::from_utf8(key).ok().and_then(parts);
        let parts = parts.expect("a composite key has parts");
        assert!(parts.iter().map(|part| part.as_bytes()).eq([b, a]));
    }
}

fn a_converted_value_is_a_valid_key(input: &[u8]) {
    // PostgreSQL's text contains no NUL.
    let output = String::from_utf8_lossy(input).replace('\0', "");
    for format in [
        KeyFormat::Char,
        KeyFormat::Numeric(None),
        KeyFormat::Numeric(Some(2)),
        KeyFormat::Timestamp,
        KeyFormat::Timestamptz,
    ] {
        if let Some(key) = KeyConversion::from_format(format).convert(&output) {
            assert_eq!(check_formats(&[format], key.as_bytes()), Ok(()));
        }
    }
}
