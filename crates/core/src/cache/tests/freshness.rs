//! TTLs, stale windows, negative entries and cached errors.

use super::*;

/// Asserts that `key` is stale. Returns its entry and whether a refresh was offered.
fn stale(fixture: &Fixture, key: &str) -> (Entry, bool) {
    match fixture.lookup(key) {
        LookupResult::Stale { entry, refresh } => (entry, refresh.is_some()),
        other => panic!("{key} should be stale, not {other:?}"),
    }
}

fn fallback(fixture: &Fixture, key: &str) -> (LoadPermit, Option<Entry>) {
    match fixture.lookup(key) {
        LookupResult::Lead { lead, fallback, .. } => (lead, fallback),
        other => panic!("expected Lead for {key}, got {other:?}"),
    }
}

#[test]
fn a_value_is_fresh_then_stale_then_a_miss_with_a_fallback_then_gone() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(999);
    assert!(matches!(fixture.lookup("k"), LookupResult::Fresh(_)));
    fixture.advance(1);
    assert!(stale(&fixture, "k").1);
    assert!(
        fixture.get("k").is_none(),
        "`get` returns only fresh entries"
    );
    fixture.advance(500);
    assert_eq!(fallback(&fixture, "k").1.unwrap().value(), b"v");
    fixture.advance(4_499);
    assert!(fallback(&fixture, "k").1.is_some());
    fixture.advance(1);
    assert!(
        fallback(&fixture, "k").1.is_none(),
        "stale_if_error is a hard cap"
    );
    fixture.assert_settled();
}

#[test]
fn a_stale_value_has_exactly_one_refresher() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "old");
    fixture.advance(1_000);
    let refresh = fixture.refresh("k");
    for _ in 0..10 {
        let LookupResult::Stale {
            entry,
            refresh: None,
        } = fixture.lookup("k")
        else {
            panic!()
        };
        assert_eq!(entry.value(), b"old");
    }
    assert!(
        refresh
            .finish(Loaded::Value(b"new"), &fixture.fill())
            .stored
    );
    assert_eq!(fixture.get("k").unwrap().value(), b"new");
    fixture.assert_settled();
}

#[test]
fn once_the_stale_window_closes_callers_join_the_running_refresh() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "old");
    fixture.advance(1_000);
    let refresh = fixture.refresh("k");
    fixture.advance(500);
    let LookupResult::Wait {
        wait,
        fallback: Some(_),
    } = fixture.lookup("k")
    else {
        panic!()
    };
    refresh.finish(Loaded::Value(b"new"), &fixture.fill());
    assert_eq!(value(&outcome_now(wait).unwrap()), "new");
    fixture.assert_settled();
}

#[test]
fn a_failed_refresh_keeps_the_stale_value_and_backs_off_for_error_ttl() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(1_000);
    let refresh = fixture.refresh("k");
    assert!(!refresh.finish(failed(UNAVAILABLE), &fixture.fill()).stored);
    fixture.advance(199);
    assert!(!stale(&fixture, "k").1, "no refresh within error_ttl");
    fixture.advance(1);
    assert!(stale(&fixture, "k").1, "refreshed after error_ttl");
    fixture.assert_settled();
}

#[test]
fn past_the_stale_window_a_failure_serves_the_old_value_up_to_its_cap() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(5_900);
    let (permit, stale_entry) = fallback(&fixture, "k");
    assert!(stale_entry.is_some_and(|entry| entry.serves_on_error(fixture.now)));
    permit.finish(failed(UNAVAILABLE), &fixture.fill());
    let (entry, is_refreshed) = stale(&fixture, "k");
    assert_eq!(
        (entry.phase(fixture.now), is_refreshed),
        (Phase::StaleOnError, false)
    );
    fixture.advance(100);
    assert!(!entry.serves_on_error(fixture.now));
    assert!(
        fallback(&fixture, "k").1.is_none(),
        "the cap holds although error_ttl is not over"
    );
    fixture.assert_settled();
}

