//! Commits share visibility probes.

use super::*;
use crate::changes::reader::transactions::{PROBE_BURST, SHARED_PROBE_INTERVAL_MS};

/// Commits once a millisecond. Returns the number of probes, and the longest time between two.
fn write_steadily(f: &mut Fixture, milliseconds: u32) -> (u64, u64) {
    let (mut probes, mut longest_ms, mut probed_at) = (0, 0, f.now);
    for number in 0..milliseconds {
        f.now = f.now.plus(1);
        f.commit([invalidation(number)]);
        if f.reader.poll(f.now).contains(&Action::Probe) {
            f.probed(f.xid + 1, f.end());
            (probes, longest_ms) = (probes + 1, longest_ms.max(f.now.since(probed_at)));
            probed_at = f.now;
        }
    }
    (probes, longest_ms)
}

#[test]
fn steady_commits_share_probes_and_a_commit_after_a_pause_gets_one_at_once() {
    let mut f = Fixture::new(1 << 20);
    let (probes, longest_ms) = write_steadily(&mut f, 900);
    assert!(
        probes <= PROBE_BURST + 900 / SHARED_PROBE_INTERVAL_MS,
        "{probes}"
    );
    assert!(longest_ms <= SHARED_PROBE_INTERVAL_MS, "{longest_ms}");
    f.run_at_deadline();
    f.now = f.now.plus(SHARED_PROBE_INTERVAL_MS);
    assert_eq!(write_steadily(&mut f, 1).0, 1);
}

#[test]
fn a_check_without_a_request_needs_no_probe_and_is_rate_limited() {
    let mut f = Fixture::new(1 << 20);
    f.reader.require_check();
    assert_eq!(f.reader.poll(f.now), [Action::CheckFingerprints]);
    f.reader.fingerprints_checked(&[GROUP]);
    assert_eq!((f.reader.poll(f.now), f.reader.deadline()), (vec![], None));
    f.reader.require_check();
    assert_eq!(f.reader.poll(f.now), []);
    assert_eq!(f.reader.deadline(), Some(Millis(250)));
}

#[test]
fn a_waiting_read_is_not_delayed_by_the_rate_limit() {
    let mut f = Fixture::new(1 << 20);
    write_steadily(&mut f, 20);
    assert!(!f.reader.poll(f.now).contains(&Action::Probe));
    f.reader.request_barrier(OWNER, 1, false);
    assert!(f.reader.poll(f.now).contains(&Action::Probe));
    // The last commit precedes the barrier, but is not visible yet.
    f.probed(f.xid, f.end());
    assert!(f.reader.poll(f.now).contains(&Action::Probe));
}
