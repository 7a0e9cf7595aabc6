//! A followed group is reset when an object behind its values changes, and keys are mapped for any column type.

use crate::harness::followed::{Followed, Options, followed_table};
use crate::harness::fronted::query;
use crate::testkit::wait::until;

const SQL: &str = "create table t (id int primary key, v text); insert into t values (1, 'v'); \
    create function suffix() returns text language sql stable as $$ select '-old' $$; \
    create table guarded (like t including all); insert into guarded table t; \
    alter table guarded enable row level security; create policy visible on guarded using (true); \
    create table shadowed (like t including all); insert into shadowed table t; \
    create schema cache; create table cache.next (like t including all); insert into cache.next values (1, 'next'); \
    create materialized view copied as table t; \
    create type label as enum ('old'); create domain labels as label[]; create type nested as (l labels); \
    create table typed (id int primary key, v nested); insert into typed values (1, row('{old}')); \
    create extension citext; create table owners (name citext primary key, v text); \
    create table ticks (at timestamptz, amount numeric(6, 2), owner citext, primary key (at, amount)); \
    create view joined as select at, amount, v from ticks join owners on name = owner; \
    insert into owners values ('Ann \"{,}', 'old'); insert into ticks values ('2024-03-05 09:00+01', 2.5, 'ANN \"{,}')";

const JOINED: &str = "[groups.joined]\ntable = 'joined'\nkey_columns = ['at', 'amount']\nvalue_column = 'v'\n\
    ttl = '1h'\nfollow = [{ table = 'ticks', columns = ['at', 'amount'] }, \
    { table = 'owners', columns = ['name'], keys = 'SELECT at, amount FROM ticks WHERE owner = ANY($1)' }]\n";

fn followed_query(name: &str, value: &str, from: &str, entries: &str) -> String {
    let text = format!("SELECT id, {value} FROM {from} WHERE id = ANY($1)");
    query(name, "bigint", &text).replace("'60s'", "'1h'") + &format!("follow = [{entries}]\n")
}

#[tokio::test]
async fn functions_policies_names_and_nested_types_are_watched_but_ignored_tables_are_not() {
    let by_id = |table: &str| format!("{{ table = '{table}', columns = ['id'] }}");
    let ignoring = by_id("t") + ", { table = 'copied', ignore = true }";
    let groups = [
        followed_query("calling", "v || suffix()", "t", &by_id("t")),
        followed_query("ignoring", "t.v", "t JOIN copied USING (id)", &ignoring),
        followed_query("typed", "v::text", "typed", &by_id("typed")),
        followed_table("guarded", "guarded", "id", "v"),
        followed_table("shadowed", "shadowed", "id", "v"),
        JOINED.to_owned(),
    ];
    let followed = Followed::start(Options {
        sql: SQL,
        groups: &groups.concat(),
        ..Options::default()
    })
    .await;
    for (group, value) in [
        ("calling", "v-old"),
        ("typed", "({old})"),
        ("guarded", "v"),
        ("shadowed", "v"),
    ] {
        followed.cached(group, "1", value).await;
    }
    let unchanged = (
        followed.generation("ignoring").await,
        followed.generation("joined").await,
    );

    followed.sql("refresh materialized view copied; create index on t (v)");
    followed.sql("vacuum (freeze, analyze)");
    followed.sql("reindex table concurrently t");
    followed.sql(
        "create or replace function suffix() returns text language sql stable as $$ select '-new' $$; \
         alter type label rename value 'old' to 'new'; alter policy visible on guarded using (false); \
         alter table cache.next rename to shadowed",
    );
    followed.cached("calling", "1", "v-new").await;
    followed.cached("typed", "1", "({new})").await;
    followed.absent("guarded", "1").await;
    followed.cached("shadowed", "1", "next").await;

    let tick_is = async |value: &str| {
        until("the mapped key has the value", async || {
            let path = "/v1/joined/2024-03-05T08:00:00%2B00:00/2.50";
            let answer = followed.cluster.get(0, path).await;
            (answer.text() == value).then_some(()).ok_or(answer)
        })
        .await;
    };
    tick_is("old").await;
    followed.sql("update owners set v = 'new'");
    tick_is("new").await;
    let now = (
        followed.generation("ignoring").await,
        followed.generation("joined").await,
    );
    assert_eq!(now, unchanged);
}

