//! What a server reports after `gcache setup`: unwritable tables, and tokens that read more than the application.

use std::time::Duration;

use tokio::time::Instant;

use nix::sys::signal::Signal::SIGHUP;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

use super::{diagnosed, healthy};
use crate::harness::control::logs;
use crate::harness::fronted::server;
use crate::harness::learning::Application;
use crate::testkit::address::RESP;
use crate::testkit::builder::Builder;
use crate::testkit::metrics::sum;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::processes::Processes;
use crate::testkit::wait::{until, until_eq};

const SQL: &str = "create role web login; create table tags (id int primary key, name text); \
    create table orders (id int primary key, total int); create index on orders (total); \
    insert into tags values (1, 'old'); insert into orders values (1, 7); grant all on tags, orders to web";

const DROP_KEY: &str = "alter table tags drop constraint tags_pkey";
const IS_18: &str = "select current_setting('server_version_num')::int >= 180000";
const UNWRITABLE: &str = "a published table is unwritable";

/// The default.
const MAX_STALENESS: Duration = Duration::from_secs(10);

pub(super) struct Deployment {
    pub(super) cluster: Processes,
    pub(super) postgres: Postgres,
    _folder: TempDir,
}

impl Deployment {
    pub(super) async fn new(flags: &[&str]) -> Self {
        let settings = [
            "wal_level=logical",
            "synchronous_commit=on",
            "autovacuum=off",
        ];
        let (folder, postgres) = server(SQL, &settings, None);
        let deployment = Self {
            cluster: Builder::new(1).build(),
            postgres,
            _folder: folder,
        };
        deployment.set_up(flags).await;
        deployment
    }

    pub(super) async fn set_up(&self, flags: &[&str]) {
        let common = ["setup", "--yes", "--origin", self.postgres.url()];
        let setup = Start::new("setup", self.cluster.folder()).gcache(&[&common, flags].concat());
        let ended = setup.ended().await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }

    pub(super) fn serve(&mut self) {
        let host = self.cluster.hosts[0];
        let args = format!("serve --config gcache.toml --groups groups.toml --id n1 --host {host}");
        let args: Vec<&str> = args.split(' ').collect();
        let process = Start::new("n1", self.cluster.folder()).gcache(&args);
        self.cluster.nodes[0] = Some(process);
    }

    pub(super) async fn connect(&self) -> Application {
        let token = std::fs::read_to_string(self.cluster.folder().join("app.token"));
        let token = token.expect("the setup has written it");
        Application::connect((self.cluster.hosts[0], RESP).into(), token.trim()).await
    }

    /// A session of the superuser. Unlike psql, it leaves no time for a periodic check before the next read.
    pub(super) async fn session(&self) -> Client {
        let connected = tokio_postgres::connect(self.postgres.url(), NoTls).await;
        let (client, connection) = connected.expect("the superuser can log in");
        tokio::spawn(connection);
        client
    }

    /// Waits until `doctor` passes with a warning of the audit that has all `words`.
    pub(super) async fn until_warned(&self, words: &[&str]) {
        until(&format!("doctor warns of {words:?}"), async || {
            let ended = self.cluster.operate(&["doctor"]).await;
            let mut warnings = ended.stdout.split("[audit]").skip(1);
            let is_warned = warnings.any(|text| words.iter().all(|it| text.contains(it)));
            (is_warned && ended.code == Some(0))
                .then_some(())
                .ok_or(ended)
        })
        .await;
    }

    async fn until_unwritable(&self, count: f64) {
        let gauge = "gcache_changes_unwritable_tables";
        let read = async || sum(&self.cluster.node_metrics(0).await, gauge, &[]);
        until_eq(gauge, count, read).await;
    }

    fn errors(&self) -> Vec<String> {
        let log = self.cluster.process(0).stderr();
        let lines = log.lines().filter(|line| line.contains(UNWRITABLE));
        lines.map(str::to_owned).collect()
    }

