//! `gcache group init` and `gcache dev --tables`: groups generated from the catalog serve what PostgreSQL has.

mod follow;
mod grants;
mod secrets;

use std::fmt::Write as _;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::dev::Dev;
use crate::harness::fronted::{Fronted, path, server, table};
use crate::testkit::http::{ask_raw, get, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Ended, Start};

const SCHEMA: &str = include_str!("init/schema.sql");

/// Group, table, and the keys of all its rows in the order of the table's first two columns.
const SERVED: [(&str, &str, &[&str]); 16] = [
    ("customers", "customers", &["1", "2"]),
    ("order_items", "order_items", &["1"]),
    ("order_items_*", "\"OrderItems\"", &["7/1", "7/2", "8/1"]),
    ("countries", "countries", &["DE", "USA"]),
    ("handles", "handles", &["Ann", "bob"]),
    ("products", "products", &["5"]),
    ("moods", "moods", &["so so", "Sad/Blue"]),
    ("prices", "prices", &["-3.00", "19.90"]),
    (
        "ticks",
        "ticks",
        &["2024-03-05T08:00:00+00:00", "2024-03-05T10:00:00.25+00:00"],
    ),
    (
        "devices",
        "devices",
        &["01890A5D-AC96-774B-BCCE-B302099A8057"],
    ),
    ("pages", "pages", &["it's $(false) & `x`/~1~0ann~1[1]?a#b"]),
    ("slugs", "slugs", &["..", "a b"]),
    ("events", "events", &["2024-03-05/1", "2030-01-01/1"]),
    ("active_customers", "\"ActiveCustomers\"", &["1"]),
    ("totals", "totals", &["7", "8"]),
    ("sales_eu_grosse", "\"Sales.EU\".\"Größe\"", &["1"]),
];

async fn run(folder: &Path, env: &[(&str, &str)], args: &[&str]) -> Ended {
    let start = Start::new("init", folder).env(env);
    start.gcache(args).ended().await
}

/// Runs `group init`, which must succeed.
async fn init(folder: &Path, url: &str, args: &[&str]) -> Ended {
    let ended = run(
        folder,
        &[],
        &[&["group", "init", "--origin", url], args].concat(),
    )
    .await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended
}

fn groups_in(file: &str) -> toml::Table {
    let mut file: toml::Table = file.parse().expect("the output is TOML");
    assert_eq!(file.len(), 1, "only groups");
    let groups = file.remove("groups").expect("there are groups");
    groups.try_into().expect("groups is a table")
}

/// Runs `group plan` or `group apply` on a file's text, which must succeed.
async fn submit(dev: &Dev, command: &str, file: &str) -> Value {
    std::fs::write(dev.folder.path().join("init.toml"), file).expect("the folder is writable");
    dev.json(&["group", command, "init.toml"]).await
}

async fn group_names(dev: &Dev) -> Vec<String> {
    let list = dev.json(&["group", "list"]).await;
    let groups = list["groups"].as_array().expect("a list").iter();
    let names = groups.map(|group| group["name"].as_str().expect("a name").to_owned());
    names.collect()
}

/// The only name that matches `pattern`, in which a final `*` stands for a hash.
fn named<'a>(names: &'a [String], pattern: &str) -> &'a str {
    let matches = |name: &&String| match pattern.strip_suffix('*') {
        Some(stem) => name.starts_with(stem) && name.len() == stem.len() + 6,
        None => *name == pattern,
    };
    let found: Vec<_> = names.iter().filter(matches).collect();
    assert_eq!(found.len(), 1, "{pattern} in {names:?}");
    found[0]
}

async fn value(dev: &Dev, group: &str, key: &str) -> Value {
    let answer = get(dev.http, &path(group, key)).await;
    assert_eq!(answer.status, 200, "{group}/{key}: {answer:?}");
    assert_eq!(answer.header("content-type"), Some("application/json"));
    answer.json()
}

fn rows(postgres: &Postgres, table: &str) -> String {
    postgres.sql(&format!(
        "set timezone = 'UTC'; select row_to_json(x.*) from (select * from {table} order by 1, 2) x"
    ))
}

