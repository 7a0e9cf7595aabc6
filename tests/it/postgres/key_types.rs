//! Table groups over every supported key type: each row has exactly one key, and loads use the key's index.

use serde_json::Value;

use super::key_formats::assert_rejected_like_a_read;
use crate::harness::fronted::{Fronted, path, server};
use crate::testkit::http::ask;
use crate::testkit::process::Start;

/// A key column's type.
struct Case {
    name: &'static str,
    sql_type: &'static str,
    /// An expression that gives a different value for each integer `i`.
    filler: &'static str,
    /// The SQL literal and the key of each row.
    rows: &'static [(&'static str, &'static str)],
    /// Keys that are refused, with a part of the message.
    refused: &'static [(&'static str, &'static str)],
    /// Well-formed keys of no row.
    absent: &'static [&'static str],
}

/// Neither schema is in the search path, and the role may not use `hidden`.
const TYPES: &str = "create schema ext; create extension citext schema ext; create schema hidden; \
    create type hidden.mood as enum ('sad', 'so/so', 'Glad'); \
    create domain hidden.inner_mood as hidden.mood not null; create domain hidden.outer_mood as hidden.inner_mood; \
    create domain hidden.amount as numeric(12, 2) check (value >= 0); create domain hidden.price as hidden.amount; \
    create domain hidden.email as ext.citext check (value like '%@%'); \
    create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false); \
    create role reader login password 'reader'; grant usage on schema ext to reader; \
    alter default privileges grant select on tables to reader;";

const CASES: &[Case] = &[
    Case {
        name: "padded",
        sql_type: "char(8)",
        filler: "'f' || i",
        rows: &[("ab", "ab"), (" a b", " a b"), ("12345678", "12345678")],
        refused: &[("ab      ", "mean \"ab\""), ("ab ", "mean \"ab\"")],
        absent: &["a", "AB", "123456789"],
    },
    Case {
        name: "emails",
        sql_type: "hidden.email",
        filler: "i || '@f'",
        rows: &[("Ann@x", "Ann@x")],
        refused: &[],
        absent: &["ann@x", "ANN@X", "no-at-sign"],
    },
    Case {
        name: "collated",
        sql_type: "text collate blind",
        filler: "'f' || i",
        rows: &[("Ann", "Ann")],
        refused: &[],
        absent: &["ann"],
    },
    Case {
        name: "collated_char",
        sql_type: "char(8) collate blind",
        filler: "'f' || i",
        rows: &[("Ann", "Ann")],
        refused: &[("Ann ", "mean \"Ann\"")],
        absent: &["ann"],
    },
    Case {
        name: "moods",
        sql_type: "hidden.outer_mood",
        filler: "",
        rows: &[("so/so", "so/so"), ("Glad", "Glad")],
        refused: &[],
        absent: &["sad", "glad", "unknown"],
    },
    Case {
        name: "numbers",
        sql_type: "numeric",
        filler: "i + 1000",
        rows: &[
            ("1.00", "1"),
            ("-0.50", "-0.5"),
            ("100", "100"),
            ("0.0", "0"),
            ("1e30", "1000000000000000000000000000000"),
            ("NaN", "NaN"),
            ("-Infinity", "-Infinity"),
        ],
        refused: &[
            ("1.00", "mean \"1\""),
            ("-.5", "mean \"-0.5\""),
            ("-0", "mean \"0\""),
            ("nan", "mean \"NaN\""),
            ("1e2", "exponent"),
        ],
        absent: &["1.01", "Infinity"],
    },
    Case {
        name: "prices",
        sql_type: "hidden.price",
        filler: "i + 1000",
        rows: &[("1.5", "1.50"), ("7", "7.00")],
        refused: &[
            ("1.5", "mean \"1.50\""),
            ("7", "mean \"7.00\""),
            ("1.501", "exactly 2 decimal places"),
        ],
        absent: &["-1.00", "99999999999999999999.00"],
    },
    Case {
        name: "rounded",
        sql_type: "numeric(9, -2)",
        filler: "i * 100 + 1000",
        rows: &[("249", "200")],
        refused: &[("200.0", "mean \"200\"")],
        absent: &["249"],
    },
    Case {
        name: "days",
        sql_type: "date",
        filler: "date '2030-01-01' + i",
        rows: &[
            ("2024-02-29", "2024-02-29"),
            ("infinity", "infinity"),
            ("-infinity", "-infinity"),
            ("0001-02-29 BC", "0001-02-29 BC"),
            ("4714-11-24 BC", "4714-11-24 BC"),
            ("5874897-12-31", "5874897-12-31"),
        ],
        refused: &[
            ("Infinity", "mean \"infinity\""),
            ("0001-02-29 bc", "mean \"0001-02-29 BC\""),
            ("2024-2-29", "mean \"2024-02-29\""),
            ("02024-02-29", "a date"),
            ("4714-11-23 BC", "a date"),
            ("5874898-01-01", "a date"),
        ],
        absent: &["4714-11-24", "10000-01-01"],
    },
    Case {
        name: "instants",
        sql_type: "timestamptz(3)",
        filler: "to_timestamp(i)",
        rows: &[
            ("2024-03-05 12:00+02", "2024-03-05T10:00:00+00:00"),
            ("2024-03-05 10:00:00.120Z", "2024-03-05T10:00:00.12+00:00"),
            ("0044-03-15 00:00Z BC", "0044-03-15T00:00:00+00:00 BC"),
            ("12345-01-01 00:00Z", "12345-01-01T00:00:00+00:00"),
            ("infinity", "infinity"),
        ],
        refused: &[
            ("2024-03-05T10:00:00.000Z", "\"2024-03-05T10:00:00+00:00\""),
            ("2024-03-05 12:00:00+02", "\"2024-03-05T10:00:00+00:00\""),
            ("2024-03-05T10:00:00.0000001+00:00", "6 decimal places"),
            ("Infinity", "mean \"infinity\""),
            ("now", "UTC timestamp"),
        ],
        absent: &[
            "2024-03-05T10:00:00.1201+00:00",
            "4714-11-24T00:00:00+00:00 BC",
            "294276-12-31T23:59:59.999999+00:00",
        ],
    },
    Case {
        name: "local_times",
        sql_type: "timestamp",
        filler: "to_timestamp(i)",
        rows: &[
            ("2024-03-05 10:00:00.000001", "2024-03-05T10:00:00.000001"),
            ("-infinity", "-infinity"),
        ],
        refused: &[
            ("2024-03-05 10:00:00", "mean \"2024-03-05T10:00:00\""),
            ("2024-03-05T10:00:00+02:00", "a timestamp such as"),
        ],
        absent: &["2024-03-05T10:00:00"],
    },
];

