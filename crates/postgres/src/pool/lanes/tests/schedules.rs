//! Randomized tests, polled manually and on threads, that check for exceeded limits and leaks.

use super::*;

/// Runs a random sequence of calls, cancellations, successful and failed opens, and completions.
fn run_schedule(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let connections = random.usize(1..8);
    let mut pool = TestPool::new(connections, random.usize(1..4));
    let groups = random.u8(1..6);
    let (mut calls, mut slots): (Vec<Call>, Vec<FakeSlot>) = (Vec::new(), Vec::new());
    for step in 0..600 {
        // The last steps start no new calls.
        let action = random.u8(if step < 400 { 0..10 } else { 4..10 });
        let call = (!calls.is_empty()).then(|| random.usize(..calls.len()));
        let slot = (!slots.is_empty()).then(|| random.usize(..slots.len()));
        match (action, call, slot) {
            (0..4, _, _) => calls.push(pool.call(random.u8(..groups))),
            (4, Some(call), _) => drop(calls.swap_remove(call)),
            (5, Some(call), _) if calls[call].open_called.get() => {
                if let Some(finish) = calls[call].finish.take() {
                    let _sent = finish.send(Err("refused"));
                }
            }
            (6, _, Some(slot)) if random.u8(..8) == 0 => slots[slot].retire(),
            (6 | 7, _, Some(slot)) => drop(slots.swap_remove(slot)),
            (8, Some(call), _) if calls[call].open_called.get() && calls[call].finish.is_some() => {
                pool.finish(&mut calls[call]);
            }
            // Poll one call, if it was woken.
            (_, Some(call), _) => {
                if let Some(outcome) = calls[call].poll() {
                    calls.swap_remove(call);
                    slots.extend(outcome);
                }
            }
            _ => {}
        }
        pool.check_invariants();
        assert!(pool.live.get() <= connections, "too many connections");
    }
    drain(&mut pool, calls, slots);
}

/// Completes all remaining calls. Polling only woken futures must be sufficient.
fn drain(pool: &mut TestPool, mut calls: Vec<Call>, mut slots: Vec<FakeSlot>) {
    while !calls.is_empty() {
        let before = (calls.len(), slots.len(), pool.opened);
        for mut call in std::mem::take(&mut calls) {
            let mut outcome = call.poll();
            if outcome.is_none() && call.open_called.get() && call.finish.is_some() {
                pool.finish(&mut call);
                outcome = call.poll();
            }
            match outcome {
                Some(outcome) => slots.extend(outcome),
                None => calls.push(call),
            }
        }
        slots.pop();
        pool.check_invariants();
        let after = (calls.len(), slots.len(), pool.opened);
        assert_ne!(before, after, "a waiter is stuck");
    }
    drop(slots);
    pool.assert_unused();
}

#[test]
fn no_schedule_exceeds_a_limit_or_leaks() {
    for seed in 0..2000 {
        let outcome = std::panic::catch_unwind(|| run_schedule(seed));
        assert!(outcome.is_ok(), "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn threads_that_acquire_and_cancel_at_random_leak_nothing() {
    const CONNECTIONS: usize = 4;
    struct Live(Arc<AtomicUsize>);
    impl Drop for Live {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::SeqCst);
        }
    }
    let lanes = Lanes::<Live, u64>::new(Limits {
        connections: CONNECTIONS,
        depth: 2,
    });
    let live = Arc::new(AtomicUsize::new(0));
    let tasks: Vec<_> = (0..16)
        .map(|task| {
            let (lanes, live) = (lanes.clone(), Arc::clone(&live));
            tokio::spawn(async move {
                let mut random = fastrand::Rng::with_seed(task);
                for _ in 0..500 {
                    let open = || async {
                        tokio::task::yield_now().await;
                        assert!(live.fetch_add(1, Ordering::SeqCst) < CONNECTIONS);
                        Ok::<_, ()>(Live(Arc::clone(&live)))
                    };
                    // Calls time out immediately, quickly, or effectively never.
                    let timeout_us = [0, 100, 10_000_000, 10_000_000][random.usize(..4)];
                    let call = lanes.acquire(random.u64(..5), open);
                    let slot = timeout(Duration::from_micros(timeout_us), call).await;
                    if random.bool() {
                        tokio::task::yield_now().await;
                    }
                    drop(slot);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(lanes.counts(), Counts::default());
    assert_eq!(live.load(Ordering::SeqCst), 0);
}
