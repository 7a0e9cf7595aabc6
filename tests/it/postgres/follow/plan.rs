//! `gcache group plan` refuses what cannot be followed, and each remedy that it prints works.

use serde_json::Value;

use crate::harness::followed::{Options, followed_table, is_old_minor, logical_server, origin_url};
use crate::harness::fronted::{query, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;

const SCHEMA: &str = include_str!("plan.sql");

const ORDERS: &str = "SELECT id, v FROM orders WHERE id = ANY($1)";

const JOINED: &str = "SELECT o.id, (SELECT max(p.v) FROM items i JOIN products p ON p.id = i.product_id \
    WHERE i.order_id = o.id) FROM orders o WHERE o.id = ANY($1)";

const BY_ID: &str = "{ table = 'orders', columns = ['id'] }";

const BY_ORDER: &str = "{ table = 'items', columns = ['order_id'] }";

/// A group named `NAME` with a `follow` list.
fn listed(key_type: &str, text: &str, entries: &[&str]) -> String {
    query("NAME", key_type, text) + &format!("follow = [{}]\n", entries.join(", "))
}

fn own(relation: &str, key: &str) -> String {
    followed_table("NAME", relation, key, "v")
}

/// The orders group with one more entry.
fn with_entry(entry: &str) -> String {
    listed("bigint", ORDERS, &[BY_ID, entry])
}

/// The joined group, which follows products by this mapping.
fn mapped(keys: &str) -> String {
    let mapping = format!("{{ table = 'products', columns = ['id'], keys = '{keys}' }}");
    listed("bigint", JOINED, &[BY_ID, BY_ORDER, &mapping])
}

/// A group with text keys that follows one column.
fn by_text(relation: &str, column: &str) -> String {
    let entry = format!("{{ table = '{relation}', columns = ['{column}'] }}");
    listed("text", "SELECT k, k FROM unnest($1) k", &[&entry])
}

/// Groups, each with words of its only error.
fn refused_definitions() -> Vec<(String, &'static str)> {
    let on_view = table("NAME", "order_view", "id", "v") + &format!("follow = [{BY_ID}]\n");
    let wrong_key = table("NAME", "products", "id", "v")
        + "follow = [{ table = 'products', columns = ['category'] }]\n";
    let parts = "SELECT id, v FROM parts WHERE id = ANY($1)";
    let lowered = "SELECT k, v FROM unnest($1) k JOIN users ON email = lower(k)";
    vec![
        (
            listed("bigint", JOINED, &[BY_ID, BY_ORDER]),
            "the group reads public.products, which follow does not list",
        ),
        (on_view, "the group reads public.items"),
        (own("guarded", "id"), "the group reads public.products"),
        (
            listed(
                "bigint",
                parts,
                &["{ table = 'parts_1', columns = ['id'] }"],
            ),
            "the group reads public.parts,",
        ),
        (
            listed(
                "bigint",
                "SELECT id, v FROM copied WHERE id = ANY($1)",
                &[BY_ID],
            ),
            "ignore = true } to rely on the ttl",
        ),
        (own("order_view", "id"), "order_view is a view"),
        (own("scratch", "id"), "public.scratch is an unlogged table"),
        (own("copied", "id"), "public.copied is a materialized view"),
        (wrong_key, "but not by its key"),
        (
            with_entry("{ table = 'Items', reset = true }"),
            "Items, which does not exist",
        ),
        (
            with_entry("{ table = 'items', columns = ['order'] }"),
            "public.items has no column order",
        ),
        (
            with_entry("{ table = 'users', columns = ['email'] }"),
            "not spelled like the group's keys",
        ),
        (by_text("handles", "k"), "is citext"),
        (by_text("blinded", "k"), "has a nondeterministic collation"),
        (by_text("codes", "k"), "is char(n)"),
        (by_text("events", "at"), "has type timestamptz"),
        (by_text("events", "doc"), "has type jsonb"),
        (
            listed(
                "text",
                lowered,
                &["{ table = 'users', columns = ['email'] }"],
            ),
            "applies lower() to the key",
        ),
        (
            own("filtered", "id"),
            "has a row filter for public.filtered",
        ),
        (own("listed", "id"), "has a column list for public.listed"),
        (
            own("shared", "k"),
            "the publication \"other\" has a column list",
        ),
    ]
}

fn refused_mappings() -> Vec<(String, &'static str)> {
    let by_tags = "{ table = 'events', columns = ['tags'], keys = 'SELECT cardinality($1)' }";
    vec![
        (
            mapped("SELECT id FROM parts WHERE id = ANY($1)"),
            "the keys query of products reads public.parts",
        ),
        (
            mapped("SELECT category FROM products WHERE id = ANY($1)"),
            "reads products itself",
        ),
        (
            mapped("SELECT order_id, id FROM items WHERE product_id = ANY($1)"),
            "returns 2 columns; expected 1",
        ),
        (
            mapped("SELECT at FROM events WHERE id = ANY($1)"),
            "cannot cast type timestamp with time zone",
        ),
        (
            mapped("SELECT order_id FROM items WHERE product_id = $1"),
            "use = ANY($1)",
        ),
        (
            mapped("SELECT order_id FROM items WHERE product_id = ANY($1) FOR SHARE"),
            "locks rows",
        ),
        (
            mapped("DELETE FROM items WHERE product_id = ANY($1) RETURNING order_id"),
            "syntax error",
        ),
        (with_entry(by_tags), "is an array"),
    ]
}

fn accepted() -> Vec<String> {
    let copied = "SELECT id, v FROM copied WHERE id = ANY($1)";
    vec![
        own("orders", "id"),
        own("parts", "id"),
        own("parts_2", "id"),
        own("handles", "k"),
        own("blinded", "k"),
        own("codes", "k"),
        own("events", "at"),
        by_text("orders", "id"),
        mapped("SELECT order_id FROM items WHERE product_id = ANY($1) -- a comment"),
        table("NAME", "order_view", "id", "v") + &format!("follow = [{BY_ID}, {BY_ORDER}]\n"),
        listed(
            "bigint",
            copied,
            &[BY_ID, "{ table = 'copied', ignore = true }"],
        ),
        with_entry("{ table = 'handles', reset = true }"),
    ]
}

/// The findings of one severity for each of `groups`, from one plan.
async fn findings(cluster: &Processes, groups: &[String], severity: &str) -> Vec<Vec<String>> {
    let named = groups.iter().enumerate();
    let file: Vec<_> = named
        .map(|(at, group)| group.replace("NAME", &format!("g{at}")))
        .collect();
    cluster.write("groups.toml", &file.concat());
    let ended = cluster
        .operate(&["group", "plan", "groups.toml", "--json"])
        .await;
    let plan: Value = serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}"));
    assert!(!ended.stdout.contains("not checked"), "{ended:?}");
    let all = plan["findings"].as_array().expect("findings are a list");
    let has_error = all.iter().any(|found| found["severity"] == "error");
    assert_eq!(ended.code, Some(has_error.into()), "{ended:?}");
    let of_group = |at: usize| {
        let name = format!("g{at}");
        let found = all
            .iter()
            .filter(|it| it["group"] == name && it["severity"] == severity);
        found
            .map(|it| it["text"].as_str().expect("a finding has text").to_owned())
            .collect()
    };
    (0..groups.len()).map(of_group).collect()
}

