//! Connections that stop carrying data without closing, as when a firewall or proxy drops their state.

use std::net::Ipv4Addr;

use crate::harness::fronted::{Fronted, server, table};
use crate::testkit::relay::Relay;
use crate::testkit::wait::until;

#[tokio::test]
async fn a_silent_connection_is_used_at_most_once_more() {
    let sql = "create table rows (k text primary key, v text); \
        insert into rows select n, n from generate_series(1, 999) n";
    let (folder, postgres) = server(sql, &[], None);
    let relay = Relay::start((Ipv4Addr::LOCALHOST, 0), &postgres);
    let address = relay.address();
    let url = format!("postgres://postgres:gcache@{address}/postgres?sslmode=disable");
    let groups = table("rows", "rows", "k", "v") + &table("late", "late", "k", "v");
    let set = [
        "origin.max_connections=1",
        "origin.pipeline_depth=1",
        "origin.timeout=1s",
    ];
    let fronted = Fronted::before(folder, postgres, &url, &groups, &set).await;
    // Three nodes check two groups over the one connection when they start.
    fronted.warm_up("rows", "1").await;
    let late = fronted.get("late", "1").await;
    late.assert_problem(502, "bad-statement", &[]);
    let later =
        "create table late (k text primary key, v text); insert into late select * from rows";
    fronted.postgres.sql(later);

    // The statement of `rows` is already prepared, and that of `late` is not.
    for group in ["late", "rows"] {
        relay.silence();
        let mut key = 1;
        until(&format!("{group} is served"), async || {
            key += 1;
            let answer = fronted.get(group, &key.to_string()).await;
            if answer.status == 200 {
                Ok(())
            } else {
                Err(answer)
            }
        })
        .await;
        assert!(key <= 6, "{group}: not served until key {key}");
    }
}
