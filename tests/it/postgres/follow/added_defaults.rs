//! Rows that predate an `ADD COLUMN … DEFAULT`. CI also runs this on a release that streams NULL for their old value.

use crate::harness::followed::{Followed, Options, is_hit};
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::testkit::resp;

const TABLES: &str = "create table jobs (id int primary key, team int) partition by range (id); \
    create table first_jobs partition of jobs default; alter table first_jobs replica identity full; \
    insert into jobs values (1, 1), (2, 2), (3, 3); \
    alter table jobs add status text not null default 'open', add retries int default 3;";

const GROUPS: &str = r#"
[groups.direct]
query = "SELECT status, count(*)::text FROM jobs WHERE status = ANY($1) GROUP BY 1"
key_type = "text"
ttl = "1h"
follow = [{ table = "jobs", columns = ["status"] }]

[groups.mapped]
query = "SELECT upper(status), count(*)::text FROM jobs WHERE upper(status) = ANY($1) GROUP BY 1"
key_type = "text"
ttl = "1h"
follow = [{ table = "jobs", columns = ["status"], keys = "SELECT upper(unnest($1))" }]

[groups.app]
ttl = "1h"
follow = true

[groups.app.statements]
count = "SELECT count(*) FROM jobs WHERE status = $1"
retries = "SELECT retries FROM jobs WHERE id = $1"
team = "SELECT id FROM jobs WHERE team = $1 AND status = $2"
"#;

async fn counted(f: &Followed, open: usize) {
    f.cached("direct", "open", &open.to_string()).await;
    f.cached("mapped", "OPEN", &open.to_string()).await;
    f.cached("app", "count/open", &format!(r#"[{{"count":{open}}}]"#))
        .await;
}

#[tokio::test]
async fn a_change_of_an_older_row_invalidates_the_results_for_the_default() {
    let f = Followed::start(Options {
        sql: TABLES,
        groups: GROUPS,
        set: &["changes.wait=1m"],
        ..Options::default()
    })
    .await;
    f.cached("app", "team/3/open", r#"[{"id":3}]"#).await;
    counted(&f, 3).await;
    f.sql("update jobs set status = 'done' where id = 1");
    counted(&f, 2).await;
    f.sql("delete from jobs where id = 2");
    counted(&f, 1).await;
    assert!(is_hit(&f.get_after("app", "team/3/open", "now").await));

    f.cached("app", "retries/3", r#"[{"retries":3}]"#).await;
    f.sql("update jobs set retries = null where id = 3");
    f.cached("app", "retries/3", r#"[{"retries":null}]"#).await;

    let query = "select v < 150006 or v in (160000, 160001) from cast(current_setting('server_version_num') as int) v";
    let report = f.cluster.must(&["doctor", "--wait", "30s"]).await;
    assert_eq!(
        report.contains("15.6 and 16.2"),
        f.sql(query) == "t",
        "{report}"
    );
}

#[tokio::test]
async fn a_list_with_casts_matches_on_a_column_with_an_added_default() {
    let f = Followed::start(Options {
        nodes: 1,
        sql: TABLES,
        groups: &learning_group("['jobs']"),
        set: &[
            resp::ENABLE,
            "resp.deadline=1m",
            "pipeline.ping_timeout=1m",
            "changes.wait=1m",
        ],
        ..Options::default()
    })
    .await;
    let mut app = Application::connect(f.cluster.resp(0), TOKEN).await;
    for (list, arguments) in [
        ("status IN ($1::text, $2::text)", ["open", "new"]),
        ("retries IN ($1::int4, $2::int4)", ["3", "123456789"]),
    ] {
        let sql = format!("SELECT count(*) FROM jobs WHERE {list}");
        app.until_hit(&sql, &arguments, r#"[["3"]]"#).await;
        // Otherwise each length would be learned as a statement of its own.
        let shorter = sql.replace(", $2::text", "").replace(", $2::int4", "");
        let read = app.read(&shorter, &arguments[1..]).await;
        assert_eq!(read, Ok((r#"[["0"]]"#.into(), false)), "{shorter}");
    }
}
