//! The position of a barrier: when it needs a flush, and which nodes receive it.

use super::*;
use crate::changes::reader::wal::FLUSH_INTERVAL_MS;

/// Requests a barrier, and completes its probe. The WAL is flushed up to the fixture's last commit.
fn request(f: &mut Fixture, request: u64, xmax: u32, insert: u64) -> Vec<Action> {
    f.reader.request_barrier(OWNER, request, false);
    assert_eq!(f.reader.poll(f.now), [Action::Probe]);
    f.probed(xmax, Lsn(insert));
    f.reader.poll(f.now)
}

/// The node, request and position of each barrier.
fn sent(actions: Vec<Action>) -> Vec<(NodeId, u64, u64)> {
    let barrier = |action| match action {
        Action::Barrier { node, barrier } => (node, barrier.request, barrier.position.lsn.0),
        other => panic!("expected only barriers: {other:?}"),
    };
    actions.into_iter().map(barrier).collect()
}

/// Completes a flush whose commit ends at `end`, and the probe that follows it.
fn finish_flush(f: &mut Fixture, xmax: u32, end: u64) -> Vec<Action> {
    f.reader.flushed(f.now, true);
    assert_eq!(f.reader.poll(f.now), [Action::Probe]);
    f.probed(xmax, Lsn(end));
    f.reader.event(Event::Keepalive { position: Lsn(end) });
    f.reader.poll(f.now)
}

#[test]
fn an_unflushed_commit_is_flushed_at_once_within_the_rate_limit() {
    let mut f = Fixture::new(1 << 20);
    assert_eq!(request(&mut f, 1, 2, 15), [Action::Flush]);
    assert_eq!(sent(finish_flush(&mut f, 3, 16)), [(OWNER, 1, 15)]);
    assert_eq!(request(&mut f, 2, 4, 18), []);
    let expected = (vec![Action::Flush], Millis(FLUSH_INTERVAL_MS));
    assert_eq!((f.run_at_deadline(), f.now), expected);
}

#[test]
fn an_open_transaction_needs_no_flush_and_its_wal_is_not_claimed() {
    let mut f = Fixture::new(1 << 20);
    assert_eq!(sent(request(&mut f, 1, 2, 10)), [(OWNER, 1, 10)]);
    assert_eq!(sent(request(&mut f, 2, 2, 15)), [(OWNER, 2, 10)]);
    assert_eq!(request(&mut f, 3, 3, 16), [Action::Flush]);
}

#[test]
fn the_commit_of_a_flush_causes_no_further_flush() {
    let mut f = Fixture::new(1 << 20);
    assert_eq!(request(&mut f, 1, 2, 15), [Action::Flush]);
    finish_flush(&mut f, 3, 16);
    assert_eq!(sent(request(&mut f, 2, 3, 18)), [(OWNER, 2, 16)]);
}

#[test]
fn a_repeated_token_gets_the_insert_position() {
    let mut f = Fixture::new(1 << 20);
    request(&mut f, 1, 2, 10);
    f.reader.require_position();
    assert_eq!(request(&mut f, 2, 2, 15), [Action::Flush]);
    assert_eq!(sent(finish_flush(&mut f, 3, 16)), [(OWNER, 2, 15)]);
}

#[test]
fn a_new_position_also_goes_to_the_nodes_that_have_waited_recently() {
    let mut f = Fixture::new(1 << 20);
    f.reader.request_barrier(OTHER, 7, false);
    assert_eq!(sent(f.run()), [(OTHER, 7, 10)]);
    f.commit([]);
    let both = [(OWNER, 1, 20), (OTHER, 7, 20)];
    assert_eq!(sent(request(&mut f, 1, 3, 20)), both);
    assert_eq!(sent(request(&mut f, 2, 3, 20)), [(OWNER, 2, 20)]);

    for number in 8..16 {
        f.reader.request_barrier(OTHER, number, true);
    }
    assert_eq!(f.run(), [Action::CheckFingerprints]);
    f.commit([]);
    assert_eq!(sent(request(&mut f, 3, 4, 30)), [(OWNER, 3, 30)]);
}
