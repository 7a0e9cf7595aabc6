//! Other replication consumers, copies of the database and major upgrades keep working.

use super::site::{MAIN, Site, assert_ended};

#[tokio::test]
async fn the_tables_of_other_consumers_keep_their_replica_identity() {
    let site = Site::start("create publication warehouse for table orders");
    let initial = site.state();
    site.setup(&[]).await;
    assert_eq!(
        [site.full(), site.published()],
        ["users", "orders tags users"]
    );
    site.setup(&["--undo"]).await;
    assert_eq!(site.state(), initial);

    // This plugin decodes every table, without a publication.
    site.sql("select pg_create_logical_replication_slot('audit', 'test_decoding')");
    site.setup(&[]).await;
    assert_eq!([site.full(), site.published()], ["", "orders tags users"]);
}

#[tokio::test]
async fn no_full_identity_would_break_writes_after_an_upgrade_to_version_18() {
    let generated = "add twice int generated always as (v * 2) stored";
    let site = Site::start(&format!("alter table users {generated}"));
    let expected = if site.version() < 18 {
        ["orders", ""]
    } else {
        ["orders users"; 2]
    };
    site.setup(&[]).await;
    assert_eq!(site.full(), expected[0]);
    site.sql(&format!("alter table orders {generated}"));
    site.setup(&[]).await;
    assert_eq!(
        [site.full(), site.published()],
        [expected[1], "orders tags users"]
    );
    site.sql("delete from orders; delete from users");
}

#[tokio::test]
async fn undo_keeps_a_role_that_another_database_uses() {
    const REPLICATING: &str = "select rolname from pg_roles where rolreplication and not rolsuper";
    let site = Site::start("");
    let initial = site.schema(MAIN);
    site.setup(&[]).await;
    let prepared = site.state();
    site.add_database("staging", MAIN);
    let staging = site.url("postgres", "staging");
    std::fs::create_dir(site.folder().join("staging")).unwrap();
    site.setup_at(&staging, &["--dir=staging", "--role=gcache_staging"])
        .await;
    site.setup_at(&staging, &["--dir=staging", "--undo"]).await;
    let rest = site.gcache(&["changes", "sql", "--undo", "--origin", &staging]);
    let rest = rest.ended().await;
    assert_ended(&rest, 0, &[]);
    site.psql(&staging, &rest.stdout).unwrap();
    assert_eq!(site.psql(&staging, "table pg_publication").unwrap(), "");
    assert_eq!(site.state(), prepared);

    site.add_database("preview", MAIN);
    assert_ended(
        &site.setup(&["--undo"]).await,
        0,
        &["preview", "through replication"],
    );
    assert_eq!(site.schema(MAIN), initial);
    assert_eq!(site.sql(REPLICATING), "gcache");
}
