//! The default script adds no index, and converts the indexes of earlier scripts.

use tokio_postgres::{Client, NoTls};

use super::{Database, FOLLOWED, INDEXED, ROLE_IN_URL, STATE, groups};
use crate::testkit::builder::Builder;

const BY_TEAM: [(&str, &str); 1] = [("'users'", "'team'")];

const INDEXES: &str = "select count(*) from pg_index where indrelid >= 16384";

/// What the script of release 8e120a28 left for `users` by team and `unique_only` by ID.
pub(super) const RELEASED_SETUP: &str = r#"alter role "Cache ""1""" replication;
    create unique index users_gcache_0a1b2c3d on users (team, id);
    alter table users replica identity using index users_gcache_0a1b2c3d;
    alter table unique_only replica identity using index unique_only_id_key;
    create publication gcache for table users, unique_only;
    comment on publication gcache is 'gcache changes sql: {"created_publication":true,"roles":["Cache \"1\""],'
      '"published":[{"schema":"public","name":"users"},{"schema":"public","name":"unique_only"}],"identities":['
      '{"table":{"schema":"public","name":"users"},"original":"default","indexes":["users_gcache_0a1b2c3d"]},'
      '{"table":{"schema":"public","name":"unique_only"},"original":"default","indexes":[]}]}'"#;

async fn connect(database: &Database) -> Client {
    let connected = tokio_postgres::connect(database.postgres.url(), NoTls).await;
    let (client, connection) = connected.expect("the server accepts its superuser");
    tokio::spawn(connection);
    client
}

/// Whether an update of the followed column proceeds while another transaction references the row. If it waits, two
/// transactions that do both deadlock.
async fn updates_beside_a_reference(database: &Database) -> bool {
    let (referrer, updater) = (connect(database).await, connect(database).await);
    let reference = referrer.batch_execute("begin; insert into logins values (1)");
    reference.await.expect("the user exists");
    let update = "set lock_timeout = '1s'; update users set team = team + 1";
    let has_updated = updater.batch_execute(update).await.is_ok();
    let rollback = referrer.batch_execute("rollback");
    rollback.await.expect("the connection is open");
    has_updated
}

#[tokio::test]
async fn the_default_script_adds_no_index_and_no_lock_conflict() {
    let database = Database::start();
    let postgres = &database.postgres;
    postgres.sql("create table logins (v int references users)");
    let (before, indexes) = (postgres.sql(STATE), postgres.sql(INDEXES));
    let script = database.script(&FOLLOWED, &["groups.toml"]).await;
    database.run(postgres.url(), &script);
    assert!(updates_beside_a_reference(&database).await);
    assert_eq!(postgres.sql(INDEXES), indexes);
    for (table, expected) in [
        ("plain", "d"),
        ("nothing", "d"),
        ("users", "f"),
        ("unique_only", "f"),
        ("custom", "f"),
    ] {
        assert_eq!(database.identity(table), expected, "{table}");
    }
    let again = database.script(&FOLLOWED, &["groups.toml"]).await;
    assert!(again.starts_with("-- Nothing to do"), "{again}");
    database.run(postgres.url(), &database.script(&[], &["--undo"]).await);
    assert_eq!(postgres.sql(STATE), before);
}

#[tokio::test]
async fn the_indexes_of_a_released_setup_still_work_and_are_converted() {
    let database = Database::start();
    let postgres = &database.postgres;
    postgres.sql("create table logins (v int references users)");
    let before = postgres.sql(STATE);
    postgres.sql(RELEASED_SETUP);
    assert!(!updates_beside_a_reference(&database).await);
    let tables = [BY_TEAM[0], ("'unique_only'", "'id'")];
    let cluster = Builder::new(1)
        .origin(&database.url(ROLE_IN_URL))
        .start()
        .await;
    cluster.write("groups.toml", &groups(&tables));
    let plan = cluster.json(&["group", "plan", "groups.toml"]).await;
    assert!(plan.to_string().contains("prints the conversion"), "{plan}");

    let script = database.script(&tables, &["groups.toml"]).await;
    let position = |text| script.find(text).unwrap_or_else(|| panic!("{script}"));
    assert!(position("\"users\" REPLICA IDENTITY FULL") < position("DROP INDEX"));
    database.run(postgres.url(), &script);
    assert!(updates_beside_a_reference(&database).await);
    assert_eq!(database.identity("unique_only"), "f");
    let plan = cluster.json(&["group", "plan", "groups.toml"]).await;
    assert!(!plan.to_string().contains("conversion"), "{plan}");
    database.run(postgres.url(), &database.script(&[], &["--undo"]).await);
    assert_eq!(postgres.sql(STATE), before);
}

