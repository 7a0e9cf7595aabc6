//! Tests of the protocol's rules and limits. `tests/sim/` runs it in whole clusters.

mod entries;

use std::collections::BTreeSet;

use super::*;
use crate::ownership::LeaseState;
use gcache_types::ids::Epoch;

const GROUP: GroupId = GroupId(1);
const EPOCH: Epoch = Epoch(7);
const START: Millis = Millis(1_000);
const TERM_MS: u64 = 500;
const TTL_MS: u64 = 60_000;

/// Both ends of a stream, with one clock and no latency.
struct Link {
    tracker: Tracker,
    holder: Holder,
    store: Store<u64>,
    validity: Validity,
    max_keys: usize,
    now: Millis,
}

fn hash(id: u64) -> KeyHash {
    KeyHash::of(GROUP, &id.to_le_bytes())
}

fn with_key<T>(id: u64, operation: impl FnOnce(&Key<'_>) -> T) -> T {
    operation(&Key {
        group: GROUP,
        key: &id.to_le_bytes(),
        hash: hash(id),
    })
}

fn response(value: u64, bytes: usize) -> Option<Loan<'static, u64>> {
    Some(Loan {
        value,
        inline: &[],
        bytes,
        ttl_ms: TTL_MS,
    })
}

fn get(store: &Store<u64>, id: u64, now: Millis) -> LookupResult<u64> {
    with_key(id, |key| store.get(key, now, |entry, _| *entry.value()))
}

impl Link {
    /// A stream whose lease has just been granted.
    fn new(store_bytes: u64) -> Self {
        let mut link = Self {
            tracker: Tracker::new(EPOCH),
            holder: Holder::default(),
            store: Store::new(store_bytes, 1),
            validity: Validity {
                epoch: EPOCH,
                lease: LeaseState {
                    until: Millis(u64::MAX),
                    settled: EPOCH,
                },
                max_term_ms: TERM_MS,
                groups: Vec::new(),
            },
            max_keys: usize::MAX,
            now: START,
        };
        link.renew();
        link
    }

    fn request_renewal(&mut self) {
        let renewal = Renewal {
            sent_at: self.now,
            term_ms: TERM_MS,
        };
        self.tracker.renew(renewal, &self.validity, self.now);
    }

    fn renew(&mut self) {
        self.request_renewal();
        self.deliver();
    }

    /// Applies and confirms the next update, and returns it.
    fn deliver(&mut self) -> Update {
        let update = self.tracker.take_update();
        (self.holder).recall_groups(&self.tracker.take_recalled_groups());
        let recalls = (update.clone()).and_then(|update| self.holder.apply(update, &self.store));
        self.tracker.confirm(recalls.unwrap_or(0), self.now);
        update.unwrap_or_default()
    }

    fn begin_fill(&mut self, id: u64) -> Fill {
        let fill = self.holder.begin_fill(hash(id), self.now);
        assert!(self.tracker.lend(hash(id), EPOCH, self.max_keys, self.now));
        fill
    }

    fn finish_fill(&mut self, fill: Fill, id: u64, response: Option<Loan<'_, u64>>) -> bool {
        with_key(id, |key| {
            self.holder.finish_fill(fill, key, response, &self.store)
        })
    }

    /// Stores the value `id` under key `id`, with an accounted size of `bytes`.
    fn fill(&mut self, id: u64, bytes: usize) -> bool {
        let fill = self.begin_fill(id);
        self.finish_fill(fill, id, response(id, bytes))
    }

    fn get(&self, id: u64) -> LookupResult<u64> {
        get(&self.store, id, self.now)
    }

    fn has(&self, id: u64) -> bool {
        with_key(id, |key| self.store.peek(key, self.now, |_, _| ())).is_some()
    }

    /// Reads a key like a frontend, filling the store on an admitted miss. Returns whether it was a hit.
    fn read(&mut self, id: u64, bytes: usize) -> bool {
        let found = self.get(id);
        if found == LookupResult::Wanted {
            self.fill(id, bytes);
        }
        found == LookupResult::Hit(id)
    }

    fn recall(&mut self, id: u64) -> Option<Revocation> {
        self.tracker.recall(hash(id), self.now)
    }
}

#[test]
fn an_entry_is_served_while_it_is_fresh_and_its_lease_runs() {
    let mut link = Link::new(1 << 20);
    assert!(!link.holder.needs_lease(START));
    link.fill(1, 0);
    link.now = START.plus(TERM_MS - 1);
    assert_eq!(link.get(1), LookupResult::Hit(1));
    link.now = START.plus(TERM_MS);
    assert_eq!(link.get(1), LookupResult::Wanted);

    link.now = START.plus(TTL_MS - 1);
    link.renew();
    let age = with_key(1, |key| link.store.peek(key, link.now, |_, age_ms| age_ms));
    assert_eq!(age, Some(TTL_MS - 1));
    assert!(link.holder.needs_lease(link.now));
    link.now = START.plus(TTL_MS);
    assert_eq!(link.get(1), LookupResult::Wanted);
    assert!(!link.holder.needs_lease(link.now));
}

