//! Barriers after a migration that the guard has announced.

use super::*;
use crate::changes::pgoutput::Migration;

impl Fixture {
    fn migrate(&mut self) {
        self.reader
            .announce_migration(self.xid + 1, Migration::default());
        self.commit([]);
    }

    /// The groups that barriers cover now.
    fn covered(&mut self) -> Vec<GroupId> {
        barriers(self.run()).iter().flat_map(groups).collect()
    }
}

#[test]
fn a_barrier_waits_for_a_check_that_starts_once_the_migration_is_visible() {
    let mut f = Fixture::new(1 << 20);
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.migrate();
    f.reader.request_barrier(OWNER, 1, false);
    f.reader.require_check();
    let actions = f.reader.poll(f.now);
    assert_eq!(actions, [Action::Probe, Action::CheckFingerprints]);
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.probed(f.xid + 1, f.end());
    f.reader.fingerprints_checked(&[GROUP, MAPPED]);
    assert_eq!(f.run(), []);
    assert_eq!(f.run_at_deadline(), [Action::CheckFingerprints]);
    assert_eq!(f.now, Millis(50));
    f.reader.fingerprints_checked(&[MAPPED]);
    assert_eq!(f.covered(), [MAPPED]);
    f.reader.require_check();
    assert_eq!(f.run(), []);
    assert_eq!(f.run_at_deadline(), [Action::CheckFingerprints]);
    f.reader.fingerprints_checked(&[GROUP]);
    assert_eq!(f.covered(), [GROUP]);
}

#[test]
fn a_later_migration_does_not_delay_an_earlier_barrier() {
    let mut f = Fixture::new(1 << 20);
    f.migrate();
    f.reader.request_barrier(OWNER, 1, false);
    assert_eq!(f.run(), [Action::CheckFingerprints]);
    f.migrate();
    f.reader.request_barrier(OTHER, 1, false);
    assert_eq!(f.run(), []);
    f.reader.fingerprints_checked(&[GROUP, MAPPED]);
    let sent = barriers(f.run());
    assert!(sent.iter().all(|it| it.position.lsn == Lsn(20)), "{sent:?}");
    assert_eq!(sent.iter().flat_map(groups).count(), 2);
}

#[test]
fn an_invisible_migration_delays_neither_an_earlier_barrier_nor_its_confirmation() {
    let mut f = Fixture::new(1 << 20);
    f.migrate();
    f.reader.request_barrier(OWNER, 1, false);
    assert_eq!(f.reader.poll(f.now), [Action::Probe]);
    f.probed(f.xid, f.end());
    assert_eq!(f.reader.poll(f.now), [Action::Probe]);
    f.migrate();
    f.probed(f.xid, f.end());
    assert!(f.reader.poll(f.now).contains(&Action::CheckFingerprints));
    f.reader.fingerprints_checked(&[GROUP, MAPPED]);
    let sent = barriers(f.reader.poll(f.now));
    assert_eq!(sent.iter().flat_map(groups).count(), 2);
    assert_eq!(f.reader.confirmed(), Lsn(20));
}

#[test]
fn new_rules_need_a_check_only_after_a_committed_migration() {
    let mut f = Fixture::new(1 << 20);
    f.reader.announce_migration(9, Migration::default());
    f.reader.event(Event::Abort { xid: 9 });
    f.reader.rules_added(GROUP);
    f.reader.request_barrier(OWNER, 1, false);
    assert_eq!(f.covered(), [GROUP, MAPPED]);

    f.migrate();
    assert_eq!(f.run(), [Action::CheckFingerprints]);
    f.reader.rules_added(GROUP);
    f.reader.fingerprints_checked(&[GROUP, MAPPED]);
    f.reader.request_barrier(OWNER, 2, false);
    assert_eq!(f.covered(), [MAPPED]);
    assert_eq!(f.run_at_deadline(), [Action::CheckFingerprints]);
    f.reader.fingerprints_checked(&[GROUP, MAPPED]);
    assert_eq!(f.covered(), [GROUP]);
}
