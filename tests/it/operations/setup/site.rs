//! An application's database, and the directory in which its administrator runs `gcache setup`.

use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

use crate::harness::fronted::server;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Ended, Process, Start};
use crate::testkit::wait::until;

/// The application's database, which the role `owner` owns.
pub(super) const MAIN: &str = "postgres";

pub(super) const READY: &str = "The database is ready.";

/// By default, `orders` and `users` get `REPLICA IDENTITY FULL`.
pub(super) const SHOP: &str = "create table orders (id int primary key, buyer int, v int); \
    create index on orders (buyer); create table tags (id int primary key, v int); \
    create table users (id int primary key, email text unique, v int); \
    insert into orders values (1, 1, 0), (2, 2, 0); insert into tags values (1, 0), (2, 0); \
    insert into users values (1, 'a', 0), (2, 'b', 0);";

pub(super) const EVENTS: &str = "create table events (id int primary key, kind int, v int) partition by list (id); \
    create index on events (kind); create table events_1 partition of events for values in (1); \
    create table events_2 partition of events for values in (2); \
    create table events_3 partition of events for values in (3); \
    insert into events select n, n, 0 from generate_series(1, 3) n;";

pub(super) struct Site {
    pub(super) postgres: Postgres,
    folder: TempDir,
}

impl Site {
    /// Runs [`SHOP`] and then `sql` as `owner`.
    pub(super) fn start(sql: &str) -> Self {
        let sql = format!(
            "drop extension if exists pg_stat_statements; create role owner login password 'gcache'; \
             alter database {MAIN} owner to owner; set role owner; {SHOP} {sql}"
        );
        let (folder, postgres) = server(&sql, &["wal_level=logical"], None);
        Self { postgres, folder }
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn url(&self, role: &str, database: &str) -> String {
        self.postgres.url_of(role, "gcache", database)
    }

    /// Runs `sql` as the superuser.
    pub(super) fn sql(&self, sql: &str) -> String {
        self.postgres.sql(sql)
    }

    pub(super) fn add_role(&self, name: &str, attributes: &str) {
        self.sql(&format!(
            "create role {name} login password 'gcache' {attributes}"
        ));
    }

    pub(super) fn version(&self) -> u32 {
        let version = self.sql("select current_setting('server_version_num')::int / 10000");
        version.parse().expect("it is a number")
    }

    /// Runs a client program of the server's version. Returns its stdout, or its stderr if it fails.
    pub(super) fn client(&self, name: &str, args: &[&str]) -> Result<String, String> {
        let options = self.read("postgres/data/postmaster.opts");
        let (server, _) = options.split_once(" \"").expect("the server has arguments");
        let mut command = Command::new(Path::new(server).with_file_name(name));
        command.args(args).current_dir(self.folder());
        let output = command.stdin(Stdio::null()).output();
        let output = output.expect("the clients are installed with the server");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    /// Runs each statement in its own transaction.
    pub(super) fn psql(&self, url: &str, script: &str) -> Result<String, String> {
        self.write("script.sql", script);
        self.client("psql", &["-XAtq", "-vON_ERROR_STOP=1", "-fscript.sql", url])
    }

    pub(super) fn as_owner(&self, script: &str) -> Result<String, String> {
        self.psql(&self.url("owner", MAIN), script)
    }

    pub(super) async fn connect(&self) -> Client {
        let connected = tokio_postgres::connect(&self.url("owner", MAIN), NoTls).await;
        let (client, connection) = connected.expect("the owner can log in");
        tokio::spawn(connection);
        client
    }

    pub(super) fn add_database(&self, name: &str, template: &str) {
        self.sql(&format!(
            "create database {name} owner owner template {template}"
        ));
    }

    /// Writes the file `backup` as the owner.
    pub(super) fn dump(&self) {
        let dumped = self.client(
            "pg_dump",
            &["-Fc", "--no-sync", "-fbackup", &self.url("owner", MAIN)],
        );
        dumped.expect("the owner can dump its database");
    }

    /// Restores the file `backup` as the owner.
    pub(super) fn restore(&self, database: &str, flags: &[&str]) -> Result<String, String> {
        let url = self.url("owner", database);
        let args = [flags, &["--single-transaction", "-d", &url, "backup"]].concat();
        self.client("pg_restore", &args)
    }

    /// The statements of a schema dump, including privileges and publications.
    pub(super) fn schema(&self, database: &str) -> String {
        let dump = self.client("pg_dump", &["-s", &self.url("postgres", database)]);
        let dump = dump.expect("a superuser can dump");
        let lines = dump
            .lines()
            .filter(|it| !it.is_empty() && !it.starts_with(['-', '\\']));
        Vec::from_iter(lines).join("\n")
    }

    /// Everything that a setup can change: the schema, the roles and the files.
    pub(super) fn state(&self) -> String {
        let roles = self.sql(
            "select a, rolconfig from pg_authid a join pg_roles using (oid) where oid >= 16384 order by oid",
        );
        let files = ["gcache.toml", "groups.toml", "app.token"]
            .map(|name| std::fs::read_to_string(self.folder().join(name)).ok());
        format!("{}\n{roles}\n{files:?}", self.schema(MAIN))
    }

    /// The sorted names of the tables that satisfy a condition on `pg_class`.
    pub(super) fn tables(&self, condition: &str) -> String {
        self.sql(&format!(
            "select string_agg(relname, ' ' order by relname) from pg_class \
             where oid >= 16384 and relkind in ('r', 'p') and {condition}"
        ))
    }

    pub(super) fn full(&self) -> String {
        self.tables("relreplident = 'f'")
    }

    pub(super) fn published(&self) -> String {
        self.tables(
            "relname in (select tablename from pg_publication_tables where pubname = 'gcache')",
        )
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder().join(name)).expect("the file exists")
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder().join(name), text).expect("the folder is writable");
    }

