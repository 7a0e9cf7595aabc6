//! Groups that learn their statements.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::{SHOP, start};
use crate::harness::followed::{Followed, Options};
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::testkit::resp::{self, Reply};
use crate::testkit::wait::until;

const TABLES: &str = "['users', 'reviews']";
const TITLES: &str = "SELECT title FROM reviews WHERE product = $1::int4 ORDER BY id";
const NAME: &str = "SELECT name FROM users WHERE id = $1";
const GOOD: &str = r#"[["good"]]"#;
const ANN: &str = r#"[["Ann"]]"#;

async fn connect(f: &Followed) -> Application {
    Application::connect(f.cluster.resp(0), TOKEN).await
}

async fn report(f: &Followed) -> Value {
    f.cluster.json(&["group", "report", "app"]).await["learning"].take()
}

/// Reports unmatched reads of `statements` as a hook would, and returns the text of `group report`.
async fn text_report_with_unmatched(f: &Followed, statements: [&str; 2]) -> String {
    let usage = statements.map(|sql| json!({ "sql": sql, "outcomes": { "unmatched": [5, 5000] } }));
    let request = resp::encode(&["GCACHE.REPORT", "app", &json!(usage).to_string()]);
    let mut app = connect(f).await;
    app.0.send(&request).await;
    assert_eq!(app.0.reply().await, Reply::simple("OK"));
    until("the report has arrived", async || {
        let text = f.cluster.must(&["group", "report", "app"]).await;
        if text.contains("of 10 reads") {
            Ok(text)
        } else {
            Err(text)
        }
    })
    .await
}

async fn learned(f: &Followed) -> Vec<Value> {
    report(f).await["learned"]
        .as_array()
        .expect("it is a list")
        .clone()
}

/// Repeats statements until the reader has refused them all, and returns its report.
async fn refused(f: &Followed, statements: &[&str]) -> Value {
    let mut app = connect(f).await;
    until("the statements are refused", async || {
        for sql in statements {
            assert_eq!(app.read(sql, &[]).await, Err(Reply::Null), "{sql}");
        }
        let report = report(f).await;
        let listed = report["refused"].as_array().expect("it is a list");
        let has_all = statements
            .iter()
            .all(|sql| listed.iter().any(|it| it["sql"] == *sql));
        if has_all { Ok(report) } else { Err(report) }
    })
    .await
}