    /// Runs the SQL that `doctor` prints for the table.
    async fn repair(&self, table: &str) {
        let problems = diagnosed(&self.cluster, "", "unwritable", table).await;
        let cause = problems[0]["cause"].as_str().expect("a text");
        let start = cause.find("ALTER ").expect("the cause has a repair");
        self.postgres.sql(&cause[start..]);
        self.postgres.sql(&format!("delete from {table}"));
    }
}

#[tokio::test]
async fn a_migration_that_breaks_an_unused_table_is_reported_until_its_repair() {
    let mut d = Deployment::new(&["--no-guard"]).await;
    d.serve();
    healthy(&d.cluster).await;
    let mut migrations = vec![("tags", DROP_KEY)];
    if d.postgres.sql(IS_18) == "t" {
        let add = "alter table orders add gross int generated always as (total * 2)";
        migrations.push(("orders", add));
    }
    for (index, (table, migration)) in migrations.into_iter().enumerate() {
        d.postgres.sql(migration);
        let migrated_at = Instant::now();
        let ended = d.cluster.operate(&["doctor"]).await;
        assert_eq!(ended.code, Some(1), "{ended:?}");
        d.until_unwritable(1.0).await;
        // Doubled for a starved machine.
        assert!(migrated_at.elapsed() < 2 * MAX_STALENESS);
        d.repair(table).await;
        d.until_unwritable(0.0).await;
        let error = &d.errors()[index];
        assert!(
            ["ERROR", table, "ALTER "]
                .iter()
                .all(|it| error.contains(it)),
            "{error}"
        );
    }
    logs(d.cluster.process(0), "unwritable tables have been repaired").await;
    // The repair has unpublished the table, so its statements are refused until the next setup.
    d.until_warned(&["tags", "gcache setup"]).await;
    d.set_up(&[]).await;
    healthy(&d.cluster).await;
}

#[tokio::test]
async fn unwritable_tables_are_reported_at_startup_even_without_a_stream() {
    let mut d = Deployment::new(&["--no-guard"]).await;
    d.serve();
    healthy(&d.cluster).await;
    d.cluster.stop(0).await;
    d.postgres.sql(
        "alter role gcache noreplication; do $$ begin for n in 1..30 loop \
         execute format('create table t%s (n int); alter publication gcache add table t%1$s', n); end loop; end $$",
    );
    d.serve();
    logs(d.cluster.process(0), "only 20 of 30").await;
    assert_eq!(d.errors().len(), 21);
    d.until_unwritable(30.0).await;
    diagnosed(&d.cluster, "", "unwritable", "only 20 of 30").await;
}

#[tokio::test]
async fn checks_pause_on_an_idle_database_and_log_a_table_once() {
    let mut d = Deployment::new(&["--no-guard"]).await;
    d.serve();
    healthy(&d.cluster).await;
    let checks = || d.postgres.statements("%AS is_followed%");
    let mut last = (checks(), Instant::now());
    until("the checks pause", async || {
        let count = checks();
        if count != last.0 {
            last = (count, Instant::now());
        }
        (last.1.elapsed() > MAX_STALENESS)
            .then_some(())
            .ok_or(count)
    })
    .await;
    let migrated_at = Instant::now();
    d.postgres.sql(DROP_KEY);
    d.until_unwritable(1.0).await;
    until("writes cause further checks", async || {
        d.postgres.sql("update orders set total = total + 1");
        let count = checks() - last.0;
        (count >= 3).then_some(()).ok_or(count)
    })
    .await;
    assert!(migrated_at.elapsed() >= MAX_STALENESS);
    assert_eq!(d.errors().len(), 1);
}

