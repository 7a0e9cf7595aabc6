//! A PostgreSQL server of the test's own with a `gcache dev` in front of it.

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use super::dev::Dev;
use crate::testkit::http::{Answer, ask_raw, get, request};
use crate::testkit::postgres::{Postgres, Tls};
use crate::testkit::wait::until;

/// `gate()` blocks while the table `closed` has a row. The calling statement keeps its snapshot.
pub(crate) const GATE: &str = "create table closed (); \
    create function gate() returns text volatile language plpgsql as $$ begin \
    while exists (select from closed) loop perform pg_sleep(0.02); end loop; return ''; end $$;";

/// The server and gcache. The server outlives gcache.
pub(crate) struct Fronted {
    pub(crate) dev: Dev,
    pub(crate) postgres: Postgres,
    _folder: TempDir,
}

/// Starts only a server, and runs `sql` on it.
pub(crate) fn server(sql: &str, settings: &[&str], tls: Option<Tls>) -> (TempDir, Postgres) {
    let folder = tempfile::tempdir().expect("a temporary folder can be created");
    let postgres = Postgres::start(folder.path(), settings, tls);
    postgres.sql(sql);
    (folder, postgres)
}

impl Fronted {
    /// Starts a server, runs `sql` on it, and starts a single-node `gcache dev` with these groups.
    pub(crate) async fn start(sql: &str, groups: &str, set: &[&str]) -> Self {
        let (folder, postgres) = server(sql, &[], None);
        let url = postgres.url().to_owned();
        Self::before(folder, postgres, &url, groups, set).await
    }

    /// Starts a `gcache dev` in front of the server at `url`, which may be down.
    pub(crate) async fn before(
        folder: TempDir,
        postgres: Postgres,
        url: &str,
        groups: &str,
        set: &[&str],
    ) -> Self {
        let dev = dev(&folder, url, groups, set, &[]).await;
        Self {
            dev,
            postgres,
            _folder: folder,
        }
    }

    /// Requests one key, which is percent-encoded here.
    pub(crate) async fn get(&self, group: &str, key: &str) -> Answer {
        get(self.dev.http, &path(group, key)).await
    }

    /// Requests a key until it is served. On a busy machine, the first login can exceed a short `origin.timeout`.
    pub(crate) async fn warm_up(&self, group: &str, key: &str) {
        until("the first load succeeds", async || {
            let answer = self.get(group, key).await;
            (answer.status == 200).then_some(()).ok_or(answer)
        })
        .await;
    }

    /// Requests many keys at once, and returns their results in order.
    pub(crate) async fn get_many(&self, group: &str, keys: &[&str]) -> Vec<Value> {
        let body = json!({ "keys": keys }).to_string();
        let headers = [("content-type", "application/json")];
        let path = format!("/v1/{group}");
        let request = request("POST", &path, &headers, body.as_bytes());
        let answer = ask_raw(self.dev.http, &request).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let results = answer.json()["results"].take();
        results.as_array().expect("a result for each key").clone()
    }

    /// The number of successful load statements, according to PostgreSQL.
    pub(crate) fn loads(&self) -> u64 {
        self.postgres.statements("SELECT q.k, CASE%")
    }

    /// The number of gcache's connections, according to PostgreSQL.
    pub(crate) fn connections(&self) -> usize {
        let text = "select count(*) from pg_stat_activity where application_name like 'gcache/%'";
        let count = self.postgres.sql(text);
        count.parse().expect("a count is a number")
    }

    /// Requests a key in the background.
    pub(crate) fn spawn_get(&self, group: &str, key: &str) -> JoinHandle<Answer> {
        let (http, path) = (self.dev.http, path(group, key));
        tokio::spawn(async move { get(http, &path).await })
    }

    /// Requests each `key-N` of the group `rows` after `from` once, until one is served. Returns its number.
    pub(crate) async fn until_miss_served(&self, from: usize) -> usize {
        let mut row = from;
        until("misses are served", async || {
            row += 1;
            let answer = self.get("rows", &format!("key-{row}")).await;
            (answer.status == 200).then_some(row).ok_or(answer)
        })
        .await
    }
}

/// A `gcache dev` of one node with the origin `url`, its groups in `folder`.
pub(crate) async fn dev(
    folder: &TempDir,
    url: &str,
    groups: &str,
    set: &[&str],
    env: &[(&str, &str)],
) -> Dev {
    let file = folder.path().join("groups.toml");
    std::fs::write(&file, groups).expect("the test's folder is writable");
    let file = file.to_str().expect("the folder's name is UTF-8");
    let mut args = vec!["--nodes", "1", "--origin", url, "--groups", file];
    args.extend(set.iter().flat_map(|set| ["--set", set]));
    Dev::start_in(env, &args).await
}

/// The path of a key, every byte of it percent-encoded.
pub(crate) fn path(group: &str, key: &str) -> String {
    let key: String = key.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("/v1/{group}/{key}")
}

/// A group on a table.
pub(crate) fn table(name: &str, table: &str, key: &str, value: &str) -> String {
    format!(
        "[groups.{name}]\ntable = '{table}'\nkey_column = '{key}'\nvalue_column = '{value}'\n\
         ttl = '60s'\nerror_ttl = '100ms'\n"
    )
}

/// A group on a query.
pub(crate) fn query(name: &str, key_type: &str, query: &str) -> String {
    format!(
        "[groups.{name}]\nquery = '''{query}'''\nkey_type = '{key_type}'\n\
         ttl = '60s'\nerror_ttl = '100ms'\n"
    )
}