#[track_caller]
fn assert_contains_all(text: &str, expected: &[&str]) {
    for words in expected {
        assert!(text.contains(words), "{words} in {text}");
    }
}

/// Runs every `curl` line of the banner in a shell, and returns how many there were.
async fn run_printed_commands(dev: &Dev) -> usize {
    let banner = dev.process.stdout();
    let commands: Vec<_> = banner
        .lines()
        .filter(|it| it.starts_with("  curl "))
        .collect();
    let script = format!(
        "curl() {{ command curl -fsS \"$@\"; }}\n{}",
        commands.join("\n")
    );
    let search_path = std::env::var("PATH").expect("PATH is set");
    let env = [("PATH", search_path.as_str())];
    let shell = Start::new("shell", dev.folder.path()).env(&env);
    let ended = shell.program("/bin/sh", &["-exc", &script]).ended().await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_contains_all(&ended.stdout, &["fwd=miss", "; hit", "204 No Content"]);
    assert!(!(ended.stdout + &banner).contains("hunter2"), "{banner}");
    commands.len()
}

#[tokio::test]
async fn dev_with_all_tables_serves_every_row_as_postgresql_returns_it() {
    let (_folder, postgres) = server(SCHEMA, &["timezone=Asia/Tokyo"], None);
    let dev = Dev::start(&["--origin", postgres.url(), "--all-tables"]).await;
    let names = group_names(&dev).await;
    assert_eq!(names.len(), SERVED.len() + 5, "{names:?}");
    // Three commands for the first group; `empty` has no key, and those of `sessions` are secret.
    assert_eq!(run_printed_commands(&dev).await, 2 + names.len() - 2);

    for (group, table, keys) in SERVED {
        let mut served = Vec::new();
        for key in keys {
            let answer = get(dev.http, &path(named(&names, group), key)).await;
            served.push(answer.text());
        }
        assert_eq!(served.join("\n"), rows(&postgres, table), "{group}");
    }
    let user = json!({"id": 1, "login": "ann", "password_changed_at": "2024-01-01"});
    let hostile = names.iter().find(|name| name.starts_with("x_1_false"));
    for (group, key, expected) in [
        (named(&names, "table_*"), "1", json!({"id": 1})),
        ("users", "1", user),
        (
            "sessions",
            "hunter2",
            json!({"token": "hunter2", "user_id": 1}),
        ),
        (
            hostile.expect("it has a group"),
            "5",
            json!({"k\"$2\n'": 5, "p": 1}),
        ),
    ] {
        assert_eq!(value(&dev, group, key).await, expected);
    }
    let filtered = get(dev.http, "/v1/active_customers/2").await;
    filtered.assert_problem(404, "no-such-key", &[]);
    assert_contains_all(
        &dev.process.stderr(),
        &[
            "users: left out possible secrets (see --include-secrets): passwordHash",
            "skipped public.pairs: view whose key cannot be determined",
        ],
    );
    let shown = dev.json(&["group", "show", "users"]).await;
    assert_eq!(
        shown["columns"],
        json!(["id", "login", "password_changed_at"])
    );

    let tables = "events_2024, \"Sales.EU\".Größe";
    let flags = [
        "--tables",
        "users",
        tables,
        "--nodes",
        "1",
        "--include-secrets",
    ];
    let dev = Dev::start(&[&["--origin", postgres.url()], &flags[..]].concat()).await;
    let mut names = group_names(&dev).await;
    names.sort();
    assert_eq!(names, ["events_2024", "sales_eu_grosse", "users"]);
    let user = get(dev.http, "/v1/users/1").await;
    user.assert_value(&rows(&postgres, "users"));
    assert_notices_follow_the_startup_log(&dev);
    assert_an_empty_key_is_explained(&dev).await;
}

fn assert_notices_follow_the_startup_log(dev: &Dev) {
    let log = dev.process.stderr();
    let (before, _) = log
        .split_once("gcache: generated 3 groups")
        .expect("there is a summary");
    assert!(before.contains("INFO"), "{log}");
}

