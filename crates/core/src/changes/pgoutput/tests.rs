//! Tests of event extraction from synthetic `pgoutput` streams.

use super::decoder::MAX_VALUE_BYTES;
use super::writer::Cell::{Null, Text, Unchanged};
use super::writer::{Cell, Writer};
use super::*;
use crate::changes::rules::{KeyColumn, KeyConversion, RuleAction, Shape};
use gcache_types::hash::MAX_KEY_BYTES;

const GROUP: GroupId = GroupId(1);
const TABLE: u32 = 16_400;
const PARTITION: u32 = 16_401;

fn column(spelling: KeyConversion) -> Vec<KeyColumn> {
    vec![KeyColumn::new("k", spelling)]
}

fn key(spelling: KeyConversion) -> RuleAction {
    let columns = column(spelling);
    RuleAction::Key { columns }
}

fn rules(action: RuleAction) -> [TableRule; 1] {
    let relations = vec![TABLE, PARTITION];
    [TableRule {
        relations,
        action,
        partition_shape: None,
    }]
}

fn extractor_for(action: RuleAction) -> Extractor {
    let mut extractor = Extractor::new();
    extractor.set_group(GROUP, &rules(action));
    extractor
}

/// Feeds what `writer` has written since the last call, and describes the events.
fn feed(extractor: &mut Extractor, writer: &mut Writer) -> Vec<String> {
    let mut events = Vec::new();
    let bytes = std::mem::take(&mut writer.bytes);
    extractor.feed(&bytes, &mut events).unwrap();
    let describe = |event| match event {
        Event::Change { xid, work } => match work {
            Work::Key { key, .. } => format!("{xid} key {}", key.escape_ascii()),
            Work::Map { mapping, input, .. } => format!("{xid} map {mapping} {}", input.len()),
            Work::Reset { reason, .. } => format!("{xid} {reason:?}"),
        },
        Event::Commit { xid, end } => format!("{xid} commit {}", end.0),
        Event::Abort { xid } => format!("{xid} abort"),
        Event::Keepalive { position } => format!("keepalive {}", position.0),
    };
    events.into_iter().map(describe).collect()
}

