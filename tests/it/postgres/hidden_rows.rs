//! Row-level security and unpopulated materialized views get a warning from `group plan` and in the readiness probe.

use super::group_checks::{assert_one, of};
use crate::harness::dev::Dev;
use crate::harness::fronted::{query, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::wait::until;

const SQL: &str = r#"create role reader login password 'sesame'; create role owner; create role staff;
    grant staff to reader; grant create on schema public to owner, reader;
    create schema app; grant usage on schema app to reader; create table app.closed (id int primary key, v text);
    set role reader;
    create table own (id int primary key, v text); create table own_forced (like own including all);
    set role owner;
    create table closed (id int primary key, v text);
    create table "Mixed" (like closed including all); create table filtered (like closed including all);
    create table open (like closed including all); create table restricted (like closed including all);
    create table for_others (like closed including all); create table forced (like closed including all);
    create table parts (like closed including all) partition by range (id);
    create table parts_1 partition of parts for values from (1) to (9);
    create table open_parts (like closed including all) partition by range (id);
    create table closed_part partition of open_parts for values from (1) to (9);
    create policy p on filtered using (id > 1);
    create policy p on open for select to staff using (true);
    create policy p on restricted using (true); create policy r on restricted as restrictive using (id > 1);
    create policy p on for_others to owner using (true); create policy w on for_others for update using (true);
    create view as_owner as table closed; create view on_forced as table forced;
    create view as_invoker with (security_invoker) as table closed; create view nested as table as_invoker;
    create function lookup(key bigint) returns text language plpgsql stable as
      'begin return (select v from closed where id = key); end';
    create function as_definer(key bigint) returns text language sql stable security definer as
      'select v from closed where id = key';
    create view calling as select id, lookup(id) as v from open;
    reset role;
    do $$ declare t text; begin
      foreach t in array string_to_array('closed "Mixed" filtered open restricted for_others forced parts '
          'closed_part own own_forced', ' ') loop
        execute format('insert into %s values (1, ''v''); alter table %1$s enable row level security', t);
      end loop; end $$;
    insert into app.closed values (1, 'v');
    alter table forced force row level security; alter table own_forced force row level security;
    create materialized view copied as table closed;
    create materialized view empty as table closed with no data; create view on_empty as table empty;
    grant select on all tables in schema public, app to reader"#;

const DENIED: &str = "hides every row of ";
const FILTERED: &str = "policies filter the rows of ";

/// A relation or a query, the start of its warning, and the words that follow. Each warned group hides key 1.
const WARNED: [(&str, &str, &str); 16] = [
    (
        "closed",
        DENIED,
        "public.closed, because no policy lets the role reader read",
    ),
    ("Mixed", DENIED, "public.\"Mixed\","),
    ("for_others", DENIED, "public.for_others,"),
    ("parts", DENIED, "public.parts,"),
    ("closed_part", DENIED, "public.closed_part,"),
    ("own_forced", DENIED, "public.own_forced,"),
    ("as_invoker", DENIED, "public.closed,"),
    ("nested", DENIED, "public.closed,"),
    ("calling", DENIED, "public.closed,"),
    (
        "on_forced",
        DENIED,
        "public.forced, because no policy lets the role owner (the owner of the view public.on_forced)",
    ),
    ("filtered", FILTERED, "public.filtered for the role reader"),
    ("restricted", FILTERED, "public.restricted for"),
    (
        "SELECT o.id, c.v FROM open o, public.closed c WHERE c.id = o.id AND o.id = ANY($1)",
        DENIED,
        "public.closed,",
    ),
    (
        "SELECT k, (SELECT v FROM filtered WHERE id = k) FROM unnest($1) k",
        FILTERED,
        "public.filtered for",
    ),
    (
        "SELECT k, lookup(k) FROM unnest($1) k",
        DENIED,
        "public.closed,",
    ),
    (
        "on_empty",
        "materialized view ",
        "public.empty is not populated",
    ),
];

/// Relations and queries that serve key 1.
const CLEAN: [&str; 8] = [
    "open",
    "own",
    "as_owner",
    "open_parts",
    "parts_1",
    "app.closed",
    "SELECT id, closed FROM copied AS c (id, closed) WHERE id = ANY($1) -- FROM closed",
    "SELECT k, as_definer(k) FROM unnest($1) k",
];

fn group(name: &str, source: &str) -> String {
    if source.starts_with("SELECT") {
        query(name, "bigint", source)
    } else {
        table(name, source, "id", "v")
    }
}

#[tokio::test]
async fn exactly_the_groups_with_hidden_rows_get_a_warning_and_all_are_applied() {
    let (_folder, postgres) = server(SQL, &[], None);
    let url = postgres.url_of("reader", "sesame", "postgres");
    let grown = Builder::new(1).frontends(1).origin(&url).start().await;
    let mut groups = String::new();
    for (at, (source, ..)) in WARNED.iter().enumerate() {
        groups += &group(&format!("warned{at}"), source);
    }
    for (at, source) in CLEAN.iter().enumerate() {
        groups += &group(&format!("clean{at}"), source);
    }
    grown.write("groups.toml", &groups);
    let mut applied = grown.json(&["group", "apply", "groups.toml"]).await;
    assert_eq!(applied["is_applied"], true);
    let findings = applied["findings"].as_array_mut().unwrap();
    findings.retain(|found| !found["text"].to_string().contains("write privileges"));
    grown.ready(0).await;
    for (at, (source, kind, words)) in WARNED.into_iter().enumerate() {
        let name = format!("warned{at}");
        assert_one(&applied, &name, "warning", &[&format!("{kind}{words}")]);
        let status = grown.get(0, &format!("/v1/{name}/1")).await.status;
        let expected = if source == "on_empty" { 503 } else { 404 };
        assert_eq!(status, expected, "{source}");
        let text = of(&applied, &name)[0].1;
        grown.tells(0, &format!("{name}: {text}")).await;
    }
    for (at, source) in CLEAN.iter().enumerate() {
        assert_eq!(of(&applied, &format!("clean{at}")), [], "{source}");
        let answer = grown.get(0, &format!("/v1/clean{at}/1")).await;
        answer.assert_value("v");
    }

    let advice = of(&applied, "warned0")[0].1.split_once(" run ").unwrap().1;
    postgres.sql(advice);
    let planned = grown.json(&["group", "plan", "groups.toml"]).await;
    assert_eq!(of(&planned, "warned0"), [], "after {advice}");
}

#[tokio::test]
async fn the_readiness_of_dev_has_the_warning_too() {
    let (folder, postgres) = server(SQL, &[], None);
    let url = postgres.url_of("reader", "sesame", "postgres");
    let file = folder.path().join("groups.toml");
    std::fs::write(&file, group("hidden", WARNED[0].0)).unwrap();
    let file = file.to_str().unwrap();
    let dev = Dev::start(&["--nodes", "1", "--origin", &url, "--groups", file]).await;
    until("readiness names the group", async || {
        get(dev.http, "/v1/hidden/1").await;
        let text = get(dev.admin, "/readyz?verbose").await.text();
        let is_named = text.starts_with("ready") && text.contains("[!] groups: hidden: ");
        is_named.then_some(()).ok_or(text)
    })
    .await;
}
