//! Statement groups through an outage, a gap, migrations and wrong entries.

use serde_json::{Value, json};

use super::super::requests::{ONLY_IF_CACHED, get_with};
use super::{BAD, GOOD, NEW, STATEMENTS, group, query, start};
use crate::harness::followed::{is_behind, is_hit};
use crate::testkit::resp::Reply;
use crate::testkit::wait::{until, until_eq};

#[tokio::test]
async fn results_stay_reachable_and_marked_through_an_outage_and_a_gap() {
    let mut f = start(
        1,
        "",
        &group(
            "shop",
            "max_staleness = '2s'\non_behind = 'serve'",
            &STATEMENTS,
        ),
    )
    .await;
    f.cached("shop", "titles/7", GOOD).await;
    f.cached("shop", "many/{7}", GOOD).await;
    f.cached("shop", "titles/9", BAD).await;
    f.cached("shop", "many/{9}", BAD).await;
    let cached_only = [STATEMENTS[1].1, "CACHED", "ARGS", "7"];
    until("the text is cached", async || {
        query(&f, &[STATEMENTS[1].1, "ARGS", "7"]).await;
        let reply = query(&f, &cached_only).await;
        matches!(reply, Reply::Bulk(_)).then_some(()).ok_or(reply)
    })
    .await;
    let generation = f.generation("shop").await;
    f.sql("alter role cache nologin");
    f.postgres.stop();
    until_eq("the group is behind", true, async || {
        is_behind(&f.get("shop", "titles/7").await)
    })
    .await;
    for _ in 0..20 {
        f.get("shop", "titles/7").await.assert_value(GOOD);
    }
    assert_eq!(query(&f, &cached_only).await, Reply::Null);
    assert_eq!(f.get_after("shop", "titles/7", "now").await.status, 503);
    assert_eq!(
        query(&f, &[STATEMENTS[1].1, "AFTER", "now", "ARGS", "7"]).await,
        Reply::Null
    );

    f.postgres.resume();
    f.sql("update reviews set title = 'new'");
    f.sql("alter role cache login");
    until_eq("the group starts again", true, async || {
        f.generation("shop").await > generation
    })
    .await;
    f.current().await;
    until("the result is reloaded", async || {
        let answer = f.get("shop", "titles/7").await;
        assert!(is_behind(&answer) || answer.text() == NEW, "{answer:?}");
        (is_hit(&answer) && !is_behind(&answer))
            .then_some(())
            .ok_or(answer)
    })
    .await;
    // It shares the version that the other result has carried over the gap.
    let retained = get_with(&f, "shop/many/%7B7%7D", &[ONLY_IF_CACHED]).await;
    assert!(
        retained.text() == GOOD && is_behind(&retained),
        "{retained:?}"
    );
    for key in ["many/{7}", "titles/9"] {
        f.get_after("shop", key, "now").await.assert_value(NEW);
    }
    // A read with `Gcache-After` has carried its version over the gap.
    let retained = get_with(&f, "shop/many/%7B9%7D", &[ONLY_IF_CACHED]).await;
    assert!(
        retained.text() == BAD && is_behind(&retained),
        "{retained:?}"
    );
}

