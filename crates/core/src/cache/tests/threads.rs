//! Concurrency tests: one load per key, and consistent accounting.

use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

#[test]
fn each_key_is_loaded_by_one_thread() {
    const THREADS: usize = 8;
    const KEYS: usize = 200;
    let fixture = Fixture::new();
    let loads: Vec<AtomicUsize> = (0..KEYS).map(|_| AtomicUsize::new(0)).collect();
    let start = Barrier::new(THREADS);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                start.wait();
                for (i, loads) in loads.iter().enumerate() {
                    match fixture.lookup(&format!("{i}")) {
                        LookupResult::Lead { lead, .. } => {
                            loads.fetch_add(1, Ordering::Relaxed);
                            lead.finish(Loaded::Value(b"v"), &fixture.fill());
                        }
                        LookupResult::Fresh(_) | LookupResult::Wait { .. } => {}
                        other => panic!("{other:?}"),
                    }
                }
            });
        }
    });
    assert!(loads.iter().all(|count| count.load(Ordering::Relaxed) == 1));
    fixture.assert_settled();
}

#[test]
fn concurrent_fills_evictions_and_deletes_preserve_the_accounting_and_the_budget() {
    const BUDGET: u64 = 300_000;
    let fixture = Fixture::limited(BUDGET, 100, 100);
    std::thread::scope(|scope| {
        for thread in 0..4u64 {
            let fixture = &fixture;
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(thread);
                for _ in 0..5_000 {
                    let key = format!("{}", random.u32(..2_000));
                    let large = random.u32(..200) == 0;
                    let value = vec![0; if large { 20_000 } else { random.usize(..200) }];
                    match fixture.lookup(&key) {
                        LookupResult::Lead { lead, .. } => {
                            lead.finish(Loaded::Value(&value), &fixture.fill());
                        }
                        LookupResult::Fresh(_) if random.bool() => {
                            fixture.delete(&key);
                        }
                        _ => {}
                    }
                    assert!(fixture.cache.inner.budget.used() <= BUDGET);
                }
            });
        }
    });
    fixture.assert_settled();
    assert!(fixture.cache.stats().counts.evicted > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_does_not_miss_a_load_that_completes_just_before_it_sleeps() {
    let fixture = Fixture::new();
    for round in 0..5_000 {
        let key = format!("{round}");
        let (permit, first) = fixture.lead(&key);
        let waiting = [
            tokio::spawn(first.outcome()),
            tokio::spawn(fixture.join(&key).outcome()),
        ];
        permit.finish(Loaded::Value(b"v"), &fixture.fill());
        for task in waiting {
            let outcome = tokio::time::timeout(std::time::Duration::from_secs(10), task);
            assert_eq!(value(&outcome.await.unwrap().unwrap()), "v");
        }
    }
    fixture.assert_settled();
}