#[tokio::test]
async fn an_index_that_the_user_chose_stays_until_full_identity_is_passed() {
    let database = Database::start();
    let url = database.postgres.url();
    let tables = [BY_TEAM[0], ("'custom'", "'code'")];
    database.run(url, &database.script(&tables, INDEXED).await);
    let again = database.script(&tables, &["groups.toml"]).await;
    assert!(again.starts_with("-- Nothing to do"), "{again}");
    let wider = database
        .script(&[("'users'", "'email'")], &["groups.toml"])
        .await;
    database.run(url, &wider);
    assert_eq!(database.identity("users"), "i(email, team, id)");
    let full = ["groups.toml", "--full-identity"];
    database.run(url, &database.script(&tables, &full).await);
    assert_eq!(database.identity("users"), "f");
    assert_eq!(database.identity("custom"), "i(code)", "not gcache's index");
}

/// Checks that the script for a released setup only adds the guard.
async fn assert_kept(database: &Database) {
    let before = (database.identity("users"), database.published());
    let script = database.script(&BY_TEAM, &["groups.toml"]).await;
    database.run(database.postgres.url(), &script);
    assert_eq!((database.identity("users"), database.published()), before);
    let again = database.script(&BY_TEAM, &["groups.toml"]).await;
    assert!(again.starts_with("-- Nothing to do"), "{again}");
}

#[tokio::test]
async fn a_table_whose_writes_would_fail_with_full_identity_does_not_get_it() {
    let database = Database::start();
    let postgres = &database.postgres;
    postgres.sql(RELEASED_SETUP);
    postgres.sql("alter publication gcache owner to owner");
    postgres.sql("create publication other for table users (id, team, v), nullable (id, v)");
    assert_kept(&database).await;
    let mut refused = vec![("'nullable'", "column list")];
    if postgres.sql("select current_setting('server_version_num')::int >= 180000") == "t" {
        postgres.sql(
            r#"create table virtual (id int primary key, code int not null unique, k int not null, v text,
              twice int generated always as (id * 2) virtual);
            create table indexed (like virtual including all); create unique index on indexed (k, id);
            grant select on virtual, indexed to "Cache ""1""""#,
        );
        refused.push(("'virtual'", "--index-identity"));
        let script = database
            .script(&[("'indexed'", "'k'")], &["groups.toml"])
            .await;
        database.run(postgres.url(), &script);
        assert_eq!(database.identity("indexed"), "i(k, id)");
    }
    for (table, words) in refused {
        let file = groups(&[(table, "'k'")]);
        let ended = database.try_script(&file, &["groups.toml"]).await;
        assert_eq!((ended.code, &*ended.stdout), (Some(1), ""), "{ended:?}");
        assert!(ended.stderr.contains(words), "{ended:?}");
    }
}

#[tokio::test]
async fn index_identity_is_remembered_for_a_released_setup() {
    let database = Database::start();
    database.postgres.sql(RELEASED_SETUP);
    let script = database.script(&BY_TEAM, INDEXED).await;
    database.run(database.postgres.url(), &script);
    assert_eq!(database.identity("users"), "i(team, id)");
    let again = database.script(&BY_TEAM, &["groups.toml"]).await;
    assert!(again.starts_with("-- Nothing to do"), "{again}");
}

#[tokio::test]
async fn before_version_18_a_generated_column_prevents_the_conversion_and_gets_a_warning() {
    let database = Database::start();
    let postgres = &database.postgres;
    postgres.sql(RELEASED_SETUP);
    postgres.sql("alter publication gcache owner to owner");
    postgres.sql("alter table users add twice int generated always as (id * 2) stored");
    assert_kept(&database).await;
    postgres.sql("drop publication gcache");
    let script = database
        .script(&[("'computed'", "'id'")], &["groups.toml"])
        .await;
    let is_older =
        postgres.sql("select current_setting('server_version_num')::int < 180000") == "t";
    let warning = "fail on public.computed after an upgrade to PostgreSQL 18";
    assert_eq!(
        script.replace("\n-- ", " ").contains(warning),
        is_older,
        "{script}"
    );
}
