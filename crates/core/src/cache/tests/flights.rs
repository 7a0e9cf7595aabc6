//! Request coalescing, caller cancellation and waiter limits.

use std::time::Duration;

use super::*;

#[test]
fn the_first_caller_leads_and_the_others_wait_for_the_same_bytes() {
    let fixture = Fixture::new();
    let (permit, first) = fixture.lead("k");
    let second = fixture.join("k");
    assert_eq!(
        (permit.key(), permit.group(), permit.hash()),
        (&b"k"[..], GROUP, hash("k"))
    );
    assert_eq!(fixture.cache.stats().waiters, 2);
    let lead_outcome = permit.finish(Loaded::Value(b"v"), &fixture.fill());
    let (first, second) = (outcome_now(first).unwrap(), outcome_now(second).unwrap());
    assert!(lead_outcome.stored && first.stored && second.stored);
    assert!(first.entry.is_same(&second.entry) && first.entry.is_same(&lead_outcome.entry));
    assert_eq!(fixture.get("k").unwrap().value(), b"v");
    fixture.assert_settled();
}

#[test]
fn a_caller_after_the_load_completes_hits_and_starts_no_second_load() {
    let fixture = Fixture::new();
    fixture.load_value("k", "v");
    assert!(matches!(fixture.lookup("k"), LookupResult::Fresh(_)));
    fixture.assert_settled();
}

#[test]
fn a_load_survives_the_cancellation_of_its_first_caller() {
    let fixture = Fixture::new();
    let (permit, wait) = fixture.lead("k");
    let other = fixture.join("k");
    drop(wait);
    assert_eq!(fixture.cache.stats().waiters, 1);
    permit.finish(Loaded::Value(b"v"), &fixture.fill());
    assert_eq!(value(&outcome_now(other).unwrap()), "v");
    fixture.assert_settled();
}

#[test]
fn a_load_without_waiters_can_still_be_joined_and_is_stored() {
    let fixture = Fixture::new();
    let (permit, wait) = fixture.lead("k");
    drop(wait);
    assert_eq!(fixture.cache.stats().waiters, 0);
    drop(fixture.join("k"));
    assert!(permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
    fixture.assert_settled();
}

#[test]
fn a_panicking_load_fails_its_waiters_and_leaks_nothing() {
    let fixture = Fixture::new();
    let (permit, wait) = fixture.lead("k");
    let load = std::panic::AssertUnwindSafe(move || {
        let _lead = permit;
        std::panic::resume_unwind(Box::new("the loader's bug"));
    });
    assert!(std::panic::catch_unwind(load).is_err());
    let outcome = outcome_now(wait).unwrap();
    assert_eq!(outcome.entry.error().unwrap().kind, LoadErrorKind::Internal);
    assert!(!outcome.stored);
    fixture.assert_settled();
    assert!(
        fixture.load_value("k", "v").stored,
        "the next caller starts a new load"
    );
}

#[test]
fn an_aborted_refresh_leaves_the_stale_value_and_the_next_caller_refreshes() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(1_000);
    for _ in 0..2 {
        let LookupResult::Stale {
            entry,
            refresh: Some(refresh),
        } = fixture.lookup("k")
        else {
            panic!()
        };
        assert_eq!(entry.value(), b"v");
        drop(refresh);
    }
    fixture.assert_settled();
}

