//! What `group plan` concludes from PostgreSQL's plans: missing indexes, keys with several spellings, and row locks.

use serde_json::Value;

use super::group_checks::{assert_one, of};
use crate::harness::fronted::{Fronted, query, server, table};
use crate::testkit::builder::Builder;

const TABLES: &str = r#"create extension citext;
    create table a (id int primary key, v text, code char(8) unique, mail citext unique, word varchar(20), "N" int);
    insert into a select n, 'v' || n, n, n, n, n from generate_series(1, 3000) n;
    create table ten (tenant int, id int, v text, primary key (tenant, id));
    insert into ten select n, n, 'v' from generate_series(1, 3000) n;
    create table soft (id int, del bool, x int, v text); create index on soft (del); create index on soft (x, v, id);
    insert into soft select n, n % 3 <> 0, n % 3, n from generate_series(1, 9000) n;
    create table parts (id int, v text) partition by range (id);
    create table parts_1 partition of parts for values from (1) to (900);
    create table parts_2 partition of parts for values from (900) to (1800);
    insert into parts select n, 'v' from generate_series(1, 1799) n;
    create table kids (p int, kind int, v text); create index on kids (kind);
    insert into kids select n, n % 3, 'v' from generate_series(1, 6000) n;
    create table small (id int primary key, v text) partition by hash (id);
    do $$ begin for n in 0..99 loop
      execute format('create table small_%s partition of small for values with (modulus 100, remainder %1$s)', n);
    end loop; end $$;
    insert into small select n, 'v' from generate_series(1, 2000) n;
    create view renamed as select v as label, id as v from a;
    create view top as select * from a order by id limit 100;
    create view ranked as select p, rank() over (order by v) as v from kids;
    analyze"#;

/// Each line has a text key or an integer key, a query without a usable index, and the end of the advice.
const UNINDEXED: &str = r#"bigint | SELECT id, v FROM soft WHERE id = ANY($1) AND del = false | ON public.soft ("id")
bigint | SELECT id, v FROM soft WHERE id = ANY($1) AND x = 1 | ON public.soft ("id")
bigint | SELECT k, t.v FROM unnest($1) k JOIN parts t ON id = k | ON public.parts ("id")
bigint | SELECT "N", v FROM a WHERE "N" = ANY($1) | ON public.a ("N")
bigint | SELECT id, (SELECT count(*) FROM kids WHERE p = id) FROM a WHERE id = ANY($1) | ON public.kids ("p")
text | SELECT word, v FROM a WHERE word = ANY($1) | ON public.a ("word")
text | SELECT lower(v), v FROM a WHERE lower(v) = ANY($1) | ON public.a ((lower(v)))"#;

const INDEXED: &str = "\
SELECT id, v FROM ten WHERE tenant = 5 AND id = ANY($1)
SELECT kind, count(*) FROM kids WHERE kind = ANY($1) GROUP BY kind
SELECT k, count(*) FROM unnest($1) k JOIN kids ON kind = k GROUP BY k
SELECT id, (SELECT v FROM a WHERE id = 7) FROM a WHERE id = ANY($1)
SELECT a.id, ten.v FROM a JOIN ten ON tenant = \"N\" WHERE a.id = ANY($1)
SELECT id, v FROM small WHERE id = ANY($1)
SELECT id, v FROM top WHERE id = ANY($1)";

async fn start(sql: &str) -> Fronted {
    let group = table("first", "a", "id", "v");
    Fronted::start(sql, &group, &["origin.read_only=true"]).await
}

async fn plan(fronted: &Fronted, groups: &str) -> Value {
    std::fs::write(fronted.dev.folder.path().join("all.toml"), groups)
        .expect("the folder is writable");
    fronted.dev.json(&["group", "plan", "all.toml"]).await
}

