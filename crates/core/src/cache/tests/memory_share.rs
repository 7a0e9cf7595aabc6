//! Isolation between groups by `memory_share`, and removal counts by group.

use super::*;

const MEMORY_BYTES: u64 = 2 << 20;
const SCANNED: GroupId = GroupId(2);

/// Reads a key, loading `bytes` bytes on a miss. Returns whether it was a hit.
fn read(fixture: &Fixture, group: GroupId, key: u32, bytes: usize) -> bool {
    let key = key.to_string();
    let request = Request {
        group,
        hash: KeyHash::of(group, key.as_bytes()),
        ..fixture.request(&key)
    };
    let LookupResult::Lead { lead, .. } = fixture.cache.get_or_join(&request) else {
        return true;
    };
    lead.finish(Loaded::Value(&vec![7; bytes]), &fixture.fill());
    false
}

fn read_all(fixture: &Fixture, group: GroupId, keys: std::ops::Range<u32>, bytes: usize) -> usize {
    keys.filter(|key| read(fixture, group, *key, bytes)).count()
}

fn with_share(share: Option<f64>) -> Fixture {
    let fixture = Fixture::limited(MEMORY_BYTES, 10, 10);
    fixture
        .cache
        .set_memory_shares([(GROUP, None), (SCANNED, share)].into_iter());
    fixture
}

fn scanned_bytes(fixture: &Fixture) -> u64 {
    fixture.cache.stats().groups[&SCANNED].bytes
}

#[test]
fn a_scan_within_a_share_evicts_nothing_of_an_idle_group() {
    for (keys, bytes, is_lru) in [
        (20_000, 20, false),
        (20_000, 20, true),
        (100, 200_000, false),
    ] {
        let fixture = with_share(Some(0.5));
        fixture
            .cache
            .list_groups(is_lru.then_some(SCANNED).into_iter());
        for _ in 0..2 {
            read_all(&fixture, GROUP, 0..333, 1_500);
        }
        read_all(&fixture, SCANNED, 0..keys, bytes);
        assert_eq!(read_all(&fixture, GROUP, 0..333, 1_500), 333);
        assert!((MEMORY_BYTES / 3..=MEMORY_BYTES / 2).contains(&scanned_bytes(&fixture)));
        let remaining = fixture.cache.stats().groups[&SCANNED].entries;
        assert_eq!(
            fixture.cache.removals(SCANNED),
            [u64::from(keys) - remaining, 0, 0, 0, 0]
        );
        assert!(fixture.delete("1"));
        assert_eq!(fixture.cache.removals(GROUP), [0, 0, 0, 0, 1]);
        fixture.assert_settled();
    }
}

#[test]
fn a_group_at_its_share_keeps_its_popular_keys() {
    let fixture = with_share(Some(0.5));
    for _ in 0..5 {
        read_all(&fixture, SCANNED, 0..1_000, 20);
    }
    read_all(&fixture, SCANNED, 1_000..20_000, 20);
    assert!(read_all(&fixture, SCANNED, 0..1_000, 20) > 950);
}

#[test]
fn a_lowered_share_takes_effect_gradually_and_rejects_larger_values() {
    let fixture = with_share(None);
    read_all(&fixture, SCANNED, 0..5_000, 200);
    let before = scanned_bytes(&fixture);
    fixture
        .cache
        .set_memory_shares([(SCANNED, Some(0.1))].into_iter());
    for _ in 0..2 {
        assert!(!read(&fixture, SCANNED, u32::MAX, 300_000));
    }
    read(&fixture, SCANNED, 5_000, 200);
    assert!(scanned_bytes(&fixture) > before - 1_000);
    read_all(&fixture, SCANNED, 5_001..12_000, 200);
    assert!(scanned_bytes(&fixture) <= MEMORY_BYTES / 10);
    fixture.assert_settled();
}
