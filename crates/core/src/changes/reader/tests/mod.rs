//! Tests of the reader's timing and limits. The simulator checks the guarantees.

mod dependencies;
mod mappings;
mod migrations;
mod positions;
mod probes;

use super::delivery::{MAX_BATCH_KEYS, MAX_KEYS_IN_FLIGHT};
use super::*;
use crate::changes::Barrier;
use gcache_types::hash::{KeyHash, PARTITIONS};

const GROUP: GroupId = GroupId(1);
const MAPPED: GroupId = GroupId(2);
const OWNER: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

/// A reader with two started groups, one of which has a mapping, and two nodes.
struct Fixture {
    reader: Reader,
    view: ReaderView,
    now: Millis,
    /// The ID of the last committed transaction. Its end LSN is ten times the ID.
    xid: u32,
}

fn key(number: u32) -> Bytes {
    number.to_string().into()
}

fn invalidation(number: u32) -> Work {
    let (group, key) = (GROUP, key(number));
    Work::Key { group, key }
}

fn barriers(actions: Vec<Action>) -> Vec<Barrier> {
    let barrier = |action| match action {
        Action::Barrier { barrier, .. } => Some(barrier),
        _ => None,
    };
    actions.into_iter().filter_map(barrier).collect()
}

fn groups(barrier: &Barrier) -> Vec<GroupId> {
    barrier.groups.iter().map(|start| start.group).collect()
}

/// The node, ID and size of the only batch among `actions`.
#[track_caller]
fn batch(actions: &[Action]) -> (NodeId, u64, usize) {
    match actions {
        [Action::Invalidate { node, batch, keys }] => (*node, *batch, keys.len()),
        _ => panic!("expected one batch: {actions:?}"),
    }
}

impl Fixture {
    fn new(max_pending: usize) -> Self {
        let view = ReaderView {
            epoch: Epoch(5),
            owners: vec![Some(OWNER); PARTITIONS],
            started: [GROUP, MAPPED]
                .map(|group| GroupStart { group, start: 1 })
                .into(),
        };
        let settings = ReaderSettings {
            term: 2,
            timeline: 1,
            max_pending,
        };
        let mut reader = Reader::new(settings, &view);
        reader.resume_group(view.started[0], 0);
        reader.resume_group(view.started[1], 1);
        reader.connected(OWNER);
        reader.connected(OTHER);
        reader.event(Event::Keepalive { position: Lsn(10) });
        Self {
            reader,
            view,
            now: Millis(0),
            xid: 1,
        }
    }

    fn end(&self) -> Lsn {
        Lsn(10 * u64::from(self.xid))
    }

    fn commit(&mut self, work: impl IntoIterator<Item = Work>) {
        self.xid += 1;
        let (xid, end) = (self.xid, self.end());
        for work in work {
            self.reader.event(Event::Change { xid, work });
            assert!(self.reader.pending_bytes() <= self.reader.settings.max_pending);
        }
        self.reader.event(Event::Commit { xid, end });
    }

    fn probed(&mut self, xmax: u32, insert: Lsn) {
        let result = ProbeResult {
            snapshot: format!("1:{xmax}:").parse().unwrap(),
            insert,
            flush: self.end(),
        };
        self.reader.probed(self.now, result);
    }

    /// Polls, and completes probes with all commits visible. Returns the other actions.
    fn run(&mut self) -> Vec<Action> {
        let mut actions = self.reader.poll(self.now);
        while let Some(index) = actions.iter().position(|action| *action == Action::Probe) {
            actions.remove(index);
            self.probed(self.xid + 1, self.end());
            actions.extend(self.reader.poll(self.now));
        }
        actions
    }

    fn run_at_deadline(&mut self) -> Vec<Action> {
        self.now = self.reader.deadline().unwrap();
        self.run()
    }

    fn acknowledge(&mut self, batch: u64, failed: &[u32], late: &[u32]) {
        (self.reader).acknowledged(self.now, OWNER, batch, failed, late);
    }
}

