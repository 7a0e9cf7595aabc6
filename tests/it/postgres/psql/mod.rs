//! Compares the connections of the executable with those of psql, for tables of connection strings and certificates.

mod certificates;
mod serving;
mod strings;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::testkit::postgres::{Postgres, Tls};
use crate::testkit::process::Start;
use crate::testkit::wait::until;

const PASSWORD: &str = "sesame";

/// Each role other than `app` is admitted by one kind of connection, so a login shows which kind was used.
const HBA: &str = "local all all scram-sha-256
hostssl all encrypted all scram-sha-256
hostnossl all plain all scram-sha-256
hostssl all certified all cert
host all postgres,app,quoted,me@corp all scram-sha-256
";

const SQL: &str = r#"create role app login password 'sesame' in role pg_read_all_data;
    create role encrypted login password 'sesame' in role app;
    create role plain login password 'sesame' in role app;
    create role certified login replication createrole in role app;
    create role "me@corp" login password 'sesame' in role app;
    create role quoted login password 'sesame ''a:\b' in role app;
    create table items (k int primary key, v text); insert into items select n, 'public' from generate_series(1, 9999) n;
    create publication gcache for table items"#;

/// A server, and a folder with its clients' files, which is also their working directory.
struct Lab {
    postgres: Postgres,
    folder: TempDir,
    /// The psql of the server's version.
    psql: PathBuf,
    version: u32,
}

impl Lab {
    /// Starts a server with the certificate `good`, which trusts the client certificates of `ca`.
    async fn start(settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        let mut script = Command::new("sh");
        script.args(["-ec", include_str!("certificates.sh")]);
        let output = script
            .current_dir(&folder)
            .output()
            .expect("sh is installed");
        assert!(output.status.success(), "{output:?}");
        let path = |name: &str| folder.path().join(name);
        fs::set_permissions(path("ca.crt"), PermissionsExt::from_mode(0o644))
            .expect("the test's folder is writable");
        let own = [
            format!("ssl_ca_file={}", path("ca.crt").display()),
            format!(
                "unix_socket_directories={0},@{0}",
                path("postgres").display()
            ),
        ];
        let own = own.each_ref().map(String::as_str);
        let tls = Tls {
            cert: path("good.crt"),
            key: path("good.key"),
        };
        let postgres = Postgres::start(folder.path(), &[&own, settings].concat(), Some(tls));
        postgres.sql(SQL);
        let bin = postgres.sql("select setting from pg_config where name = 'BINDIR'");
        let version = postgres.sql("select current_setting('server_version_num')::int / 10000");
        let lab = Self {
            psql: PathBuf::from(bin).join("psql"),
            version: version.parse().expect("a version is a number"),
            postgres,
            folder,
        };
        fs::write(lab.path("postgres/data/pg_hba.conf"), HBA)
            .expect("the test's folder is writable");
        lab.reload().await;
        lab
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file that only its owner can access. `text` may have the placeholders of [`Lab::fill`].
    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("it is in a folder"))
            .expect("the test's folder is writable");
        fs::write(&path, self.fill(text)).expect("the test's folder is writable");
        fs::set_permissions(path, PermissionsExt::from_mode(0o600))
            .expect("the test's folder is writable");
    }

    /// Concatenates the files `from` into the file `to`.
    fn copy(&self, from: &[&str], to: &str) {
        let read = |name: &&str| fs::read_to_string(self.path(name)).expect("the script wrote it");
        self.write(to, &from.iter().map(read).collect::<String>());
    }

    /// Returns once new sessions have the current configuration files.
    async fn reload(&self) {
        const LOADED_AT: &str = "select pg_conf_load_time()";
        let before = self.postgres.sql(LOADED_AT);
        self.postgres.sql("select pg_reload_conf()");
        until("the server has reloaded", async || {
            (self.postgres.sql(LOADED_AT) != before)
                .then_some(())
                .ok_or(())
        })
        .await;
    }

    /// Makes the server present the certificate `name`.
    async fn present(&self, name: &str) {
        self.copy(&[&format!("{name}.crt")], "postgres/tls.crt");
        self.copy(&[&format!("{name}.key")], "postgres/tls.key");
        self.reload().await;
    }

    fn fill(&self, text: &str) -> String {
        text.replace("{url}", "postgres://app:sesame@{at}")
            .replace("{tls}", "postgres://encrypted:sesame@{at}")
            .replace("{cert}", "postgres://certified@{at}")
            .replace("{at}", "127.0.0.1:{port}/postgres")
            .replace("{named}", "hostaddr=127.0.0.1 {rest} user=encrypted")
            .replace("{rest}", "port={port} dbname=postgres password=sesame")
            .replace("{port}", self.postgres.port())
            .replace("{socket}", "{dir}/postgres")
            .replace(
                "{dir}",
                self.folder
                    .path()
                    .to_str()
                    .expect("the folder's name is UTF-8"),
            )
    }

    /// Runs psql and gcache for each row, and panics with all that differ from their expectation.
    ///
    /// A row is `WHO | VARIABLES | STRING | TEXT`. `WHO` connects: `both`, `neither`, only `psql` or only `gcache`. A
    /// number after it is the first version of psql to compare with. `TEXT` is a part of gcache's stderr.
    async fn compare(&self, context: &str, rows: &str) {
        let mut failures = Vec::new();
        for row in rows.lines().filter(|row| !row.trim().is_empty()) {
            let filled = self.fill(row);
            let columns: Vec<_> = filled.split('|').map(str::trim).collect();
            let (who, since) = columns[0].split_once(' ').unwrap_or((columns[0], "0"));
            let (string, text) = (columns[2], columns.get(3).copied().unwrap_or_default());
            let mut env = vec![("HOME", "empty"), ("PGSYSCONFDIR", "empty")];
            env.extend(
                columns[1]
                    .split_whitespace()
                    .filter_map(|it| it.split_once('=')),
            );
            let start = |name| Start::new(name, self.folder.path()).env(&env);
            let psql = start("psql").program(&self.psql, &["-Xwc", "select from items", string]);
            let gcache = start("gcache").gcache(&[
                "group",
                "init",
                "items",
                "--no-follow",
                "--origin",
                string,
            ]);
            let (psql, gcache) = (psql.ended().await, gcache.ended().await);
            let is_compared = self.version >= since.parse().expect("a version is a number");
            if is_compared && (psql.code == Some(0)) != matches!(who, "both" | "psql") {
                failures.push(format!("{row}\n    psql: {}", psql.stderr));
            }
            let is_hidden =
                |text: &&str| !gcache.stderr.contains(text) && !gcache.stdout.contains(text);
            let is_clean = [PASSWORD, "invalid peer", "fatal alert", "panicked"]
                .iter()
                .all(is_hidden);
            let connects = gcache.code == Some(0);
            if connects != matches!(who, "both" | "gcache")
                || !gcache.stderr.contains(text)
                || !is_clean
            {
                failures.push(format!("{row}\n    gcache: {}", gcache.stderr));
            }
        }
        assert!(failures.is_empty(), "{context}:\n{}", failures.join("\n"));
    }
}
