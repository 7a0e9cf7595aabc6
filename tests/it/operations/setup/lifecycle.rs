//! Setup, migrations, a restore and undo beside live transactions, without a superuser.

use tokio_postgres::{Client, Error};
use tokio_util::sync::CancellationToken;

use super::site::{EVENTS, MAIN, READY, Site, assert_ended};
use crate::testkit::wait::{in_time, until_eq};

/// The application reaches the migrated tables through views, which follow a rename.
const VIEWS: &str = "create view all_users as table users; create view all_orders as table orders;";

const MIGRATIONS: &str = "alter table users rename to people; alter table people add note text; \
    create schema archive; alter table orders set schema archive; alter table tags set unlogged; \
    create table added (id int primary key, code int unique);";

/// Updates the row `id` of each table until it is stopped. Returns the number of commits.
async fn transact(client: Client, id: u32, stop: CancellationToken) -> Result<u32, Error> {
    let mut tables = [
        "events_1",
        "all_users",
        "events_2",
        "tags",
        "all_orders",
        "events_3",
    ];
    // With opposite orders, a session that locks two tables deadlocks with one of the clients.
    if id == 2 {
        tables.reverse();
    }
    let updates = tables
        .map(|it| format!("update {it} set v = v + 1 where id = {id}; select pg_sleep(0.01);"));
    let mut commits = 0;
    while !stop.is_cancelled() {
        client.batch_execute(&updates.concat()).await?;
        commits += 1;
    }
    Ok(commits)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_transaction_fails_and_no_trace_remains() {
    let site = Site::start(&format!("{EVENTS} {VIEWS}"));
    site.add_database("control", MAIN);
    site.psql(&site.url("owner", "control"), MIGRATIONS)
        .unwrap();
    site.add_role("admin", "createrole replication in role owner");
    let (admin, role) = (site.url("admin", MAIN), site.url("gcache", MAIN));
    let mut args = vec!["--no-guard"];
    // Before version 16, only a superuser can grant REPLICATION, so the provider creates the role.
    if site.version() < 16 {
        site.add_role("gcache", "replication");
        args.extend(["--role-url", role.as_str()]);
    }
    let roles = site.sql("select * from pg_roles order by oid");
    let (stop, mut clients) = (CancellationToken::new(), Vec::new());
    for id in [1, 2] {
        clients.push((
            id,
            tokio::spawn(transact(site.connect().await, id, stop.clone())),
        ));
    }
    until_eq("both clients commit", "t", async || {
        site.sql("select min(v) > 0 from users")
    })
    .await;

    assert_ended(&site.setup_at(&admin, &args).await, 0, &[READY]);
    assert_eq!(site.full(), "events_1 events_2 events_3 orders users");
    site.as_owner(&format!(
        "alter publication gcache drop table tags; {MIGRATIONS}"
    ))
    .unwrap();
    site.setup_at(&admin, &["added"]).await;
    assert!(site.published().starts_with("added events_1"));

    site.dump();
    site.add_database("restored", "template0");
    site.restore("restored", &[]).unwrap();
    assert_eq!(site.schema("restored"), site.schema(MAIN));
    site.sql("drop database restored");

    site.setup_at(&admin, &["--undo"]).await;
    stop.cancel();
    for (id, client) in clients {
        let commits = in_time("the client stops", client).await.unwrap().unwrap();
        assert_eq!(
            site.sql(&format!("select v from people where id = {id}")),
            commits.to_string()
        );
    }
    assert_eq!(site.schema(MAIN), site.schema("control"));
    assert_eq!(site.sql("select * from pg_roles order by oid"), roles);
}
