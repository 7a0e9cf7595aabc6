//! `--undo` after migrations, restores and interruptions.

use super::site::{MAIN, Site, assert_ended, until_setup};
use crate::testkit::wait::until_eq;

#[tokio::test]
async fn renamed_tables_are_found_with_and_without_their_oids() {
    const MIGRATION: &str = "alter table users rename to people; alter table heap rename to pile; \
        create schema archive; alter table orders set schema archive; drop table tags;";
    // The application's own FULL, under a name that the setup has recorded.
    const SUCCESSOR: &str = "create table users (n int); alter table users replica identity full";
    for is_restored in [false, true] {
        let site = Site::start("create table heap (line text)");
        site.add_database("control", MAIN);
        site.setup(&[]).await;
        for database in [MAIN, "control"] {
            let url = site.url("owner", database);
            site.psql(&url, &format!("{MIGRATION} {SUCCESSOR}"))
                .unwrap();
        }
        if is_restored {
            site.dump();
            site.restore(MAIN, &["--clean", "--no-owner", "--no-acl"])
                .unwrap();
        }
        let ended = site.setup(&["--undo"]).await;
        assert_eq!(site.full(), "users", "{is_restored}: {ended:?}");
        assert_eq!(site.schema(MAIN), site.schema("control"));
    }
}

#[tokio::test]
async fn a_killed_setup_can_be_undone_or_finished() {
    let site = Site::start("");
    let (initial, report) = (site.state(), site.connect().await);
    report.batch_execute("begin; table users").await.unwrap();
    let interrupt = async || {
        let mut setup = site.spawn(site.postgres.url(), &[]);
        until_setup(&mut setup, |_| site.full() == "orders").await;
        setup.kill();
        until_eq("the number of the setup's sessions", "0", async || {
            site.sql(
                "select count(*) from pg_stat_activity \
                 where usename = user and client_port > 0 and pid <> pg_backend_pid()",
            )
        })
        .await;
    };
    interrupt().await;
    // The busy table is unchanged, so the undo does not need its lock.
    site.setup(&["--undo"]).await;
    assert_eq!(site.state(), initial);

    interrupt().await;
    report.batch_execute("commit").await.unwrap();
    site.setup(&[]).await;
    assert_eq!(
        [site.full(), site.published()],
        ["orders users", "orders tags users"]
    );
    site.sql("create publication warehouse for table users");
    assert_ended(&site.setup(&["--undo"]).await, 0, &["users", "warehouse"]);
    assert_eq!([site.full(), site.published()], ["users", ""]);
}

#[tokio::test]
async fn what_a_lost_record_leaves_is_named() {
    for loss in [
        "drop publication gcache",
        "comment on publication gcache is null",
    ] {
        let site = Site::start("");
        site.setup(&[]).await;
        site.sql(loss);
        site.setup(&[]).await;
        let ended = site.setup(&["--undo"]).await;
        assert_eq!(site.full(), "orders users");
        assert_ended(&ended, 0, &["orders", "users", "REPLICA IDENTITY DEFAULT"]);
        assert!(
            site.published().is_empty() || ended.stderr.contains("publication"),
            "{ended:?}"
        );
    }
}
