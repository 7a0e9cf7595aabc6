//! `gcache changes sql`: the script runs as printed, never breaks the application's writes, and can be undone.

mod identities;
mod undo;

use std::path::Path;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;
use tokio_postgres::NoTls;

use crate::harness::fronted::server;
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Ended, Start};

const SCHEMA: &str = include_str!("setup_script.sql");

const ROLE: &str = "Cache \"1\"";

/// [`ROLE`] in a URL.
const ROLE_IN_URL: &str = "Cache%20%221%22";

/// A table and a key column, as TOML strings.
const FOLLOWED: [(&str, &str); 16] = [
    ("'plain'", "'id'"),
    ("'users'", "'email'"),
    ("'users'", "'team'"),
    ("'nullable'", "'k'"),
    ("'unbounded'", "'k'"),
    ("'heap'", "'id'"),
    ("'unique_only'", "'id'"),
    ("'deferred'", "'id'"),
    ("'nothing'", "'id'"),
    ("'custom'", "'k'"),
    ("'computed'", "'id'"),
    ("'parts'", "'k'"),
    ("'keyless'", "'id'"),
    ("'parent'", "'id'"),
    ("'select'", "'order'"),
    (
        r#""\"Größe.EU\".\"a\"\"; drop table plain; --\n$$ :x \\q\"""#,
        r#""\"Key\n'$x$'\"""#,
    ),
];

/// The arguments for a script that prefers identity indexes.
const INDEXED: &[&str] = &["groups.toml", "--index-identity"];

/// Everything that a script can change.
const STATE: &str = "select 'identity', oid::regclass::text, relreplident::text from pg_class \
      where relkind in ('r', 'p') and oid >= 16384 \
    union all select 'index', indexrelid::regclass::text, indisreplident::text from pg_index where indrelid >= 16384 \
    union all select 'publication', pubname, obj_description(oid, 'pg_publication') from pg_publication \
    union all select 'published', pubname, tablename from pg_publication_tables \
    union all select 'role', rolname, rolreplication::text from pg_roles order by 1, 2, 3";

/// Updates and deletes in every table. PostgreSQL checks the replica identity even if no row matches.
const WRITE_ALL: &str = "begin; do $$ declare t regclass; begin \
    for t in select oid from pg_class where relkind in ('r', 'p') and oid >= 16384 loop \
      execute format('update %s set v = v', t); execute format('delete from %s', t); end loop; end $$; rollback";

fn groups(tables: &[(&str, &str)]) -> String {
    let group = |(at, (table, key)): (usize, &(&str, &str))| {
        format!(
            "[groups.g{at}]\ntable = {table}\nkey_column = {key}\nvalue_column = 'v'\nttl = '1h'\nfollow = true\n"
        )
    };
    tables
        .iter()
        .enumerate()
        .map(group)
        .collect::<Vec<_>>()
        .join("\n")
}

struct Database {
    postgres: Postgres,
    folder: TempDir,
}

impl Database {
    fn start() -> Self {
        let (folder, postgres) = server(SCHEMA, &["wal_level=logical"], None);
        Self { postgres, folder }
    }

    fn url(&self, user: &str) -> String {
        self.postgres.url_of(user, "sesame", "postgres")
    }

    /// Runs `changes sql` as the nodes' role, with `groups` in groups.toml.
    async fn try_script(&self, groups: &str, args: &[&str]) -> Ended {
        std::fs::write(self.folder.path().join("groups.toml"), groups)
            .expect("the folder is writable");
        let url = self.url(ROLE_IN_URL);
        let args = [&["changes", "sql", "--origin", &url], args].concat();
        let start = Start::new("sql", self.folder.path());
        start.gcache(&args).ended().await
    }

    async fn script(&self, tables: &[(&str, &str)], args: &[&str]) -> String {
        let ended = self.try_script(&groups(tables), args).await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
        ended.stdout
    }

    /// Runs a script that must succeed and leave every table writable.
    fn run(&self, url: &str, script: &str) {
        let output = psql(self.folder.path(), url, script, "ON_ERROR_STOP=1");
        assert!(output.status.success(), "{script}\n{output:?}");
        self.postgres.sql(WRITE_ALL);
    }

    fn identity(&self, table: &str) -> String {
        self.postgres.sql(&format!(
            "select relreplident::text || coalesce((select substring(pg_get_indexdef(indexrelid) from '\\(.*') \
             from pg_index where indrelid = c.oid and indisreplident), '') \
             from pg_class c where oid = '{table}'::regclass"
        ))
    }

    fn published(&self) -> String {
        self.postgres.sql(
            "select string_agg(tablename, ' ' order by tablename) from pg_publication_tables where pubname = 'gcache'",
        )
    }
}

fn psql(folder: &Path, url: &str, script: &str, variable: &str) -> Output {
    let file = folder.join("script.sql");
    std::fs::write(&file, script).expect("the folder is writable");
    let mut psql = Command::new("psql");
    psql.args(["-Xq", "-v", variable, "-f"]).arg(file).arg(url);
    psql.stdin(Stdio::null())
        .output()
        .expect("psql is installed")
}

