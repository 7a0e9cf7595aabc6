//! The `comparison` of `GCACHE.SESSION`, and the settings under which results are loaded.

use std::net::SocketAddr;

use serde_json::Value;
use tokio_postgres::NoTls;

use super::{group, start};
use crate::harness::followed::{Followed, Options, is_hit, logical_server, origin_url};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::{Block, RESP};
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::{until, until_eq};

const SQL: &str = "create extension pg_trgm; create role app login password 'sesame'; \
    create table notes (id int primary key, body text); insert into notes values (1, 'Katzen');";

/// Has a row only with German stemming. The parameter makes distinct keys.
const SEARCH: &str = "SELECT id FROM notes WHERE body @@ 'Katze'::text AND id <= $1";

const CONFIG: &str = "default_text_search_config";
const THRESHOLD: &str = "pg_trgm.similarity_threshold";
const LOAD_LIBRARY: &str = "select similarity('a', 'b')";

fn groups() -> String {
    group("shop", "max_staleness = '2s'", &[("search", SEARCH)])
}

fn app_url(postgres: &Postgres) -> String {
    origin_url(&[postgres]).replace("cache:", "app:")
}

async fn comparison(gcache: SocketAddr) -> Value {
    until("a comparison is published", async || {
        let reply = Client::connect(gcache)
            .await
            .call("GCACHE.SESSION shop")
            .await;
        let session: Value = match &reply {
            Reply::Bulk(json) => serde_json::from_slice(json).expect("the reply is JSON"),
            _ => Value::Null,
        };
        Some(session["comparison"].clone())
            .filter(Value::is_object)
            .ok_or(reply)
    })
    .await
}

/// The names of the settings for which a hook would bypass the cache, in a new session that has run `sql`.
async fn differences(gcache: SocketAddr, url: &str, sql: &str) -> String {
    let (client, connection) = tokio_postgres::connect(url, NoTls)
        .await
        .expect("the role can log in");
    tokio::spawn(connection);
    client.batch_execute(sql).await.expect("the SQL is valid");
    let query = format!(
        "select coalesce(string_agg(key, ' ' order by key), '') from jsonb_each('{}') where not value ? \
         left(encode(sha256(convert_to(coalesce(current_setting(key, true), ''), 'UTF8')), 'hex'), 16)",
        comparison(gcache).await["digests"]
    );
    client
        .query_typed(&query, &[])
        .await
        .expect("any role can read the listed settings")[0]
        .get(0)
}

async fn until_differences(gcache: SocketAddr, url: &str, expected: &str) {
    until_eq(
        "the settings that differ",
        expected.to_owned(),
        async || differences(gcache, url, "").await,
    )
    .await;
}

/// The number of rows that [`SEARCH`] has, if gcache serves it.
async fn found(gcache: SocketAddr, key: u32) -> Option<usize> {
    let mut client = Client::connect(gcache).await;
    let key = key.to_string();
    client
        .send(&resp::encode(&[
            "GCACHE.QUERY",
            "shop",
            SEARCH,
            "ARGS",
            &key,
        ]))
        .await;
    let reply = client.reply().await;
    (reply != Reply::Null).then(|| {
        let result: Value = serde_json::from_str(&reply.text()).expect("the reply is JSON");
        result["rows"].as_array().expect("a result has rows").len()
    })
}

/// Waits until enough keys for every node are served. None may ever have another number of rows.
async fn serves(gcache: SocketAddr, rows: usize) {
    for key in 1..=24 {
        let served = until("the search is served", async || {
            found(gcache, key).await.ok_or(key)
        });
        assert_eq!(served.await, rows);
    }
}

