//! The setup waits for busy tables without blocking the application.

use super::site::{EVENTS, MAIN, Site, assert_ended, until_setup};
use crate::testkit::wait::until_eq;

#[tokio::test]
async fn a_blocker_is_named_and_no_other_partition_stays_locked() {
    let site = Site::start(EVENTS);
    let report = site.connect().await;
    let begin = "set application_name = nightly; begin; table events_2";
    report.batch_execute(begin).await.unwrap();
    let pid = site.sql("select pid from pg_stat_activity where application_name = 'nightly'");
    let blocker = format!("blocked by process {pid}");
    let mut setup = site.spawn(site.postgres.url(), &[]);
    until_setup(&mut setup, |it| it.stderr().contains(&blocker)).await;

    assert!(site.full().contains("events_1"), "each partition commits");
    // By now the transaction is old, so the setup does not even queue behind it. The samples span a retry.
    site.sql(
        "do $$ begin for i in 1..30 loop \
         lock events in row exclusive mode nowait; commit; perform pg_sleep(0.05); end loop; end $$",
    );
    let finish = "update events set v = 1; commit";
    report.batch_execute(finish).await.unwrap();
    assert_ended(&setup.ended().await, 0, &["nightly"]);
    assert_eq!(site.full(), "events_1 events_2 events_3 orders users");
    assert_eq!(
        site.published(),
        "events_1 events_2 events_3 orders tags users"
    );
}

#[tokio::test]
async fn it_outlasts_autovacuum() {
    // With this throttle, the vacuum takes minutes.
    let site = Site::start(
        "alter table orders set (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1, \
         fillfactor = 10); insert into orders select n, n, n from generate_series(3, 30000) n",
    );
    site.sql("alter system set autovacuum_naptime = 1");
    site.sql("select pg_reload_conf()");
    until_eq("the number of vacuums", "1", async || {
        site.sql("select count(*) from pg_stat_progress_vacuum where relid = 'orders'::regclass")
    })
    .await;
    site.setup(&[]).await;
    assert_eq!(site.full(), "orders users");
}

/// Makes every table busy for a statement that does not queue, and logs the timeout of the others. It sees the locking
/// of append-only tables, which uses `ALTER TABLE`, and so replaces a race with real transactions.
const CONTENTION: &str = "create function contend() returns event_trigger language plpgsql as $$ begin \
    if current_setting('lock_timeout') = '1ms' then raise lock_not_available; end if; \
    raise log 'queues for %', current_setting('lock_timeout'); end $$; \
    create event trigger contend on ddl_command_start when tag in ('ALTER TABLE') execute function contend()";

#[tokio::test]
async fn it_queues_within_the_applications_timeout_and_ignores_unrelated_waiters() {
    let site = Site::start("revoke update, delete, truncate on orders, tags, users from owner");
    site.add_role("gcache", "replication");
    site.add_role("admin", "in role owner");
    let (leader, follower) = (site.connect().await, site.connect().await);
    let election = "select pg_advisory_lock(1)";
    leader.batch_execute(election).await.unwrap();
    tokio::spawn(async move { follower.batch_execute(election).await });
    until_eq("the number of waiters", "1", async || {
        site.sql("select count(waitstart) from pg_locks")
    })
    .await;
    site.sql(&format!(
        "alter role owner set lock_timeout = '600ms'; {CONTENTION}"
    ));
    let (admin, role) = (site.url("admin", MAIN), site.url("gcache", MAIN));
    site.setup_at(&admin, &["--role-url", &role, "--no-guard"])
        .await;
    assert_eq!(
        [site.full(), site.published()],
        ["orders users", "orders tags users"]
    );
    assert!(site.postgres.log().contains("queues for 300ms"));
}