async fn errors(cluster: &Processes, group: &str) -> Vec<String> {
    findings(cluster, &[group.to_owned()], "error")
        .await
        .remove(0)
}

#[track_caller]
fn assert_found(found: &[String], expected: &[&str]) {
    let mut pairs = found.iter().zip(expected);
    let matches = found.len() == expected.len() && pairs.all(|(text, words)| text.contains(words));
    assert!(matches, "expected {expected:#?}, found {found:#?}");
}

/// Runs the statements at the end of each error, as psql would when they are pasted.
fn run_remedies(postgres: &Postgres, errors: &[String]) {
    for error in errors {
        let (_, sql) = error.split_once("run: ").expect("the error has a remedy");
        postgres.sql(sql);
    }
}

fn is_18_or_later(postgres: &Postgres) -> bool {
    postgres.sql("select current_setting('server_version_num')::int >= 180000") == "t"
}

#[tokio::test]
async fn definitions_that_would_miss_changes_are_refused_with_the_reason() {
    let options = Options {
        sql: SCHEMA,
        ..Options::default()
    };
    let (_folder, postgres) = logical_server(&options);
    let cluster = Builder::new(1)
        .origin(&origin_url(&[&postgres]))
        .start()
        .await;
    for refused in [refused_definitions(), refused_mappings()] {
        let (groups, expected): (Vec<_>, Vec<_>) = refused.into_iter().unzip();
        for (found, words) in findings(&cluster, &groups, "error")
            .await
            .iter()
            .zip(expected)
        {
            assert_found(found, &[words]);
        }
    }
    assert_found(
        &findings(&cluster, &accepted(), "error").await.concat(),
        &[],
    );

    let calling = listed(
        "bigint",
        "SELECT id, title(id) FROM orders WHERE id = ANY($1)",
        &[BY_ID],
    );
    assert_found(&errors(&cluster, &calling).await, &["the function title"]);
    let warnings = findings(&cluster, &[own("orders", "id")], "warning").await;
    let names_bug = warnings
        .concat()
        .concat()
        .contains("a running stream can miss a table");
    assert_eq!(names_bug, is_old_minor(&postgres));
    let plain = own("orders", "id");
    for (group, is_advised) in [
        (plain.clone() + "negative_ttl = '1m'\n", false),
        (plain, true),
    ] {
        let warnings = findings(&cluster, &[group], "warning").await.concat();
        assert_eq!(warnings.concat().contains("negative_ttl"), is_advised);
    }

    // Adding `follow` to an existing group is checked like a new group.
    cluster
        .apply(&table("late", "unpublished", "id", "v"))
        .await;
    cluster.write(
        "groups.toml",
        &followed_table("late", "unpublished", "id", "v"),
    );
    let ended = cluster.operate(&["group", "apply", "groups.toml"]).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.stdout.contains("ADD TABLE"), "{ended:?}");
}

