//! Statement groups. tests/differential has the random statements and spellings.

mod arguments;
mod columns;
mod declines;
mod degraded;
mod generic_plans;
mod init;
mod isolation;
mod joins;
mod large;
mod learning;
mod literals;
mod loads;
mod plan;
mod reads;
mod report;
mod revalidation;
mod settings;
mod sharing;
mod sync;
mod tokens;
mod wal_cost;

use crate::harness::followed::{Followed, Options};
use crate::testkit::resp::{self, Client, Reply};

const SHOP: &str = "create table users (id int primary key, name text, password_hash text); \
    create table reviews (id int primary key, product int, author int, title text); \
    alter table reviews replica identity full; \
    insert into users values (1, 'Ann', 'x'); \
    insert into reviews values (1, 7, 1, 'good'), (2, 9, 1, 'bad');";

const STATEMENTS: [(&str, &str); 3] = [
    ("names", "SELECT name FROM users ORDER BY id"),
    (
        "titles",
        "SELECT title FROM reviews WHERE product = $1 ORDER BY id",
    ),
    (
        "many",
        "SELECT title FROM reviews WHERE product = ANY($1) ORDER BY id",
    ),
];

const GOOD: &str = r#"[{"title":"good"}]"#;
const BAD: &str = r#"[{"title":"bad"}]"#;
const NEW: &str = r#"[{"title":"new"}]"#;

/// A statement group with more `fields`.
fn group(name: &str, fields: &str, statements: &[(&str, &str)]) -> String {
    let entries = statements
        .iter()
        .map(|(name, sql)| format!("{name} = '''{sql} '''\n"));
    format!(
        "[groups.{name}]\nttl = '1h'\nfollow = true\n{fields}\n[groups.{name}.statements]\n{}",
        entries.collect::<String>()
    )
}

/// Starts a cluster over [`SHOP`] and `more_sql`, with timeouts that a busy machine does not reach.
async fn start(nodes: usize, more_sql: &str, groups: &str) -> Followed {
    Followed::start(Options {
        nodes,
        sql: &[SHOP, more_sql].concat(),
        groups,
        set: &[
            resp::ENABLE,
            "resp.deadline=1m",
            "pipeline.ping_timeout=1m",
            "changes.wait=1m",
            "changes.checks_per_second=0",
        ],
        ..Options::default()
    })
    .await
}

/// Sends `GCACHE.QUERY shop` with these arguments.
async fn query(f: &Followed, arguments: &[&str]) -> Reply {
    let mut client = Client::connect(f.cluster.resp(0)).await;
    client
        .send(&resp::encode(
            &[&["GCACHE.QUERY", "shop"], arguments].concat(),
        ))
        .await;
    client.reply().await
}
