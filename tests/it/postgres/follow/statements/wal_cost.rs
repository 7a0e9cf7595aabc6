//! The setup states the WAL cost of `REPLICA IDENTITY FULL`, and avoids a high one with wider dependencies.

use super::{group, start};
use crate::harness::followed::{
    Followed, Options, followed_table, is_hit, logical_server, origin_url,
};
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::wait::until;

/// 32 KB of TOAST data in each row.
const POSTS: &str = "create table posts (id int, author int not null, shop int, views int, body text, primary key (shop, id)); \
    insert into posts select g, g, g % 2, 0, (select string_agg(md5(i::text), '') from generate_series(1, 1000) i) \
    from generate_series(1, 20) g;";

const SHAPES: &str = "create publication gcache; \
    create table empty (like posts including all); \
    create table narrow (like posts including all); insert into narrow select id, author, shop from posts; \
    create table wide (like posts including all); insert into wide select id, author, shop, 0, left(body, 1500) from posts; \
    create table log (like posts including all); insert into log table wide; \
    create table keyless as table posts; \
    create table parted (like posts including all) partition by list (shop); \
    create table part0 partition of parted for values in (0); create table part1 partition of parted default; \
    insert into parted select * from posts where shop = 1; \
    update narrow set views = 1; update wide set views = 1; analyze narrow, wide, log;";

/// The script of `changes sql` for these groups, and its warnings.
async fn script(postgres: &Postgres, groups: &str, flags: &[&str]) -> (String, String) {
    let (folder, url) = (
        tempfile::tempdir().expect("a temporary folder"),
        origin_url(&[postgres]),
    );
    std::fs::write(folder.path().join("g.toml"), groups).expect("the folder is writable");
    let args = [&["changes", "sql", "g.toml", "--origin", &url], flags].concat();
    let ended = Start::new("cli", folder.path()).gcache(&args).ended().await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    (ended.stdout, ended.stderr)
}

#[tokio::test]
async fn only_a_cheap_or_unavoidable_full_identity_is_set_by_default() {
    let (_folder, postgres) = logical_server(&Options {
        sql: &[POSTS, SHAPES].concat(),
        ..Options::default()
    });
    until("the statistics are flushed", async || {
        let inserts = postgres.sql("select pg_stat_get_tuples_inserted('log'::regclass)");
        (inserts == "20").then_some(()).ok_or(inserts)
    })
    .await;
    let tables = [
        "posts", "empty", "narrow", "wide", "log", "keyless", "parted",
    ];
    let texts = tables.map(|table| format!("SELECT id FROM {table} WHERE author = $1"));
    let listed: Vec<_> = tables
        .into_iter()
        .zip(texts.iter().map(String::as_str))
        .collect();
    let groups = group("shop", "", &listed);
    let full = || {
        postgres.sql("select string_agg(relname, ' ' order by relname) from pg_class where relreplident = 'f'")
    };

    let (sql, warnings) = script(&postgres, &groups, &[]).await;
    postgres.sql(&sql);
    assert_eq!(full(), "empty keyless log narrow");
    assert!(sql.contains("adds about 1.5 KiB of WAL"), "{sql}");
    for expected in [
        "public.posts are not narrowed by author",
        "on public.keyless, ",
        "TOAST",
    ] {
        assert!(warnings.contains(expected), "{expected}: {warnings}");
    }
    postgres.sql("update keyless set views = 2; update parted set views = 2");
    let (sql, _) = script(&postgres, &groups, &[]).await;
    assert!(sql.contains("Nothing to do"), "{sql}");
    let (sql, warnings) = script(&postgres, &groups, &["--index-identity"]).await;
    assert!(
        sql.contains("USING INDEX \"posts_") && !warnings.contains("not narrowed"),
        "{sql}"
    );

    let nullable = [
        listed[0],
        ("viewed", "SELECT id FROM posts WHERE views = $1"),
    ];
    let mixed = group("shop", "", &nullable);
    let (sql, warnings) = script(&postgres, &mixed, &["--index-identity"]).await;
    assert!(
        sql.contains("USING INDEX \"posts_") && warnings.contains("not narrowed by views,"),
        "{sql}{warnings}"
    );

    // A table group has no wider dependency.
    let both = groups.clone() + &followed_table("by_author", "posts", "author", "views");
    let (sql, warnings) = script(&postgres, &both, &[]).await;
    assert!(
        warnings.contains("on public.posts, ") && !warnings.contains("posts are not"),
        "{warnings}"
    );
    postgres.sql(&sql);
    assert_eq!(full(), "empty keyless log narrow posts");
    postgres.sql(&script(&postgres, &groups, &["--full-identity"]).await.0);
    assert_eq!(full(), "empty keyless log narrow part0 part1 posts wide");
    postgres.sql(&script(&postgres, &groups, &["--undo"]).await.0);
    assert_eq!(full(), "");
}