#[tokio::test]
async fn the_script_makes_the_plan_pass_and_undo_restores_the_database() {
    let database = Database::start();
    let (postgres, superuser) = (&database.postgres, database.postgres.url());
    let before = postgres.sql(STATE);
    let cluster = Builder::new(1)
        .origin(&database.url(ROLE_IN_URL))
        .start()
        .await;
    cluster.write("groups.toml", &groups(&FOLLOWED));
    let refused = cluster.operate(&["group", "plan", "groups.toml"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");

    let script = database.script(&FOLLOWED, INDEXED).await;
    let early_undo = [INDEXED, &["--undo"]].concat();
    let early_undo = database.script(&FOLLOWED, &early_undo).await;
    assert_eq!(postgres.sql(STATE), before, "the command changes nothing");
    let comments = script.replace("\n-- ", " ");
    for warning in [
        "later migration",
        "UNLOGGED",
        "ON CONFLICT",
        "deadlock",
        "Alembic",
        "a new partition of public.keyless",
    ] {
        assert!(comments.contains(warning), "{warning} in {script}");
    }
    database.run(superuser, &script);
    let prepared = postgres.sql(STATE);
    database.run(superuser, &script);
    assert_eq!(
        postgres.sql(STATE),
        prepared,
        "a second run changes nothing"
    );
    let again = database.script(&FOLLOWED, &["groups.toml"]).await;
    assert!(again.starts_with("-- Nothing to do"), "{again}");
    cluster.json(&["group", "plan", "groups.toml"]).await;

    for (table, expected) in [
        ("plain", "d"),
        ("users", "i(email, team, id)"),
        ("nullable", "f"),
        ("unbounded", "f"),
        ("heap", "f"),
        ("unique_only", "i(id)"),
        ("deferred", "f"),
        ("nothing", "d"),
        ("custom", "i(k, code)"),
        ("child", "f"),
    ] {
        assert_eq!(database.identity(table), expected, "{table}");
    }
    // Neither a long value nor a new partition or child makes a write fail.
    postgres.sql(&format!(
        "begin; insert into unbounded select 2, string_agg(md5(i::text), ''), 'v' from generate_series(1, 500) i; \
         create table parts_2 partition of parts for values from (10) to (20); \
         create table keyless_2 partition of keyless for values from (10) to (20); \
         create table child_2 () inherits (parent); {WRITE_ALL}"
    ));

    let undo = database.script(&[], &["--undo"]).await;
    assert_eq!(undo, early_undo);
    for _ in 0..2 {
        database.run(superuser, &undo);
        assert_eq!(postgres.sql(STATE), before);
    }
    let again = database.script(&[], &["--undo"]).await;
    assert!(again.starts_with("-- Nothing to undo"), "{again}");
}

#[tokio::test]
async fn an_existing_publication_is_extended_and_restored_by_the_owner_of_the_tables() {
    let database = Database::start();
    let (postgres, owner) = (&database.postgres, database.url("owner"));
    postgres.sql(
        r#"alter role "Cache ""1""" replication; set role owner;
        create publication gcache for table plain; comment on publication gcache is E'it''s\nours'"#,
    );
    let before = postgres.sql(STATE);
    let (by_email, by_team) = ([("'users'", "'email'")], [("'users'", "'team'")]);
    let others = [("'heap'", "'id'"), ("'custom'", "'k'"), ("'plain'", "'id'")];

    let unguarded = [INDEXED, &["--no-guard"]].concat();
    database.run(&owner, &database.script(&by_email, &unguarded).await);
    assert_eq!(database.identity("users"), "i(email, id)");
    database.run(&owner, &database.script(&by_team, INDEXED).await);
    assert_eq!(database.identity("users"), "i(team, email, id)");
    let indexes = "select count(*) from pg_indexes where indexname like 'users_gcache_%'";
    assert_eq!(postgres.sql(indexes), "1");
    let full = database
        .script(&others, &["groups.toml", "--full-identity"])
        .await;
    database.run(&owner, &full);
    assert_eq!(database.identity("custom"), "f");

    database.run(
        &owner,
        &database.script(&by_team, &["groups.toml", "--undo"]).await,
    );
    assert_eq!(database.published(), "custom heap plain");
    assert_eq!(
        (&*database.identity("users"), &*postgres.sql(indexes)),
        ("d", "0")
    );

    // Without FULL, this publication would break the table's writes.
    postgres.sql("create publication later for table heap");
    let undo = database.script(&[], &["--undo"]).await;
    assert!(undo.contains("keeps its replication privilege"), "{undo}");
    database.run(&owner, &undo);
    assert_eq!(database.identity("heap"), "f");
    postgres.sql("drop publication later; alter table heap replica identity default");
    assert_eq!(postgres.sql(STATE), before);
}

#[tokio::test]
async fn a_script_that_fails_halfway_breaks_no_write_and_can_be_completed() {
    let database = Database::start();
    let (postgres, folder) = (&database.postgres, database.folder.path());
    let tables = [
        ("'heap'", "'id'"),
        ("'users'", "'team'"),
        ("'plain'", "'id'"),
    ];
    let script = database.script(&tables, INDEXED).await;
    // What a canceled CREATE INDEX CONCURRENTLY leaves.
    let create = script
        .lines()
        .find(|line| line.starts_with("CREATE UNIQUE INDEX"));
    postgres.sql(create.unwrap());
    postgres.sql("update pg_index set indisvalid = false where indexrelid::regclass::text like 'users_gcache_%'");
    let (client, connection) = tokio_postgres::connect(postgres.url(), NoTls)
        .await
        .unwrap();
    tokio::spawn(connection);
    client
        .batch_execute("begin; lock heap in access share mode")
        .await
        .unwrap();

    let output = psql(folder, postgres.url(), &script, "ON_ERROR_ROLLBACK=on");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        errors.contains("lock timeout") && errors.contains("invalid index"),
        "{errors}"
    );
    client.batch_execute("commit").await.unwrap();
    assert_eq!(database.published(), "plain");
    postgres.sql(WRITE_ALL);

    database.run(postgres.url(), &database.script(&tables, INDEXED).await);
    assert_eq!(database.published(), "heap plain users");
}

#[tokio::test]
async fn flags_choose_the_role_and_publication_and_bad_input_prints_no_sql() {
    let database = Database::start();
    let plain = [("'plain'", "'id'")];
    database.postgres.sql("create role rds_replication");
    let args = ["groups.toml", "--role", "owner", "--publication", "other"];
    let script = database.script(&plain, &args).await;
    database.run(database.postgres.url(), &script);
    let granted = "select pg_has_role('owner', 'rds_replication', 'member'), \
        (select string_agg(pubname || ' ' || tablename, ',') from pg_publication_tables)";
    assert_eq!(database.postgres.sql(granted), "t|other plain");
    database.postgres.sql("alter table plain rename to renamed");
    let undo = database
        .script(&[], &["--undo", "--publication", "other"])
        .await;
    assert!(undo.contains(r#""public"."renamed""#), "{undo}");
    database.run(database.postgres.url(), &undo);
    assert_eq!(database.postgres.sql(granted), "f|");

    let unfollowed = groups(&plain).replace("follow = true", "");
    let missing = groups(&[plain[0], ("'absent'", "'id'")]);
    let unknown_role = format!("{ROLE}\n");
    for (groups, args, code, words) in [
        (&unfollowed, &["groups.toml"][..], 2, "no group has follow"),
        (&unfollowed, &["groups.toml", "--undo"], 2, "omit the file"),
        (&missing, &[], 2, "<FILE>"),
        (
            &missing,
            &["groups.toml"],
            1,
            "group g1: PostgreSQL: relation \"absent\" does not exist",
        ),
        (
            &missing,
            &["groups.toml", "--role", &unknown_role],
            1,
            "does not exist",
        ),
    ] {
        let ended = database.try_script(groups, args).await;
        assert_eq!((ended.code, &*ended.stdout), (Some(code), ""), "{ended:?}");
        assert!(ended.stderr.contains(words), "{words} in {ended:?}");
    }
}

#[tokio::test]
async fn a_script_that_the_owner_cannot_run_comes_with_the_reason() {
    let database = Database::start();
    let postgres = &database.postgres;
    postgres.sql(
        r#"alter role "Cache ""1""" replication; revoke create on database postgres from owner;
        create role platform; alter table users owner to platform"#,
    );
    let tables = [("'plain'", "'id'"), ("'users'", "'id'")];
    let file = groups(&tables);
    let ended = database.try_script(&file, &["groups.toml"]).await;
    let owners =
        "owner owns the table plain, platform owns the table users; run the setup as a superuser";
    assert!(ended.stderr.contains(owners), "{ended:?}");

    let as_superuser = ["changes", "sql", "--origin", postgres.url(), "groups.toml"];
    let start = Start::new("sql", database.folder.path());
    let ended = start.gcache(&as_superuser).ended().await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(!ended.stderr.contains("run the setup as"), "{ended:?}");

    postgres.sql("grant platform to owner");
    let ended = database.try_script(&file, &["groups.toml"]).await;
    let grant = ended
        .stderr
        .lines()
        .find_map(|line| line.split_once("owner run: "));
    postgres.sql(grant.unwrap_or_else(|| panic!("{ended:?}")).1);
    let ended = database.try_script(&file, &["groups.toml"]).await;
    assert!(ended.stderr.contains("run the setup as owner"), "{ended:?}");
    // Only the first block, which creates the guard, needs a superuser.
    let first_block = ended.stdout.split_inclusive("\nEND $$;").next();
    database.run(postgres.url(), first_block.unwrap());
    database.run(&database.url("owner"), &ended.stdout);
    assert_eq!(database.published(), "plain users");
}