#[test]
fn a_key_with_the_same_hash_is_a_miss() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    let bytes = 1_u64.to_le_bytes();
    for (group, key) in [(GroupId(2), &bytes[..]), (GROUP, b"other")] {
        let hash = hash(1);
        let key = Key { group, key, hash };
        assert_eq!(link.store.peek(&key, START, |_, _| ()), None);
    }
}

#[test]
fn every_invalidation_waits_for_the_confirmation_or_the_earlier_lease() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    assert_eq!(link.recall(2), None);
    let revocation = link.recall(1).unwrap();
    assert_eq!(revocation.until, term_end(START, TERM_MS));

    link.now = START.plus(400);
    link.request_renewal();
    assert_eq!(link.recall(1), Some(revocation));
    assert!(!link.tracker.is_finished(revocation, link.now));
    assert!(link.tracker.is_finished(revocation, revocation.until));

    link.deliver();
    assert!(link.tracker.is_finished(revocation, link.now));
    assert_eq!((link.recall(1), link.has(1)), (None, false));
}

#[test]
fn a_confirmation_does_not_count_for_later_recalls() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    link.tracker.confirm(u64::MAX, START);
    let revocation = link.recall(1).unwrap();
    assert!(!link.tracker.is_finished(revocation, START));
}

#[test]
fn a_recall_after_the_lease_needs_no_wait_and_precedes_the_next_grant() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    link.fill(2, 0);
    link.now = term_end(START, TERM_MS);
    assert_eq!(link.recall(1), None);
    assert!(!link.tracker.is_update_due());
    link.renew();
    assert_eq!((link.has(1), link.has(2)), (false, true));
}

#[test]
fn a_recall_cancels_only_earlier_fills_of_its_key() {
    let mut link = Link::new(1 << 20);
    let (earlier, other) = (link.begin_fill(1), link.begin_fill(2));
    link.recall(1);
    link.deliver();
    let later = link.begin_fill(1);
    assert!(!link.finish_fill(earlier, 1, response(10, 0)));
    assert!(link.finish_fill(later, 1, response(11, 0)));
    assert!(link.finish_fill(other, 2, response(20, 0)));
    assert_eq!(
        (link.get(1), link.get(2)),
        (LookupResult::Hit(11), LookupResult::Hit(20))
    );
}

#[test]
fn abandoned_fills_are_limited() {
    let mut link = Link::new(1 << 20);
    let first = link.begin_fill(0);
    for id in 1..=holder::FILLS_MAX as u64 {
        link.holder.begin_fill(hash(id), START);
    }
    assert!(!link.finish_fill(first, 0, response(0, 0)));
    assert!(link.fill(0, 0));
}

#[test]
fn no_grant_revives_what_a_reset_a_gap_or_a_new_stream_ended() {
    let endings: [fn(&mut Link); 4] = [
        |link| {
            let revocation = link.tracker.reset(EPOCH, START);
            assert!(revocation.is_some() && link.recall(1) == revocation);
        },
        |link| {
            link.recall(3);
            link.tracker.take_update();
        },
        |link| link.holder.reset(),
        |link| (link.holder, link.tracker) = (Holder::default(), Tracker::new(EPOCH)),
    ];
    for (case, end) in endings.into_iter().enumerate() {
        let mut link = Link::new(1 << 20);
        link.fill(1, 0);
        link.fill(3, 0);
        let pending = link.begin_fill(2);
        end(&mut link);
        link.renew();
        assert!(!link.finish_fill(pending, 2, response(2, 0)), "case {case}");
        assert!(link.fill(4, 0) && link.has(4), "case {case}");
        assert!(!link.has(1) && !link.has(3), "case {case}");
    }
}

#[test]
fn a_stream_keeps_only_its_own_entries_alive() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    let mut other = Holder::default();
    let fill = other.begin_fill(hash(2), START);
    assert!(with_key(2, |key| other.finish_fill(
        fill,
        key,
        response(2, 0),
        &link.store
    )));
    link.renew();
    assert!(!link.has(2));
    drop(other);
    assert!(link.has(1));
}

#[test]
fn a_tracker_lends_and_grants_only_by_the_view_of_its_last_reset() {
    let mut link = Link::new(1 << 20);
    let newer = Epoch(EPOCH.0 + 1);
    link.validity.epoch = newer;
    link.request_renewal();
    assert_eq!(link.tracker.take_update(), None);
    assert!(!link.tracker.lend(hash(1), newer, 10, START));

    link.tracker.reset(newer, START);
    link.request_renewal();
    assert!(link.deliver().grant.is_some());
    assert!(!link.tracker.lend(hash(1), EPOCH, 10, START));
    assert!(link.tracker.lend(hash(1), newer, 10, START));
}