#[tokio::test]
async fn each_table_or_publication_error_has_sql_that_solves_it() {
    let options = Options {
        sql: SCHEMA,
        ..Options::default()
    };
    let (_folder, postgres) = logical_server(&options);
    let cluster = Builder::new(1)
        .origin(&origin_url(&[&postgres]))
        .start()
        .await;
    let mut cases = vec![
        (
            "",
            own("unpublished", "id"),
            "is not in the publication \"gcache\";",
        ),
        (
            "",
            own("users", "email"),
            "has a replica identity that omits a followed column",
        ),
        (
            "",
            own("heap", "id"),
            "is not in the publication \"gcache\" and has no usable replica identity",
        ),
        (
            "alter table parts_2 replica identity nothing",
            own("parts", "id"),
            "public.parts_2 has no usable",
        ),
        (
            "alter publication gcache set (publish = 'insert, update')",
            own("orders", "id"),
            "omits some operations",
        ),
        (
            "alter publication gcache set (publish_via_partition_root)",
            own("orders", "id"),
            "hides the TRUNCATE",
        ),
        (
            "alter role cache noreplication",
            own("orders", "id"),
            "the role cache may not use replication",
        ),
    ];
    let computed = own("computed", "twice");
    if is_18_or_later(&postgres) {
        postgres.sql(
            "create table virtual (id int, twice int generated always as (id * 2) virtual, v text)",
        );
        assert_found(
            &errors(&cluster, &own("virtual", "twice")).await,
            &["does not publish virtual"],
        );
        assert_found(
            &errors(&cluster, &own("virtual", "id")).await,
            &["makes UPDATE and DELETE fail"],
        );
        let published = "alter table computed replica identity full; alter publication gcache add table computed";
        cases.push((published, computed, "has the generated column twice"));
    } else {
        assert_found(
            &errors(&cluster, &computed).await,
            &["only from version 18"],
        );
    }
    for (change, group, words) in cases {
        postgres.sql(change);
        let found = errors(&cluster, &group).await;
        assert_found(&found, &[words]);
        run_remedies(&postgres, &found);
        assert_found(&errors(&cluster, &group).await, &[]);
    }
    postgres.sql("update heap set v = v; update users set v = v; update parts set v = v; update computed set v = v");

    postgres.sql("drop publication gcache");
    let found = errors(&cluster, &own("users", "email")).await;
    assert_found(&found, &["\"gcache\" does not exist; run the script"]);
    assert!(!found[0].contains("CREATE PUBLICATION"), "{found:?}");
}