#[tokio::test]
async fn a_wide_table_that_is_mostly_read_gets_the_full_identity() {
    let (_folder, postgres) = logical_server(&Options {
        sql: &[POSTS, SHAPES].concat(),
        ..Options::default()
    });
    postgres.sql(
        "do $$ begin for n in 1..1000 loop perform from wide; perform from posts; end loop; end $$",
    );
    until("the statistics are flushed", async || {
        let flushed = "select pg_stat_get_tuples_updated(oid) = 20 and pg_stat_get_numscans(oid) >= 1000 \
            from pg_class where relname = 'wide'";
        (postgres.sql(flushed) == "t").then_some(()).ok_or("not yet")
    })
    .await;
    let listed = [
        ("wide", "SELECT id FROM wide WHERE author = $1"),
        ("posts", "SELECT id FROM posts WHERE author = $1"),
    ];
    let (_, warnings) = script(&postgres, &group("shop", "", &listed), &[]).await;
    assert!(
        warnings.contains("posts are not narrowed") && !warnings.contains("wide are not"),
        "{warnings}"
    );
}

/// Waits until the result for post 1 survives, or does not survive, an update of another post.
async fn until_survives(f: &Followed, post: u32, expected: bool) {
    until("the dependency fits the identity", async || {
        f.cached("shop", "s/1/1", r#"[{"id":1}]"#).await;
        f.sql(&format!("update posts set views = 1 where id = {post}"));
        let answer = f.get_after("shop", "s/1/1", "now").await;
        (is_hit(&answer) == expected).then_some(()).ok_or(answer)
    })
    .await;
}

#[tokio::test]
async fn dependencies_follow_the_identity_and_the_remedy_of_doctor_works() {
    let groups = group(
        "shop",
        "",
        &[("s", "SELECT id FROM posts WHERE shop = $1 AND author = $2")],
    );
    let f = start(1, POSTS, &groups).await;
    let plan = async || f.cluster.json(&["group", "plan", "groups.toml"]).await;
    let doctor = async || f.cluster.json(&["doctor", "--wait=1m"]).await;
    let report = plan().await;
    assert_eq!(
        report["statements"][0]["dependencies"],
        "posts by shop = $1"
    );
    assert!(report.to_string().contains("--full-identity"), "{report}");
    until_survives(&f, 2, true).await;
    until_survives(&f, 3, false).await;

    f.sql(&script(&f.postgres, &groups, &["--full-identity"]).await.0);
    until_survives(&f, 3, true).await;
    assert_eq!(
        plan().await["statements"][0]["dependencies"],
        "posts by author = $2, shop = $1"
    );
    let cause = until("doctor warns", async || {
        let report = doctor().await;
        let cause = report["warnings"][0]["cause"].as_str().map(str::to_owned);
        cause.ok_or(report)
    })
    .await;

    f.sql(cause.split_once("run: ").unwrap().1);
    until_survives(&f, 3, false).await;
    until_survives(&f, 2, true).await;
    f.sql("update posts set author = 2 where id = 1");
    f.get_after("shop", "s/1/1", "now").await.assert_value("[]");
    assert!(doctor().await["warnings"][0].is_null());
}

#[tokio::test]
async fn only_a_large_table_with_a_cheap_full_identity_gets_it_for_revalidation() {
    let (_folder, postgres) = logical_server(&Options {
        sql: "create table small (id int primary key, body text); \
            create table large (like small including all); create table keyed (like small including all); \
            create table wide (like small including all); \
            create table indexed as select i as id, 'x' as body from generate_series(1, 10000) i; \
            alter table indexed alter id set not null; create unique index own on indexed (id); \
            alter table indexed replica identity using index own; \
            insert into large select i, 'x' from generate_series(1, 10000) i; \
            insert into keyed table large; insert into small select * from large limit 100; \
            insert into wide select id, repeat('x', 1000) from large; update wide set body = body where id = 1; analyze;",
        ..Options::default()
    });
    until("the statistics are flushed", async || {
        let updates = postgres.sql("select pg_stat_get_tuples_updated('wide'::regclass)");
        (updates == "1").then_some(()).ok_or(updates)
    })
    .await;
    let statements = [
        ("small", "SELECT id FROM small WHERE body LIKE $1"),
        ("large", "SELECT id FROM large WHERE body LIKE $1"),
        (
            "keyed",
            "SELECT id FROM keyed WHERE body LIKE $1 AND id = $2",
        ),
        ("wide", "SELECT id FROM wide WHERE body LIKE $1"),
        ("indexed", "SELECT id FROM indexed WHERE body LIKE $1"),
    ];
    let groups = group("shop", "", &statements);
    for (flags, expected) in [
        (&["--index-identity"][..], ""),
        (&[], "large"),
        (&["--full-identity"], "indexed large wide"),
    ] {
        postgres.sql(&script(&postgres, &groups, flags).await.0);
        let full = "select string_agg(relname, ' ' order by relname) from pg_class where relreplident = 'f'";
        assert_eq!(postgres.sql(full), expected, "{flags:?}");
    }
}
