//! Routine statements keep the entries of the groups that they cannot affect, and checking for them is cheap.

use crate::harness::followed::{Followed, Options, followed_table, is_hit};
use crate::testkit::wait::{until, until_in};

const SQL: &str = "create type mood as enum ('a'); create role analyst; \
    create table t (k int primary key, v text, m mood); insert into t values (1, 'old'); \
    create table p (k int primary key, v text) partition by list (k); \
    create table p1 partition of p for values in (1); insert into p values (1, 'old'); \
    create table signal (k int primary key, v int); insert into signal values (1, 0); \
    grant select on all tables in schema public to analyst";

fn query_group(name: &str, value: &str) -> String {
    format!(
        "[groups.{name}]\nquery = 'SELECT a.k, {value} FROM t a WHERE a.k = ANY($1)'\nkey_type = 'integer'\n\
         ttl = '1h'\nfollow = [{{ table = 't', columns = ['k'] }}]\n"
    )
}

async fn start(nodes: usize) -> Followed {
    let groups = [
        followed_table("t", "t", "k", "v"),
        followed_table("p", "p", "k", "v") + "negative_ttl = '1h'\n",
        followed_table("signal", "signal", "k", "v"),
        query_group("named", "a.v"),
        query_group("whole", "a::text"),
        query_group("labels", "enum_last(a.m)::text"),
    ];
    Followed::start(Options {
        nodes,
        sql: SQL,
        groups: &groups.concat(),
        ..Options::default()
    })
    .await
}

/// Runs `statement`, and waits until the reader has handled a later schema change, and every group is covered again.
async fn migrate(f: &Followed, statement: &str) {
    f.sql(statement);
    let before = f.generation("signal").await;
    f.sql("vacuum full signal");
    until_in("the generation of signal", before + 1.., || {
        f.generation("signal")
    })
    .await;
    for group in ["t", "p", "named"] {
        until("a barrier covers the group", async || {
            let response = f.get_after(group, "1", "now").await;
            is_hit(&response).then_some(()).ok_or(response)
        })
        .await;
    }
}

async fn generations(f: &Followed) -> [u32; 3] {
    [
        f.generation("t").await,
        f.generation("p").await,
        f.generation("named").await,
    ]
}

#[tokio::test]
async fn routine_statements_reset_only_the_groups_that_they_affect() {
    let mut f = start(3).await;
    let before = generations(&f).await;
    f.cached("whole", "1", "(1,old,)").await;
    f.cached("labels", "1", "a").await;
    for statement in [
        "grant select on all tables in schema public to analyst",
        "create role auditor; grant select, insert on t, p to auditor; revoke insert on t from auditor",
        "alter table t set (autovacuum_vacuum_scale_factor = 0.01), alter v set statistics 500, alter v set default 'x'",
        "create table child (k int references t); create index on p (v)",
        "alter type mood add value 'b'",
        "alter table t add unused int; alter table p add other mood",
        "alter table p drop other",
        "create table p2 partition of p for values in (2)",
    ] {
        migrate(&f, statement).await;
        assert_eq!(generations(&f).await, before, "{statement}");
    }
    f.cached("whole", "1", "(1,old,,)").await;
    f.cached("labels", "1", "b").await;

    f.absent("p", "2").await;
    f.sql("insert into p values (2, 'new')");
    f.cached("p", "2", "new").await;
    // A successor finds the updated fingerprints.
    f.spare().await;
    let reader = f.reader().await;
    f.cluster.stop(reader).await;
    f.sql("delete from p where k = 2");
    f.absent("p", "2").await;
    migrate(&f, "select").await;
    assert_eq!(generations(&f).await, before);
}

#[tokio::test]
async fn statements_that_can_change_values_still_reset() {
    let f = start(1).await;
    for (group, statement) in [
        ("t", "vacuum full t"),
        ("p", "cluster p1 using p1_pkey"),
        ("t", "revoke select on t from analyst"),
        (
            "t",
            "create schema staging; alter table t set schema staging; alter table staging.t set schema public",
        ),
        (
            "t",
            "alter table t enable row level security; create policy open on t using (true)",
        ),
        ("p", "alter table p alter v type text collate \"C\""),
        (
            "p",
            "create table p2 (like p); insert into p2 values (2, ''); alter table p attach partition p2 for values in (2)",
        ),
        (
            "p",
            "alter table p detach partition p2; delete from p2; alter table p attach partition p2 for values in (2)",
        ),
        (
            "p",
            "alter publication gcache drop table p; alter publication gcache add table p",
        ),
    ] {
        let before = f.generation(group).await;
        migrate(&f, statement).await;
        assert!(f.generation(group).await > before, "{statement}");
    }
}

#[tokio::test]
async fn a_partition_that_was_seen_and_is_detached_before_its_analysis_resets_the_group() {
    let f = start(1).await;
    let (migration, before) = (f.connect().await, f.generation("p").await);
    // The lock delays the analysis, but not the schema check.
    let attach = "begin; create table p2 (like p); insert into p2 values (2, ''); \
        alter table p attach partition p2 for values in (2); commit; begin; alter table p detach partition p2";
    migration.batch_execute(attach).await.unwrap();
    until("the analysis waits for the lock", async || {
        let waiting = f.sql("select count(*) from pg_stat_activity where wait_event = 'relation' and query like '%pg_locks%'");
        let is_seen = waiting != "0" || f.generation("p").await > before;
        is_seen.then_some(()).ok_or(waiting)
    })
    .await;
    migration.batch_execute("commit").await.unwrap();
    migrate(&f, "select").await;
    assert!(f.generation("p").await > before);
}

#[tokio::test]
async fn writes_cost_only_a_digest_and_an_idle_database_not_even_that() {
    let f = start(1).await;
    let statements = |like| f.postgres.statements(like);
    let (probes, digests, hashes) = (
        "%pg_current_wal_insert_lsn%",
        "%hash_array_extended%",
        "%aclexplode%",
    );
    // The starts of the groups, and autovacuum, can disturb a round.
    for (is_writing, frequent, absent) in [(true, digests, hashes), (false, probes, digests)] {
        let mut before = (statements(frequent), statements(absent));
        until("twelve statements in a row are cheap", async || {
            if is_writing {
                f.sql("update t set v = v");
            }
            let now = (statements(frequent), statements(absent));
            if now.1 != before.1 {
                before = now;
            }
            (now.0 >= before.0 + 12).then_some(()).ok_or(now)
        })
        .await;
    }
}