#[tokio::test]
async fn after_a_reset_loads_resolve_their_names_again_and_old_statements_are_closed() {
    let by_id = "{ table = 't', columns = ['id'] }";
    let prepared =
        "(SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE '%q (k, v)%')::text";
    let groups = [
        followed_table("rows", "t", "id", "v"),
        followed_query("calling", "v || suffix()", "t", by_id),
        query(
            "prepared",
            "bigint",
            &format!("SELECT k, {prepared} FROM unnest($1) k"),
        ),
    ];
    let followed = Followed::start(Options {
        sql: "create table t (id int primary key, v text); insert into t values (1, 'old'); \
            create function suffix() returns text language sql stable as $$ select '-old' $$; \
            create schema cache; create table cache.next (like t including all); \
            insert into cache.next values (1, 'new')",
        groups: &groups.concat(),
        set: &["origin.max_connections=4", "origin.initial_connections=1"],
        ..Options::default()
    })
    .await;
    followed.cached("rows", "1", "old").await;
    followed.cached("calling", "1", "old-old").await;
    followed.sql("alter table cache.next rename to t");
    followed.cached("rows", "1", "new").await;
    followed.cached("calling", "1", "new-old").await;

    followed.sql(
        "create function cache.suffix() returns text language sql stable as $$ select '-new' $$",
    );
    for _ in 0..5 {
        followed.cluster.json(&["group", "reset", "calling"]).await;
        followed.cached("calling", "1", "new-new").await;
    }
    let count: usize = followed.get("prepared", "1").await.text().parse().unwrap();
    assert!(count <= groups.len(), "{count} prepared statements");
}

#[tokio::test]
async fn indirectly_called_functions_and_role_memberships_are_watched() {
    let by_id = "{ table = 't', columns = ['id'] }";
    let groups = followed_query("nested", "outer_call(v)", "t", by_id)
        + &followed_table("guarded", "guarded", "id", "v");
    let followed = Followed::start(Options {
        sql: "create table t (id int primary key, v text); insert into t values (1, 'old'); create schema hidden; \
            create function hidden.inner_call(text) returns text immutable language plpgsql \
              as 'begin return $1; end'; \
            create function middle_call(text) returns text immutable language sql return hidden.inner_call($1); \
            create function outer_call(text) returns text immutable language plpgsql \
              as $$ begin return case $1 when 'x' then outer_call('y') else middle_call($1) end; end $$; \
            create function dynamic(text) returns text immutable language plpgsql \
              as 'begin execute ''select 1''; return $1; end'; \
            create role readers; create role team in role readers role cache; \
            create table guarded (like t including all); insert into guarded table t; \
            alter table guarded enable row level security; create policy visible on guarded to readers using (true); \
            create policy hidden on guarded using (false)",
        groups: &groups,
        ..Options::default()
    })
    .await;
    followed.cached("nested", "1", "old").await;
    followed.cached("guarded", "1", "old").await;
    followed.sql(
        "create or replace function hidden.inner_call(text) returns text immutable language plpgsql \
         as 'begin return upper($1); end'; revoke readers from team",
    );
    followed.cached("nested", "1", "OLD").await;
    followed.absent("guarded", "1").await;

    let dynamic = followed_query("dynamic", "dynamic(v)", "t", by_id);
    followed.cluster.write("dynamic.toml", &dynamic);
    let plan = followed
        .cluster
        .json(&["group", "plan", "dynamic.toml"])
        .await;
    let warning = "dynamic, and functions that it calls are not detected";
    assert!(plan.to_string().contains(warning), "{plan}");
}

#[tokio::test]
async fn a_views_operators_and_owner_and_the_functions_of_aggregates_are_watched() {
    let by_id = "{ table = 't', columns = ['id'] }";
    let groups = [
        followed_query("operator", "v", "combined", by_id),
        followed_query(
            "aggregate",
            "(SELECT joined(x) FROM unnest(ARRAY[v]) x)",
            "t",
            by_id,
        ),
        followed_query(
            "owned",
            "v",
            "owned",
            "{ table = 'guarded', columns = ['id'] }",
        ),
    ];
    let function = |name: &str, body: &str| {
        format!(
            "create or replace function {name}(text, text) returns text immutable language sql return {body};"
        )
    };
    let sql = function("combine", "$1")
        + &function("step", "$2")
        + "create table t (id int primary key, v text); insert into t values (1, 'old'); \
           create operator ## (leftarg = text, rightarg = text, function = combine); \
           create view combined as select id, v ## v as v from t; \
           create aggregate joined (text) (sfunc = step, stype = text); \
           create table guarded (like t including all); insert into guarded table t; \
           create role readers; create role author in role readers; grant select on guarded to author; \
           alter table guarded enable row level security; create policy visible on guarded to readers using (true); \
           create policy hidden on guarded using (false); \
           create view owned as table guarded; alter view owned owner to author";
    let followed = Followed::start(Options {
        sql: &sql,
        groups: &groups.concat(),
        ..Options::default()
    })
    .await;
    for group in ["operator", "aggregate", "owned"] {
        followed.cached(group, "1", "old").await;
    }
    followed.sql(
        &(function("combine", "upper($1)")
            + &function("step", "upper($2)")
            + "revoke readers from author"),
    );
    followed.cached("operator", "1", "OLD").await;
    followed.cached("aggregate", "1", "OLD").await;
    followed.absent("owned", "1").await;
}