#[test]
fn a_view_recalls_the_entries_and_fills_of_its_groups_only() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    let group = with_key(1, |key| key.group);
    let recall = |link: &mut Link, group| {
        let revocation = link
            .tracker
            .apply_view(EPOCH, &Recall::Groups(vec![group]), START);
        let revocation = revocation.expect("the stream has a lease");
        assert!(link.tracker.is_update_due() && !link.tracker.is_finished(revocation, START));
        let update = link.deliver();
        assert!(link.tracker.is_finished(revocation, START));
        update
    };
    recall(&mut link, GroupId(group.0 + 1));
    assert!(link.has(1));

    let overtaken = link.begin_fill(2);
    let mut update = recall(&mut link, group);
    link.renew();
    assert!(!link.has(1) && !link.finish_fill(overtaken, 2, response(2, 0)));
    assert!(link.fill(1, 0) && link.has(1));

    // An older frontend does not decode the groups.
    update.recalls += 1;
    link.holder.apply(update, &link.store);
    assert!(!link.has(1));
}

#[test]
fn a_term_is_limited_by_both_ends_and_half_of_the_nodes_lease() {
    let term = |requested_ms, max_term_ms, lease_ms| {
        let mut link = Link::new(1 << 20);
        link.validity.max_term_ms = max_term_ms;
        link.validity.lease.until = START.plus(lease_ms);
        let renewal = Renewal {
            sent_at: START,
            term_ms: requested_ms,
        };
        link.tracker.renew(renewal, &link.validity, START);
        link.deliver().grant.map(|grant| grant.term_ms)
    };
    assert_eq!(term(100, 500, 2_000), Some(100));
    assert_eq!(term(500, 200, 2_000), Some(200));
    assert_eq!(term(500, 500, 600), Some(300));
    assert_eq!(term(u64::MAX, u64::MAX, u64::MAX), Some(500));
    assert_eq!(term(500, 500, 0), None);
}

#[test]
fn a_followed_group_is_served_only_within_its_coverage() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    link.validity.groups = vec![(GROUP, START.plus(320)), (GroupId(2), Millis(0))];
    link.renew();
    // The clock drift margin is 12 ms.
    assert_eq!(get(&link.store, 1, START.plus(307)), LookupResult::Hit(1));
    assert_eq!(get(&link.store, 1, START.plus(308)), LookupResult::Wanted);
}

#[test]
fn a_group_that_is_behind_is_not_served_to_a_read_that_began_before_the_renewal() {
    let mut link = Link::new(1 << 20);
    link.fill(1, 0);
    link.validity.groups = vec![(GROUP, Millis(0))];
    link.now = START.plus(10_000);
    link.renew();
    assert_eq!(get(&link.store, 1, START.plus(9_999)), LookupResult::Wanted);
}

#[test]
fn every_served_key_is_tracked_within_the_limit() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut link = Link::new(1 << 20);
    for max_keys in [50, 7, 1, 20] {
        link.max_keys = max_keys;
        link.tracker.trim(max_keys, START);
        for _ in 0..200 {
            link.read(random.u64(0..60), 0);
            if random.bool() && random.bool() {
                link.recall(random.u64(0..60));
            }
            link.deliver();
            assert!(link.tracker.tracked_keys() <= max_keys);
            assert!((0..60).all(|id| link.has(id) == link.tracker.holds(hash(id))));
        }
    }
    assert!(!link.tracker.lend(hash(99), EPOCH, 0, START));
}

#[test]
fn invalidations_do_not_use_up_the_tracking_limit() {
    let mut link = Link::new(1 << 20);
    link.max_keys = 10;
    (0..10).for_each(|id| assert!(link.fill(id, 0)));
    for _ in 0..100 {
        link.recall(3);
        link.deliver();
        link.fill(3, 0);
        assert_eq!(link.deliver().keys, []);
    }
    assert!((0..10).all(|id| link.has(id)));
}

#[test]
fn the_tracking_limit_displaces_keys_in_turn() {
    let mut link = Link::new(1 << 20);
    link.max_keys = 10;
    (0..10).for_each(|id| assert!(link.fill(id, 0)));
    let (mut missing, mut displaced) = (10, BTreeSet::new());
    for _ in 0..11 {
        link.fill(missing, 0);
        link.deliver();
        missing = (0..=10).find(|id| !link.has(*id)).unwrap();
        displaced.insert(missing);
    }
    assert!(displaced.len() >= 10, "{displaced:?}");
}

#[test]
fn too_many_outstanding_recalls_become_one_reset() {
    let limit = tracker::OUTSTANDING_MAX as u64;
    // Unconfirmed recalls accumulate during a lease, and unsent ones after it expires.
    for (now, is_sent) in [(START, true), (START.plus(10_000), false)] {
        let mut link = Link::new(1 << 20);
        link.fill(u64::MAX, 0);
        link.now = now;
        for id in 0..=limit {
            assert!(link.tracker.holds(hash(u64::MAX)));
            link.tracker.lend(hash(id), EPOCH, usize::MAX, now);
            assert_eq!(link.recall(id).is_some(), is_sent);
            if is_sent && id < limit {
                link.tracker.take_update();
            }
        }
        assert_eq!(link.tracker.tracked_keys(), 0);
        assert_eq!(link.recall(0).is_some(), is_sent);
        assert!(link.tracker.is_update_due());
        link.request_renewal();
        let update = link.deliver();
        assert!(update.is_reset && update.keys.is_empty());
        assert_eq!((link.recall(0), link.has(u64::MAX)), (None, false));
    }
}