#[tokio::test]
async fn with_the_guard_no_read_misses_a_write_after_a_migration() {
    const NAME: &str = "SELECT name FROM tags WHERE id = $1";
    const TOTAL: &str = "SELECT total FROM orders WHERE id = $1";
    let mut d = Deployment::new(&[]).await;
    d.serve();
    healthy(&d.cluster).await;
    let mut app = d.connect().await;
    app.until_hit(TOTAL, &["1"], r#"[["7"]]"#).await;
    let mut rows = r#"[["old"]]"#.to_owned();
    for (index, migration) in [
        DROP_KEY,
        "alter publication gcache drop table tags",
        "drop table tags; create table tags as select 1 as id, 'new' as name; grant all on tags to web",
        "create table next (like tags including all); insert into next table tags; grant all on next to web; \
         alter table tags rename to former; alter table next rename to tags",
    ]
    .into_iter()
    .enumerate()
    {
        app.until_hit(NAME, &["1"], &rows).await;
        let client = d.session().await;
        client.batch_execute(migration).await.unwrap();
        for round in 0..10 {
            let update = format!("update tags set name = '{index}.{round}'");
            client.batch_execute(&update).await.unwrap();
            rows = format!(r#"[["{index}.{round}"]]"#);
            if let Ok((found, _)) = app.read(NAME, &["1"]).await {
                assert_eq!(found, rows, "{migration}");
            }
        }
        app.until_hit(TOTAL, &["1"], r#"[["7"]]"#).await;
        d.until_warned(&["tags", "gcache setup"]).await;
        d.set_up(&[]).await;
    }
    app.until_hit(NAME, &["1"], &rows).await;
    healthy(&d.cluster).await;
    assert_eq!(d.errors().len(), 0);
}

#[tokio::test]
async fn doctor_warns_of_writes_that_would_fail_after_an_upgrade_to_version_18() {
    let mut d = Deployment::new(&["--no-guard"]).await;
    d.serve();
    healthy(&d.cluster).await;
    d.postgres
        .sql("alter table orders add gross int generated always as (total * 2) stored");
    if d.postgres.sql(IS_18) == "f" {
        d.until_warned(&["orders", "PostgreSQL 18"]).await;
        d.set_up(&[]).await;
    }
    healthy(&d.cluster).await;
}

#[tokio::test]
async fn the_report_suggests_only_tables_that_the_application_can_read() {
    let mut d = Deployment::new(&[]).await;
    d.postgres.sql(
        "create table later (id int primary key); grant select on later to web; \
         create table salaries (id int primary key)",
    );
    d.serve();
    healthy(&d.cluster).await;
    let mut app = d.connect().await;
    let report = until("both statements are refused", async || {
        for sql in ["SELECT id FROM later", "SELECT id FROM salaries"] {
            app.read(sql, &[]).await.unwrap_err();
        }
        let report = d.cluster.must(&["group", "report", "app", "--json"]).await;
        let report = serde_json::from_str::<Value>(&report).unwrap()["learning"].take();
        let is_refused = report["refused"].as_array().is_some_and(|it| it.len() == 2);
        is_refused.then(|| report.clone()).ok_or(report)
    })
    .await;
    assert_eq!(report["missing_tables"], json!(["later"]));
    let refused = report["refused"].to_string();
    assert!(refused.contains("salaries, which the application's role cannot read"));
}

#[tokio::test]
async fn doctor_fails_after_a_revoke_and_warns_of_another_search_path() {
    let mut d = Deployment::new(&[]).await;
    d.serve();
    healthy(&d.cluster).await;
    d.postgres.sql("revoke select on orders from web");
    let ended = d.cluster.operate(&["doctor"]).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    diagnosed(&d.cluster, "", "access", "orders").await;
    d.set_up(&["--app-role", "web"]).await;
    d.cluster.process(0).signal(SIGHUP);
    healthy(&d.cluster).await;

    d.postgres
        .sql("create schema shop authorization web; alter role web set search_path = shop, public");
    let report = d.cluster.must(&["doctor", "--wait", "60s"]).await;
    assert!(
        report.contains("[audit]") && report.contains("search_path"),
        "{report}"
    );
}
