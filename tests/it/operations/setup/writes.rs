//! Migrations that leave a published table unwritable: the repair, and the guard that prevents them.

use super::site::{EVENTS, MAIN, Site, assert_ended};

/// Each table with a migration after which PostgreSQL refuses to update it while it is published.
fn migrations(site: &Site) -> Vec<(&'static str, &'static str)> {
    let mut all = vec![
        ("tags", "drop column id"),
        ("users", "replica identity nothing"),
    ];
    if site.version() >= 18 {
        all.push((
            "orders",
            "add twice int generated always as (v * 2) virtual",
        ));
    }
    all
}

const WRITE_ALL: &str = "update orders set v = 1; update tags set v = 1; update users set v = 1";

async fn broken_site() -> Site {
    let site = Site::start("");
    site.setup(&["--no-guard"]).await;
    // No group has this table.
    site.sql(
        "create table extra (v int); alter table extra owner to owner; alter publication gcache add table extra",
    );
    for (table, change) in migrations(&site) {
        site.sql(&format!("alter table {table} {change}"));
        assert!(site.as_owner(&format!("delete from {table}")).is_err());
    }
    site
}

#[tokio::test]
async fn a_repeated_setup_repairs_unwritable_tables() {
    let site = broken_site().await;
    let ended = site.setup(&[]).await;
    site.sql(&format!("{WRITE_ALL}; delete from extra"));
    assert_ended(&ended, 0, &["Repairs", "extra"]);
    assert!(site.published().ends_with("orders tags users"));
}

#[tokio::test]
async fn the_script_repairs_unwritable_tables() {
    let site = broken_site().await;
    let ended = site.changes_sql(&[]).await;
    assert_ended(&ended, 0, &[]);
    site.psql(site.postgres.url(), &ended.stdout).unwrap();
    site.sql(&format!("{WRITE_ALL}; delete from extra"));
    assert!(site.published().ends_with("orders tags users"));
}

#[tokio::test]
async fn the_guard_unpublishes_a_table_within_the_migration() {
    let site = Site::start("");
    let ended = site.setup(&[]).await;
    assert_ended(&ended, 0, &["event trigger gcache_guard"]);
    site.as_owner("alter table tags add note text").unwrap();
    assert_eq!(site.published(), "orders tags users");
    for (table, change) in migrations(&site) {
        let migration = format!("begin; alter table {table} {change}; {WRITE_ALL}; commit");
        site.as_owner(&migration).unwrap();
        assert!(!site.published().contains(table), "{table}");
        let log = site.postgres.log();
        assert!(
            log.lines()
                .any(|it| it.contains("WARNING") && it.contains(table))
        );
    }
    assert_ended(&site.setup(&[]).await, 0, &["Publishes "]);
    assert_eq!(site.published(), "orders tags users");
    site.sql(WRITE_ALL);

    site.dump();
    site.add_database("restored", "template0");
    site.restore("restored", &[]).unwrap();
    assert_eq!(site.schema("restored"), site.schema(MAIN));
    site.sql("drop database restored");

    site.setup(&["--undo"]).await;
    let schema = site.schema(MAIN);
    assert!(!schema.contains("gcache"), "{schema}");
    let guard = "select evtname from pg_event_trigger union select nspname from pg_namespace where nspname ~ 'gcache'";
    assert_eq!(site.sql(guard), "");
}

#[tokio::test]
async fn the_guard_handles_cascades_and_tables_that_are_published_twice() {
    let site = Site::start("");
    site.as_owner(
        "create table parts (id int primary key) partition by range (id); create table staged (id int primary key); \
         create table pair (a int); create table by_row (k pair primary key, v int)",
    )
    .unwrap();
    site.setup(&[]).await;
    site.as_owner(
        "alter table parts attach partition staged default; alter table parts drop constraint parts_pkey; \
         delete from parts; drop table pair cascade; delete from by_row",
    )
    .unwrap();
}

#[tokio::test]
async fn the_guard_locks_no_other_table() {
    let site = Site::start("");
    site.setup(&[]).await;
    site.as_owner(
        "alter table tags replica identity full; create table log (id int) partition by list (id); \
         create table log_1 partition of log for values in (1); create table log_2 (id int)",
    )
    .unwrap();
    let holder = site.connect().await;
    holder.batch_execute("begin; lock log_1").await.unwrap();
    site.as_owner(
        "set lock_timeout = '5s'; alter table log attach partition log_2 for values in (2)",
    )
    .unwrap();
}

#[tokio::test]
async fn a_grant_on_every_schema_leaves_the_guard_out_of_dumps() {
    let site = Site::start("");
    site.sql("create role analyst");
    site.setup(&[]).await;
    for change in [
        "grant usage on schema gcache_guard to analyst",
        "grant execute on all functions in schema gcache_guard to analyst",
        "drop owned by analyst; drop role analyst",
    ] {
        site.sql(change);
        assert!(!site.schema(MAIN).contains("gcache_guard"), "{change}");
    }
}

#[tokio::test]
async fn the_script_publishes_nothing_if_psql_continues_without_the_guard() {
    let site = Site::start("");
    site.setup(&["--no-guard"]).await;
    site.sql("drop publication gcache");
    site.write("setup.sql", &site.changes_sql(&[]).await.stdout);
    site.client("psql", &["-X", "-fsetup.sql", &site.url("owner", MAIN)])
        .unwrap();
    assert_eq!(site.sql("select count(*) from pg_publication"), "0");
    assert!(site.postgres.log().contains("--no-guard"));
}

#[tokio::test]
async fn the_guard_reverts_a_full_identity_that_would_fail_writes() {
    let site = Site::start(EVENTS);
    site.setup(&[]).await;
    site.sql("create publication warehouse for table orders, events (id, v) with (publish_via_partition_root)");
    site.as_owner("delete from events").unwrap();
    assert_eq!(site.full(), "orders users");
    if site.version() >= 18 {
        site.as_owner("alter table orders add twice int generated always as (v * 2) virtual; delete from orders").unwrap();
        assert!(
            site.published().contains("orders"),
            "unpublishing would not help"
        );
    }
    // Before version 18, writes would fail only after an upgrade.
    site.as_owner("alter table users add twice int generated always as (v * 2) stored")
        .unwrap();
    assert_eq!(site.published().contains("users"), site.version() >= 18);
    site.setup(&[]).await;
    site.as_owner("alter table users add note text; delete from users")
        .unwrap();
    assert!(site.published().contains("users"));
}

#[tokio::test]
async fn a_full_identity_that_conflicts_with_a_later_publication_is_reverted() {
    let site = Site::start(EVENTS);
    site.setup(&["--no-guard"]).await;
    site.sql("create publication warehouse for table orders, events (id, v) with (publish_via_partition_root)");
    site.as_owner("delete from events").unwrap_err();
    if site.version() >= 18 {
        site.sql("alter table orders add twice int generated always as (v * 2) virtual");
        site.as_owner("delete from orders").unwrap_err();
    }
    site.setup(&[]).await;
    site.sql("delete from events; delete from orders");
}
