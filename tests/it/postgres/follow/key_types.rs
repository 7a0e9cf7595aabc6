//! A change invalidates exactly its key, in the spelling that reads use, for every key type.

use crate::harness::followed::{Followed, Options, followed_table, is_hit};

/// A key column, one value of it, and the key that reads use for that value.
struct Case {
    name: &'static str,
    column_type: &'static str,
    literal: &'static str,
    key: &'static str,
    /// More fields of the group.
    fields: &'static str,
}

const fn case(
    name: &'static str,
    column_type: &'static str,
    literal: &'static str,
    key: &'static str,
) -> Case {
    Case {
        name,
        column_type,
        literal,
        key,
        fields: "",
    }
}

const UUID: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
const UPPER_UUID: &str = "01890A5D-AC96-774B-BCCE-B302099A8057";

const CASES: &[Case] = &[
    case("t_small", "smallint", "-7", "-7"),
    case("t_int", "integer", "007", "7"),
    case("t_big", "bigint", "9007199254740993", "9007199254740993"),
    case("t_text", "text", " Zoë/~\\\t ", " Zoë/~\\\t "),
    case("t_varchar", "varchar(9)", "Ann ", "Ann "),
    case("t_char", "char(5)", "US", "US"),
    case("t_citext", "citext", "Ann@Example.com", "Ann@Example.com"),
    case("t_uuid", "uuid", UPPER_UUID, UUID),
    Case {
        fields: "key_type = 'uuid'\n",
        ..case("t_uuid_any_case", "uuid", UUID, UPPER_UUID)
    },
    Case {
        fields: "key_type = 'bigint'\n",
        ..case("t_widened", "integer", "7", "7")
    },
    case("t_date", "date", "2026-02-03", "2026-02-03"),
    case("t_date_bc", "date", "0044-03-15 BC", "0044-03-15 BC"),
    case("t_date_infinite", "date", "infinity", "infinity"),
    case("t_enum", "mood", "so so", "so so"),
    case("t_scaled", "numeric(6, 2)", "1.5", "1.50"),
    case("t_numeric", "numeric", "100.500", "100.5"),
    case("t_numeric_whole", "numeric", "100.00", "100"),
    case(
        "t_timestamp",
        "timestamp",
        "2024-03-05 10:00:00.50",
        "2024-03-05T10:00:00.5",
    ),
    case(
        "t_timestamptz",
        "timestamptz",
        "2024-03-05 12:00:00+02",
        "2024-03-05T10:00:00+00:00",
    ),
    case("t_domain", "country", "DE", "DE"),
];

/// The role's settings would change the stream's text for dates and times.
const SETUP: &str = "create extension citext; create type mood as enum ('so so'); \
    create domain country as char(3); \
    alter role cache set datestyle = 'German'; alter role cache set timezone = 'Asia/Kathmandu'; \
    create table pairs (n int, word text, v text, primary key (n, word)); \
    create table moved (k int primary key, v text); insert into moved values (1, 'row'), (3, 'other');";

/// Its key lists the columns in another order than the table.
const PAIRS: &str = "[groups.pairs]\ntable = 'pairs'\nkey_columns = ['word', 'n']\nvalue_column = 'v'\n\
    ttl = '1h'\nnegative_ttl = '1h'\nfollow = true\n";

fn group(name: &str, fields: &str) -> String {
    followed_table(name, name, "k", "v") + "negative_ttl = '1h'\n" + fields
}

/// One statement for each case.
fn each(statement: impl Fn(&Case) -> String) -> String {
    CASES.iter().map(statement).collect()
}

#[tokio::test]
async fn inserts_updates_and_deletes_invalidate_keys_of_every_type() {
    let tables = each(|case| {
        let (name, column_type) = (case.name, case.column_type);
        format!("create table {name} (k {column_type} primary key, v text);")
    });
    let groups = each(|case| group(case.name, case.fields)) + PAIRS + &group("moved", "");
    let followed = Followed::start(Options {
        nodes: 3,
        sql: &(SETUP.to_owned() + &tables),
        groups: &groups,
        ..Options::default()
    })
    .await;
    let keys = CASES.iter().map(|case| (case.name, case.key));
    let keys: Vec<_> = keys.chain([("pairs", "a~1b~0/7")]).collect();
    let resets_before = followed.resets().await;

    for (group, key) in &keys {
        followed.absent(group, key).await;
        assert!(is_hit(&followed.get(group, key).await), "{group}");
    }
    let inserts = each(|case| {
        let (name, literal) = (case.name, case.literal);
        format!("insert into {name} values ('{literal}', 'inserted');")
    });
    followed.sql(&(inserts + "insert into pairs values (7, 'a/b~', 'inserted')"));
    for (group, key) in &keys {
        followed.cached(group, key, "inserted").await;
    }

    let for_all = |statement: fn(&str) -> String| {
        let statements = keys.iter().map(|(table, _)| statement(table));
        followed.sql(&statements.collect::<String>());
    };
    for_all(|table| format!("update {table} set v = 'updated';"));
    for (group, key) in &keys {
        followed.cached(group, key, "updated").await;
    }
    for_all(|table| format!("delete from {table};"));
    for (group, key) in &keys {
        followed.absent(group, key).await;
    }

    // A changed key invalidates its old and its new value, and no other.
    followed.cached("moved", "1", "row").await;
    followed.absent("moved", "2").await;
    followed.cached("moved", "3", "other").await;
    followed.sql("update moved set k = 2 where k = 1");
    followed.absent("moved", "1").await;
    followed.cached("moved", "2", "row").await;
    assert!(is_hit(&followed.get("moved", "3").await));

    assert_eq!(followed.resets().await, resets_before);
    let invalidated = followed.metric("gcache_changes_keys_total", &[]).await;
    assert!(invalidated >= 3.0 * keys.len() as f64, "{invalidated}");
    let deleted = ["outcome=\"deleted\""];
    let deleted = followed.metric("gcache_node_calls_total", &deleted).await;
    assert_eq!(deleted, 0.0, "these are not clients' deletes");
}
