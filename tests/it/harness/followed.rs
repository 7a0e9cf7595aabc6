//! A cluster that follows the WAL of a PostgreSQL server of the test's own.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

use super::fronted::{path, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::cluster::RPC_TIMEOUT;
use crate::testkit::http::{Answer, ask_raw, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::process::GCACHE;
use crate::testkit::processes::{Processes, index_of};
use crate::testkit::wait::{until, until_every, until_in};

/// The interval between two runs of `gcache changes status`, each of which starts a process.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// Selects a `Gcache-After` token for everything committed so far.
pub(crate) const TOKEN_SQL: &str =
    "select left(pg_walfile_name(l), 8) || ':' || l from pg_current_wal_insert_lsn() l";

/// Creates the nodes' role, which is not a superuser. It exists before the test's SQL runs.
const ROLE: &str = "create role cache login replication password 'sesame'; \
    alter default privileges grant select on tables to cache; \
    alter default privileges grant usage on schemas to cache;";

/// Publishes every logged table, unless the test's SQL has created the publication.
const PUBLISH: &str = "do $$ declare t regclass; begin \
    if exists (select from pg_publication where pubname = 'gcache') then return; end if; \
    create publication gcache; \
    if current_setting('server_version_num')::int >= 180000 then \
      execute 'alter publication gcache set (publish_generated_columns = stored)'; end if; \
    for t in select oid from pg_class where relkind in ('r', 'p') and relpersistence = 'p' \
      and not relispartition and oid >= 16384 loop \
      execute format('alter publication gcache add table %s', t); end loop; end $$";

/// The record of a setup with `--no-guard`. With the guard, a test could not leave gcache to notice a migration itself.
pub(crate) const WAIVE_GUARD: &str =
    r#"comment on publication gcache is 'gcache changes sql: {"guard":false}'"#;

/// What [`Followed::start`] starts. The default is one node without tables or groups.
#[derive(Clone, Copy)]
pub(crate) struct Options<'a> {
    pub(crate) nodes: usize,
    /// Creates the tables, as superuser.
    pub(crate) sql: &'a str,
    /// The groups file.
    pub(crate) groups: &'a str,
    /// Settings of all gcache processes, as `section.key=value`.
    pub(crate) set: &'a [&'a str],
    /// PostgreSQL settings in addition to `wal_level=logical` and `synchronous_commit=on`, which they override.
    pub(crate) postgres: &'a [&'a str],
    /// The executable of all processes and commands.
    pub(crate) executable: &'a Path,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self {
            nodes: 1,
            sql: "",
            groups: "",
            set: &[],
            postgres: &[],
            executable: Path::new(*GCACHE),
        }
    }
}

/// Nodes, one frontend and their database. The server outlives gcache.
pub(crate) struct Followed {
    pub(crate) cluster: Processes,
    pub(crate) postgres: Postgres,
    _folder: TempDir,
}

/// A server with logical WAL, the role `cache`, the tables of `options.sql` and the publication `gcache`.
pub(crate) fn logical_server(options: &Options<'_>) -> (TempDir, Postgres) {
    let defaults = ["wal_level=logical", "synchronous_commit=on"];
    let (folder, postgres) = server(ROLE, &[&defaults, options.postgres].concat(), None);
    postgres.sql(options.sql);
    postgres.sql(&format!("{PUBLISH}; {WAIVE_GUARD}"));
    (folder, postgres)
}

/// Whether the server is a minor release on which a change of the publication costs a new slot.
pub(crate) fn is_old_minor(postgres: &Postgres) -> bool {
    let query = "select v < 150013 or v between 160000 and 160008 or v between 170000 and 170004 \
        from cast(current_setting('server_version_num') as int) v";
    postgres.sql(query) == "t"
}

/// The URL of these servers for the role `cache`.
pub(crate) fn origin_url(servers: &[&Postgres]) -> String {
    let host = |server: &&Postgres| format!("127.0.0.1:{}", server.port());
    let hosts: Vec<String> = servers.iter().map(host).collect();
    format!("postgres://cache:sesame@{}/postgres", hosts.join(","))
}

/// A table group with `follow = true`. Its TTL outlasts every test, and more fields can be appended.
pub(crate) fn followed_table(name: &str, relation: &str, key: &str, value: &str) -> String {
    table(name, relation, key, value).replace("'60s'", "'1h'") + "follow = true\n"
}

/// Whether the response is marked `detail=behind`.
pub(crate) fn is_behind(answer: &Answer) -> bool {
    answer.cache_status().contains("behind")
}

/// Whether the response came from the cache.
pub(crate) fn is_hit(answer: &Answer) -> bool {
    let mut parameters = answer.cache_status().split(';');
    parameters.any(|parameter| parameter.trim() == "hit")
}

/// Whether an isolated node has served the response. Its hit may be of an entry that it keeps for only 2 s.
pub(crate) fn is_isolated(answer: &Answer) -> bool {
    answer.cache_status().ends_with("detail=isolated")
}

impl Followed {
    /// Starts everything, applies the groups, and waits until every node is current.
    pub(crate) async fn start(options: Options<'_>) -> Self {
        let (folder, postgres) = logical_server(&options);
        let url = origin_url(&[&postgres]);
        let followed = Self::without_groups(folder, postgres, &url, &options).await;
        followed.apply(options.groups).await;
        followed.current().await;
        followed
    }