#[test]
fn a_commit_is_invalidated_once_visible_and_confirmed_once_acknowledged() {
    let mut f = Fixture::new(1 << 20);
    f.commit([invalidation(1)]);
    for _ in 0..3 {
        assert_eq!(f.reader.poll(f.now), [Action::Probe]);
        f.probed(f.xid, f.end());
    }
    assert_eq!(f.reader.poll(f.now), []);
    let (_, id, _) = batch(&f.run_at_deadline());
    assert_eq!((f.now, f.reader.confirmed()), (Millis(1), Lsn(10)));
    f.acknowledge(id, &[], &[]);
    assert_eq!(
        (f.reader.confirmed(), f.reader.pending_bytes()),
        (Lsn(20), 0)
    );
    assert_eq!((f.run(), f.reader.deadline()), (vec![], None));
}

#[test]
fn a_key_is_sent_again_after_a_failure_a_timeout_and_a_move() {
    let mut f = Fixture::new(1 << 20);
    f.commit((1..=3).map(invalidation));
    let (_, first, _) = batch(&f.run());
    f.acknowledge(first, &[0], &[1]);
    assert_eq!(f.run(), []);
    assert_eq!((batch(&f.run_at_deadline()).2, f.now), (1, Millis(5)));
    assert_eq!((batch(&f.run_at_deadline()).2, f.now), (1, Millis(6000)));
    f.view.owners.fill(Some(OTHER));
    f.reader.set_view(&f.view);
    let (node, last, size) = batch(&f.run());
    assert_eq!((node, size), (OTHER, 2));
    // Acknowledgments of an abandoned batch, or from the wrong node, are ignored.
    f.acknowledge(first, &[], &[]);
    f.acknowledge(last, &[], &[]);
    assert_eq!(f.reader.confirmed(), Lsn(10));
}

/// Commits `count` keys for an owner that needs `batch_ms` for each batch, in order. Returns the number of keys sent.
fn deliver_slowly(count: u32, batch_ms: u64) -> usize {
    let mut f = Fixture::new(64 << 20);
    f.commit((0..count).map(invalidation));
    let (mut stream, mut sent, mut busy_until) = (std::collections::VecDeque::new(), 0, f.now);
    while f.reader.confirmed() < f.end() {
        for action in f.run() {
            let (_, id, size) = batch(&[action]);
            busy_until = busy_until.max(f.now).plus(batch_ms);
            stream.push_back((busy_until, id));
            sent += size;
        }
        assert!(sent < 5 * count as usize, "no progress with {batch_ms} ms");
        let (due, id) = stream[0];
        f.now = f
            .reader
            .deadline()
            .map_or(due, |deadline| deadline.min(due));
        if f.now == due {
            stream.pop_front();
            f.acknowledge(id, &[], &[]);
        }
    }
    sent
}

#[test]
fn a_slow_owner_receives_each_key_once_and_a_very_slow_one_still_finishes() {
    for batch_ms in [10, 465, 5900] {
        assert_eq!(deliver_slowly(40_000, batch_ms), 40_000, "{batch_ms} ms");
    }
    for batch_ms in [7000, 20_000] {
        assert!(deliver_slowly(40_000, batch_ms) <= 40_000 + 2 * MAX_KEYS_IN_FLIGHT);
    }
}

#[test]
fn a_batch_that_the_owner_skipped_is_sent_again_although_later_ones_succeed() {
    let mut f = Fixture::new(1 << 20);
    f.commit([invalidation(1)]);
    f.run();
    f.now = Millis(5000);
    f.commit([invalidation(2)]);
    let (_, later, _) = batch(&f.run());
    f.acknowledge(later, &[], &[]);
    assert_eq!((batch(&f.run_at_deadline()).2, f.now), (1, Millis(6000)));
}

#[test]
fn a_silent_owner_delays_only_its_partitions_and_only_by_20_ms() {
    let mut f = Fixture::new(1 << 20);
    f.commit([invalidation(1)]);
    f.reader.request_barrier(OTHER, 7, false);
    let (_, id, _) = batch(&f.run());
    let partial = barriers(f.run_at_deadline()).remove(0);
    let partition = KeyHash::of(GROUP, &key(1)).partition();
    assert_eq!((f.now, partial.request), (Millis(20), 7));
    assert_eq!(partial.pending, [partition].into_iter().collect());
    assert_eq!(f.run_at_deadline(), []);
    f.acknowledge(id, &[], &[]);
    assert!(barriers(f.run())[0].pending.is_empty());
}