/// The events of one row in transaction 7.
fn row_events(
    action: RuleAction,
    columns: &[&str],
    tag: u8,
    tuples: &[(u8, &[Cell<'_>])],
) -> String {
    let mut writer = Writer::default();
    writer.begin(7).relation(TABLE, columns);
    feed(&mut extractor_for(action), writer.row(tag, TABLE, tuples)).join(", ")
}

fn insert_events(action: RuleAction, cell: Cell<'_>) -> String {
    row_events(action, &["*k"], b'I', &[(b'N', &[cell])])
}

#[test]
fn an_update_yields_each_distinct_key_once() {
    let update = |tuples: &[(u8, &[Cell<'_>])]| {
        row_events(key(KeyConversion::Verbatim), &["v", "*k"], b'U', tuples)
    };
    let (key_1, key_2) = ([Null, Text(b"1")], [Text(b"value"), Text(b"2")]);
    assert_eq!(update(&[(b'N', &key_2)]), "7 key 2");
    assert_eq!(
        update(&[(b'K', &key_1), (b'N', &key_2)]),
        "7 key 1, 7 key 2"
    );
    assert_eq!(update(&[(b'O', &key_2), (b'N', &key_2)]), "7 key 2");
    assert_eq!(update(&[(b'O', &[Null, Null]), (b'N', &key_2)]), "7 key 2");
    let toasted = [Text(b"value"), Unchanged];
    assert_eq!(update(&[(b'K', &key_1), (b'N', &toasted)]), "7 key 1");
    assert_eq!(update(&[(b'N', &toasted)]), "7 UndecodableKey");
}

#[test]
fn the_feed_has_an_updates_columns_only_if_the_stream_has_the_whole_old_row() {
    type Tuples<'a> = &'a [(u8, &'a [Cell<'a>])];
    let tags = |rows: &[(u8, Tuples<'_>)]| {
        let [without_rule, with_rule] = [
            Extractor::new(),
            extractor_for(key(KeyConversion::Verbatim)),
        ]
        .map(|mut it| {
            let mut writer = Writer::default();
            writer.begin(7).relation(TABLE, &["*k", "*a", "*b"]);
            for (tag, tuples) in rows {
                writer.row(*tag, TABLE, tuples);
            }
            feed(&mut it, writer.commit(9));
            let tags = Vec::from_iter(it.take_commits()[0].tags());
            assert!(tags.contains(&Tag::any(TABLE)));
            let column = |name: &str| Tag::column(TABLE, name.as_bytes());
            let names = ["k", "a", "b"].map(|it| (it, column(it)));
            let names = names.into_iter().chain([("rows", Tag::rows(TABLE))]);
            String::from_iter(names.filter(|it| tags.contains(&it.1)).map(|it| it.0))
        });
        assert_eq!(without_rule, with_rule);
        with_rule
    };
    let (one, two, long) = (Text(b"1"), Text(b"2"), Text(&[b'x'; MAX_VALUE_BYTES + 1]));
    for (old, new, expected) in [
        ([one, one, Null], [one, one, Null], ""),
        ([one, one, one], [one, one, two], "b"),
        ([one, Null, Text(b"")], [two, Text(b""), Null], "kab"),
        ([one, long, long], [one, long, Unchanged], "a"),
    ] {
        assert_eq!(tags(&[(b'U', &[(b'O', &old), (b'N', &new)])]), expected);
    }
    let (old, new): (&[_], &[_]) = (&[one, one, one], &[one, two, one]);
    let update: (u8, Tuples<'_>) = (b'U', &[(b'O', old), (b'N', new)]);
    let others: [(u8, Tuples<'_>); 5] = [
        (b'U', &[(b'N', new)]),
        (b'U', &[(b'K', old), (b'N', new)]),
        (b'U', &[(b'O', old), (b'N', &[one, one])]),
        (b'I', &[(b'N', new)]),
        (b'D', &[(b'O', old)]),
    ];
    for other in others {
        assert_eq!(
            [tags(&[update, other]), tags(&[other, update])],
            ["rows"; 2]
        );
    }
}

#[test]
fn an_old_null_that_may_be_a_default_resets_the_group() {
    let update = |old, new| {
        let mut columns = column(KeyConversion::Verbatim);
        columns[0].may_lose_default = true;
        row_events(
            RuleAction::Key { columns },
            &["*k"],
            b'U',
            &[(b'O', &[old]), (b'N', &[new])],
        )
    };
    assert_eq!(update(Null, Text(b"1")), "7 UndecodableKey");
    assert_eq!(update(Text(b"1"), Null), "7 key 1");
}

#[test]
fn an_update_is_ignored_only_if_the_read_columns_are_provably_unchanged() {
    let invalidates = |columns: &[&str], tag, tuples: &[(u8, &[Cell<'_>])]| {
        let action = RuleAction::Version {
            of: DependencyId::Admitted(1),
            columns: Vec::new(),
            read: Some(["a".to_owned()].into()),
            logged: None,
            logged_keys: [].into(),
        };
        !row_events(action, columns, tag, tuples).is_empty()
    };
    let (one, two, long) = (Text(b"1"), Text(b"2"), Text(&[b'x'; MAX_VALUE_BYTES + 1]));
    for (old, new, expected) in [
        (one, one, false),
        (Null, Null, false),
        (long, Unchanged, false),
        (one, two, true),
        (Null, Text(b""), true),
        (one, Null, true),
        (long, long, true),
    ] {
        let tuples: [(u8, &[Cell<'_>]); 2] = [(b'O', &[one, old]), (b'N', &[two, new])];
        assert_eq!(
            invalidates(&["*views", "*a"], b'U', &tuples),
            expected,
            "{old:?} {new:?}"
        );
    }
    let row = &[one, one][..];
    assert!(!invalidates(&["views", "*a"], b'U', &[(b'N', row)]));
    assert!(invalidates(
        &["views", "*a"],
        b'U',
        &[(b'K', &[Null, two]), (b'N', row)]
    ));
    assert!(invalidates(&["*id", "a"], b'U', &[(b'N', row)]));
    assert!(invalidates(
        &["*id", "*other"],
        b'U',
        &[(b'O', row), (b'N', row)]
    ));
    assert!(invalidates(&["*views", "*a"], b'I', &[(b'N', row)]));
    assert!(invalidates(&["*views", "*a"], b'D', &[(b'O', row)]));
}

#[test]
fn a_key_that_the_stream_does_not_carry_resets_the_group() {
    let row = |columns: &[&str], tag, marker| {
        let cells = [Text(b"1"), Text(b"2")];
        row_events(
            key(KeyConversion::Verbatim),
            columns,
            tag,
            &[(marker, &cells)],
        )
    };
    assert_eq!(row(&["*id", "k"], b'I', b'N'), "7 key 2");
    assert_eq!(row(&["*id", "k"], b'U', b'N'), "7 UndecodableKey");
    assert_eq!(row(&["*id", "k"], b'D', b'K'), "7 UndecodableKey");
    assert_eq!(row(&["*id", "renamed"], b'I', b'N'), "7 UndecodableKey");
    assert_eq!(row(&["*k", "a", "b"], b'I', b'N'), "7 UndecodableKey");
    let other_type = insert_events(key(KeyConversion::Timestamp), Text(b"28.02.2026"));
    assert_eq!(other_type, "7 UndecodableKey");
}

#[test]
fn a_value_that_cannot_be_a_key_is_skipped_unless_it_can_lead_to_one() {
    let mapping = || RuleAction::Map {
        mapping: 3,
        columns: column(KeyConversion::Verbatim),
    };
    let long = [b'x'; MAX_KEY_BYTES + 1];
    let mut padded = vec![b' '; MAX_VALUE_BYTES + 1];
    padded[0] = b'x';
    for (cell, mapped) in [
        (Null, ""),
        (Text(b""), "7 map 3 0"),
        (Text(&long), "7 map 3 513"),
        (Text(b"\xe9"), "7 UndecodableKey"),
        (Text(&padded), "7 UndecodableKey"),
    ] {
        assert_eq!(insert_events(key(KeyConversion::Verbatim), cell), "");
        assert_eq!(insert_events(mapping(), cell), mapped);
    }
    let char_events = |value: &[u8]| insert_events(key(KeyConversion::Char), Text(value));
    assert_eq!(char_events(&padded[..MAX_VALUE_BYTES]), "7 key x");
    assert_eq!(char_events(&padded), "7 UndecodableKey");
}

#[test]
fn columns_are_found_by_name_in_each_partition_and_after_a_new_description() {
    let mut writer = Writer::default();
    let row: [(u8, &[Cell<'_>]); 1] = [(b'N', &[Text(b"first"), Text(b"second")])];
    writer.begin(7).relation(TABLE, &["*k", "v"]);
    writer.relation(PARTITION, &["v", "*k"]);
    writer.row(b'I', TABLE, &row).row(b'I', PARTITION, &row);
    writer.relation(TABLE, &["v", "*k"]).row(b'I', TABLE, &row);
    assert_eq!(
        feed(
            &mut extractor_for(key(KeyConversion::Verbatim)),
            &mut writer
        ),
        ["7 key first", "7 key second", "7 key second"]
    );
}

#[test]
fn a_group_can_follow_a_table_that_was_described_earlier() {
    let (mut extractor, mut writer) = (Extractor::new(), Writer::default());
    writer.begin(7).relation(TABLE, &["*k"]);
    let mut insert = |extractor: &mut Extractor| {
        feed(extractor, writer.row(b'I', TABLE, &[(b'N', &[Text(b"1")])]))
    };
    assert!(insert(&mut extractor).is_empty());
    extractor.set_group(GROUP, &rules(key(KeyConversion::Verbatim)));
    assert_eq!(insert(&mut extractor), ["7 key 1"]);
    extractor.set_group(GroupId(2), &rules(RuleAction::Reset));
    assert_eq!(insert(&mut extractor), ["7 key 1", "7 ResetTable"]);
    extractor.remove_group(GROUP);
    assert!(insert(&mut extractor).is_empty());
    // Setting a group's rules again clears the record of its earlier reset.
    extractor.set_group(GroupId(2), &rules(RuleAction::Reset));
    assert_eq!(insert(&mut extractor), ["7 ResetTable"]);
}

#[test]
fn streamed_changes_belong_to_the_top_level_transaction() {
    let mut writer = Writer::default();
    let row: [(u8, &[Cell<'_>]); 1] = [(b'N', &[Text(b"1")])];
    writer.stream_start(7).relation(TABLE, &["*k"]);
    writer.row(b'I', TABLE, &row).stream_stop();
    writer
        .begin(20)
        .truncate(&[5, TABLE, PARTITION])
        .commit(100);
    writer.stream_start(30).truncate(&[TABLE]).stream_stop();
    writer.stream_abort(7, 8).stream_abort(30, 30);
    writer.stream_commit(7, 200);
    assert_eq!(
        feed(
            &mut extractor_for(key(KeyConversion::Verbatim)),
            &mut writer
        )
        .join(", "),
        "7 key 1, 20 Truncate, 20 commit 100, 30 Truncate, 30 abort, 7 commit 200"
    );
}

#[test]
fn keepalives_never_go_back_and_other_messages_are_skipped() {
    let (mut extractor, mut writer) = (Extractor::new(), Writer::default());
    writer.frame(b'N', b"Mnotice\0\0").frame(b'W', &[0; 3]);
    writer.keepalive(50, true).keepalive(10, false).begin(7);
    writer.message(b'O', &[b"origin"]).message(b'Y', &[b"type"]);
    writer.relation(TABLE, &["*k"]).truncate(&[TABLE]);
    assert_eq!(
        feed(&mut extractor, writer.commit(60).keepalive(55, false)),
        [
            "keepalive 50",
            "keepalive 50",
            "7 commit 60",
            "keepalive 60"
        ]
    );
    assert!(extractor.is_started() && extractor.take_reply_request());
    assert!(!extractor.take_reply_request());
}

#[test]
fn a_gigabyte_column_is_skipped_as_it_arrives() {
    const GIGABYTE: u32 = 1 << 30;
    let (mut extractor, mut writer) = (
        extractor_for(key(KeyConversion::Verbatim)),
        Writer::default(),
    );
    feed(
        &mut extractor,
        writer.begin(7).relation(TABLE, &["v", "*k"]),
    );
    writer.row(b'I', TABLE, &[(b'N', &[Text(b""), Text(b"1")])]);
    let key_column = writer.bytes.split_off(writer.bytes.len() - 6);
    // Patches the lengths of the frame and of the empty column.
    let end = writer.bytes.len();
    writer.bytes[1..5].copy_from_slice(&(GIGABYTE + end as u32 + 5).to_be_bytes());
    writer.bytes[end - 4..].copy_from_slice(&GIGABYTE.to_be_bytes());
    assert!(feed(&mut extractor, &mut writer).is_empty());
    let megabyte = vec![b'x'; 1 << 20];
    for _ in 0..1024 {
        extractor.feed(&megabyte, &mut Vec::new()).unwrap();
    }
    assert!(format!("{:?}", extractor.decoder).len() < 1_000);
    writer.bytes = key_column;
    assert_eq!(feed(&mut extractor, &mut writer), ["7 key 1"]);
}

#[test]
fn a_stream_that_cannot_continue_names_the_cause() {
    let error = |write: fn(&mut Writer) -> &mut Writer| {
        let mut writer = Writer::default();
        let bytes = &write(&mut writer).bytes;
        let result = extractor_for(key(KeyConversion::Verbatim)).feed(bytes, &mut Vec::new());
        result.unwrap_err().to_string()
    };
    assert_eq!(
        error(|w| w.frame(b'E', b"SFATAL\0C57P01\0Mshutting\ndown\0Drow data\0\0")),
        "error from PostgreSQL: shutting down (57P01)"
    );
    assert!(error(|w| w.frame(b'c', b"")).contains("ended"));
    assert!(error(|w| w.commit(1)).contains("outside a transaction"));
    assert!(error(|w| w.begin(1).stream_start(2)).contains("interleaved"));
    assert!(error(|w| w.begin(1).row(b'I', TABLE, &[])).contains("undescribed"));
    assert!(error(|w| w.message(b'B', &[b"short"])).contains("too short"));
    assert!(error(|w| w.message(b'R', &[&vec![0; 1 << 20]])).contains("too long"));
    assert!(error(|w| w.message(b'P', &[])).contains("0x50"));
}

#[test]
fn an_unknown_table_with_the_columns_of_a_partitioned_one_yields_keys() {
    let names = |names: &[&str]| names.iter().map(|name| name.as_bytes().into()).collect();
    let [mut rule] = rules(key(KeyConversion::Verbatim));
    rule.partition_shape = Some(Shape {
        ordinary: names(&["k", "v"]),
        generated: names(&["g"]),
    });
    for (columns, expected) in [
        (&["v", "k"][..], &["7 key 1"][..]),
        (&["k", "g", "v"], &["7 key 1"]),
        (&["k"], &[]),
        (&["k", "v", "other"], &[]),
    ] {
        let (mut extractor, mut writer) = (Extractor::new(), Writer::default());
        extractor.set_group(GROUP, std::slice::from_ref(&rule));
        let row: Vec<_> = columns.iter().map(|_| Text(b"1")).collect();
        writer.begin(7).relation(99, columns);
        let events = feed(&mut extractor, writer.row(b'I', 99, &[(b'N', &row)]));
        assert_eq!(events, expected, "{columns:?}");
    }
}

#[test]
fn only_a_transactional_message_of_the_guard_announces_a_migration() {
    let logical = |writer: &mut Writer, xid: &[u8], flags: u8, prefix: &str| {
        let content = [&b"5 6;7 "[..], &vec![b'x'; 1 << 20]].concat();
        let length = (content.len() as u32).to_be_bytes();
        let header = [&[flags][..], &[1; 8], prefix.as_bytes(), &[0]].concat();
        writer.message(b'M', &[xid, &header, &length, &content]);
    };
    let mut writer = Writer::default();
    logical(&mut writer, &[], 0, MIGRATION_PREFIX);
    for prefix in ["", "gcache", "gcache.guard2"] {
        logical(writer.begin(6), &[], 1, prefix);
        writer.commit(60);
    }
    logical(writer.begin(7), &[], 1, MIGRATION_PREFIX);
    writer.commit(70).stream_start(8);
    logical(&mut writer, &9_u32.to_be_bytes(), 1, MIGRATION_PREFIX);
    writer.stream_stop();
    for read_bytes in [7, usize::MAX] {
        let (mut extractor, mut events) = (Extractor::new(), Vec::new());
        for bytes in writer.bytes.chunks(read_bytes) {
            extractor.feed(bytes, &mut events).unwrap();
        }
        let migration = || Migration {
            altered: [5, 6].into(),
            overloaded: [7].into(),
        };
        assert_eq!(
            extractor.take_migrations(),
            [(7, migration()), (8, migration())]
        );
        let commits = events.iter().map(|it| matches!(it, Event::Commit { .. }));
        assert!(commits.eq([false, false, false, true]), "{events:?}");
    }
}