#[tokio::test]
async fn scans_that_the_key_does_not_narrow_get_advice_that_works() {
    let fronted = start(TABLES).await;
    let mut advised = vec![
        (table("g0", "ten", "id", "v"), "ON public.ten (\"id\")"),
        (table("g1", "renamed", "label", "v"), "ON public.a (\"v\")"),
        (table("g2", "parts", "id", "v"), "ON public.parts (\"id\")"),
    ];
    for line in UNINDEXED.lines() {
        let parts: Vec<_> = line.split(" | ").collect();
        let name = format!("g{}", advised.len());
        advised.push((query(&name, parts[0], parts[1]), parts[2]));
    }
    let mut groups: String = advised.iter().map(|(group, _)| &**group).collect();
    for (at, statement) in INDEXED.lines().enumerate() {
        groups += &query(&format!("indexed{at}"), "bigint", statement);
    }
    let padded = "SELECT code::text, v FROM a WHERE code = ANY($1)";
    let mail = "SELECT mail::text, v FROM a WHERE mail = ANY($1)";
    groups += &(query("padded", "text", padded) + &query("mail", "text", mail));
    groups += &(table("ranked", "ranked", "p", "v") + &table("top", "top", "id", "v"));

    let found = plan(&fronted, &groups).await;
    for (at, statement) in INDEXED.lines().enumerate() {
        assert_eq!(of(&found, &format!("indexed{at}")), [], "{statement}");
    }
    assert_eq!(of(&found, "top"), []);
    assert_one(&found, "padded", "warning", &["$1::bpchar[]"]);
    assert_one(&found, "mail", "warning", &["$1::citext[]"]);
    assert_one(&found, "ranked", "warning", &["no LIMIT, window function"]);
    for group in ["padded", "mail", "ranked"] {
        assert!(!of(&found, group)[0].1.contains("CREATE INDEX"), "{group}");
    }
    for (at, (_, advice)) in advised.iter().enumerate() {
        let create = format!("CREATE INDEX {advice}");
        assert_one(&found, &format!("g{at}"), "warning", &[&create]);
        fronted.postgres.sql(&create);
    }

    let groups = groups.replace("code = ANY($1)", "code = ANY($1::bpchar[])");
    let groups = groups.replace("mail = ANY($1)", "mail = ANY($1::citext[])");
    let found = plan(&fronted, &groups).await;
    let findings = found["findings"].as_array().unwrap().iter();
    let unindexed = findings.filter(|it| it["text"].to_string().contains("no usable index"));
    let unindexed: Vec<_> = unindexed.map(|it| &it["group"]).collect();
    assert_eq!(unindexed, ["ranked"], "{found:#}");
}

const TYPES: &str = "create extension citext; create type mood as enum ('ok'); create domain label as text; \
    create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false); \
    create table a (id int primary key, v text, n numeric, u uuid, at timestamptz, m mood, mail citext); \
    insert into a values (1, 'v', 1.5, md5('')::uuid, '2024-03-05', 'ok', 'Ann'); \
    create function strict_ints(keys text[]) returns int[] language plpgsql immutable as \
      'declare k text; begin foreach k in array keys loop perform k::int; end loop; return keys; end'";

/// Each line has a valid key, a query with text keys, and the cause in its warning about spellings or `-` for none.
const CONVERTED: &str = "\
1.5 | SELECT n::text, v FROM a WHERE n = ANY($1::numeric[]) | casts the key to numeric
1 | SELECT id::text, v FROM a WHERE id = ANY(($1)::text[]::int[]) | casts the key to integer
1 | SELECT k, v FROM unnest($1) k JOIN a ON id = CAST(k AS int) | casts the key to integer
1 | SELECT id::text, v FROM a WHERE id IN (SELECT unnest($1)::int) | casts the key to integer
1 | SELECT id::text, v FROM a WHERE id = ANY(strict_ints($1)) | applies a function
d41d8cd9-8f00-b204-e980-0998ecf8427e | SELECT u::text, v FROM a WHERE u = ANY($1::uuid[]) | casts the key to uuid
2024-03-05 | SELECT k, v FROM unnest($1) k JOIN a ON at::date = k::date | casts the key to date
Ann | SELECT mail::text, v FROM a WHERE mail = ANY($1::citext[]) | casts the key to citext
v | SELECT v, v FROM a WHERE v = ANY($1::varchar(1)[]) | casts the key to character varying(1)
V | SELECT k, v FROM unnest($1) k JOIN a ON v = lower(k) | lower()
V | SELECT k, v FROM unnest($1) k JOIN a ON v ILIKE k | case-insensitive
V | SELECT k, v FROM unnest($1) k JOIN a ON v = k COLLATE blind | nondeterministic
v | SELECT v, v FROM a WHERE v = ANY(ARRAY(SELECT btrim(k) FROM unnest($1) k)) | btrim()
1 | SELECT k, v FROM unnest($1) k JOIN a ON id = k::int AND k = id::text | -
ok | SELECT m::text, v FROM a WHERE m = ANY($1::mood[]) | -
v | SELECT v, v FROM a WHERE v = ANY($1::label[]) | -
V | SELECT upper(v), v FROM a WHERE upper(v) = ANY($1::varchar[]) | -
v | SELECT k, left(v || md5(k), 1) FROM unnest($1) k JOIN a ON v = k | -";

