//! The token reads no more than the application can.

use super::site::{MAIN, Site, assert_ended};
use crate::testkit::process::{GCACHE, Start};

/// Checks the tables that the group learns, that gcache's role can read, and that are published.
#[track_caller]
fn assert_cached(site: &Site, tables: &str) {
    let groups = site.toml("groups.toml");
    let learn = groups["groups"]["app"]["learn"].as_array();
    let names = learn.into_iter().flatten();
    let mut names = Vec::from_iter(names.filter_map(|it| it.as_str()?.rsplit('.').next()));
    names.sort_unstable();
    let granted = site.tables("has_any_column_privilege('gcache', oid, 'select')");
    assert_eq!([names.join(" "), granted, site.published()], [tables; 3]);
}

#[tokio::test]
async fn only_the_tables_of_the_application_role_are_cached() {
    let site = Site::start(
        "create schema archive; create table archive.years (id int primary key); \
         create schema hidden; create table hidden.notes (id int primary key)",
    );
    site.add_role("web", "");
    site.sql(
        "grant select on orders, tags, archive.years, hidden.notes to web; grant select (id) on users to web; \
         grant usage on schema archive to web",
    );
    let initial = site.state();
    assert_ended(
        &site.try_setup(&[]).await,
        2,
        &["owner", "web", "--app-role"],
    );
    for table in ["users", "hidden.notes"] {
        assert_ended(
            &site.try_setup(&["--app-role", "web", table]).await,
            2,
            &[table],
        );
    }
    let ended = site.try_setup(&["--app-role", "wbe"]).await;
    assert!(
        ended.code != Some(0) && ended.stderr.contains("wbe"),
        "{ended:?}"
    );
    assert_eq!(site.state(), initial);

    assert_ended(
        &site.setup(&["--app-role", "web"]).await,
        0,
        &["users", "years"],
    );
    assert_cached(&site, "orders tags");
    // The role is recorded, and a named table may be outside its search path.
    site.setup(&["archive.years"]).await;
    site.sql("create table later (id int primary key); grant select on later to web");
    assert_cached(&site, "orders tags years");

    site.sql("revoke select on orders from web");
    for args in [&[][..], &["--app-role", "web"]] {
        let ended = site.changes_sql(args).await;
        assert_ended(&ended, 1, &["orders", "web"]);
        assert_eq!(ended.stdout, "");
    }
    assert_ended(&site.setup(&[]).await, 0, &["orders", "later"]);
    assert_cached(&site, "tags years");
    site.setup(&["--undo"]).await;
    assert_eq!(site.full(), "");
}

#[tokio::test]
async fn a_terminal_user_is_asked_for_the_role_again_after_a_typo() {
    const TYPIST: &str = "import os, pty, subprocess, sys; keyboard, terminal = pty.openpty(); \
        os.write(keyboard, b'wbe\\nweb\\ny\\n'); sys.exit(subprocess.call(sys.argv[1:], stdin=terminal))";
    let site = Site::start("");
    site.add_role("web", "");
    site.sql("grant all on orders to web");
    let args = [
        "-c",
        TYPIST,
        *GCACHE,
        "setup",
        "--origin",
        site.postgres.url(),
    ];
    let setup = Start::new("setup", site.folder()).program("/usr/bin/python3", &args);
    assert_ended(&setup.ended().await, 0, &["\"wbe\" is not one"]);
    assert_cached(&site, "orders");
}

#[tokio::test]
async fn a_sole_application_role_is_found_and_its_search_path_is_copied() {
    let site = Site::start(
        "create schema owner; create table owner.carts (id int primary key); reset role; \
         create role hr; create table salaries (id int primary key); alter table salaries owner to hr",
    );
    assert_ended(&site.setup(&[]).await, 0, &["\"roles\": [\"owner\"]"]);
    assert_cached(&site, "carts orders tags users");
    let config = site.toml("gcache.toml");
    let url = config["origin"]["url"].as_str().unwrap();
    let path = "table carts; select current_schemas(false)";
    assert_eq!(site.psql(url, path).unwrap(), "{owner,public}");
    let prepared = (site.schema(MAIN), config);
    site.setup(&[]).await;
    assert_eq!((site.schema(MAIN), site.toml("gcache.toml")), prepared);
}

#[tokio::test]
async fn the_only_schema_with_tables_is_found_outside_the_search_path() {
    let site = Site::start(
        r#"create schema "My Shop"; create schema tenant; alter table orders set schema "My Shop";
           alter table users set schema "My Shop"; alter table tags set schema tenant"#,
    );
    assert_ended(&site.try_setup(&[]).await, 1, &["?search_path="]);
    site.sql(r#"alter table tenant.tags set schema "My Shop""#);
    for _ in 0..2 {
        site.setup(&[]).await;
        assert_cached(&site, "orders tags users");
        let config = site.toml("gcache.toml");
        let url = config["origin"]["url"].as_str().unwrap();
        let schemas = site.psql(url, "select current_schemas(false)").unwrap();
        assert_eq!(schemas, r#"{"My Shop",public}"#);
    }
}

#[tokio::test]
async fn a_backup_role_is_not_taken_for_an_application_that_sets_its_role() {
    let site = Site::start(
        "reset role; alter role owner nologin; create table salaries (id int primary key)",
    );
    site.add_role("web", "noinherit in role owner");
    site.add_role("backup", "in role pg_read_all_data");
    assert_ended(&site.try_setup(&[]).await, 2, &["--app-role"]);
    site.setup(&["--app-role", "owner"]).await;
    assert_cached(&site, "orders tags users");

    // gcache's role cannot read this table yet either.
    site.write(
        "groups.toml",
        &site.read("groups.toml").replace("\"tags\"", "\"salaries\""),
    );
    assert_ended(&site.changes_sql(&[]).await, 1, &["salaries", "owner"]);
    site.sql("alter table salaries owner to owner");
    assert_ended(&site.changes_sql(&[]).await, 0, &["GRANT SELECT"]);
}

#[tokio::test]
async fn the_role_can_use_column_types_and_a_renamed_table_stays_cached() {
    let site = Site::start(
        "create schema types; create type types.state as enum ('new'); alter table orders add state types.state",
    );
    site.setup(&[]).await;
    site.sql("set role gcache; select from orders where state = 'new'::types.state");
    site.sql("alter table users rename to people");
    site.setup(&[]).await;
    assert_cached(&site, "orders people tags");
}
