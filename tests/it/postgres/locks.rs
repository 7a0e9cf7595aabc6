//! Groups that are blocked on locks give their connections back, so that other groups are served.

use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::harness::fronted::{Fronted, path, query, server, table};
use crate::testkit::http::{Answer, get};
use crate::testkit::postgres::Postgres;
use crate::testkit::wait::until;

/// More than the default number of connections.
const BLOCKED_GROUPS: usize = 12;

const SQL: &str = "create table locked (id int primary key, v text); \
    insert into locked select n, n from generate_series(0, 99) n; \
    create role reader login password 'gcache' connection limit 2; \
    grant select on locked to reader";

const LOCK: &str = "begin; lock table locked; prepare transaction 'migration'";
const UNLOCK: &str = "commit prepared 'migration'";

/// A server, and a node that logs in as `user`.
async fn start(user: &str, set: &[&str], before_start: impl FnOnce(&Postgres)) -> Fronted {
    let (folder, postgres) = server(SQL, &["max_prepared_transactions=1"], None);
    let mut groups = query("healthy", "bigint", "SELECT k, k FROM unnest($1) AS k");
    for group in 0..BLOCKED_GROUPS {
        let name = format!("blocked{group}");
        groups += &if group % 2 == 0 {
            table(&name, "locked", "id", "v")
        } else {
            query(
                &name,
                "bigint",
                "SELECT id, v FROM locked WHERE id = ANY($1)",
            )
        };
    }
    before_start(&postgres);
    let url = postgres.url_of(user, "gcache", "postgres");
    Fronted::before(folder, postgres, &url, &groups, set).await
}

/// Requests `key` from each blocked group, in the background.
fn request_all(fronted: &Fronted, key: usize) -> Vec<JoinHandle<(String, Answer)>> {
    let request = |group| {
        let (http, group) = (fronted.dev.http, format!("blocked{group}"));
        tokio::spawn(async move {
            let answer = get(http, &path(&group, &key.to_string())).await;
            (group, answer)
        })
    };
    (0..BLOCKED_GROUPS).map(request).collect()
}

async fn assert_all_served(requests: Vec<JoinHandle<(String, Answer)>>, key: usize) {
    for answer in join_all(requests).await {
        answer.unwrap().1.assert_value(&key.to_string());
    }
}

/// Reads from the healthy group until the blocked groups' requests have failed.
async fn assert_only_blocked_groups_fail(fronted: &Fronted) {
    // Six keys fill a group's load slots and its queue.
    let blocked: Vec<_> = (1..=6).flat_map(|key| request_all(fronted, key)).collect();
    let mut key = 0_u32;
    while !blocked.iter().all(JoinHandle::is_finished) {
        key += 1;
        let answer = fronted.get("healthy", &key.to_string()).await;
        answer.assert_value(&key.to_string());
    }
    let waited = fronted.postgres.log().matches("statement timeout").count();
    assert_eq!(waited, 0, "statements kept their connections while blocked");
    assert!(key > 10, "only {key} healthy reads were served");
    for failed in join_all(blocked).await {
        let (group, answer) = failed.unwrap();
        assert!(matches!(answer.status, 503 | 504), "{answer:?}");
        let detail = answer.json()["detail"].to_string();
        let names_cause = detail.contains(&group) && detail.contains("holds a lock");
        assert!(names_cause, "{group}: {detail}");
    }
}

/// Requests `key` from each blocked group, and waits until the loads are being retried.
async fn request_until_blocked(fronted: &Fronted, key: usize) -> Vec<JoinHandle<(String, Answer)>> {
    let timeouts = || fronted.postgres.log().matches("lock timeout").count();
    let before = timeouts();
    let waiting = request_all(fronted, key);
    until("the loads have hit the lock", async || {
        let seen = timeouts() - before;
        (seen >= 2 * BLOCKED_GROUPS).then_some(()).ok_or(seen)
    })
    .await;
    waiting
}

/// Loads that are waiting when the lock is released succeed.
async fn assert_recovery(fronted: &Fronted) {
    let waiting = request_until_blocked(fronted, 50).await;
    fronted.postgres.sql(UNLOCK);
    assert_all_served(waiting, 50).await;
}

#[tokio::test]
async fn more_blocked_groups_than_connections_fail_no_healthy_read() {
    let fronted = start("postgres", &[], |_| {}).await;
    assert_all_served(request_all(&fronted, 0), 0).await;
    fronted.postgres.sql(LOCK);
    assert_only_blocked_groups_fail(&fronted).await;
    assert_recovery(&fronted).await;
}

#[tokio::test]
async fn groups_blocked_while_planning_fail_no_healthy_read_on_two_connections() {
    let fronted = start("reader", &[], |postgres| drop(postgres.sql(LOCK))).await;
    assert_only_blocked_groups_fail(&fronted).await;
    assert_recovery(&fronted).await;
}

#[tokio::test]
async fn blocked_groups_leave_room_in_the_miss_queue() {
    const QUEUE: usize = 100;
    let set = ["node.miss_queue=100", "origin.max_concurrent_loads=1"];
    let fronted = start("postgres", &set, |postgres| drop(postgres.sql(LOCK))).await;
    let _running = request_until_blocked(&fronted, 0).await;
    let flood: Vec<_> = (1..=12)
        .flat_map(|key| request_all(&fronted, key))
        .collect();
    until("the misses that cannot fit are refused", async || {
        let pending = flood
            .iter()
            .filter(|request| !request.is_finished())
            .count();
        (pending <= QUEUE).then_some(()).ok_or(pending)
    })
    .await;
    // All but the first of these must queue.
    let keys: Vec<String> = (0..30).map(|key: u32| key.to_string()).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    for (key, answer) in keys.iter().zip(fronted.get_many("healthy", &keys).await) {
        assert_eq!(answer["value"], *key, "{answer}");
    }
}
