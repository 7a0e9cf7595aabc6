//! Resets of single dependencies of a statement group.

use super::*;
use gcache_sql::model::keys::{DependencyId, version_key};
use gcache_types::entry_key::id_of;

fn version(dependency: u64, row: u32) -> Work {
    let key = version_key(
        DependencyId::Admitted(dependency),
        [&*row.to_string()].into_iter(),
    );
    Work::Key {
        group: GROUP,
        key: key.into(),
    }
}

fn reset(dependency: u64) -> Action {
    let prefix = version_key(DependencyId::Admitted(dependency), [].into_iter());
    Action::Map {
        group: GROUP,
        mapping: 0,
        inputs: vec![prefix.into()],
    }
}

#[test]
fn a_bulk_write_resets_only_its_own_dependency() {
    for max_pending in [1 << 16, 64 << 20] {
        let mut f = Fixture::new(max_pending);
        f.commit((0..70_000).map(|row| version(if row % 10_000 == 0 { 1 } else { 2 }, row)));
        let mut actions = f.run();
        assert_eq!(actions.pop(), Some(reset(2)));
        assert_eq!(batch(&actions).2, 7);
    }
}

#[test]
fn a_barrier_waits_for_the_reset_that_replaces_its_keys() {
    let mut f = Fixture::new(20_000);
    f.commit((0..100).map(|row| version(1, row)));
    f.reader.request_barrier(OWNER, 1, false);
    batch(&f.run());
    f.commit((0..20).map(|row| version(2, row)));
    let actions = f.run();
    assert!(actions.contains(&reset(1)), "{actions:?}");
    assert!(barriers(actions).iter().all(|it| groups(it) == [MAPPED]));
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.reader.mapped(Some(Vec::new()));
    assert_eq!(groups(&barriers(f.run())[0]), [GROUP]);
}

#[test]
fn a_reset_does_not_wait_for_another_groups_query() {
    let mut f = Fixture::new(1 << 20);
    let input = |group, input| Work::Map {
        group,
        mapping: 0,
        input,
    };
    f.commit([input(MAPPED, key(1))]);
    assert!(matches!(f.run()[..], [Action::Map { group: MAPPED, .. }]));
    let prefix = version_key(DependencyId::Admitted(1), [].into_iter());
    f.commit([input(GROUP, prefix.into())]);
    f.reader.request_barrier(OWNER, 1, false);
    assert_eq!(f.run(), [reset(1)]);
    f.reader.withdrawal_finished(f.now, false);
    assert_eq!(f.run(), []);
    f.now = f.now.plus(100);
    assert!(f.run().contains(&reset(1)));
    f.reader.withdrawal_finished(f.now, true);
    assert_eq!(groups(&barriers(f.run())[0]), [GROUP]);
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.reader.mapped(Some(Vec::new()));
    assert_eq!(f.reader.confirmed(), f.end());
}

/// A reader that knows a table with the dependencies 10 to 49.
fn with_busy_table(max_pending: usize) -> Fixture {
    let mut f = Fixture::new(max_pending);
    f.reader
        .set_tables(GROUP, (10..50).map(|id| (id, 1)).collect());
    f
}

/// A changed row of that table, and one of another table.
fn busy_row(row: u32) -> impl Iterator<Item = Work> {
    (10..=50).map(move |dependency| version(dependency, row))
}

/// The dependencies that the actions reset. None may reset the group.
fn withdrawn(actions: &[Action]) -> Vec<u64> {
    let inputs = actions.iter().flat_map(|action| match action {
        Action::Map { inputs, .. } => &inputs[..],
        Action::Reset { .. } => panic!("the whole group is reset"),
        _ => &[],
    });
    inputs.map(|it| id_of(it).unwrap()).collect()
}

#[test]
fn an_overflow_of_small_commits_frees_half_the_memory_and_spares_other_tables() {
    let mut f = with_busy_table(1 << 20);
    for row in 0..150 {
        f.commit(busy_row(row));
    }
    assert!(f.reader.pending_bytes() < 1 << 19);
    assert_eq!(f.reader.poll(f.now), [Action::Probe]);
    // Some of the commits that have lost their keys are still invisible.
    f.probed(100, f.end());
    assert_eq!(withdrawn(&f.reader.poll(f.now)), [0_u64; 0]);
    f.probed(f.xid + 1, f.end());
    assert_eq!(withdrawn(&f.run()), Vec::from_iter(10..50));
}

#[test]
fn a_half_full_reader_waits_for_a_probe_but_not_for_a_standby() {
    let mut f = Fixture::new(1 << 20);
    (0..80).for_each(|row| f.commit(busy_row(row)));
    for _ in 0..3 {
        assert_eq!(f.reader.poll(f.now), [Action::Probe]);
        assert!(f.reader.is_congested(f.now));
        f.probed(1, f.end());
    }
    assert!(!f.reader.is_congested(f.now));
}

#[test]
fn only_a_table_whose_keys_delay_the_stream_is_reset() {
    let late = overload::MAX_LAG_MS;
    for (rows, lag_ms, expected) in [
        (2_100, late, 10..50),
        (2_100, late - 1, 0..0),
        (100, 10 * late, 0..0),
    ] {
        let mut f = with_busy_table(64 << 20);
        let result = ProbeResult {
            snapshot: "1:100000:".parse().unwrap(),
            insert: Lsn(1_000_000),
            flush: Lsn(1_000_000),
        };
        f.reader.probed(f.now, result);
        (0..rows).for_each(|row| f.commit(busy_row(row)));
        assert_eq!(
            withdrawn(&f.reader.poll(Millis(lag_ms))),
            Vec::from_iter(expected)
        );
    }
}

#[test]
fn commits_share_a_version_key_only_until_it_is_sent() {
    let mut f = Fixture::new(1 << 20);
    for _ in 0..2 {
        (0..10).for_each(|_| f.commit([version(1, 1)]));
        assert_eq!(batch(&f.run()).2, 1);
        assert_eq!(f.reader.confirmed(), Lsn(10));
    }
}