#[tokio::test]
async fn a_migration_changes_dependencies_and_breaks_only_its_own_statements() {
    let listed = [
        STATEMENTS[0],
        ("viewed", "SELECT title FROM v WHERE k = $1"),
    ];
    let f = start(
        2,
        "create view v as select product k, title from reviews",
        &group("shop", "", &listed),
    )
    .await;
    f.cached("shop", "viewed/2", "[]").await;
    f.sql("create or replace view v as select id k, title from reviews; alter table users rename name to label");
    f.cached("shop", "viewed/2", BAD).await;
    f.sql("update reviews set title = 'new' where id = 2");
    f.get_after("shop", "viewed/2", "now")
        .await
        .assert_value(NEW);
    f.get("shop", "names").await.assert_problem(
        502,
        "bad-statement",
        &["statement names", "does not exist"],
    );
    let status = f.cluster.must(&["changes", "status"]).await;
    assert!(
        status.contains("group shop: statement names fails"),
        "{status}"
    );

    f.sql("alter table users rename label to name");
    f.cached("shop", "names", r#"[{"name":"Ann"}]"#).await;
    assert_eq!(
        f.status().await["groups"][0]["failed_statements"],
        json!([])
    );
}

#[tokio::test]
async fn verify_reports_wrong_results_but_not_obsolete_ones() {
    let hidden = "create function author() returns text language plpgsql immutable as 'begin return (select name from users); end'";
    let listed = [
        STATEMENTS[1],
        (
            "signed",
            "SELECT author() FROM reviews WHERE product = ANY($1) LIMIT 21",
        ),
    ];
    let f = start(3, hidden, &group("shop", "", &listed)).await;
    let verify = async || {
        let ended = f
            .cluster
            .operate(&["group", "verify", "--json", "shop"])
            .await;
        (
            ended.code,
            serde_json::from_str::<Value>(&ended.stdout).unwrap(),
        )
    };
    f.cached("shop", "titles/9", BAD).await;
    f.sql("update reviews set title = 'new'");
    f.cached("shop", "titles/9", NEW).await;
    f.get_after("shop", "titles/7", "now")
        .await
        .assert_value(NEW);
    f.cached("shop", "signed/{1,2,3,4,5,6,7}", r#"[{"author":"Ann"}]"#)
        .await;
    let (code, report) = verify().await;
    assert_eq!((code, &report["checked"]), (Some(0), &json!(3)), "{report}");

    f.sql("update users set name = 'Bea'");
    let (code, report) = verify().await;
    assert_eq!(
        (code, report["mismatched_keys"].as_array().unwrap().len()),
        (Some(1), 1),
        "{report}"
    );
    f.cached("shop", "signed/{1,2,3,4,5,6,7}", r#"[{"author":"Bea"}]"#)
        .await;
}

#[tokio::test]
async fn a_table_that_is_not_set_up_fails_only_its_own_statements() {
    let f = start(1, "", &group("shop", "", &STATEMENTS)).await;
    f.sql("drop table users; create table users (id int primary key, name text)");
    until("the statement fails with the remedy", async || {
        let answer = f.get("shop", "names").await;
        answer
            .text()
            .contains("gcache changes sql")
            .then_some(())
            .ok_or(answer)
    })
    .await;
    f.cached("shop", "titles/7", GOOD).await;
    f.sql("alter publication gcache add table users");
    f.cached("shop", "names", "[]").await;
}

#[tokio::test]
async fn a_group_without_any_table_that_is_set_up_still_serves_reads_by_name() {
    let f = start(1, "", &group("shop", "", &STATEMENTS[1..])).await;
    f.sql("alter publication gcache drop table reviews; update reviews set title = 'new'");
    f.until_status("the group fails", |it| it["groups"][0]["state"] == "failed")
        .await;
    f.get("shop", "titles/7").await.assert_value(NEW);
    f.sql("alter publication gcache add table reviews");
    f.cached("shop", "titles/7", NEW).await;
}

#[tokio::test]
async fn replacing_the_function_of_an_operator_resets_its_statement() {
    let function =
        |value| format!("create or replace function f(int) returns int immutable return {value};");
    let sql = function(1) + "create operator ## (rightarg = int, function = f)";
    let f = start(
        1,
        &sql,
        &group("shop", "", &[("s", "SELECT ## id AS v FROM users")]),
    )
    .await;
    f.cached("shop", "s", r#"[{"v":1}]"#).await;
    f.sql(&function(2));
    f.cached("shop", "s", r#"[{"v":2}]"#).await;
}

#[tokio::test]
async fn values_never_appear_under_the_names_of_other_columns() {
    let sql = "SELECT * FROM reviews WHERE id = $1";
    let f = start(1, "", &group("shop", "", &[("s", sql)])).await;
    until("the statement is served", async || {
        match query(&f, &[sql, "ARGS", "1"]).await {
            Reply::Bulk(_) => Ok(()),
            other => Err(other),
        }
    })
    .await;
    // Until the statement is withdrawn, the node knows only the old columns.
    f.sql("alter publication gcache drop table reviews; alter table reviews drop author, add stars int");
    until("the statement is withdrawn", async || {
        let reply = query(&f, &[sql, "ARGS", "2"]).await;
        assert!(!matches!(reply, Reply::Bulk(_)), "{reply:?}");
        (reply == Reply::Null).then_some(()).ok_or(reply)
    })
    .await;
}

#[tokio::test]
async fn a_prepared_lookup_takes_the_parameter_type_of_an_altered_column() {
    let unique = "create unique index on reviews (product)";
    let f = start(1, unique, &group("shop", "", &STATEMENTS)).await;
    for product in 10..30 {
        f.cached("shop", &format!("titles/{product}"), "[]").await;
    }
    f.sql("alter table reviews alter product type bigint; update reviews set product = 5000000000 where id = 1");
    f.cached("shop", "titles/5000000000", GOOD).await;
}
