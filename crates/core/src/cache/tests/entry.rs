//! Entry fields and phase transitions.

use crate::cache::entry::{Entry, EntryParts, Phase};
use crate::cache::shared_metadata::Kind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Millis, Partition, Tenure};

fn parts<'a>(key: &'a [u8], value: &'a [u8]) -> EntryParts<'a> {
    EntryParts {
        partition: Partition(7),
        group: GroupId(3),
        key,
        value,
        kind: Kind::Value,
        standby: false,
        tenure: Tenure(5),
        generation: Generation(2),
        filled_at: Millis(1_000),
        fresh_ms: 100,
        stale_ms: 50,
        stale_if_error_ms: 200,
    }
}

#[test]
fn an_entry_round_trips_its_fields() {
    let parts = EntryParts {
        partition: KeyHash::of(GroupId(3), b"key").partition(),
        ..parts(b"key", b"the value")
    };
    let entry = Entry::new(&parts);
    assert_eq!(entry.parts(), parts);
    assert_eq!(entry.payload_bytes(), 12);
    assert_eq!(size_of::<Entry>(), size_of::<usize>());
}

#[test]
fn phases_change_at_their_exact_boundaries() {
    let entry = Entry::new(&parts(b"k", b"v"));
    for (now, phase, ttl_left_ms) in [
        (0, Phase::Fresh, 100),
        (1_099, Phase::Fresh, 1),
        (1_100, Phase::Stale, 0),
        (1_149, Phase::Stale, -49),
        (1_150, Phase::StaleOnError, -50),
        (1_299, Phase::StaleOnError, -199),
        (1_300, Phase::Dead, -200),
    ] {
        assert_eq!(entry.phase(Millis(now)), phase, "at {now}");
        assert_eq!(entry.ttl_left_ms(Millis(now)), ttl_left_ms, "at {now}");
    }
    assert_eq!(entry.expires_at(), Millis(1_300));
}

#[test]
fn expiring_an_entry_only_moves_its_stale_windows_earlier() {
    let entry = Entry::new(&parts(b"k", b"v"));
    entry.end_freshness(Millis(1_010));
    assert_eq!(entry.phase(Millis(1_010)), Phase::Stale);
    assert_eq!(entry.expires_at(), Millis(1_210));
    entry.end_freshness(Millis(1_100));
    assert_eq!(
        entry.expires_at(),
        Millis(1_210),
        "a second expire gives no new window"
    );
}

#[test]
fn lifetimes_together_stay_within_32_bits() {
    let entry = Entry::new(&EntryParts {
        fresh_ms: u32::MAX - 10,
        stale_ms: u32::MAX,
        ..parts(b"k", b"v")
    });
    assert_eq!(entry.expires_at(), Millis(1_000 + u64::from(u32::MAX)));
}

#[test]
fn debug_output_keeps_key_and_value_private() {
    let output = format!("{:?}", Entry::new(&parts(b"secret-key", b"secret-value")));
    assert!(!output.contains("secret"), "{output}");
}