#[test]
fn overload_does_not_suppress_later_origin_loads() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(1_000);
    let refresh = fixture.refresh("k");
    refresh.finish(failed(LoadErrorKind::Overloaded), &fixture.fill());
    assert!(stale(&fixture, "k").1);
}

#[test]
fn a_failure_without_a_value_is_cached_for_error_ttl() {
    let mut fixture = Fixture::new();
    assert!(fixture.load("k", failed(UNAVAILABLE)).stored);
    fixture.advance(199);
    let LookupResult::Fresh(entry) = fixture.lookup("k") else {
        panic!()
    };
    let error = entry.error().unwrap();
    assert_eq!(
        (error.kind, error.message.as_str()),
        (UNAVAILABLE, "it failed")
    );
    fixture.advance(1);
    assert!(fixture.load_value("k", "v").stored);
    fixture.assert_settled();
}

#[test]
fn only_origin_failures_are_cached() {
    let fixture = Fixture::new();
    for kind in [
        LoadErrorKind::Overloaded,
        LoadErrorKind::BadKey,
        LoadErrorKind::Internal,
    ] {
        let outcome = fixture.load("k", failed(kind));
        assert_eq!(
            (outcome.stored, outcome.entry.error().unwrap().kind),
            (false, kind)
        );
    }
    assert_eq!(fixture.cache.stats().entries, 0);
}

#[test]
fn absence_is_cached_for_negative_ttl_and_replaces_a_stale_value() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(1_000);
    let refresh = fixture.refresh("k");
    assert!(refresh.finish(Loaded::Absent, &fixture.fill()).stored);
    fixture.advance(299);
    let LookupResult::Fresh(entry) = fixture.lookup("k") else {
        panic!()
    };
    assert_eq!((entry.kind(), entry.value()), (Kind::Negative, &b""[..]));
    fixture.advance(1);
    assert!(fallback(&fixture, "k").1.is_none());
}

#[test]
fn a_result_that_is_not_stored_still_removes_the_older_entry() {
    type Case = (&'static str, Loaded<'static>, fn(&mut Freshness));
    let cases: [Case; 3] = [
        ("absent, no negative_ttl", Loaded::Absent, |rules| {
            rules.negative_ttl_ms = 0
        }),
        ("too large", Loaded::Value(&[0; 100]), |rules| {
            rules.max_value_bytes = 99
        }),
        ("no ttl", Loaded::Value(b"v"), |rules| {
            (rules.ttl_ms, rules.stale_ms, rules.stale_if_error_ms) = (0, 0, 0);
        }),
    ];
    for (case, loaded, change) in cases {
        let mut fixture = Fixture::new();
        fixture.load_value("k", "old");
        fixture.advance(1_000);
        change(&mut fixture.rules);
        let LookupResult::Stale {
            refresh: Some(refresh),
            ..
        } = fixture.lookup("k")
        else {
            panic!("{case}")
        };
        assert!(!refresh.finish(loaded, &fixture.fill()).stored, "{case}");
        assert!(fallback(&fixture, "k").1.is_none(), "{case}");
        fixture.assert_settled();
    }
}

#[test]
fn the_sweep_removes_only_expired_entries() {
    let mut fixture = Fixture::new();
    for i in 0..1_000 {
        fixture.load_value(&format!("early {i}"), "v");
    }
    fixture.advance(3_000);
    for i in 0..500 {
        fixture.load_value(&format!("late {i}"), "v");
    }
    fixture.advance(2_999);
    assert_eq!(fixture.cache.sweep(fixture.now), 0, "windows are not over");
    fixture.advance(1 + 256);
    let (mut round, mut dropped) = (SweepCursor::default(), 0);
    for _ in 0..100 {
        dropped += fixture.cache.sweep_some(&mut round, fixture.now);
    }
    fixture.cache.check();
    assert!((300..500).contains(&dropped), "{dropped} of 100 shards");
    assert_eq!(dropped + fixture.cache.sweep(fixture.now), 1_000);
    let stats = fixture.cache.stats();
    assert_eq!((stats.entries, stats.counts.expired), (500, 1_000));
    fixture.assert_settled();
}
