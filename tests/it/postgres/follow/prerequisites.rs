//! Functions that a hardened or managed server withholds are reported before and while a group is followed.

use serde_json::Value;

use crate::harness::followed::{Followed, Options, followed_table, logical_server, origin_url};
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

const SQL: &str = "create table t (k int primary key, v text); insert into t values (1, 'old')";

fn options() -> Options<'static> {
    Options {
        sql: SQL,
        ..Options::default()
    }
}

/// Replaces a built-in function with one that fails, as on a service that does not support it.
fn refuse(postgres: &Postgres, name: &str, arguments: &str, result: &str) {
    postgres.sql(&format!(
        "alter function {name}({arguments}) rename to real_{name}; \
         create function pg_catalog.{name}({arguments}) returns {result} language plpgsql \
         as $$ begin raise feature_not_supported using message = '{name} is not offered here'; end $$"
    ));
}

/// The only error of `group plan`, which `changes sql` must print too.
async fn only_error(cluster: &Processes, url: &str) -> String {
    let plan = cluster
        .operate(&["group", "plan", "groups.toml", "--json"])
        .await;
    assert_eq!(plan.code, Some(1), "{plan:?}");
    let report: Value = serde_json::from_str(&plan.stdout).expect("the plan is JSON");
    let findings = report["findings"].as_array().into_iter().flatten();
    let errors = findings.filter(|finding| finding["severity"] == "error");
    let errors: Vec<_> = errors.filter_map(|error| error["text"].as_str()).collect();
    assert_eq!(errors.len(), 1, "{plan:?}");
    let script = Start::new("sql", cluster.folder());
    let script = script
        .gcache(&["changes", "sql", "groups.toml", "--origin", url])
        .ended()
        .await;
    assert!(script.stderr.contains(errors[0]), "{script:?}");
    errors[0].to_owned()
}

#[tokio::test]
async fn a_revoked_function_is_named_with_its_grant_and_a_refused_one_with_the_servers_error() {
    let (_folder, postgres) = logical_server(&options());
    let url = origin_url(&[&postgres]);
    let cluster = Builder::new(1).origin(&url).start().await;
    cluster.write("groups.toml", &followed_table("t", "t", "k", "v"));
    for name in [
        "pg_control_system",
        "pg_create_logical_replication_slot",
        "pg_logical_emit_message",
    ] {
        let signatures = format!(
            "select string_agg(oid::regprocedure::text, ',') from pg_proc where proname = '{name}'"
        );
        postgres.sql(&format!(
            "revoke execute on function {} from public",
            postgres.sql(&signatures)
        ));
        let error = only_error(&cluster, &url).await;
        assert!(error.contains(name), "{error}");
        postgres.sql(error.split_once("run: ").unwrap().1);
        cluster.json(&["group", "plan", "groups.toml"]).await;
    }
    refuse(&postgres, "pg_current_wal_flush_lsn", "", "pg_lsn");
    let error = only_error(&cluster, &url).await;
    assert!(error.contains("is not offered here"), "{error}");
}

#[tokio::test]
async fn follow_works_without_wal_file_names_and_reports_a_failing_flush() {
    let (folder, postgres) = logical_server(&options());
    refuse(&postgres, "pg_walfile_name", "pg_lsn", "text");
    let url = origin_url(&[&postgres]);
    let followed = Followed::without_groups(folder, postgres, &url, &options()).await;
    followed.apply(&followed_table("t", "t", "k", "v")).await;
    followed.cached("t", "1", "old").await;
    followed.sql("update t set v = 'new'");
    followed.cached("t", "1", "new").await;

    let signatures = "select string_agg(oid::regprocedure::text, ',') from pg_proc \
        where proname = 'pg_logical_emit_message'";
    followed.sql(&format!(
        "revoke execute on function {} from public",
        followed.sql(signatures)
    ));
    let writer = followed.connect().await;
    writer.batch_execute("begin").await.unwrap();
    until("the status names the function", async || {
        // Only a new commit makes a barrier wait for the unflushed WAL.
        followed.sql("select pg_current_xact_id()");
        let write = "update t set v = 'uncommitted'";
        writer.batch_execute(write).await.unwrap();
        followed
            .get_after("t", "1", "now")
            .await
            .assert_value("new");
        let problem = followed.status().await["problem"].to_string();
        problem
            .contains("pg_logical_emit_message")
            .then_some(())
            .ok_or(problem)
    })
    .await;
}