/// Enough rows that a plan uses an index if it can.
const FILLER_ROWS: usize = 4_000;

/// Makes these rows fill about 200 blocks.
const PADDING: &str = "repeat('x', 400)";

impl Case {
    /// A table keyed by the type alone, and a partitioned one keyed by it and an integer.
    fn tables(&self) -> String {
        let Self { name, sql_type, .. } = self;
        let mut sql = format!(
            "create table {name} (k {sql_type} primary key, v text); \
             create table {name}_pair (k {sql_type}, n int, v text, primary key (k, n)) partition by hash (n); \
             create table {name}_part partition of {name}_pair for values with (modulus 1, remainder 0);"
        );
        for (literal, _) in self.rows {
            sql += &format!("insert into {name} values ('{literal}', 'old');");
        }
        sql += &format!(
            "insert into {name}_pair select k, 7, v from {name}; \
             insert into {name}_pair select (select k from {name} limit 1), i + 10, {PADDING} \
               from generate_series(1, {FILLER_ROWS}) i;"
        );
        if !self.filler.is_empty() {
            let filler = self.filler;
            sql += &format!(
                "insert into {name} select {filler}, {PADDING} from generate_series(1, {FILLER_ROWS}) i;"
            );
        }
        sql
    }

    /// Each group with the key that it has for a key of the column.
    fn keys(&self, key: &str) -> [(String, String); 2] {
        let pair = format!("{}/7", key.replace('/', "~1"));
        [
            (self.name.to_owned(), key.to_owned()),
            (format!("{}_pair", self.name), pair),
        ]
    }
}

fn rows(name: &str, table: &str, options: &str) -> String {
    format!("[groups.{name}]\ntable = '{table}'\nvalue = 'row'\nttl = '60s'\n{options}\n")
}

/// A cluster whose role has only the privileges that `sql` grants to `reader`.
async fn as_reader(sql: &str, groups: &str) -> Fronted {
    let (folder, postgres) = server(sql, &["TimeZone=Asia/Kolkata"], None);
    let url = postgres.url_of("reader", "reader", "postgres");
    Fronted::before(folder, postgres, &url, groups, &[]).await
}