    /// Starts a cluster without groups whose origin is `url`.
    pub(crate) async fn without_groups(
        folder: TempDir,
        postgres: Postgres,
        url: &str,
        options: &Options<'_>,
    ) -> Self {
        let builder = Builder::new(options.nodes)
            .frontends(1)
            .origin(url)
            .executable(options.executable)
            // The checker deletes wrong entries, which would hide a missed invalidation.
            .set(&["changes.checks_per_second=0"])
            .set(options.set);
        let cluster = builder.spawn();
        if options.nodes == 2 {
            until_both_own_partitions(&cluster).await;
        } else {
            cluster.complete(options.nodes).await;
        }
        cluster.ready(0).await;
        Self {
            cluster,
            postgres,
            _folder: folder,
        }
    }

    /// Applies a groups file, which must succeed. The file is `groups.toml` in the cluster's folder.
    pub(crate) async fn apply(&self, groups: &str) {
        self.cluster.apply(groups).await;
    }

    /// The output of `gcache changes status --json`.
    pub(crate) async fn status(&self) -> Value {
        self.cluster.json(&["changes", "status"]).await
    }

    /// Waits until the status satisfies `condition`, and returns it. The command may fail meanwhile.
    pub(crate) async fn until_status(
        &self,
        claim: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        until_every(STATUS_INTERVAL, claim, async || {
            let ended = self.cluster.operate(&["changes", "status", "--json"]).await;
            match serde_json::from_str(&ended.stdout) {
                Ok(status) if condition(&status) => Ok(status),
                _ => Err(ended.stdout + &ended.stderr),
            }
        })
        .await
    }

    /// Waits until every running node has applied the newest epoch and is current for all followed groups.
    pub(crate) async fn current(&self) {
        let epoch = self.cluster.state().await.epoch();
        for node in self.cluster.running() {
            until("the node applies the epoch", async || {
                let applied = self.cluster.applied(node, RPC_TIMEOUT).await?.epoch();
                (applied >= epoch).then_some(()).ok_or(applied.to_string())
            })
            .await;
            self.cluster.tells(node, "changes: current").await;
        }
    }

    /// The index of the reader.
    pub(crate) async fn reader(&self) -> usize {
        let has_reader = |status: &Value| status["reader"].is_string();
        node_index(&self.until_status("there is a reader", has_reader).await["reader"])
    }

    /// The index of the spare, once it has a copy of the reader's slot.
    pub(crate) async fn spare(&self) -> usize {
        let is_ready = |status: &Value| status["spare_ready"] == true;
        node_index(&self.until_status("the spare has a copy", is_ready).await["spare"])
    }

    /// Runs SQL as superuser.
    pub(crate) fn sql(&self, text: &str) -> String {
        self.postgres.sql(text)
    }

    /// A superuser's connection, for open transactions and for many statements in a row.
    pub(crate) async fn connect(&self) -> Client {
        let connected = tokio_postgres::connect(self.postgres.url(), NoTls).await;
        let (client, connection) = connected.expect("the server accepts its superuser");
        tokio::spawn(connection);
        client
    }

    /// A `Gcache-After` token for everything committed so far.
    pub(crate) fn token(&self) -> String {
        self.sql(TOKEN_SQL)
    }

    /// Reads one key, which is percent-encoded here.
    pub(crate) async fn get(&self, group: &str, key: &str) -> Answer {
        self.cluster.get(0, &path(group, key)).await
    }

    /// Reads one key with `Gcache-After`.
    pub(crate) async fn get_after(&self, group: &str, key: &str, after: &str) -> Answer {
        let request = request("GET", &path(group, key), &[("gcache-after", after)], b"");
        ask_raw(self.cluster.http(0), &request).await
    }

    /// Waits until the key is an unmarked hit with this value.
    pub(crate) async fn cached(&self, group: &str, key: &str, value: &str) {
        until(&format!("{group}/{key} is cached as {value}"), async || {
            let answer = self.get(group, key).await;
            let is_cached = is_hit(&answer) && !is_behind(&answer) && !is_isolated(&answer);
            let is_expected = is_cached && answer.status == 200 && answer.text() == value;
            is_expected.then_some(()).ok_or(answer)
        })
        .await;
    }

    /// Waits until reads of the key return 404.
    pub(crate) async fn absent(&self, group: &str, key: &str) {
        until(&format!("{group}/{key} is absent"), async || {
            let answer = self.get(group, key).await;
            (answer.status == 404).then_some(()).ok_or(answer)
        })
        .await;
    }

    /// The group's generation according to the leader. Every reset increases it.
    pub(crate) async fn generation(&self, group: &str) -> u32 {
        self.cluster.generation(group).await
    }

    /// The number of resets, once the first start of every group is counted. The reader counts a start
    /// after the nodes have applied it.
    pub(crate) async fn resets(&self) -> f64 {
        let groups = self.cluster.state().await.cache_groups().len();
        let resets = || self.metric("gcache_changes_resets_total", &[]);
        until_in("the reset count", groups as f64.., resets).await
    }

    /// The sum of a metric over all running nodes. Labels are written as `name="value"`.
    pub(crate) async fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        self.cluster.node_sum(name, labels).await
    }
}

/// A new cluster of two nodes keeps a single voter, so it is never [complete](Processes::complete).
async fn until_both_own_partitions(cluster: &Processes) {
    until("both nodes own partitions", async || {
        let state = cluster.agreed(Duration::from_secs(5)).await?;
        let owners = state
            .members()
            .filter(|it| state.table().owned_by(it.id) > 0);
        let mut partitions = state.table().iter();
        let is_ready = owners.count() == 2
            && partitions.all(|(_, it)| it.standby.is_some() && it.move_to.is_none());
        is_ready.then_some(()).ok_or(state.epoch().to_string())
    })
    .await;
}

fn node_index(name: &Value) -> usize {
    name.as_str()
        .and_then(index_of)
        .expect("the status names the node")
}
