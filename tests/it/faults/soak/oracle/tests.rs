//! Each check of the oracle catches a violation and accepts what the guarantees allow.

use super::super::groups::COLD;
use super::Invalidation::{Delete, Expire, Reset};
use super::*;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// An oracle whose key 0 was cached at 1 s, in version 0.
fn oracle() -> Oracle {
    let mut oracle = Oracle::new(Group {
        ttl: at(20),
        stale: at(5),
        stale_if_error: at(30),
        ..COLD
    });
    assert_eq!(kinds(&mut oracle, fresh(0)), []);
    oracle
}

/// The same, with version 1 written and invalidated at 2 s.
fn invalidated(how: Invalidation) -> Oracle {
    let mut oracle = oracle();
    let version = oracle.begin_write(&[0]);
    oracle.acknowledge(0, version, how, at(2));
    oracle
}

/// A read that takes a second and returns version 0 as fresh.
fn fresh(started: u64) -> Read<'static> {
    Read {
        key: 0,
        started: at(started),
        ended: at(started + 1),
        version: 0,
        load_id: at(0),
        loaded: at(0),
        detail: "",
        is_stale: false,
        age: None,
    }
}

fn marked(started: u64, detail: &'static str) -> Read<'static> {
    Read {
        detail,
        ..fresh(started)
    }
}

fn stale(started: u64, detail: &'static str) -> Read<'static> {
    Read {
        is_stale: true,
        ..marked(started, detail)
    }
}

fn kinds(oracle: &mut Oracle, read: Read<'_>) -> Vec<Kind> {
    oracle
        .check(&read)
        .iter()
        .map(|violation| violation.kind)
        .collect()
}

#[test]
fn a_plain_resp_read_has_the_bound_of_the_weakest_mark_that_its_group_allows() {
    let mut oracle = invalidated(Delete);
    assert_eq!(kinds(&mut oracle, stale(9, UNMARKED)), []);
    assert_eq!(
        kinds(&mut oracle, stale(10, UNMARKED)),
        [Kind::StaleAfterDelete]
    );
    oracle.group.on_isolated = "serve";
    assert_eq!(kinds(&mut oracle, stale(54, UNMARKED)), []);
    assert_eq!(kinds(&mut oracle, stale(55, UNMARKED)), [Kind::BeyondTtl]);
}

#[test]
fn an_old_value_is_a_violation_only_if_the_read_started_after_the_acknowledgment() {
    for (how, kind) in [
        (Delete, Kind::StaleAfterDelete),
        (Expire, Kind::StaleAfterExpire),
        (Reset, Kind::StaleAfterReset),
    ] {
        let mut oracle = invalidated(how);
        assert_eq!(kinds(&mut oracle, fresh(3)), [kind]);
        assert_eq!(
            kinds(
                &mut oracle,
                Read {
                    version: 1,
                    ..fresh(3)
                }
            ),
            []
        );
        assert_eq!(
            kinds(
                &mut oracle,
                Read {
                    ended: at(900),
                    ..fresh(1)
                }
            ),
            []
        );
        assert_eq!(kinds(&mut oracle, Read { key: 1, ..fresh(3) }), []);
    }
}

#[test]
fn only_degraded_marks_excuse_a_deleted_value_and_only_temporarily() {
    let mut oracle = invalidated(Delete);
    for detail in ["", "hot", "peek", "stale-if-error"] {
        assert_eq!(
            kinds(&mut oracle, stale(3, detail)),
            [Kind::StaleAfterDelete]
        );
    }
    for detail in ["standby", "last-resort"] {
        assert_eq!(kinds(&mut oracle, marked(9, detail)), []);
        assert_eq!(
            kinds(&mut oracle, marked(10, detail)),
            [Kind::StaleAfterDelete]
        );
    }
    assert_eq!(kinds(&mut oracle, marked(24, "isolated")), []);
    assert_eq!(kinds(&mut oracle, stale(25, "isolated")), [Kind::BeyondTtl]);
}

#[test]
fn an_expired_value_is_allowed_only_as_stale_and_within_its_window() {
    let mut oracle = invalidated(Expire);
    assert_eq!(kinds(&mut oracle, stale(10, "")), []);
    assert_eq!(kinds(&mut oracle, stale(11, "")), [Kind::StaleAfterExpire]);
    assert_eq!(kinds(&mut oracle, stale(35, "stale-if-error")), []);
    assert_eq!(
        kinds(&mut oracle, stale(36, "stale-if-error")),
        [Kind::StaleAfterExpire]
    );
}

#[test]
fn later_invalidations_neither_restart_a_window_nor_accumulate() {
    let mut oracle = invalidated(Delete);
    for second in 3..1000 {
        let version = oracle.begin_write(&[0]);
        oracle.acknowledge(0, version, Delete, at(second));
    }
    assert!(oracle.keys[0].acknowledged[Delete as usize].len() < 70);
    let reloaded = Read {
        load_id: at(999),
        loaded: at(999),
        ..marked(1000, "standby")
    };
    assert_eq!(kinds(&mut oracle, reloaded), [Kind::StaleAfterDelete]);
}

#[test]
fn a_value_may_not_outlive_its_ttl_and_the_window_of_its_mark() {
    let mut oracle = oracle();
    for (last_allowed, too_late) in [
        (fresh(24), fresh(25)),
        (stale(29, ""), stale(30, "")),
        (stale(54, "stale-if-error"), stale(55, "stale-if-error")),
    ] {
        assert_eq!(kinds(&mut oracle, last_allowed), []);
        assert_eq!(kinds(&mut oracle, too_late), [Kind::BeyondTtl]);
    }
}

#[test]
fn the_database_clock_bounds_the_age_of_a_load_that_nobody_observed() {
    let unobserved = |started| Read {
        key: 1,
        ..fresh(started)
    };
    assert_eq!(kinds(&mut oracle(), unobserved(31)), []);
    assert_eq!(kinds(&mut oracle(), unobserved(32)), [Kind::BeyondTtl]);
}

#[test]
fn an_age_header_below_the_true_age_is_caught() {
    let with_age = |seconds| Read {
        age: Some(at(seconds)),
        ..fresh(15)
    };
    assert_eq!(kinds(&mut oracle(), with_age(10)), []);
    assert_eq!(kinds(&mut oracle(), with_age(9)), [Kind::AgeUnderstated]);
}

#[test]
fn a_version_or_row_that_was_never_written_is_caught() {
    let mut oracle = invalidated(Delete);
    assert_eq!(
        kinds(
            &mut oracle,
            Read {
                version: 2,
                ..fresh(3)
            }
        ),
        [Kind::WrongValue]
    );
    assert_eq!(
        kinds(
            &mut oracle,
            Read {
                key: COLD.rows,
                ..fresh(3)
            }
        ),
        [Kind::WrongValue]
    );
}
