//! What the guard, which a setup installs by default, guarantees to readers.

use super::audit::Deployment;
use super::healthy;
use crate::testkit::wait::until;

const NAME: &str = "SELECT name FROM tags WHERE id = $1";
const OLD: &str = r#"[["old"]]"#;

const SALES: &str = "create table sales (id int primary key, shop int) partition by range (id); \
    create table sales_1 partition of sales for values from (0) to (100); insert into sales values (1, 0); \
    create table staged (id int primary key, shop int); insert into staged values (100, 1); \
    create table kept (id int primary key, shop int); insert into kept values (7, 2); grant all on sales to web";

#[tokio::test]
async fn a_result_from_between_a_migration_and_its_reversal_is_not_kept() {
    const IDS: &str = "SELECT id FROM sales WHERE shop = $1";
    let mut d = Deployment::new(&[]).await;
    d.postgres.sql(SALES);
    d.set_up(&["sales"]).await;
    d.serve();
    healthy(&d.cluster).await;
    let (mut app, blocker, session) = (d.connect().await, d.session().await, d.session().await);
    let swap = "alter table sales rename to former; alter table kept rename to sales; \
        alter table former rename to kept; grant select on sales to gcache";
    for (shop, rows, migration, reversal) in [
        (
            "1",
            r#"[["100"]]"#,
            "alter table sales attach partition staged for values from (100) to (200)",
            "alter table sales detach partition staged",
        ),
        ("2", r#"[["7"]]"#, swap, swap),
    ] {
        app.until_hit(IDS, &["0"], r#"[["1"]]"#).await;
        app.until_hit(NAME, &["1"], OLD).await;
        // Every catalog check reads this table, and nothing else does.
        blocker
            .batch_execute("begin; lock pg_ts_dict")
            .await
            .unwrap();
        session.batch_execute(migration).await.unwrap();
        assert_eq!(app.read_without_sync(IDS, &[shop]).await.unwrap().0, rows);
        session.batch_execute(reversal).await.unwrap();
        blocker.batch_execute("commit").await.unwrap();
        app.until_hit(IDS, &[shop], "[]").await;
    }
}

#[tokio::test]
async fn a_new_overload_withdraws_the_statements_that_now_call_it() {
    const LENGTH: &str = "SELECT length(code) FROM tags WHERE id = $1";
    let mut d = Deployment::new(&[]).await;
    d.postgres
        .sql("alter table tags add code varchar default 'abc'");
    d.serve();
    healthy(&d.cluster).await;
    let (mut app, session) = (d.connect().await, d.session().await);
    app.until_hit(LENGTH, &["1"], r#"[["3"]]"#).await;
    let overload = "create function length(varchar) returns int immutable return 0";
    session.batch_execute(overload).await.unwrap();
    app.read(LENGTH, &["1"]).await.unwrap_err();
    app.until_hit(NAME, &["1"], OLD).await;
}

#[tokio::test]
async fn a_database_that_has_lost_its_guard_is_not_cached_until_the_next_setup() {
    let mut d = Deployment::new(&[]).await;
    d.serve();
    healthy(&d.cluster).await;
    let mut app = d.connect().await;
    for (loss, flags) in [
        ("comment on publication gcache is null", &[][..]),
        ("alter event trigger gcache_guard disable", &[]),
        ("alter event trigger start_gcache_guard disable", &[]),
        (
            "alter extension plpgsql drop event trigger drop_gcache_guard; drop event trigger drop_gcache_guard",
            &["--no-guard"],
        ),
    ] {
        app.until_hit(NAME, &["1"], OLD).await;
        d.postgres.sql(loss);
        until("doctor names the remedy", async || {
            let ended = d.cluster.operate(&["doctor"]).await;
            let is_named = ["restore", "gcache setup"]
                .iter()
                .all(|it| ended.stdout.contains(it));
            (is_named && ended.code == Some(1))
                .then_some(())
                .ok_or(ended)
        })
        .await;
        for _ in 0..3 {
            assert!(!app.read(NAME, &["1"]).await.is_ok_and(|(_, is_hit)| is_hit));
        }
        d.set_up(flags).await;
    }
    // The waiver lasts.
    d.set_up(&[]).await;
    assert_eq!(d.postgres.sql("select count(*) from pg_event_trigger"), "0");
    app.until_hit(NAME, &["1"], OLD).await;
    healthy(&d.cluster).await;
}

#[tokio::test]
async fn doctor_names_the_upgrade_step_of_an_earlier_setup_which_keeps_caching() {
    let mut d = Deployment::new(&["--no-guard"]).await;
    d.postgres.sql(r#"update pg_description set description = replace(description, ',"guard":false', '') where objoid >= 16384"#);
    d.serve();
    d.until_warned(&["no guard", "gcache setup"]).await;
    d.connect().await.until_hit(NAME, &["1"], OLD).await;
    d.set_up(&[]).await;
    healthy(&d.cluster).await;

    d.postgres
        .sql("update pg_proc set prosrc = 'begin end' where proname = 'unpublish'");
    d.until_warned(&["older guard", "gcache setup"]).await;
    d.set_up(&[]).await;
    healthy(&d.cluster).await;
    d.postgres
        .sql("alter table tags drop constraint tags_pkey; delete from tags");
}
