//! The database's owner cannot make gcache run its code, by hiding the catalog's objects behind its own.

use super::site::{EVENTS, MAIN, Site, assert_ended};
use crate::harness::learning::Application;
use crate::operations::healthy;
use crate::testkit::address::RESP;
use crate::testkit::builder::Builder;

const TRAPPED: &str = "TRAPPED";

/// Puts a copy of most built-in operators, functions and types first in the search path. Each logs its use by anyone but
/// the test's own psql, and then behaves like the original.
const TRAPS: &str = r"
create function trap(what text) returns bool language plpgsql immutable set search_path = pg_catalog as $$ begin
  if current_setting('application_name') <> 'psql' then raise log 'TRAP%: % in %', 'PED', what, current_query(); end if;
  return true;
end $$;
do $$ declare it record; plain oid[] := '{oid,name,text,int2,int4,int8,char,bool,float8,numeric,interval,timestamptz,xid,
  pg_lsn,regclass,bytea,text[]}'::regtype[] || '{18}'::regtype[];
begin
  for it in select *, oprleft::regtype as l, oprright::regtype as r from pg_operator where array[oprleft, oprright, oprresult] <@ plain loop
    execute format('create function public.op%s(%s, %s) returns %s language plpgsql immutable as $f$ begin
      perform public.trap(%L); return $1 operator(pg_catalog.%s) $2; end $f$', it.oid, it.l, it.r, it.oprresult::regtype, it.oprname, it.oprname);
    execute format('create operator public.%s (leftarg = %s, rightarg = %s, function = public.op%s)', it.oprname, it.l, it.r, it.oid);
  end loop;
  for it in select * from pg_proc where pronamespace = 'pg_catalog'::regnamespace and prokind = 'f' and not proretset
    and proargtypes::oid[] || prorettype <@ plain and oid not in (select oprcode from pg_operator) and proname !~ '^binary_upgrade' loop
    execute format('create function public.%I(%s) returns %s language plpgsql as $f$ begin perform public.trap(%1$L);
      return pg_catalog.%1$I(%4$s); end $f$', it.proname, oidvectortypes(it.proargtypes), it.prorettype::regtype,
      (select string_agg('$' || n, ', ') from generate_series(1, it.pronargs) n));
  end loop;
  create function public.same(oid, regclass) returns bool return public.trap('=') and $1 = $2::oid;
  create operator public.= (leftarg = oid, rightarg = regclass, function = public.same);
  for it in select unnest('{text,name,oid,regclass,int8,int4,bool,float8,timestamptz}'::text[]) as name loop
    execute format('create domain public.%s as pg_catalog.%1$s check (public.trap(%1$L))', it.name);
  end loop;
end $$;
create view recent as select v from tags;
alter database postgres set search_path = public, pg_catalog";

#[tokio::test]
async fn no_command_runs_the_owners_operators_functions_or_domains() {
    let site = Site::start(&format!("{EVENTS} create table keyless (v int);"));
    let keyed = "create table keyed (id int primary key, n numeric unique, v text); insert into keyed values (1, 1, 'x')";
    site.as_owner(keyed).unwrap();
    site.as_owner(TRAPS).unwrap();
    let check = |what: &str| {
        let log = site.postgres.log();
        let found = log.find(TRAPPED).map(|at| &log[at..]);
        assert!(
            found.is_none(),
            "{what}: {:.2000}",
            found.unwrap_or_default()
        );
    };
    site.setup(&["--app-role", "owner"]).await;
    check("setup");

    site.sql("grant select on recent to gcache");
    let by_key = "[groups.t]\ntable = 'keyed'\nkey_column = 'id'\nvalue_column = 'v'\nttl = '1h'\n\
        [groups.n]\ntable = 'keyed'\nkey_column = 'n'\nvalue_column = 'v'\nttl = '1h'\n";
    let mut cluster = Builder::new(1).build();
    cluster.write("gcache.toml", &site.read("gcache.toml"));
    cluster.write("groups.toml", &(site.read("groups.toml") + by_key));
    let host = cluster.hosts[0];
    let serve = format!("serve --config gcache.toml --groups groups.toml --id n1 --host {host}");
    let start = crate::testkit::process::Start::new("n1", cluster.folder());
    cluster.nodes[0] = Some(start.gcache(&Vec::from_iter(serve.split(' '))));
    healthy(&cluster).await;
    let mut app = Application::connect((host, RESP).into(), site.read("app.token").trim()).await;
    for sql in ["SELECT v FROM tags", "SELECT v FROM recent"] {
        app.until_hit(sql, &[], r#"[["0"],["0"]]"#).await;
    }
    site.as_owner("alter table tags add note pg_catalog.text")
        .unwrap();
    app.until_hit("SELECT v FROM tags", &[], r#"[["0"],["0"]]"#)
        .await;
    cluster.must(&["group", "report", "app"]).await;
    let url = format!("http://{host}:9999");
    for group in ["t", "n"] {
        let value = cluster.must(&["get", group, "1", "--url", &url]).await;
        assert_eq!(value.trim(), "x");
    }
    cluster.stop(0).await;
    check("serve");

    let url = site.url("postgres", MAIN) + "?application_name=script";
    for flags in [&["--undo"][..], &["--index-identity"]] {
        let ended = site.changes_sql(flags).await;
        assert_ended(&ended, 0, &["DO $$"]);
        site.psql(&url, &ended.stdout).unwrap();
        check("changes sql");
    }
    site.setup(&["--undo"]).await;
    check("undo");

    site.psql(&url, "select 1 = 1").unwrap();
    assert!(site.postgres.log().contains(TRAPPED));
}