#[tokio::test]
async fn each_row_has_one_key_whatever_the_key_type() {
    let tables: String = CASES.iter().map(Case::tables).collect();
    let groups = CASES.iter().map(|Case { name, .. }| {
        let pair = format!("{name}_pair");
        rows(name, name, "key_column = 'k'") + &rows(&pair, &pair, "key_columns = ['k', 'n']")
    });
    let sql = format!("{TYPES} {tables} analyze");
    let declared = rows("declared", "days", "key_column = 'k'\nkey_type = 'date'");
    let fronted = as_reader(&sql, &groups.chain([declared]).collect::<String>()).await;
    let http = fronted.dev.http;
    assert_eq!(fronted.get("declared", "2024-02-29").await.status, 200);
    assert_rejected_like_a_read(http, "declared", "infinity", "a date").await;
    let update = |Case { name, .. }: &Case| {
        format!(
            "update {name} set v = 'new' where v = 'old'; update {name}_pair set v = 'new' where v = 'old';"
        )
    };
    for case in CASES {
        for (group, key) in case.rows.iter().flat_map(|(_, key)| case.keys(key)) {
            let read = fronted.get(&group, &key).await;
            assert_eq!(read.json()["v"], "old", "{group} {key}: {read:?}");
        }
        for (key, hint) in case.refused {
            assert_rejected_like_a_read(http, case.name, key, hint).await;
            let [_, (group, key)] = case.keys(key);
            assert_rejected_like_a_read(http, &group, &key, "part 1 must be").await;
        }
        // In one batch with a good key, which they must not fail.
        for index in 0..2 {
            let (group, good) = case.keys(case.rows[0].1)[index].clone();
            assert_eq!(ask(http, "DELETE", &path(&group, &good)).await.status, 204);
            let absent = case
                .absent
                .iter()
                .map(|key| case.keys(key)[index].1.clone());
            let keys: Vec<String> = absent.chain([good]).collect();
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let results = fronted.get_many(&group, &keys).await;
            let statuses: Vec<Value> = results
                .iter()
                .map(|result| result["status"].clone())
                .collect();
            let mut expected = vec![404; case.absent.len()];
            expected.push(200);
            assert_eq!(statuses, expected, "{group}: {results:?}");
        }
    }
    fronted
        .postgres
        .sql(&CASES.iter().map(update).collect::<String>());
    for case in CASES {
        for (group, key) in case.rows.iter().flat_map(|(_, key)| case.keys(key)) {
            assert_eq!(fronted.get(&group, &key).await.json()["v"], "old");
            assert_eq!(ask(http, "DELETE", &path(&group, &key)).await.status, 204);
            assert_eq!(fronted.get(&group, &key).await.json()["v"], "new");
        }
    }
    // A full scan reads more blocks than this, and a new connection reads fewer of the catalog.
    let scanning = "select query from pg_stat_statements where query like 'SELECT q.k, CASE%' \
        and (shared_blks_hit + shared_blks_read) / calls > 100";
    assert_eq!(fronted.postgres.sql(scanning), "");
    assert!(
        !fronted.postgres.log().contains("ERROR"),
        "{}",
        fronted.postgres.log()
    );

    fronted
        .postgres
        .sql("alter type hidden.mood add value 'new'");
    fronted
        .postgres
        .sql("insert into moods values ('new', 'added')");
    assert_eq!(fronted.get("moods", "new").await.json()["v"], "added");
}

#[tokio::test]
async fn a_column_list_needs_only_its_own_privileges_and_names_stay_text() {
    const SQL: &str = r#"create role reader login password 'reader'; create schema "My App";
        create type "My App"."a ""Kind""" as enum ('x');
        create table "My App"."Order.Items $1" ("Id" int, "it's $1" "My App"."a ""Kind""", "a""b" numeric(4, 2),
            r text, t text, secret text, primary key ("Id", "it's $1"));
        insert into "My App"."Order.Items $1" values (1, 'x', 1.5, 'r', null, 'hash');
        grant usage on schema "My App" to reader;
        grant select ("Id", "it's $1", "a""b", r, t) on "My App"."Order.Items $1" to reader"#;
    let group = |name: &str, options: &str| {
        format!(
            "[groups.{name}]\ntable = '\"My App\".\"Order.Items $1\"'\nttl = '60s'\n{options}\n"
        )
    };
    let listed = |name: &str, key: &str, columns: &str| {
        group(
            name,
            &format!("{key}\nvalue = 'row'\ncolumns = [{columns}]"),
        )
    };
    let (single, pair) = (
        "key_column = 'Id'",
        r#"key_columns = ['Id', "\"it's $1\""]"#,
    );
    let groups = listed("single", single, r#"'t', '"a""b"', 'r'"#) + &listed("pair", pair, "'Id'");
    let fronted = as_reader(SQL, &groups).await;
    let row = r#"{"t":null,"a\"b":1.50,"r":"r"}"#;
    fronted.get("single", "1").await.assert_value(row);
    fronted.get("pair", "1/x").await.assert_value(r#"{"Id":1}"#);

    let wrong = [
        (listed("wrong", single, "'Id', 'id'"), "lists \"id\""),
        (listed("wrong", single, "'to_json'"), "lists \"to_json\""),
        (listed("wrong", single, "'secret'"), "permission denied"),
        (
            listed("wrong", &format!("{pair}\nuuid_columns = ['Id']"), "'r'"),
            "\"Id\" has type int4",
        ),
        (
            listed(
                "wrong",
                "key_column = '\"a\"\"b\"'\nkey_type = 'text'",
                "'r'",
            ),
            "remove key_type",
        ),
    ];
    let folder = fronted.dev.folder.path();
    let plan = ["group", "plan", "wrong.toml", "--seeds", &fronted.dev.seeds];
    for (group, hint) in wrong {
        std::fs::write(folder.join("wrong.toml"), &group).unwrap();
        let planned = Start::new("command", folder).gcache(&plan).ended().await;
        let output = format!("{}{}", planned.stdout, planned.stderr);
        assert!(
            planned.code == Some(1) && output.contains(hint),
            "{group}: {output}"
        );
    }
}