#[tokio::test]
async fn queries_that_convert_keys_are_served_and_warned_about_if_two_keys_can_name_one_row() {
    let lines = CONVERTED.lines();
    let cases: Vec<Vec<&str>> = lines.map(|line| line.split(" | ").collect()).collect();
    let groups = cases.iter().enumerate();
    let groups: String = groups
        .map(|(at, case)| query(&format!("g{at}"), "text", case[1]))
        .collect();
    let fronted = Fronted::start(TYPES, &groups, &[]).await;
    let found = plan(&fronted, &groups).await;
    for (at, case) in cases.iter().enumerate() {
        let group = format!("g{at}");
        fronted.get(&group, case[0]).await.assert_value("v");
        let mut texts = of(&found, &group).into_iter().map(|(_, text)| text);
        let warning = texts.find(|text| text.contains("different spellings"));
        let is_expected = warning.map_or(case[2] == "-", |text| text.contains(case[2]));
        assert!(is_expected, "{case:?}: {warning:?}");
    }
}

#[tokio::test]
async fn a_locking_clause_is_named_even_if_the_role_may_only_select() {
    let sql = "create table a (id int primary key, v text); create table secret (id int, v text); \
        create view locking as select * from a for share; \
        create role reader login password 'sesame'; grant select on a to reader; \
        grant select, update on locking to reader";
    let (_folder, postgres) = server(sql, &[], None);
    let url = postgres.url_of("reader", "sesame", "postgres");
    let grown = Builder::new(1).origin(&url).start().await;
    let clauses = ["UPDATE", "no key update", "/**/ SHARE OF a", "KEY SHARE"];
    let mut groups = table("view", "locking", "id", "v");
    for (at, clause) in clauses.iter().enumerate() {
        let statement = format!("SELECT id, v FROM a WHERE id = ANY($1) FOR {clause}");
        groups += &query(&format!("g{at}"), "bigint", &statement);
    }
    let denied = "SELECT id, 'FOR UPDATE' FROM secret WHERE id = ANY($1)";
    grown.write(
        "groups.toml",
        &(groups + &query("denied", "bigint", denied)),
    );
    let ended = grown
        .operate(&["group", "plan", "groups.toml", "--json"])
        .await;
    let found: Value = serde_json::from_str(&ended.stdout).unwrap();
    for at in 0..clauses.len() {
        assert_one(&found, &format!("g{at}"), "error", &["remove FOR UPDATE"]);
    }
    assert_one(&found, "denied", "error", &["permission denied"]);
    assert!(of(&found, "view")[0].1.contains("locks rows"), "{found:#}");
}

#[tokio::test]
async fn loads_of_one_key_are_not_planned_each_time() {
    let join = "SELECT a.id, b.v FROM a JOIN a b ON b.id = a.id + 1 WHERE a.id = ANY($1)";
    let groups = table("rows", "a", "id", "v") + &query("joined", "bigint", join);
    let sql = "create table a (id int primary key, v text); \
        insert into a select n, n from generate_series(1, 3000) n; analyze a";
    let (folder, postgres) = server(sql, &["pg_stat_statements.track_planning=on"], None);
    let (url, set) = (postgres.url().to_owned(), ["origin.max_connections=2"]);
    let fronted = Fronted::before(folder, postgres, &url, &groups, &set).await;
    for key in 1..=100 {
        let (key, next) = (key.to_string(), (key + 1).to_string());
        fronted.get("rows", &key).await.assert_value(&key);
        fronted.get("joined", &key).await.assert_value(&next);
    }
    // PostgreSQL builds five custom plans and a generic one, for each statement on each connection.
    let plans = "select sum(plans) from pg_stat_statements where query like 'SELECT q.k, CASE%'";
    let plans: u32 = fronted.postgres.sql(plans).parse().unwrap();
    assert!((2..=60).contains(&plans), "{plans} plans for 200 loads");
}
