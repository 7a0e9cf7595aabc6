//! A joined result outlasts the changes of rows that it neither contains nor refers to.

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{group, query, start};
use crate::harness::followed::{Followed, Options, is_hit};
use crate::testkit::resp::Reply;
use crate::testkit::wait::until_eq;

/// Folder `n` has the entry and the document `n`. `held` logs each call, and waits for an advisory lock.
const WIKI: &str = "create table people (id uuid primary key, name text); \
    create table drafts (id text primary key, body text); \
    create table documents (id bigint primary key, owner uuid not null references people, draft text, parent int); \
    create table entries (id int primary key, folder int, document int not null references documents); \
    insert into people select md5(n::text)::uuid, 'first' from generate_series(1, 9) n; \
    insert into drafts select n, 'first' from generate_series(1, 9) n; \
    insert into documents select n, md5(n::text)::uuid, n, null from generate_series(1, 9) n; \
    insert into entries select n, n, n from generate_series(1, 9) n; \
    create function held(int) returns int immutable language plpgsql as $$ begin raise log 'executed'; \
      while not pg_try_advisory_xact_lock_shared(1) loop perform pg_sleep(0.01); end loop; return $1; end $$;";

const LIST: &str = "SELECT held(e.id) AS entry, e.document, d.*, r.id, r.body, p.id, p.name, u.draft AS parent_draft \
    FROM entries e JOIN documents d ON d.id = e.document LEFT JOIN drafts r ON r.id = d.draft \
    INNER JOIN people p ON p.id = d.owner LEFT JOIN documents u ON u.id = d.parent \
    WHERE e.folder = $1 ORDER BY e.id";

/// Changes each table, but nothing that folder 1 shows.
const UNRELATED: &str = "with r as (insert into drafts values (gen_random_uuid(), 'new') returning id) \
      update documents set draft = r.id from r where documents.id = 9; \
    insert into people values (gen_random_uuid(), 'new'); \
    update people set name = random() where id = md5('9')::uuid; \
    insert into entries select max(id) + 1, 9, 9 from entries";

async fn start_wiki(nodes: usize) -> Followed {
    start(nodes, WIKI, &group("shop", "", &[("list", LIST)])).await
}

/// Repeats the unrelated write until the result outlasts it. On a busy machine, a revalidation can time out.
async fn outlasts_unrelated(f: &Followed) {
    until_eq("the result is kept", true, async || {
        f.get_after("shop", "list/1", "now").await;
        f.sql(UNRELATED);
        is_hit(&f.get_after("shop", "list/1", "now").await)
    })
    .await;
}

fn executions(f: &Followed) -> usize {
    f.postgres.log().matches("executed\n").count()
}

/// One column of each row of folder 1.
async fn column(f: &Followed, name: &str) -> Value {
    let rows = f.get_after("shop", "list/1", "now").await.json();
    let rows = rows.as_array().expect("an array").iter();
    rows.map(|row| row[name].clone()).collect()
}

#[tokio::test]
async fn a_result_is_kept_unless_it_contains_or_refers_to_a_changed_row() {
    let f = start_wiki(3).await;
    for (write, name, expected) in [
        (
            "update drafts set body = 'edited' where id = '1'",
            "body",
            json!(["edited"]),
        ),
        (
            "update people set name = 'edited' where id = md5('1')::uuid",
            "name",
            json!(["edited"]),
        ),
        (
            "update documents set draft = 'missing' where id = 1",
            "body",
            json!([null]),
        ),
        (
            "insert into drafts values ('missing', 'found')",
            "body",
            json!(["found"]),
        ),
        (
            "update drafts set id = 'other' where id = 'missing'",
            "body",
            json!([null]),
        ),
        (
            "update drafts set id = 'missing' where id = '2'",
            "body",
            json!(["first"]),
        ),
        (
            "delete from drafts where id = 'missing'",
            "body",
            json!([null]),
        ),
        (
            "update documents set parent = 3 where id = 1",
            "parent_draft",
            json!(["3"]),
        ),
        (
            "update documents set draft = '4' where id = 3",
            "parent_draft",
            json!(["4"]),
        ),
        (
            "update entries set folder = 1 where id = 5",
            "entry",
            json!([1, 5]),
        ),
        ("truncate drafts", "body", json!([null, null])),
    ] {
        outlasts_unrelated(&f).await;
        f.sql(&format!("{write}; {UNRELATED}"));
        assert_eq!(column(&f, name).await, expected, "{write}");
    }
}

#[tokio::test]
async fn a_page_outlasts_updates_that_cannot_move_a_row_while_its_keys_are_unique() {
    let page = "SELECT d.id AS document, d.draft, r.body FROM documents d LEFT JOIN drafts r ON r.id = d.draft \
        ORDER BY d.parent, d.id LIMIT 1 OFFSET $1";
    let full =
        "alter table documents replica identity full; alter table drafts replica identity full";
    let f = start(
        1,
        &[WIKI, full].concat(),
        &group("shop", "", &[("list", page)]),
    )
    .await;
    for (write, name, expected) in [
        (
            "update documents set draft = '3' where id = 2",
            "draft",
            json!(["3"]),
        ),
        (
            "update documents set parent = 1 where id = 5",
            "document",
            json!([1]),
        ),
    ] {
        outlasts_unrelated(&f).await;
        f.sql(write);
        assert_eq!(column(&f, name).await, expected, "{write}");
    }
    outlasts_unrelated(&f).await;
    // The skipped row now appears twice.
    f.sql(
        "alter table drafts drop constraint drafts_pkey; insert into drafts values ('5', 'copy')",
    );
    until_eq("the first row", json!([5]), async || {
        column(&f, "document").await
    })
    .await;
}

