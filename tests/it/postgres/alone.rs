//! A bad key or row fails on its own, whatever its error. The other keys of its batch are served.

use serde_json::Value;

use crate::harness::fronted::{Fronted, query, table};

fn statuses(answers: &[Value]) -> Vec<u64> {
    let status = |answer: &Value| answer["status"].as_u64().unwrap_or_default();
    answers.iter().map(status).collect()
}

const SQL: &str = "create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false); \
    create table people (name text collate blind primary key, v text); \
    insert into people select 'Name' || n, n from generate_series(1, 300) n; \
    insert into people values ('Bob', 'b'), ('ADA', 'a'), ('eve', 'e'); \
    create table rows (id int primary key, v text); \
    insert into rows select n, n from generate_series(1, 300) n; \
    create function picky(id int, v text) returns text language plpgsql as $$ begin \
      if id = 13 then raise exception 'unlucky %', v; end if; \
      if id = 14 then raise exception 'odd' using errcode = '39000'; end if; \
      if id = 15 then execute 'select * from nowhere'; end if; \
      return v; end $$";

#[tokio::test]
async fn another_spelling_of_a_stored_key_is_absent_in_a_table_and_fails_alone_in_a_query() {
    let groups = table("people", "people", "name", "v")
        + &query(
            "asked",
            "text",
            "SELECT name, v FROM people WHERE name = ANY($1)",
        );
    let fronted = Fronted::start(SQL, &groups, &[]).await;
    let keys = ["bob", "ADA", "nobody", "Eve", "eve"];
    let answers = fronted.get_many("people", &keys).await;
    let values: Vec<_> = answers
        .iter()
        .map(|answer| answer["value"].as_str())
        .collect();
    assert_eq!(values, [None, Some("a"), None, None, Some("e")]);

    let names: Vec<_> = (1..=100).map(|number| format!("Name{number}")).collect();
    let mut keys: Vec<_> = names.iter().map(String::as_str).collect();
    keys[40] = "bob";
    let answers = fronted.get_many("asked", &keys).await;
    for (key, answer) in keys.iter().zip(&answers) {
        let expected = if *key == "bob" { 502 } else { 200 };
        assert_eq!(answer["status"], expected, "{key}: {answer}");
    }
    assert!(
        answers[40].to_string().contains("byte by byte"),
        "{}",
        answers[40]
    );
}

#[tokio::test]
async fn a_row_on_which_a_function_fails_fails_alone_whatever_its_code() {
    let picky = "SELECT id, picky(id, v) FROM rows WHERE id = ANY($1)";
    let fronted = Fronted::start(SQL, &query("rows", "bigint", picky), &[]).await;
    let keys: Vec<_> = (1..=100).map(|number: u32| number.to_string()).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let answers = fronted.get_many("rows", &keys).await;
    let mut expected = vec![200; 100];
    expected[12..15].fill(502);
    assert_eq!(statuses(&answers), expected, "{answers:?}");
    assert!(
        !answers[12].to_string().contains("unlucky"),
        "row contents are never disclosed"
    );
}

#[tokio::test]
async fn a_table_that_lost_its_unique_index_fails_only_for_keys_with_two_rows() {
    let fronted = Fronted::start(SQL, &table("rows", "rows", "id", "v"), &[]).await;
    fronted.get("rows", "1").await.assert_value("1");
    fronted
        .postgres
        .sql("alter table rows drop constraint rows_pkey; insert into rows select n, 'again' from generate_series(20, 90) n");
    // Rows are forwarded as they arrive, so the statement that finds two may already have served one. Its response can
    // also precede the second row.
    crate::testkit::wait::until_eq("the status of a key with two rows", 502, async || {
        crate::testkit::http::ask(fronted.dev.http, "DELETE", "/v1/rows/85").await;
        fronted.get("rows", "85").await.status
    })
    .await;
    let keys: Vec<_> = (10..=60).map(|number: u32| number.to_string()).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let answers = fronted.get_many("rows", &keys).await;
    let mut expected = vec![200; 51];
    expected[10..].fill(502);
    assert_eq!(statuses(&answers), expected, "{answers:?}");
    assert!(
        answers[10].to_string().contains("more than one row"),
        "{}",
        answers[10]
    );
}

#[tokio::test]
async fn a_value_that_an_enum_gains_is_served_on_every_connection() {
    let sql = "create type mood as enum ('sad', 'ok'); create table moods (id int primary key, m mood); \
        insert into moods select n, 'ok' from generate_series(1, 300) n";
    let fronted = Fronted::start(sql, &table("moods", "moods", "id", "m"), &[]).await;
    fronted.get("moods", "1").await.assert_value("ok");
    fronted.postgres.sql("alter type mood add value 'happy'");
    fronted
        .postgres
        .sql("update moods set m = 'happy' where id > 150");
    let keys = 2..=300;
    let asked = keys.map(async |key: u32| (key, fronted.get("moods", &key.to_string()).await));
    for (key, answer) in futures_util::future::join_all(asked).await {
        answer.assert_value(if key > 150 { "happy" } else { "ok" });
    }
}
