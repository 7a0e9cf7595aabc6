//! Groups that are blocked on locks release their connections, so that other groups are served.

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
        answer
            .expect("the request completed")
            .1
            .assert_value(&key.to_string());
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
    for failed in join_all(blocked).await {
        let (group, answer) = failed.expect("the request completed");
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

/// Releases the lock, and waits until a blocked group is served again.
async fn assert_recovery(fronted: &Fronted) {
    fronted.postgres.sql(UNLOCK);
    until("the table is served", async || {
        let answer = fronted.get("blocked0", "50").await;
        (answer.status == 200).then_some(()).ok_or(answer)
    })
    .await;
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
async fn blocked_groups_leave_room_in_the_miss_queue_and_are_served_after_the_lock() {
    const QUEUE: usize = 100;
    let set = [
        "node.miss_queue=100",
        "origin.max_concurrent_loads=1",
        "origin.timeout=1m",
        "node.miss_queue_timeout=30s",
        "frontend.deadline=1m",
    ];
    let fronted = start("postgres", &set, |postgres| drop(postgres.sql(LOCK))).await;
    let running = request_until_blocked(&fronted, 0).await;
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
    fronted.postgres.sql(UNLOCK);
    assert_all_served(running, 0).await;
}

#[tokio::test]
async fn a_function_that_catches_all_errors_sees_no_lock_timeout() {
    for value in ["safe(k)", "@@@ k", "ROW(k)::wrapped::text", "hidden(k)"] {
        assert_no_lock_timeout(value).await;
    }
}

async fn assert_no_lock_timeout(value: &str) {
    let definition = match value {
        "safe(k)" => "",
        "@@@ k" => "create operator @@@ (rightarg = bigint, function = safe)",
        // Another language, with a handler whose text is not recognized.
        "hidden(k)" => {
            "create trusted language other handler plpgsql_call_handler; \
             create function hidden(k bigint) returns text language other as $$ begin \
             return (select v from locked where id = k); exception when sqlstate E'55P\\x303' then return 'fallback'; end $$"
        }
        _ => {
            "create type wrapped as (k bigint); \
             create function unwrap(w wrapped) returns text language sql as 'select safe(w.k)'; \
             create cast (wrapped as text) with function unwrap"
        }
    };
    let sql = format!(
        "{SQL}; create function safe(k bigint) returns text language plpgsql as $$ begin \
         return (select v from locked where id = k); exception when others then return 'fallback'; end $$; \
         {definition}"
    );
    let (folder, postgres) = server(&sql, &["max_prepared_transactions=1"], None);
    postgres.sql(LOCK);
    let group = query(
        "safe",
        "bigint",
        &format!("SELECT k, {value} FROM unnest($1) AS k"),
    );
    let (url, set) = (
        postgres.url().to_owned(),
        ["origin.timeout=1m", "frontend.deadline=1m"],
    );
    let fronted = Fronted::before(folder, postgres, &url, &group, &set).await;
    let http = fronted.dev.http;
    let request = tokio::spawn(async move { get(http, &path("safe", "7")).await });
    until("the load has outlasted the lock timeout", async || {
        let waiting = fronted
            .postgres
            .sql("select count(*) from pg_locks where waitstart < now() - interval '100 ms'");
        (waiting == "1" || request.is_finished())
            .then_some(())
            .ok_or(waiting)
    })
    .await;
    fronted.postgres.sql(UNLOCK);
    request.await.expect("the task ends").assert_value("7");
}