const FUNCTIONS: &str = "create table t (id int primary key); insert into t values (1); \
    create table prices (id int primary key, v text); insert into prices values (1, 'old'); \
    create table other (like prices including all); insert into other values (1, 'other'); \
    create schema \"Shop\"; create table \"Shop\".prices (like prices including all); \
    create function direct(int) returns text stable language sql as 'select v from prices where id = $1'; \
    create function atomic(int) returns text stable language sql return (select v from prices where id = $1); \
    create function bare(int) returns text language plpgsql as 'begin return v from prices where id = $1; end'; \
    create function nested(int) returns text immutable language plpgsql as 'begin return direct($1); end'; \
    create view shown as table prices; create view calling as select id, direct(id) as v from t; \
    create function viewed(int) returns text stable language sql as 'select v from shown where id = $1'; \
    create function deep(int) returns text stable language sql as 'select v from calling where id = $1'; \
    create function elsewhere(int) returns text stable language sql set search_path = \"Shop\" \
      as 'select v from prices where id = $1'; \
    create function dynamic(int) returns text stable language plpgsql \
      as $$ declare v text; begin execute 'select v from prices' into v; return v; end $$; \
    create function direct(text, text) returns text language plpgsql as 'begin return dynamic(1); end'; \
    create function \"Shop\".direct(int) returns text language sql as 'select v from \"Shop\".prices'; \
    create function tenant(int) returns text language plpgsql set search_path = \"Shop\" as 'begin return direct($1); end'; \
    create function switching(int) returns text language plpgsql \
      as $$ begin perform set_config('search_path', '\"Shop\"', true); return v from prices; end $$; \
    create function pure(int) returns text stable language sql as 'with c as (select $1) select c::text from c'";

#[tokio::test]
async fn the_tables_that_functions_read_must_be_listed() {
    let by_id = "{ table = 't', columns = ['id'] }";
    let both = format!("{by_id}, {{ table = 'prices', columns = ['id'] }}");
    let ignoring = format!("{by_id}, {{ table = 'prices', ignore = true }}");
    let groups = followed_query("direct", "direct(id)", "t", &both)
        + &followed_query("viewed", "viewed(id)", "t", &both)
        // It calls neither namesake of `direct`.
        + &followed_query("nested", "nested(coalesce(id, 0))", "t", &both)
        + &followed_query("ignoring", "deep(id)", "t", &ignoring)
        + &followed_query("pure", "pure(id)", "t", by_id);
    let followed = Followed::start(Options {
        sql: FUNCTIONS,
        groups: &groups,
        ..Options::default()
    })
    .await;
    let unlisted = "reads public.prices, which follow does not list";
    for (call, entries, reason) in [
        ("direct(id)", by_id, unlisted),
        ("atomic(id)", by_id, unlisted),
        ("bare(id)", by_id, unlisted),
        ("nested(id)", by_id, unlisted),
        ("viewed(id)", by_id, unlisted),
        ("deep(id)", by_id, unlisted),
        ("elsewhere(id)", &both, ".prices, which follow does not"),
        ("tenant(id)", &both, ".prices, which follow does not"),
        ("switching(id)", &both, "tables cannot be determined"),
        ("direct('a', 'b')", &both, "tables cannot be determined"),
        ("dynamic(id)", &both, "tables cannot be determined"),
        (
            "query_to_xml('table prices', true, true, '')",
            &both,
            "tables cannot be determined",
        ),
    ] {
        let group = followed_query("refused", call, "t", entries);
        followed.cluster.write("refused.toml", &group);
        let apply = ["group", "apply", "refused.toml", "--json"];
        let ended = followed.cluster.operate(&apply).await;
        assert!(
            ended.code == Some(1) && ended.stdout.contains(reason),
            "{call}: {ended:?}"
        );
    }

    for value in ["old", "new"] {
        followed.sql(&format!("update prices set v = '{value}'"));
        followed.cached("direct", "1", value).await;
        followed.cached("viewed", "1", value).await;
        followed.cached("nested", "1", value).await;
    }
    // A migration leads both functions to a table that is not listed.
    followed.sql(
        "create or replace view shown as table other; create or replace function direct(int) returns text \
         stable language sql as 'select v from other where id = $1'",
    );
    for value in ["first", "second"] {
        followed.sql(&format!("update other set v = '{value}'"));
        for group in ["direct", "viewed"] {
            until("the group serves the current row", async || {
                let answer = followed.get_after(group, "1", "now").await;
                (answer.text() == value).then_some(()).ok_or(answer)
            })
            .await;
        }
    }
}
