//! Lookups and loads in the standby and last-resort roles.

use super::*;

fn standby() -> Fixture {
    Fixture {
        role: Role::Standby,
        ..Fixture::new()
    }
}

#[test]
fn a_standby_entry_expires_two_seconds_after_its_load_starts() {
    let mut fixture = standby();
    fixture.rules.ttl_ms = 60_000;
    let (permit, _wait) = fixture.lead("k");
    let load_started = fixture.now;
    fixture.advance(700);
    assert!(
        permit
            .finish(
                Loaded::Value(b"v"),
                &Fill {
                    load_started,
                    ..fixture.fill()
                }
            )
            .stored
    );
    fixture.advance(1_299);
    assert!(matches!(fixture.lookup("k"), LookupResult::Fresh(_)));
    fixture.advance(1);
    let (_lead, wait) = fixture.lead("k");
    drop(wait);
    assert_eq!(
        fixture.cache.stats().entries,
        0,
        "no stale window, nothing kept"
    );
}

#[test]
fn a_standby_flight_older_than_two_seconds_cannot_be_joined() {
    let mut fixture = standby();
    let load_started = fixture.now;
    let (old, first) = fixture.lead("k");
    fixture.advance(2_000);
    let last_joiner = fixture.join("k");
    fixture.advance(1);
    let (new, second) = fixture.lead("k");
    let fill = Fill {
        load_started,
        ..fixture.fill()
    };
    assert!(!old.finish(Loaded::Value(b"old"), &fill).stored);
    assert_eq!(value(&outcome_now(first).unwrap()), "old");
    assert_eq!(value(&outcome_now(last_joiner).unwrap()), "old");
    assert!(new.finish(Loaded::Value(b"new"), &fixture.fill()).stored);
    assert_eq!(value(&outcome_now(second).unwrap()), "new");
    fixture.assert_settled();
}

#[test]
fn a_last_resort_flight_older_than_two_seconds_cannot_be_joined() {
    // A delete that the owner acknowledges in the meantime would not close this flight.
    let mut fixture = Fixture::new();
    fixture.role = Role::LastResort;
    let (_old, _first) = fixture.lead("k");
    fixture.advance(2_000);
    drop(fixture.join("k"));
    fixture.advance(1);
    drop(fixture.lead("k"));
}

#[test]
fn an_owner_flight_can_be_joined_at_any_age() {
    let mut fixture = Fixture::new();
    let (_lead, _wait) = fixture.lead("k");
    fixture.advance(60_000);
    drop(fixture.join("k"));
}

#[test]
fn owner_and_standby_see_only_their_own_entries() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "owner's");
    fixture.role = Role::Standby;
    assert!(fixture.get("k").is_none());
    fixture.load_value("k", "standby's");
    assert_eq!(fixture.get("k").unwrap().value(), b"standby's");
    fixture.role = Role::Owner;
    assert!(fixture.get("k").is_none());
    fixture.assert_settled();
}

#[test]
fn a_last_resort_coalesces_loads_but_neither_reads_nor_stores_entries() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "stored");
    fixture.role = Role::LastResort;
    assert!(fixture.get("k").is_none());
    let (permit, first) = fixture.lead("k");
    let second = fixture.join("k");
    assert!(
        !permit
            .finish(Loaded::Value(b"loaded"), &fixture.fill())
            .stored
    );
    assert_eq!(value(&outcome_now(first).unwrap()), "loaded");
    assert_eq!(value(&outcome_now(second).unwrap()), "loaded");
    fixture.role = Role::Owner;
    assert_eq!(fixture.get("k").unwrap().value(), b"stored");
    fixture.assert_settled();
}

#[test]
fn roles_do_not_share_flights_and_a_delete_closes_them_all() {
    let mut fixture = Fixture::new();
    let mut flights = Vec::new();
    for role in [Role::Owner, Role::Standby, Role::LastResort] {
        fixture.role = role;
        flights.push(fixture.lead("k"));
    }
    assert_eq!(fixture.cache.stats().flights, 3);
    fixture.delete("k");
    assert_eq!(fixture.cache.stats().flights, 0);
    for (permit, wait) in flights {
        assert!(!permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
        assert_eq!(value(&outcome_now(wait).unwrap()), "v");
    }
    fixture.assert_settled();
}
