//! Tests of the store: hit counts, eviction, admission and concurrent reads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use super::*;

#[test]
fn a_confirmation_reports_only_keys_that_were_hot() {
    let mut link = Link::new(1 << 20);
    for (id, hits) in [(1, 3), (2, 4), (3, 300)] {
        link.fill(id, 0);
        (0..hits).for_each(|_| assert!(link.has(id)));
        link.recall(id);
    }
    link.deliver();
    assert_eq!(link.holder.take_hot_keys(), [hash(2), hash(3)]);
    assert_eq!(link.holder.take_hot_keys(), []);
}

#[test]
fn eviction_keeps_the_budget_and_the_popular_keys() {
    const BUDGET: u64 = 1 << 20;
    let mut random = fastrand::Rng::with_seed(2);
    let mut link = Link::new(BUDGET);
    let mut hits = 0;
    for round in 0..5_000 {
        hits += u32::from(link.read(round % 20, 1_000));
        link.fill(random.u64(100..), random.usize(0..16_000));
        assert!(link.store.bytes() <= BUDGET);
    }
    assert!(link.store.bytes() > BUDGET * 9 / 10);
    assert!(hits > 4_900, "{hits} hits");
}

#[test]
fn prefetching_starts_in_a_large_store_and_counts_no_hit() {
    let mut link = Link::new(8 << 20);
    link.fill(0, 0);
    assert!(link.store.prefetch().is_none());
    (1..5_000).for_each(|id| assert!(link.fill(id, 0)));
    let mut prefetch = link.store.prefetch().unwrap();
    for _ in 0..10 {
        (0..10_000).for_each(|id| prefetch.push(hash(id)));
    }
    drop(prefetch);
    link.recall(7);
    link.deliver();
    assert_eq!(link.holder.take_hot_keys(), []);
    assert!((0..5_000).all(|id| link.has(id) == (id != 7)));
}

#[test]
fn values_are_stored_up_to_half_of_a_shard() {
    for (budget, largest) in [
        (64 << 10, 32 << 10),
        (16 << 20, 2 << 20),
        (1 << 30, 8 << 20),
    ] {
        let mut link = Link::new(budget);
        assert_eq!(link.store.max_value_bytes(), largest);
        assert!(link.fill(1, largest) && link.has(1));
        assert!(!link.fill(2, largest + 1) && !link.has(2));
    }
}

/// A store of 1 MiB that is more than half full of the keys below 100.
fn nearly_full() -> Link {
    let mut link = Link::new(1 << 20);
    assert_eq!(link.get(0), LookupResult::Wanted);
    (0..100).for_each(|id| assert!(link.fill(id, 8_000)));
    link
}

#[test]
fn a_full_store_admits_keys_at_their_second_miss_and_few_earlier() {
    let mut link = nearly_full();
    let mut admitted_early = 0;
    for id in 1_000..2_000 {
        assert!(!link.has(id), "a peek is no miss");
        admitted_early += u32::from(link.get(id) == LookupResult::Wanted);
        assert_eq!(link.get(id), LookupResult::Wanted);
    }
    assert!(admitted_early < 100, "{admitted_early} of 1000");

    for id in 0..3 {
        link.recall(id);
        link.deliver();
        assert_eq!(link.get(id), LookupResult::Wanted);
    }
}

#[test]
fn keys_that_share_a_cell_and_are_read_in_turn_are_all_admitted() {
    // The top 12 of the hash's low 32 bits select one of the 4096 cells.
    let cell = |id: u64| hash(id).0 as u32 >> 20;
    let colliding = (1_000..).filter(|id| cell(*id) == cell(1_000));
    let colliding: Vec<u64> = colliding.take(5).collect();
    for count in [2, 3, 5] {
        let mut link = nearly_full();
        for round in 0..200 {
            link.now = START.plus(round);
            for id in &colliding[..count] {
                link.read(*id, 0);
            }
        }
        assert!(colliding[..count].iter().all(|id| link.has(*id)));
    }
}

/// Each version has its own lease, and reads use a time after the current version's lease has expired. A hit on the
/// current version would therefore have combined its entry with the grant that followed its recall.
#[test]
fn a_concurrent_read_never_sees_a_recalled_entry_under_the_next_grant() {
    let store = Store::new(1 << 20, 1);
    let (version, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    let leased_at = |version: u64| Millis(version * 1_000);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                let current = version.load(SeqCst);
                if let LookupResult::Hit(served) = get(&store, 1, leased_at(current + 1)) {
                    assert!(served > current, "{served} was served after its lease");
                }
            }
        });
        let mut holder = Holder::default();
        for next in 1..20_000 {
            let update = Update {
                recalls: next,
                is_reset: false,
                keys: vec![hash(1)],
                grant: Some(Grant {
                    sent_at: leased_at(next),
                    term_ms: TERM_MS,
                    groups: Vec::new(),
                }),
            };
            holder.apply(update, &store);
            let fill = holder.begin_fill(hash(1), leased_at(next));
            with_key(1, |key| {
                holder.finish_fill(fill, key, response(next, 0), &store)
            });
            version.store(next, SeqCst);
        }
        is_done.store(true, SeqCst);
    });
}