#[test]
fn every_request_of_a_burst_is_answered_while_an_owner_is_silent() {
    let mut f = Fixture::new(1 << 20);
    f.commit([invalidation(1)]);
    f.run();
    let mut responses = Vec::new();
    for request in 0..1000 {
        f.reader.request_barrier(OTHER, request, false);
        responses.extend(barriers(f.run()));
    }
    responses.extend(barriers(f.run_at_deadline()));
    assert_eq!(responses.len(), 1000);
}

#[test]
fn a_periodic_barrier_covers_only_verified_groups_and_checks_are_spaced() {
    let mut f = Fixture::new(1 << 20);
    f.reader.request_barrier(OWNER, 1, true);
    assert_eq!(f.run(), [Action::CheckFingerprints]);
    f.reader.request_barrier(OTHER, 1, true);
    f.reader.fingerprints_checked(&[MAPPED]);
    let sent = barriers(f.run());
    assert_eq!((sent.len(), groups(&sent[0])), (1, vec![MAPPED]));
    assert_eq!(f.run_at_deadline(), [Action::CheckFingerprints]);
    assert_eq!(f.now, Millis(250));
}

#[test]
fn a_mapped_group_waits_for_the_commits_that_its_query_saw() {
    let mut f = Fixture::new(1 << 20);
    let (group, mapping) = (MAPPED, 0);
    f.commit([key(1), key(1)].map(|input| Work::Map {
        group,
        mapping,
        input,
    }));
    f.reader.request_barrier(OWNER, 1, false);
    let actions = f.run();
    assert!(matches!(&actions[0], Action::Map { inputs, .. } if *inputs == [key(1)]));
    assert_eq!(groups(&barriers(actions)[0]), [GROUP]);
    // This commit removes the row through which the query would have found the key.
    f.commit([Work::Key { group, key: key(9) }]);
    f.reader.mapping_finished(f.now, Ok(Vec::new()));
    let (_, id, _) = batch(&f.run());
    f.acknowledge(id, &[], &[]);
    assert_eq!(groups(&barriers(f.run())[0]), [MAPPED]);
}

#[test]
fn a_failing_mapping_runs_once_for_each_reset() {
    let mut f = Fixture::new(1 << 20);
    let (group, reason) = (MAPPED, ResetReason::MappingFailed);
    let input = |number| Work::Map {
        group,
        mapping: 0,
        input: key(number),
    };
    f.commit((0..1000).map(input));
    assert!(matches!(f.run()[..], [Action::Map { .. }]));
    f.reader
        .mapping_finished(f.now, Err(MappingFailure::Permanent));
    assert_eq!(f.run(), [Action::Reset { group, reason }]);
    assert_eq!(f.reader.confirmed(), Lsn(10));

    // A proposed reset does not cover later commits, but a queued reset does.
    f.commit([input(1)]);
    assert!(matches!(f.run()[..], [Action::Map { .. }]));
    f.reader
        .mapping_finished(f.now, Err(MappingFailure::Permanent));
    f.reader.reset_finished(group, Some(Epoch(6)));
    for number in 0..10 {
        f.now = f.now.plus(transactions::SHARED_PROBE_INTERVAL_MS);
        f.commit([input(number)]);
        assert_eq!((f.run(), f.reader.confirmed()), (vec![], Lsn(20)));
    }
    assert_eq!(f.run_at_deadline(), [Action::Reset { group, reason }]);
    f.reader.reset_finished(group, Some(Epoch(7)));
    assert_eq!(f.reader.confirmed(), f.end());
}

#[test]
fn resets_are_a_second_apart_and_raise_the_epoch_of_barriers() {
    let mut f = Fixture::new(1 << 20);
    let (group, reason) = (GROUP, ResetReason::Truncate);
    for (count, time_ms) in [(1, 0), (100, 1000)] {
        (0..count).for_each(|_| f.commit([Work::Reset { group, reason }]));
        let mut actions = f.run();
        if actions.is_empty() {
            actions = f.run_at_deadline();
        }
        assert_eq!(actions, [Action::Reset { group, reason }]);
        assert_eq!(f.now, Millis(time_ms));
        f.reader.request_barrier(OWNER, 1, false);
        assert_eq!(groups(&barriers(f.run())[0]), [MAPPED]);
        f.reader.reset_finished(group, Some(Epoch(6 + time_ms)));
        let barrier = barriers(f.run()).remove(0);
        assert_eq!(
            (groups(&barrier), barrier.epoch.0),
            (vec![GROUP], 6 + time_ms)
        );
        assert_eq!(f.reader.confirmed(), f.end());
    }
}

