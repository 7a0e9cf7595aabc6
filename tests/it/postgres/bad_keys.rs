//! No number of bad keys or rows fails a good key, and a key that a query cannot cast is absent.

use serde_json::Value;

use crate::harness::fronted::{Fronted, query};

const SQL: &str = "create domain small as int check (value < 1000); \
    create table a (id int primary key, b bytea, big bigint, v text); \
    insert into a select n, decode(lpad((n % 100)::text, CASE WHEN n < 100 THEN 2 ELSE 4 END, '0'), 'hex'), case when n > 100 then 3000000000 else n end, n \
      from generate_series(1, 200) n; \
    create function lookup(k bigint) returns int language sql as 'select big::int from a where id = k'";

/// A group, its query after `SELECT`, and the status of its bad keys.
struct Case {
    group: &'static str,
    key_type: &'static str,
    select: &'static str,
    /// Bad keys count up from here.
    first_bad: u64,
    status: u64,
}

const fn case(group: &'static str, select: &'static str, first_bad: u64, status: u64) -> Case {
    Case {
        group,
        key_type: "bigint",
        select,
        first_bad,
        status,
    }
}

const CASES: [Case; 10] = [
    case(
        "range",
        "id, v FROM a WHERE id = ANY($1::int[])",
        3_000_000_000,
        404,
    ),
    case(
        "domain",
        "id, v FROM a WHERE id = ANY(CAST($1 AS small[]))",
        1_000,
        404,
    ),
    case(
        "joined",
        "k, v FROM unnest($1) AS u (k) JOIN a ON id = u.k::int",
        3_000_000_000,
        404,
    ),
    Case {
        key_type: "text",
        // Three digits are no hex string.
        ..case(
            "hex",
            "k, v FROM unnest($1) k JOIN a ON b = decode(k, 'hex')",
            100,
            404,
        )
    },
    // The same SQLSTATE as in `range`, but from the row.
    case(
        "value",
        "id, big::int FROM a WHERE id = ANY($1::int[])",
        101,
        502,
    ),
    case(
        "filter",
        "k, (SELECT v FROM a WHERE id = k::int AND big::int > 0) FROM unnest($1) k",
        101,
        502,
    ),
    case("function", "k, lookup(k) FROM unnest($1) k", 101, 502),
    // The message quotes a value that starts with the key.
    case(
        "prefix",
        "id, (v || CASE WHEN id > 100 THEN '.5' ELSE '' END)::int FROM a WHERE id = ANY($1)",
        101,
        502,
    ),
    // The cast of the key would fail as the row does, but it does not run.
    Case {
        key_type: "text",
        ..case(
            "guarded",
            "k, encode(decode(v, 'hex'), 'hex') FROM unnest($1) k JOIN a ON v = k \
             OR b = CASE WHEN length(k) = 2 THEN decode(k, 'hex') END",
            101,
            502,
        )
    },
    // Each of these costs a connection.
    case(
        "many",
        "id, v FROM a, generate_series(1, CASE WHEN id > 100 THEN 1100 ELSE 1 END) WHERE id = ANY($1)",
        101,
        502,
    ),
];

/// Statements that succeeded or failed, by PostgreSQL's own count.
fn statements(fronted: &Fronted) -> u64 {
    fronted.loads() + fronted.postgres.log().matches("ERROR:").count() as u64
}

async fn get_all(fronted: &Fronted, group: &str, keys: &[u64]) -> Vec<Value> {
    let keys: Vec<String> = keys.iter().map(u64::to_string).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    fronted.get_many(group, &keys).await
}

#[tokio::test]
async fn bad_keys_fail_alone_within_two_statements_per_key() {
    let group = |case: &Case| {
        query(
            case.group,
            case.key_type,
            &format!("SELECT {}", case.select),
        )
    };
    let groups: String = CASES.iter().map(group).collect();
    // With one load at a time, the keys of a request share a batch.
    let set = [
        "origin.max_concurrent_loads=1",
        "origin.timeout=1m",
        "node.miss_queue_timeout=30s",
    ];
    let fronted = Fronted::start(SQL, &groups, &set).await;
    for Case {
        group,
        first_bad,
        status,
        ..
    } in CASES
    {
        let alone = fronted.get(group, &first_bad.to_string()).await;
        assert_eq!(u64::from(alone.status), status, "{group}: {alone:?}");

        let bad = |range: std::ops::Range<u64>| range.map(move |offset| first_bad + offset);
        let keys: Vec<u64> = bad(1..13)
            .chain([10, 11])
            .chain(bad(13..16))
            .chain([12])
            .collect();
        let before = statements(&fronted);
        for (key, answer) in keys.iter().zip(get_all(&fronted, group, &keys).await) {
            if *key >= first_bad {
                assert_eq!(answer["status"], status, "{group} {key}: {answer}");
            } else {
                assert_eq!(answer["value"], key.to_string(), "{group}: {answer}");
            }
        }
        let sent = statements(&fronted) - before;
        assert!(sent <= 2 * keys.len() as u64, "{group}: {sent} statements");
    }
}

#[tokio::test]
async fn a_key_that_was_never_attempted_has_no_cached_error() {
    // Each statement with a bad key takes a sixth of the timeout, so not all of them can be isolated.
    let select = "SELECT k, CASE WHEN k < 100 THEN k ELSE 1 / length(pg_sleep(0.5)::text) END FROM unnest($1) k";
    let group = query("slow", "bigint", select).replace("'100ms'", "'1s'");
    let set = [
        "origin.max_concurrent_loads=1",
        "origin.timeout=3s",
        "node.miss_queue_timeout=30s",
    ];
    let fronted = Fronted::start("select", &group, &set).await;
    // The first load may take only some of the keys, so each bad key is followed by a good one.
    let keys: Vec<u64> = (1..=20).flat_map(|key| [100 + key, key]).collect();
    let results = get_all(&fronted, "slow", &keys).await;
    let is_untried = |(key, result): &(&u64, &Value)| **key < 100 && result["status"] == 503;
    let untried = keys.iter().zip(&results).find(is_untried);
    let key = untried.unwrap_or_else(|| panic!("{results:?}")).0;
    let key = key.to_string();
    fronted.get("slow", &key).await.assert_value(&key);
}