async fn assert_an_empty_key_is_explained(dev: &Dev) {
    let headers = [("content-type", "application/json")];
    for target in ["/v1/users", "/v1/users/delete"] {
        let post = request("POST", target, &headers, br#"{"keys": [""]}"#);
        let text = ask_raw(dev.http, &post).await.text();
        assert!(
            text.contains("a row with an empty key") && !text.contains("use /v1"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn the_generated_file_applies_and_serves_unique_and_foreign_keys() {
    let extra = "create table tags (mood mood references moods, code char(3) references countries, \
        at timestamptz references ticks, amount numeric(10, 2) references prices, handle citext references handles); \
        create index on tags (mood); create index on tags (code); create index on tags (at); \
        create index on tags (amount); create index on tags (handle); \
        insert into tags values ('Sad/Blue', 'DE', '2024-03-05 08:00Z', 19.9, 'ann'); \
        create table members (tenant uuid, id int, primary key (tenant, id)); \
        insert into members select id, 1 from devices; \
        create table hot (id int primary key); \
        do $$ begin for i in 1..500 loop perform from hot; end loop; end $$; select pg_stat_force_next_flush()";
    let seed = table("seed", "customers", "id", "name");
    let fronted = Fronted::start(&format!("{SCHEMA} {extra}"), &seed, &[]).await;
    let (dev, url) = (&fronted.dev, fronted.postgres.url());
    let flags = ["--unique-keys", "--foreign-keys", "--ttl", "5m"];
    let Ended {
        stdout: file,
        stderr,
        ..
    } = init(dev.folder.path(), url, &flags).await;
    assert_contains_all(
        &file,
        &[
            "public.logs: no primary key",
            "public.spans: key column span has unsupported type int4range",
            "public.events_2024: partition of public.events",
            "public.pairs: view whose key cannot be determined",
            "public.pending: materialized view without data",
            "public.order_items by customer: the foreign key has no index",
            "public.tags by handle: the foreign key is case-insensitive",
            "# Possible secrets, left out: passwordHash",
            "ttl = \"5m\"",
        ],
    );
    assert_eq!(
        file.lines().find(|it| it.starts_with('[')),
        Some("[groups.hot]")
    );
    assert!(!(stderr + &file).contains(['\u{1b}', '\u{202e}']), "{file}");
    let names: Vec<String> = groups_in(&file).keys().cloned().collect();
    assert!(!names.contains(&"evil".to_owned()));
    submit(dev, "plan", &file).await;
    submit(dev, "apply", &file).await;

    assert_eq!(
        value(dev, "customers_by_email", "Ann@Example.com").await["id"],
        1
    );
    let member = value(dev, "members", "01890A5D-AC96-774B-BCCE-B302099A8057/1");
    assert_eq!(member.await["id"], 1);
    assert_foreign_keys_are_served(&fronted, &names).await;
}

async fn assert_foreign_keys_are_served(fronted: &Fronted, names: &[String]) {
    let dev = &fronted.dev;
    let items = format!("{}_by_customer_id", named(names, "order_items_*"));
    let hostile = names
        .iter()
        .find(|name| name.ends_with("_by_p"))
        .expect("it has a group");
    let all = |table: &str| {
        let rows = rows(&fronted.postgres, table).replace('\n', ",");
        serde_json::from_str::<Value>(&format!("[{rows}]")).expect("rows are JSON")
    };
    let visits = json!(
        [1, 2].map(|n| json!({"site": "it's $(false) & `x`", "path": "/~ann/[1]?a#b", "n": n}))
    );
    for (group, key, expected) in [
        (items.as_str(), "1", all("\"OrderItems\"")),
        ("visits_by_site_path", SERVED[10].2[0], visits),
        ("sessions_by_user_id", "1", json!([{"user_id": 1}])),
        (hostile, "1", json!([{"k\"$2\n'": 5, "p": 1}])),
        ("tags_by_mood", "Sad/Blue", all("tags")),
        ("tags_by_code", "DE", all("tags")),
        ("tags_by_at", "2024-03-05T08:00:00+00:00", all("tags")),
        ("tags_by_amount", "19.90", all("tags")),
    ] {
        assert_eq!(value(dev, group, key).await, expected, "{group}");
    }
    for (group, key) in [
        (items.as_str(), "2"),
        ("tags_by_amount", "19.9"),
        ("tags_by_code", "DE "),
    ] {
        let answer = fronted.get(group, key).await;
        answer.assert_problem(404, "no-such-key", &[]);
    }
}

#[tokio::test]
async fn a_restricted_role_gets_only_groups_that_it_can_load() {
    let sql = "create role reader login password 'sesame'; create schema closed; \
        create table closed.t (id int primary key); create table denied (id int primary key); \
        create table partly (id int primary key, a text, b text); insert into partly values (1, 'a', 'b'); \
        create table keyless (id int primary key, a text); \
        create table hidden (id int primary key); alter table hidden enable row level security; \
        create table filtered (id int primary key); alter table filtered enable row level security; \
        create policy some_rows on filtered for select using (id > 0); \
        create view invoker with (security_invoker) as select id from denied; \
        grant select (id, a) on partly to reader; grant select (a) on keyless to reader; \
        grant select on closed.t, hidden, filtered, invoker to reader";
    let (folder, postgres) = server(sql, &[], None);
    let url = postgres.url_of("reader", "sesame", "postgres");
    let Ended {
        stdout: file,
        stderr,
        ..
    } = init(folder.path(), &url, &[]).await;
    assert!(groups_in(&file).keys().eq(["filtered", "partly"]), "{file}");
    assert_contains_all(
        &file,
        &[
            "closed.t: no USAGE privilege on its schema for role reader; run GRANT",
            "public.denied: no SELECT privilege for role reader; run GRANT",
            "public.keyless: no SELECT privilege on key column id for role reader; run GRANT",
            "public.hidden: row-level security hides every row",
            "permission denied for table denied",
            "# Row-level security is enabled",
            "# No SELECT privilege, left out: b",
        ],
    );
    assert!(!(stderr + &file).contains("sesame"));
    let wrong = postgres.url_of("reader", "sesame-not", "postgres");
    let env = [("GCACHE__ORIGIN__PASSWORD", "sesame")];
    let by_variable = run(folder.path(), &env, &["group", "init", "--origin", &wrong]).await;
    assert_eq!(groups_in(&by_variable.stdout), groups_in(&file));

    assert_mistakes_are_explained(folder.path(), &url, &wrong).await;
    let fronted = Fronted::before(folder, postgres, &url, &file, &[]).await;
    submit(&fronted.dev, "plan", &file).await;
    let row = fronted.get("partly", "1").await;
    row.assert_value(r#"{"id":1,"a":"a"}"#);
    grants::assert_the_advised_grants_suffice(&fronted, &url).await;
}

/// `wrong` is `url` with a wrong password.
async fn assert_mistakes_are_explained(folder: &Path, url: &str, wrong: &str) {
    let bare = url.replace(":sesame", "");
    let env = [("GCACHE_READER", "other"), ("GCACHE_READER_PASSWORD", "x")];
    let role = run(folder, &env, &["database-role", "--origin", &bare]).await;
    assert_contains_all(&role.stderr, &["set GCACHE__ORIGIN__PASSWORD"]);
    for (args, code, words) in [
        (&["group", "init", "--origin", wrong][..], 1, "password"),
        (
            &["group", "init", "--origin", &bare],
            1,
            "set GCACHE__ORIGIN__PASSWORD",
        ),
        (&["dev", "--origin", wrong, "--all-tables"], 1, "password"),
        (&["group", "init", "--origin", url, ","], 2, "is empty"),
        (&["group", "init"], 2, "pass --origin"),
        (
            &["group", "init", "--origin", url, "partyl"],
            2,
            "did you mean public.partly?",
        ),
        (
            &["group", "init", "--origin", url, "denied"],
            1,
            "no SELECT privilege",
        ),
        (
            &["group", "init", "--origin", url, "--schema", "x"],
            2,
            "schema \"x\"",
        ),
        (
            &["group", "init", "--origin", url, "--ttl", "31d"],
            2,
            "10ms to 30d",
        ),
        (&["dev", "--all-tables"], 2, "pass --origin"),
        (
            &["dev", "--origin", url, "--tables", ","],
            2,
            "--tables is empty",
        ),
        (
            &["dev", "--origin", url, "--unique-keys"],
            2,
            "need --tables",
        ),
    ] {
        let ended = run(folder, &[], args).await;
        assert_eq!((ended.code, &*ended.stdout), (Some(code), ""), "{ended:?}");
        assert!(
            ended.stderr.matches(words).count() == 1 && !ended.stderr.contains("sesame"),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn output_stays_within_the_limits_and_says_how_to_choose() {
    let mut sql =
        "create schema wide; create table wide.seed (id int primary key, v text);".to_owned();
    sql += "do $$ begin for i in 1..300 loop execute format('create table t%s (id int primary key)', i); end loop; ";
    write!(
        sql,
        "for i in 1..12 loop execute format('create table wide.t%s (id int primary key, password text, %s)', i, \
         (select string_agg('{}' || n || ' int', ',') from generate_series(1, 400) n)); end loop; end $$",
        "c".repeat(55)
    )
    .expect("writing to a string cannot fail");
    let fronted = Fronted::start(&sql, &table("t1", "wide.seed", "id", "v"), &[]).await;
    let (dev, url) = (&fronted.dev, fronted.postgres.url());
    for (schema, advice) in [
        ("public", "only 256 of 300 possible groups"),
        ("wide", "a generated groups file has at most 256 KiB"),
    ] {
        let ended = init(dev.folder.path(), url, &["--schema", schema]).await;
        for text in [&ended.stdout, &ended.stderr] {
            assert_contains_all(text, &[advice, "to choose, name the tables"]);
        }
        assert!(ended.stdout.contains(": over the limit\n"));
        submit(dev, "plan", &ended.stdout).await;
    }
}

#[tokio::test]
async fn a_groups_file_accepts_quoted_names_and_commented_queries() {
    let sql = r#"create table "Camel" ("Id" int primary key, "a.b" text, "Größe (cm)" int); insert into "Camel" values (1, 'x', 2);
        create table "Order Items" ("Line No" int primary key, v text); insert into "Order Items" values (1, 'y')"#;
    let groups = r#"[groups]
        quoted = { table = '"Camel"', key_column = '"Id"', value_column = "a.b", ttl = "1m" }
        listed = { table = "Camel", key_column = "Id", columns = ['"Größe (cm)"', "a.b"], ttl = "1m" }
        spaced = { table = "public.Order Items", key_column = "Line No", value_column = "v", ttl = "1m" }
        dollars = { query = "SELECT k, '$2'::text FROM unnest($1) k -- costs $5", ttl = "1m" }
        ended = { query = "SELECT k, 'z'::text FROM unnest($1) k; -- note", ttl = "1m" }"#;
    let fronted = Fronted::start(sql, groups, &[]).await;
    for (group, expected) in [
        ("quoted", "x"),
        ("listed", r#"{"Größe (cm)":2,"a.b":"x"}"#),
        ("spaced", "y"),
        ("dollars", "$2"),
        ("ended", "z"),
    ] {
        fronted.get(group, "1").await.assert_value(expected);
    }
    submit(&fronted.dev, "plan", groups).await;

    // Neither a new group nor a changed one gets an unreachable size limit without a warning.
    for name in ["large", "quoted"] {
        let large = table(name, "Camel", "Id", "a.b") + "max_value_bytes = '64MiB'";
        let applied = submit(&fronted.dev, "apply", &large).await;
        let findings = applied["findings"].to_string();
        assert!(
            findings.contains("pipeline.max_message limits values to"),
            "{applied}"
        );
    }
}