#[tokio::test]
async fn each_missing_server_setting_is_named() {
    let sql = "create role cache login replication password 'sesame'; create table t (id int primary key, v text); \
        grant select on t to cache; create publication gcache for table t; \
        select pg_create_physical_replication_slot('other')";
    let settings = [
        "wal_level=replica",
        "max_replication_slots=4",
        "max_wal_senders=3",
        "synchronous_standby_names=*",
        "synchronous_commit=local",
    ];
    let (_folder, postgres) = server(sql, &settings, None);
    let cluster = Builder::new(1)
        .origin(&origin_url(&[&postgres]))
        .start()
        .await;
    let found = errors(&cluster, &own("t", "id")).await;
    let expected = [
        "ALTER SYSTEM SET wal_level = logical;",
        "ALTER SYSTEM SET max_replication_slots = 5;",
        "ALTER SYSTEM SET max_wal_senders = 4;",
        "would make gcache a synchronous standby",
    ];
    assert_found(&found, &expected);
    run_remedies(&postgres, &found[..3]);
    // A group without `follow` needs none of this.
    assert_found(&errors(&cluster, &table("NAME", "t", "id", "v")).await, &[]);
}

#[tokio::test]
async fn the_plan_checks_the_connection_that_the_reader_will_use() {
    let sql = "create table t (id int primary key, v text); create role plain login password 'sesame'; \
        grant select on t to plain";
    let options = Options {
        sql,
        ..Options::default()
    };
    let (_folder, postgres) = logical_server(&options);
    let (cache, plain) = (
        origin_url(&[&postgres]),
        postgres.url_of("plain", "sesame", "postgres"),
    );
    let elsewhere = postgres.url_of("cache", "sesame", "template1");
    for (origin, setting, expected) in [
        (&plain, format!("changes.url={cache}"), None),
        (
            &cache,
            format!("changes.url={plain}"),
            Some("the role plain may not use replication"),
        ),
        (
            &cache,
            format!("changes.url={elsewhere}"),
            Some("different databases"),
        ),
        (
            &cache,
            "origin.pooler=transaction".to_owned(),
            Some("cannot use a connection pooler"),
        ),
    ] {
        let mut cluster = Builder::new(1).build();
        cluster.origin.clone_from(origin);
        cluster.set = vec![setting];
        cluster.run(0);
        cluster.complete(1).await;
        assert_found(
            &errors(&cluster, &own("t", "id")).await,
            expected.as_slice(),
        );
    }
    let cluster = Builder::new(1).start().await;
    let group = table("NAME", "scores", "name", "score") + "follow = true\n";
    let found = errors(&cluster, &group).await;
    assert!(
        found
            .iter()
            .any(|it| it.contains("follow needs a PostgreSQL origin")),
        "{found:?}"
    );
}