#[tokio::test(start_paused = true)]
async fn a_waiters_deadline_cancels_the_wait_but_not_the_load() {
    let fixture = Fixture::new();
    let (permit, wait) = fixture.lead("k");
    assert!(
        tokio::time::timeout(Duration::from_secs(10), wait.outcome())
            .await
            .is_err()
    );
    let stats = fixture.cache.stats();
    assert_eq!(
        (stats.flights, stats.waiters),
        (1, 0),
        "the load continues without waiters"
    );
    let later_waiter = fixture.join("k");
    assert!(permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
    assert_eq!(value(&later_waiter.outcome().await), "v");
    fixture.assert_settled();
}

#[tokio::test]
async fn ten_thousand_waiters_share_one_load() {
    let fixture = Fixture::new();
    let (permit, wait) = fixture.lead("k");
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(wait.outcome());
    for _ in 1..10_000 {
        tasks.spawn(fixture.join("k").outcome());
    }
    // Every task is polled once and parked before the load completes.
    tokio::task::yield_now().await;
    assert_eq!(fixture.cache.stats().waiters, 10_000);
    let lead_outcome = permit.finish(Loaded::Value(b"v"), &fixture.fill());
    let outcomes = tasks.join_all().await;
    assert_eq!(outcomes.len(), 10_000);
    assert!(
        outcomes
            .iter()
            .all(|outcome| outcome.entry.is_same(&lead_outcome.entry))
    );
    fixture.assert_settled();
}

#[test]
fn waiters_per_key_are_bounded_exactly() {
    let fixture = Fixture::limited(1 << 20, 3, 100);
    let (permit, first) = fixture.lead("k");
    let others = [fixture.join("k"), fixture.join("k")];
    assert!(matches!(
        fixture.lookup("k"),
        LookupResult::Refused {
            reason: WaiterLimit::PerKey,
            ..
        }
    ));
    let other_flight = fixture.lead("other");
    drop(first);
    let last = fixture.join("k");
    assert!(matches!(
        fixture.lookup("k"),
        LookupResult::Refused {
            reason: WaiterLimit::PerKey,
            ..
        }
    ));
    drop((permit, others, last, other_flight));
    fixture.assert_settled();
}

#[test]
fn waiters_per_group_are_bounded_exactly_and_a_refused_caller_opens_no_flight() {
    let fixture = Fixture::limited(1 << 20, 100, 3);
    let leads = [fixture.lead("a"), fixture.lead("b")];
    let third = fixture.join("a");
    for key in ["a", "b", "c"] {
        assert!(
            matches!(
                fixture.lookup(key),
                LookupResult::Refused {
                    reason: WaiterLimit::PerGroup,
                    ..
                }
            ),
            "{key}"
        );
    }
    assert_eq!(fixture.cache.stats().flights, 2);
    assert_eq!(fixture.cache.stats().groups[&GROUP].waiters, 3);
    let other = Request {
        group: GroupId(2),
        ..fixture.request("a")
    };
    let in_other_group = fixture.cache.get_or_join(&other);
    assert!(
        matches!(in_other_group, LookupResult::Lead { .. }),
        "groups do not crowd each other out"
    );
    drop(third);
    let fourth = fixture.lead("c");
    drop((leads, in_other_group, fourth));
    fixture.assert_settled();
}

#[test]
fn busy_groups_leave_waiter_slots_for_another_group() {
    let fixture = Fixture::limited(1 << 20, 100, 8);
    let in_group = |group, key| {
        let request = Request {
            group: GroupId(group),
            ..fixture.request(key)
        };
        fixture.cache.get_or_join(&request)
    };
    // 16 slots in total: 8 for the first group, then half of the remainder for each further group.
    for (group, slots) in [(1, 8), (2, 4), (3, 2), (4, 1)] {
        let mut waits = Vec::new();
        let refused = loop {
            match in_group(group, "a") {
                LookupResult::Refused { reason, .. } => break reason,
                found => waits.push(found),
            }
        };
        let expected = if group == 1 {
            WaiterLimit::PerGroup
        } else {
            WaiterLimit::InAll
        };
        assert_eq!((waits.len(), refused), (slots, expected), "group {group}");
        std::mem::forget(waits);
    }
    assert!(matches!(in_group(5, "a"), LookupResult::Lead { .. }));
}

#[test]
fn a_rejected_caller_gets_the_stale_if_error_value() {
    let mut fixture = Fixture::limited(1 << 20, 1, 100);
    fixture.load_value("k", "v");
    fixture.advance(2_000);
    let (_lead, _wait) = fixture.lead("k");
    let LookupResult::Refused {
        fallback: Some(entry),
        ..
    } = fixture.lookup("k")
    else {
        panic!()
    };
    assert!(entry.serves_on_error(fixture.now));
}

#[test]
fn a_late_guard_cannot_remove_its_successor() {
    let fixture = Fixture::new();
    for finishes in [false, true] {
        let (late, first) = fixture.lead("k");
        fixture.delete("k");
        let (successor, second) = fixture.lead("k");
        if finishes {
            assert!(!late.finish(Loaded::Value(b"old"), &fixture.fill()).stored);
        } else {
            drop(late);
        }
        assert!(outcome_now(first).is_some());
        let joined = fixture.join("k");
        assert!(
            successor
                .finish(Loaded::Value(b"new"), &fixture.fill())
                .stored
        );
        assert_eq!(value(&outcome_now(second).unwrap()), "new");
        assert_eq!(value(&outcome_now(joined).unwrap()), "new");
        fixture.delete("k");
    }
    fixture.assert_settled();
}

#[test]
fn colliding_keys_have_separate_flights() {
    let fixture = Fixture::new();
    let collide = |key: &'static str| Request {
        hash: hash("a"),
        ..fixture.request(key)
    };
    let LookupResult::Lead {
        lead: a,
        wait: wait_a,
        ..
    } = fixture.cache.get_or_join(&collide("a"))
    else {
        panic!()
    };
    let LookupResult::Lead {
        lead: b,
        wait: wait_b,
        ..
    } = fixture.cache.get_or_join(&collide("b"))
    else {
        panic!("the other key must not join the first one's flight")
    };
    fixture.cache.delete(GROUP, b"b", hash("a"));
    assert!(a.finish(Loaded::Value(b"of a"), &fixture.fill()).stored);
    assert!(
        !b.finish(Loaded::Value(b"of b"), &fixture.fill()).stored,
        "its flight was closed"
    );
    assert_eq!(value(&outcome_now(wait_a).unwrap()), "of a");
    assert_eq!(value(&outcome_now(wait_b).unwrap()), "of b");
    fixture.assert_settled();
}