#[tokio::test]
async fn repeated_statements_are_learned_without_a_reset_and_outlast_the_reader() {
    let listed = format!("[groups.app.statements]\nname = '{NAME}'");
    let tags = "create extension citext; create table tags (id int primary key, code char(3)); insert into tags values (1, 'a');";
    let mut f = start(
        3,
        tags,
        &(learning_group("['users', 'reviews', 'tags']") + &listed),
    )
    .await;
    let (mut app, generation) = (connect(&f).await, f.generation("app").await);
    app.until_hit(NAME, &["1"], ANN).await;
    app.read("SELECT author FROM reviews", &[])
        .await
        .unwrap_err();
    app.until_hit(TITLES, &["7"], GOOD).await;
    app.until_hit(
        "select title from reviews where product = 9 order by id",
        &[],
        r#"[["bad"]]"#,
    )
    .await;
    assert_eq!(app.read(NAME, &["1"]).await, Ok((ANN.into(), true)));
    assert_eq!(
        learned(&f).await[0]["dependencies"],
        "reviews by product = $1"
    );
    assert_eq!(learned(&f).await.len(), 1);
    // An array of this type does not mean the same as the list, so a less general form is learned.
    app.until_hit(
        "SELECT id FROM tags WHERE code IN ($1::text, $2::text)",
        &["a", "b"],
        r#"[["1"]]"#,
    )
    .await;

    app.until_hit(
        "SELECT replace(name, $1, $2) FROM users",
        &["A", "a"],
        r#"[["ann"]]"#,
    )
    .await;

    let before = learned(&f).await;
    f.spare().await;
    let reader = f.reader().await;
    f.cluster.kill(&[reader]);
    f.sql("update reviews set title = 'new' where id = 1");
    app.until_hit(TITLES, &["7"], r#"[["new"]]"#).await;
    app.until_hit("SELECT count(*) FROM users", &[], r#"[["1"]]"#)
        .await;
    let after = learned(&f).await;
    assert!(before.iter().all(|it| after.contains(it)), "{after:?}");
    assert_eq!(f.generation("app").await, generation);
}

#[tokio::test]
async fn a_token_reads_only_the_tables_of_learn_and_postgresql_never_sees_the_rest() {
    let more = "create table hidden (id int primary key); create view names as select id from hidden; \
        create function lower(int) returns int immutable language plpgsql as $$ begin raise 'evaluated'; end $$;";
    let f = Followed::start(Options {
        sql: &[SHOP, more].concat(),
        groups: &learning_group("['users', 'reviews', 'names', 'dropped']"),
        set: &[
            resp::ENABLE,
            "resp.deadline=1m",
            "changes.wait=1m",
            "process.log=info,gcache=debug",
        ],
        postgres: &["log_statement=all"],
        ..Options::default()
    })
    .await;
    let statements = [
        ("SELECT id AS marker FROM hidden", "not in learn"),
        ("SELECT id FROM names", "in the view"),
        (
            "SELECT rolname AS marker FROM pg_roles",
            "not an ordinary table",
        ),
        (
            "SELECT pg_backend_pid() AS marker FROM users",
            "the function pg_backend_pid",
        ),
        (
            "SELECT r.pg_typeof AS marker FROM reviews r",
            "has no column",
        ),
        (
            "SELECT id AS marker FROM users ORDER BY password_hash",
            "users.password_hash",
        ),
        ("SELECT u AS marker FROM users u", "users.password_hash"),
        ("SELECT *, id AS marker FROM users", "users.password_hash"),
        (
            "DELETE FROM users RETURNING id AS marker",
            "not a single SELECT",
        ),
        ("SELECT lower(1) FROM reviews", "user-defined function"),
    ];
    let report = refused(&f, &statements.map(|(sql, _)| sql)).await;
    for (sql, words) in statements {
        let found = report["refused"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["sql"] == sql);
        assert!(
            found.unwrap()["reason"].as_str().unwrap().contains(words),
            "{found:?}"
        );
    }
    assert_eq!(report["missing_tables"], json!(["hidden"]));
    let log = f.postgres.log();
    assert!(
        log.contains("lower(1)")
            && !log.contains("AS marker")
            && !log.contains("ERROR:  evaluated")
    );

    let mut app = connect(&f).await;
    for _ in 0..3 {
        app.read("SELECT 'Zq7x' FROM reviews", &[])
            .await
            .unwrap_err();
    }
    app.until_hit(
        "SELECT id /* Zq7x */ FROM users WHERE name = 'Zq7x' OR name = $1",
        &["Zq7x"],
        "[]",
    )
    .await;
    let state = String::from_utf8_lossy(&f.cluster.state().await.encode()).into_owned();
    assert!(state.contains("name = $1 OR name = $2"));
    let text = text_report_with_unmatched(&f, [statements[0].0, statements[3].0]).await;
    for words in [
        "gcache setup --origin ADMIN_URL --group app -- hidden",
        "\nnot learned: ",
        "remedy: add the tables to learn",
        "remedy: rewrite the statement",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
    for output in [
        state,
        text,
        f.cluster.process(0).stderr(),
        f.cluster.frontends[0].stderr(),
    ] {
        assert!(!output.contains("Zq7x"), "{output}");
    }

    f.apply(&(learning_group("['users', 'hidden']") + "learn_secrets = true"))
        .await;
    app.until_hit(statements[0].0, &[], "[]").await;
    app.until_hit(statements[7].0, &[], r#"[["1","Ann","x","1"]]"#)
        .await;
    f.apply(&learning_group("['users']")).await;
    refused(&f, &[statements[0].0, statements[7].0]).await;
}

#[tokio::test]
async fn a_migration_removes_only_the_statements_that_it_breaks_or_exposes_a_secret_to() {
    let f = start(1, "", &learning_group(TABLES)).await;
    let (mut app, all) = (connect(&f).await, "SELECT * FROM reviews ORDER BY id DESC");
    app.until_hit(NAME, &["1"], ANN).await;
    app.until_hit(TITLES, &["7"], GOOD).await;
    app.until_hit(all, &[], r#"[["2","9","1","bad"],["1","7","1","good"]]"#)
        .await;
    f.sql("alter table reviews add api_token text; alter table reviews rename title to headline");
    until("only one statement remains", async || {
        let learned = learned(&f).await;
        (learned.len() == 1).then_some(()).ok_or(learned)
    })
    .await;
    assert!(
        refused(&f, &[all])
            .await
            .to_string()
            .contains("reviews.api_token")
    );
    app.until_hit(&TITLES.replace("title", "headline"), &["7"], GOOD)
        .await;
    f.sql("drop table reviews");
    assert_eq!(app.read(NAME, &["1"]).await, Ok((ANN.into(), true)));
    f.apply(&learning_group("['users']")).await;
    assert_eq!(app.read(NAME, &["1"]).await, Ok((ANN.into(), true)));
}

#[tokio::test]
async fn an_operator_excludes_a_statement_and_fixes_the_others_as_a_list() {
    let f = start(1, "", &learning_group(TABLES)).await;
    let mut app = connect(&f).await;
    app.until_hit(TITLES, &["7"], GOOD).await;
    let name = learned(&f).await[0]["name"].clone();
    f.apply(&format!(
        "{}learn_exclude = [{name}]",
        learning_group(TABLES)
    ))
    .await;
    until("another statement has been learned since", async || {
        let _unmatched = app.read(TITLES, &["7"]).await;
        app.read(NAME, &["1"]).await
    })
    .await;
    app.until_hit(NAME, &["1"], ANN).await;
    assert_eq!(app.read(TITLES, &["7"]).await, Err(Reply::Null));

    let exported = f.cluster.must(&["group", "export", "app"]).await;
    assert!(
        exported.contains("# users by id = $1\n") && !exported.contains("reviews"),
        "{exported}"
    );
    f.apply(&learning_group(TABLES).replace(&format!("learn = {TABLES}"), &exported))
        .await;
    assert_eq!(app.read(NAME, &["1"]).await, Ok((ANN.into(), true)));
    assert_eq!(report(&f).await, Value::Null);
}

#[tokio::test]
async fn a_flood_of_shapes_fills_the_group_and_displaces_nothing() {
    let mut groups = learning_group(TABLES) + "[groups.app.statements]\n";
    (0..500).for_each(|it| writeln!(groups, "s{it} = 'SELECT {it}'").unwrap());
    let f = start(1, "", &groups).await;
    let (mut app, mut flood, mut next) = (connect(&f).await, connect(&f).await, 0);
    app.until_hit(TITLES, &["7"], GOOD).await;
    let report = until("the refusals have reached their limit", async || {
        next += 1_000;
        let texts = (next..next + 1_000).map(|it| format!("SELECT id AS c{it} FROM reviews"));
        let commands: Vec<_> = texts
            .flat_map(|it| resp::encode(&["GCACHE.QUERY", "app", &it]).repeat(2))
            .collect();
        flood.0.send(&commands).await;
        for _ in 0..2_000 {
            flood.0.reply().await;
        }
        let report = report(&f).await;
        let count = report["refused"].as_array().unwrap().len();
        assert!(count <= 256);
        if count == 256 { Ok(report) } else { Err(count) }
    })
    .await;
    assert_eq!(report["learned"].as_array().unwrap().len(), 12);
    assert!(
        report["refused"][0]["reason"]
            .as_str()
            .unwrap()
            .contains("full")
    );
    assert_eq!(app.read(TITLES, &["7"]).await, Ok((GOOD.into(), true)));
}

#[tokio::test]
async fn a_batch_reads_the_catalog_once_and_without_a_transaction_for_each_query() {
    let f = Followed::start(Options {
        sql: SHOP,
        groups: &learning_group(TABLES),
        set: &[resp::ENABLE, "resp.deadline=1m", "changes.wait=1m"],
        postgres: &["log_statement=all"],
        ..Options::default()
    })
    .await;
    let start = f.postgres.log().len();
    connect(&f).await.until_hit(TITLES, &["7"], GOOD).await;
    let log = f.postgres.log().split_off(start);
    let counts = [
        "'column_flags'",
        "WITH RECURSIVE routines",
        "ROLLBACK TO",
        "SET LOCAL jit",
    ]
    .map(|it| log.matches(it).count());
    // The periodic search for unwritable tables has a transaction of its own.
    let searches = log.matches("'cause', u.cause").count();
    assert_eq!(counts, [1, 1, 0, searches], "{log}");
}
