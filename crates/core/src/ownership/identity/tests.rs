//! Tests of one process's decisions on the database identity.

use super::*;
use crate::topology::model::identity::ServerRun;

const CLUSTER: ClusterId = ClusterId(1);

fn first() -> DatabaseIdentity {
    DatabaseIdentity::example(1)
}

fn restarted() -> DatabaseIdentity {
    DatabaseIdentity::example(2)
}

fn staging() -> DatabaseIdentity {
    DatabaseIdentity { oid: 9, ..first() }
}

fn promoted(started_at_unix_us: i64) -> DatabaseIdentity {
    let server = Some(ServerRun {
        timeline: 2,
        started_at_unix_us,
    });
    DatabaseIdentity { server, ..first() }
}

fn adopt(tracker: &mut IdentityTracker, adopted: Option<DatabaseIdentity>) -> bool {
    let state = IdentityState {
        adopted,
        round: tracker.round() + 1,
        ..IdentityState::default()
    };
    tracker.learn(CLUSTER, &state)
}

fn log_in(
    tracker: &mut IdentityTracker,
    identity: &DatabaseIdentity,
    is_isolated: bool,
) -> Option<Basis> {
    tracker.observe(identity, false);
    let basis = tracker.permit(identity, is_isolated).ok()?;
    tracker.begin_use(identity, basis);
    Some(basis)
}

/// A process with a lease in a cluster that has adopted [`first`].
fn member(has_logged_in: bool) -> IdentityTracker {
    let mut tracker = IdentityTracker::default();
    adopt(&mut tracker, Some(first()));
    tracker.begin_lease();
    if has_logged_in {
        assert_eq!(log_in(&mut tracker, &first(), false), Some(Basis::Adopted));
    }
    tracker
}

#[test]
fn another_database_is_refused_and_reported_until_it_is_adopted() {
    let mut tracker = member(false);
    assert_eq!(log_in(&mut tracker, &staging(), true), None);
    assert!(tracker.is_refused(false));
    let finding = Finding::Other(staging(), Continuity::Unknown);
    assert_eq!(tracker.finding(&[]), Some(finding));
    adopt(&mut tracker, Some(staging()));
    assert!(!tracker.is_refused(false));
    assert_eq!(
        (tracker.finding(&[]), tracker.pending_reset()),
        (None, None)
    );
}

#[test]
fn a_renamed_database_keeps_its_identity() {
    let renamed = DatabaseIdentity {
        name: "shop".into(),
        ..first()
    };
    assert_eq!(member(true).permit(&renamed, false), Ok(Basis::Adopted));
}

#[test]
fn a_restarted_server_needs_an_adoption_unless_nothing_can_be_stored() {
    let mut tracker = member(true);
    assert_eq!(log_in(&mut tracker, &restarted(), false), None);
    let finding = Finding::Other(restarted(), Continuity::Successor);
    assert_eq!(tracker.finding(&[]), Some(finding));
    let basis = log_in(&mut tracker, &restarted(), true);
    assert_eq!(basis, Some(Basis::Isolated));
    assert!(tracker.begin_lease());
    assert_eq!((tracker.in_use(), tracker.pending_reset()), (None, None));
    assert_eq!(log_in(&mut member(false), &restarted(), true), None);
}

#[test]
fn a_promotion_is_used_at_once_and_costs_a_reset_if_another_wins() {
    assert_eq!(log_in(&mut member(false), &promoted(2), false), None);
    for (winner, is_lost) in [(2, false), (3, true)] {
        let mut tracker = member(true);
        let basis = log_in(&mut tracker, &promoted(2), false);
        assert_eq!(basis, Some(Basis::Provisional));
        assert_eq!(adopt(&mut tracker, Some(promoted(winner))), is_lost);
        assert_eq!(tracker.pending_reset(), is_lost.then_some(1));
        tracker.confirm_reset(1);
        assert_eq!(tracker.pending_reset(), None);
    }
}

#[test]
fn a_process_that_an_operator_has_overruled_is_no_successor() {
    let mut tracker = member(true);
    assert!(adopt(&mut tracker, Some(staging())));
    let finding = Finding::Other(first(), Continuity::Unknown);
    assert_eq!(tracker.finding(&[]), Some(finding));
    assert_eq!(tracker.pending_reset(), None);
}

#[test]
fn a_failed_login_is_reported_only_in_a_dispute() {
    let mut tracker = member(true);
    assert!(tracker.is_contested(&[staging()]) && !tracker.is_contested(&[]));
    assert_eq!(tracker.finding(&[staging()]), None);
    tracker.observe_failure();
    assert_eq!(tracker.finding(&[]), None);
    assert_eq!(tracker.finding(&[staging()]), Some(Finding::Abstains));
}

#[test]
fn an_accepted_restore_forgets_the_abandoned_server() {
    let mut tracker = member(true);
    assert!(adopt(&mut tracker, None));
    assert_eq!(tracker.finding(&[]), None);
    let basis = log_in(&mut tracker, &restarted(), false);
    assert_eq!(basis, Some(Basis::Provisional));
}