/// Changes the application's settings, and then gcache's as a hook would advise.
async fn follow_the_advice(gcache: SocketAddr, postgres: &Postgres) {
    let app = &app_url(postgres);
    assert_eq!(comparison(gcache).await["role"], "cache");
    for (sql, expected) in [
        ("", ""),
        (LOAD_LIBRARY, ""),
        (
            "set work_mem = '1GB'; set jit = off; set statement_timeout = '1h'; set application_name = 'a'",
            "",
        ),
        ("set enable_seqscan = off", "enable_seqscan"),
        ("set pg_trgm.similarity_threshold = 0.9", THRESHOLD),
    ] {
        assert_eq!(differences(gcache, app, sql).await, expected, "{sql}");
    }
    serves(gcache, 0).await;

    let alter = |role| {
        postgres.sql(&format!(
            "alter role {role} set {CONFIG} = german; alter role {role} set {THRESHOLD} = '0.50'; \
             alter role {role} set \"AI.key\" = 'hunter2'"
        ))
    };
    let all = format!("ai.key {CONFIG} {THRESHOLD}");
    alter("app");
    until_differences(gcache, app, &all).await;
    alter("cache");
    until_differences(gcache, app, "").await;
    assert_eq!(differences(gcache, app, LOAD_LIBRARY).await, "");
    assert_eq!(differences(gcache, postgres.url(), "").await, all);
    assert!(!comparison(gcache).await.to_string().contains("hunter2"));
    serves(gcache, 1).await;

    postgres.sql("delete from notes");
    until_eq("the commit arrives", Some(0), async || {
        found(gcache, 1).await
    })
    .await;
}

#[tokio::test]
async fn a_single_process_adopts_the_settings_of_its_role() {
    let (_folder, postgres) = logical_server(&Options {
        sql: SQL,
        ..Options::default()
    });
    let mut cluster = Builder::new(1).build();
    cluster.write("groups.toml", &groups());
    let (url, host) = (origin_url(&[&postgres]), cluster.hosts[0]);
    let args = format!(
        "serve --origin {url} --groups groups.toml --id n1 --host {host} --set resp.deadline=1m"
    );
    let args: Vec<_> = args.split(' ').collect();
    cluster.nodes[0] = Some(Start::new("n1", cluster.folder()).gcache(&args));
    until("the server is listening", async || {
        tokio::net::TcpStream::connect((host, RESP)).await
    })
    .await;
    follow_the_advice((host, RESP).into(), &postgres).await;
}

