//! Tests of the connection limits and the closing of rejected connections.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::*;

const WATCH: &str = "/gcache.control.v1.Control/Watch";
const RENEW: &str = "/gcache.control.v1.Control/Renew";

/// Creates a limiter that admits one client.
fn limiter() -> Arc<ConnectionLimiter> {
    ConnectionLimiter::new(Capacity::new(1, 1 << 20), &Registry::new())
}

fn admitted(
    limiter: &Arc<ConnectionLimiter>,
    purpose: Purpose,
    is_replacement: bool,
) -> Option<Arc<Connection>> {
    let connection = Connection::new(limiter);
    connection
        .admit(purpose, is_replacement)
        .then_some(connection)
}

#[test]
fn lookups_and_watches_have_separate_limits_that_count_connections() {
    let limiter = limiter();
    let lookups = admitted(&limiter, Purpose::Lookups, false).unwrap();
    assert!(lookups.admit(Purpose::Lookups, false), "a second call");
    assert!(admitted(&limiter, Purpose::Lookups, false).is_none());
    let _watch = admitted(&limiter, Purpose::Watch, false).unwrap();
    assert!(admitted(&limiter, Purpose::Watch, false).is_none());
    drop(lookups);
    assert!(admitted(&limiter, Purpose::Lookups, false).is_some());
}

#[test]
fn a_replacement_inherits_the_slot_of_the_connection_that_it_replaces() {
    let limiter = limiter();
    let old = admitted(&limiter, Purpose::Lookups, false).unwrap();
    let _new = admitted(&limiter, Purpose::Lookups, true).unwrap();
    assert!(admitted(&limiter, Purpose::Lookups, true).is_none());
    drop(old);
    assert!(admitted(&limiter, Purpose::Lookups, false).is_none());
}

#[tokio::test(start_paused = true)]
async fn refused_connections_are_closed_and_only_some_of_them_linger() {
    let limiter = limiter();
    let holder = admitted(&limiter, Purpose::Lookups, false).unwrap();
    assert!(!Arc::clone(&holder).must_close().await);
    let start = Instant::now();
    let refused = (0..limiter.capacity.total).map(async |_| {
        let connection = Connection::new(&limiter);
        assert!(!connection.admit(Purpose::Lookups, false));
        assert!(connection.must_close().await);
        start.elapsed()
    });
    // Unconstrained, so that the cooperative budget does not let the paused clock advance.
    let closed = tokio::task::unconstrained(join_all(refused)).await;
    let lingered = closed.iter().filter(|after| !after.is_zero());
    assert_eq!(lingered.count(), limiter.capacity.refused);
    assert!(closed.iter().all(|after| *after <= LINGER));
}

#[tokio::test(start_paused = true)]
async fn connections_without_access_to_the_reserve_count_after_the_grace_period() {
    let limiter = limiter();
    let mut open = Vec::new();
    for (path, must_close) in [
        (None, Some(false)),
        (None, Some(true)),
        (Some(WATCH), Some(false)),
        (Some(WATCH), Some(true)),
        (Some(RENEW), None),
        (Some("/gcache.v1.Cache/HandOver"), None),
        (Some("/gcache.changes.v1.Changes/Subscribe"), None),
        (Some("/grpc.health.v1.Health/Watch"), None),
        // Lookups rejected before the limit check, and methods that nodes and operators do not need.
        (Some("/gcache.v1.Cache/Get"), Some(true)),
        (Some("/gcache.v1.Cache/Pipeline"), Some(true)),
        (Some("/other.Service/Method"), Some(true)),
    ] {
        let connection = Connection::new(&limiter);
        if let Some(path) = path {
            connection.record_call(path);
        }
        let start = Instant::now();
        let decision = timeout(2 * GRACE_PERIOD, Arc::clone(&connection).must_close());
        assert_eq!(decision.await.ok(), must_close, "{path:?}");
        assert!(start.elapsed() >= GRACE_PERIOD);
        open.push(connection);
    }
}