#[test]
fn a_transaction_beyond_the_limit_resets_only_its_group_and_only_if_it_commits() {
    let mut f = Fixture::new(1 << 16);
    for number in 0..10_000 {
        let work = invalidation(number);
        f.reader.event(Event::Change { xid: 99, work });
    }
    f.reader.event(Event::Abort { xid: 99 });
    assert_eq!((f.run(), f.reader.pending_bytes()), (vec![], 0));
    let (group, key) = (MAPPED, key(1));
    f.commit(
        (0..10_000)
            .map(invalidation)
            .chain([Work::Key { group, key }]),
    );
    let (actions, group, reason) = (f.run(), GROUP, ResetReason::Overflow);
    assert_eq!(batch(&actions[..1]).2, 1);
    assert_eq!(actions[1..], [Action::Reset { group, reason }]);
}

#[test]
fn a_backlog_beyond_the_limit_becomes_a_reset() {
    let mut f = Fixture::new(1 << 16);
    f.reader.disconnected(OWNER);
    let mut actions = Vec::new();
    for number in 0..1000 {
        f.commit([invalidation(number)]);
        actions.extend(f.run());
    }
    let (group, reason) = (GROUP, ResetReason::Overflow);
    assert_eq!(actions, [Action::Reset { group, reason }]);
    assert_eq!(f.reader.confirmed(), Lsn(10));
}

#[test]
fn the_stream_waits_for_a_busy_owner_but_not_for_a_silent_one() {
    let mut f = Fixture::new(8 << 20);
    f.commit((0..40_000).map(invalidation));
    let actions = f.run();
    assert_eq!(actions.len() * MAX_BATCH_KEYS, MAX_KEYS_IN_FLIGHT);
    f.acknowledge(batch(&actions[..1]).1, &[], &[]);
    assert_eq!(batch(&f.run()).2, MAX_BATCH_KEYS);
    assert!(f.reader.is_congested(f.now));
    f.run_at_deadline();
    assert_eq!((f.now, f.reader.is_congested(f.now)), (Millis(1000), false));
}

#[test]
fn nothing_is_confirmed_while_a_started_group_is_not_covered() {
    let mut f = Fixture::new(1 << 20);
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.commit([invalidation(1)]);
    let start = f.reader.begin_group(GROUP, 0);
    assert_eq!((f.run(), f.reader.confirmed()), (vec![], Lsn(10)));
    assert!(!f.reader.is_covered(GROUP));
    f.view.started[0].start = start;
    f.reader.set_view(&f.view);
    assert!(f.reader.is_covered(GROUP));
    assert_eq!(f.reader.confirmed(), Lsn(20));
}

#[test]
fn repeated_changes_of_the_same_rows_do_not_overflow() {
    let mut f = Fixture::new(100 * pending_work::cost(&key(99)));
    f.commit((0..5000).map(|number| invalidation(number % 70)));
    let actions = f.run();
    let [Action::Invalidate { keys, .. }] = &actions[..] else {
        panic!("expected one batch: {actions:?}");
    };
    assert!((0..70).all(|number| keys.contains(&(GROUP, key(number)))));
}

#[test]
fn a_suspended_group_is_invalidated_but_neither_covered_nor_confirmed() {
    let mut f = Fixture::new(1 << 20);
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.reader.set_suspended(GROUP, true);
    f.commit([invalidation(1)]);
    let (_, id, _) = batch(&f.run());
    f.acknowledge(id, &[], &[]);
    f.reader.request_barrier(OWNER, 1, false);
    assert_eq!(groups(&barriers(f.run())[0]), [MAPPED]);
    assert_eq!(f.reader.confirmed(), Lsn(10));
    f.reader.set_suspended(GROUP, false);
    f.reader.request_barrier(OWNER, 2, false);
    assert_eq!(groups(&barriers(f.run())[0]), [GROUP, MAPPED]);
    assert_eq!(f.reader.confirmed(), f.end());
}
