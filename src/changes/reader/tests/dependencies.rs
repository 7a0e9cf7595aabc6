//! Resets of single dependencies of a statement group.

use super::*;
use crate::statements::keys::{DependencyId, version_key};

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