    pub(super) fn toml(&self, name: &str) -> toml::Table {
        self.read(name).parse().expect("the file is TOML")
    }

    pub(super) fn gcache(&self, args: &[&str]) -> Process {
        Start::new("gcache", self.folder()).gcache(args)
    }

    pub(super) fn spawn(&self, url: &str, args: &[&str]) -> Process {
        self.gcache(&[&["setup", "--yes", "--origin", url], args].concat())
    }

    pub(super) async fn try_setup(&self, args: &[&str]) -> Ended {
        self.spawn(self.postgres.url(), args).ended().await
    }

    /// Runs a setup that must succeed, as the superuser.
    pub(super) async fn setup(&self, args: &[&str]) -> Ended {
        self.setup_at(self.postgres.url(), args).await
    }

    pub(super) async fn setup_at(&self, url: &str, args: &[&str]) -> Ended {
        let ended = self.spawn(url, args).ended().await;
        assert_ended(&ended, 0, &[]);
        ended
    }

    /// Runs `gcache changes sql` on the setup's groups file.
    pub(super) async fn changes_sql(&self, args: &[&str]) -> Ended {
        let command = [
            "changes",
            "sql",
            "groups.toml",
            "--role",
            "gcache",
            "--origin",
            self.postgres.url(),
        ];
        self.gcache(&[&command[..], args].concat()).ended().await
    }
}

/// Checks the exit code, and that stdout or stderr has each of `words`.
#[track_caller]
pub(super) fn assert_ended(ended: &Ended, code: i32, words: &[&str]) {
    assert_eq!(ended.code, Some(code), "{ended:?}");
    for words in words {
        assert!(
            ended.stdout.contains(words) || ended.stderr.contains(words),
            "{words}: {ended:?}"
        );
    }
}

/// Waits until a running setup satisfies `condition`. Fails at once if it exits.
pub(super) async fn until_setup(setup: &mut Process, condition: impl Fn(&Process) -> bool) {
    until("the setup reaches the busy table", async || {
        assert_eq!(setup.status(), None, "the setup has given up");
        condition(setup).then_some(()).ok_or(())
    })
    .await;
}