#[tokio::test]
async fn a_cluster_adopts_the_settings_of_its_role_and_a_new_reader_keeps_them() {
    let mut f = start(3, SQL, &groups()).await;
    follow_the_advice(f.cluster.resp(0), &f.postgres).await;
    let (generation, reader) = (f.generation("shop").await, f.reader().await);
    f.sql("alter role cache set work_mem = '8MB'");
    f.spare().await;
    f.cluster.stop(reader).await;
    f.sql("insert into notes values (1, 'Katzen')");
    f.cached("shop", "search/1", r#"[{"id":1}]"#).await;
    assert_eq!(f.generation("shop").await, generation);
}

#[tokio::test]
async fn no_result_is_loaded_under_a_reloaded_configuration_before_it_is_published() {
    let f = start(1, SQL, &groups().replace("'2s'", "'1h'")).await;
    let gcache = f.cluster.resp(0);
    serves(gcache, 0).await;
    let before = comparison(gcache).await;
    f.sql(&format!("alter system set {CONFIG} = german"));
    f.sql("select pg_reload_conf()");
    let mut key = 100;
    until("the new value is published", async || {
        key += 1;
        let rows = found(gcache, key).await;
        let has_changed = comparison(gcache).await != before;
        assert!(has_changed || rows != Some(1));
        has_changed.then_some(()).ok_or(key)
    })
    .await;
    assert_eq!(differences(gcache, &app_url(&f.postgres), "").await, "");
    serves(gcache, 1).await;
}

#[tokio::test]
async fn a_node_with_other_options_caches_nothing_and_still_serves_reads_by_name() {
    let mut f = start(3, SQL, &groups().replace("'2s'", "'1h'")).await;
    let (gcache, node) = (f.cluster.resp(0), (f.reader().await + 1) % 3);
    f.cluster.stop(node).await;
    f.cluster.origin += &format!("?options=-c%20{CONFIG}%3Dgerman");
    f.cluster.run(node);
    f.cluster.complete(3).await;
    f.current().await;
    let (mut key, mut is_refused, mut is_uncached) = (0, false, false);
    until("both kinds of read have reached the node", async || {
        key += 1;
        let rows = found(gcache, key).await;
        assert_ne!(rows, Some(1));
        is_refused |= rows.is_none();
        for is_repeat in [false, true] {
            let answer = f.get("shop", &format!("search/{key}")).await;
            assert!(
                answer.status == 200 && (answer.text() == "[]" || !is_hit(&answer)),
                "{answer:?}"
            );
            is_uncached |= is_repeat && !is_hit(&answer);
        }
        (is_refused && is_uncached && key >= 24)
            .then_some(())
            .ok_or(key)
    })
    .await;
}

#[tokio::test]
async fn behind_a_pooler_the_settings_are_those_of_its_sessions() {
    let (folder, postgres) = logical_server(&Options {
        sql: SQL,
        ..Options::default()
    });
    let block = Block::claim();
    let pooler = PgBouncer::start(&postgres, folder.path(), block.outside()).await;
    // A superuser, who can read settings that the application cannot.
    let direct = format!(
        "changes.url={}?application_name=direct&options=-c%20enable_sort%3Doff",
        postgres.url()
    );
    let options = Options {
        set: &[
            resp::ENABLE,
            "resp.deadline=1m",
            "origin.pooler=transaction",
            &direct,
        ],
        ..Options::default()
    };
    let f = Followed::without_groups(folder, postgres, &pooler.url(), &options).await;
    f.apply(&groups()).await;
    let (gcache, app) = (f.cluster.resp(0), app_url(&f.postgres));
    for url in [&app, &pooler.url()] {
        assert_eq!(differences(gcache, url, "").await, "");
    }
    assert!(comparison(gcache).await["digests"]["session_replication_role"].is_array());
    serves(gcache, 0).await;

    // The new name shows that gcache has seen the change while the pooler's sessions lack it.
    f.sql(&format!(
        "alter database postgres set {CONFIG} = german; alter database postgres set a.b = 1"
    ));
    until("the name is listed", async || {
        comparison(gcache).await["digests"]
            .get("a.b")
            .map(drop)
            .ok_or("no")
    })
    .await;
    f.sql("select pg_terminate_backend(pid) from pg_stat_activity \
         where backend_type = 'client backend' and pid <> pg_backend_pid() and application_name <> 'direct'");
    until_differences(gcache, &app, "").await;
    serves(gcache, 1).await;
}

#[tokio::test]
async fn hidden_role_settings_and_a_missing_library_are_tolerated() {
    let sql = format!(
        "{SQL} revoke select on pg_db_role_setting from public; create extension fuzzystrmatch; \
         update pg_proc set probin = '$libdir/missing' where probin like '%fuzzystrmatch'"
    );
    let (folder, postgres) = logical_server(&Options {
        sql: &sql,
        ..Options::default()
    });
    let url = origin_url(&[&postgres]) + "?options=-c%20shop.region%3Deu";
    let options = Options {
        set: &[resp::ENABLE, "resp.deadline=1m"],
        ..Options::default()
    };
    let f = Followed::without_groups(folder, postgres, &url, &options).await;
    f.apply(&groups()).await;
    let (gcache, app) = (f.cluster.resp(0), app_url(&f.postgres));
    assert_eq!(differences(gcache, &app, "").await, "shop.region");
    f.sql(&format!("alter role cache set {THRESHOLD} = 0.9"));
    until_differences(gcache, &app, &format!("{THRESHOLD} shop.region")).await;
    serves(gcache, 0).await;
}