#[tokio::test]
async fn a_read_by_text_is_kept_without_a_query() {
    let f = start_wiki(1).await;
    let read = async || match query(&f, &[LIST, "AFTER", "now", "ARGS", "1"]).await {
        Reply::Bulk(table) => String::from_utf8_lossy(&table).into_owned(),
        _ => String::new(),
    };
    until_eq("the result is kept", true, async || {
        read().await;
        let before = executions(&f);
        f.sql(UNRELATED);
        read().await.contains("first") && executions(&f) == before
    })
    .await;
    f.sql("update drafts set body = 'edited' where id = '1'");
    assert!(read().await.contains("edited"));
}

#[tokio::test]
async fn a_row_that_violates_its_foreign_key_appears_when_it_gets_a_match() {
    let f = start_wiki(1).await;
    outlasts_unrelated(&f).await;
    f.sql("set session_replication_role = replica; delete from people where id = md5('1')::uuid");
    assert_eq!(column(&f, "name").await, json!([]));
    f.sql(UNRELATED);
    assert_eq!(column(&f, "name").await, json!([]));
    f.sql("insert into people values (md5('1')::uuid, 'restored')");
    assert_eq!(column(&f, "name").await, json!(["restored"]));
}

#[tokio::test]
async fn a_commit_during_the_load_is_not_missed() {
    let f = start_wiki(1).await;
    outlasts_unrelated(&f).await;
    let (holder, before) = (f.connect().await, executions(&f));
    let lock = holder.batch_execute("select pg_advisory_lock(1)");
    lock.await.expect("the server is up");
    f.sql("update documents set draft = '2' where id = 1");
    let commit = async {
        until_eq("the load has begun", true, async || executions(&f) > before).await;
        f.sql("update drafts set body = 'edited' where id = '2'");
        // A later barrier must not become the load's checkpoint.
        let _barrier = query(&f, &[LIST, "AFTER", "now", "CACHED", "ARGS", "9"]).await;
        drop(holder);
    };
    tokio::join!(column(&f, "body"), commit);
    f.sql(UNRELATED);
    assert_eq!(column(&f, "body").await, json!(["edited"]));
}

#[tokio::test]
async fn a_new_reader_keeps_no_earlier_result_but_later_ones() {
    let mut f = start_wiki(3).await;
    outlasts_unrelated(&f).await;
    f.spare().await;
    f.sql("update drafts set body = 'edited' where id = '1'");
    // The first reader finishes the update, so the second need not see it.
    f.get_after("shop", "list/2", "now").await;
    let reader = f.reader().await;
    f.cluster.kill(&[reader]);
    f.current().await;
    assert_eq!(column(&f, "body").await, json!(["edited"]));
    outlasts_unrelated(&f).await;
}

#[tokio::test]
async fn a_reader_that_was_frozen_keeps_no_result_by_its_old_log() {
    let f = start_wiki(3).await;
    outlasts_unrelated(&f).await;
    f.spare().await;
    let reader = f.reader().await;
    f.cluster.process(reader).signal(Signal::SIGSTOP);
    f.sql("update drafts set body = 'edited' where id = '1'");
    until_eq("the reader is replaced", true, async || {
        f.reader().await != reader
    })
    .await;
    f.cluster.process(reader).signal(Signal::SIGCONT);
    f.sql(UNRELATED);
    f.current().await;
    assert_eq!(column(&f, "body").await, json!(["edited"]));
    outlasts_unrelated(&f).await;
}

#[tokio::test]
async fn the_removal_of_obsolete_results_spares_a_joined_one() {
    let wide = "SELECT repeat('x', 20000) AS t, count(*) + $1::int AS n FROM people";
    let f = Followed::start(Options {
        sql: WIKI,
        groups: &group("shop", "", &[("list", LIST), ("wide", wide)]),
        set: &["node.memory=8MiB", "changes.wait=1m"],
        ..Options::default()
    })
    .await;
    outlasts_unrelated(&f).await;
    let removed = async || {
        let name = "gcache_cache_removed_entries_total";
        f.metric(name, &["cause=\"voided\""]).await
    };
    let mut arguments = 0..;
    let mut load_wide = async || {
        let key = format!("wide/{}", arguments.next().expect("endless"));
        f.get_after("shop", &key, "now").await
    };
    until_eq("the result outlasts a sweep", true, async || {
        f.get_after("shop", "list/1", "now").await;
        load_wide().await;
        f.sql(UNRELATED);
        load_wide().await;
        let before = removed().await;
        until_eq("a sweep has removed results", true, async || {
            for _ in 0..20 {
                load_wide().await;
            }
            removed().await > before
        })
        .await;
        is_hit(&f.get_after("shop", "list/1", "now").await)
    })
    .await;
}
