//! Generated groups get `follow` where the database is ready, and the commands say how to make it ready.

use super::{assert_contains_all, groups_in, init, run};
use crate::harness::dev::Dev;
use crate::harness::followed::{is_behind, is_hit};
use crate::harness::fronted::server;
use crate::testkit::http::get;
use crate::testkit::process::{GCACHE, Start};
use crate::testkit::wait::until;

const SCHEMA: &str = r#"
    create role cache login password 'sesame'; alter default privileges grant select on tables to cache;
    create table users (id int primary key, email text not null unique); insert into users values (1, 'a');
    create table "It's" (id int primary key, user_id int not null references users);
    create index on "It's" (user_id); insert into "It's" values (1, 1);
    create materialized view totals as select 1 as id; create unique index on totals (id)"#;

const FLAGS: [&str; 5] = [
    "--unique-keys",
    "--foreign-keys",
    "--ttl=1h",
    "--tables",
    "users,It's,totals",
];

/// The names of the groups that have `follow`.
fn followed(file: &str) -> Vec<String> {
    let groups = groups_in(file).into_iter();
    let groups = groups.filter(|(_, group)| group.get("follow").is_some());
    groups.map(|(name, _)| name).collect()
}

async fn until_cached(dev: &Dev, path: &str, text: &str) {
    until(&format!("{path} is cached with {text}"), async || {
        let answer = get(dev.http, path).await;
        let is_cached = is_hit(&answer) && !is_behind(&answer) && answer.text().contains(text);
        is_cached.then_some(()).ok_or(format!("{answer:?}"))
    })
    .await;
}

#[tokio::test]
async fn the_printed_commands_make_generated_groups_follow_their_tables() {
    let settings = ["wal_level=logical", "synchronous_commit=on"];
    let (folder, postgres) = server(SCHEMA, &settings, None);
    let (folder, url) = (
        folder.path(),
        postgres.url_of("cache", "sesame", "postgres"),
    );
    let before = init(folder, &url, &FLAGS).await;
    assert_eq!(followed(&before.stdout), [""; 0]);
    let notices = [
        "not ready for `follow` in 4 groups",
        "skipped `follow` in group totals",
        "OWNER_URL must connect as a superuser",
        "then run `gcache group apply groups.toml`",
    ];
    assert_contains_all(&before.stderr, &notices);

    let lines = before.stderr.lines();
    let commands = lines.filter_map(|line| line.strip_prefix("gcache:   gcache "));
    let commands: Vec<_> = commands.map(|it| format!("\"$EXECUTABLE\" {it}")).collect();
    assert_eq!(commands.len(), 2, "{before:?}");
    let script = commands.join("\n").replace("OWNER_URL", postgres.url());
    let script = script.replace("URL", &url);
    let search_path = std::env::var("PATH").expect("PATH is set");
    let env = [("PATH", search_path.as_str()), ("EXECUTABLE", *GCACHE)];
    let shell = Start::new("shell", folder).env(&env);
    let ended = shell.program("/bin/sh", &["-ec", &script]).ended().await;
    assert_eq!(ended.code, Some(0), "{ended:?}");

    let after = init(folder, &url, &FLAGS).await;
    let names = ["it_s", "it_s_by_user_id", "users", "users_by_email"];
    assert_eq!(followed(&after.stdout), names);
    assert!(!after.stderr.contains("not ready"), "{after:?}");
    let written = std::fs::read_to_string(folder.join("groups.toml"));
    assert_eq!(
        groups_in(&written.expect("the first command wrote it")),
        groups_in(&after.stdout)
    );
    let declined = init(folder, &url, &["--no-follow"]).await;
    assert_eq!(followed(&declined.stdout), [""; 0]);
    assert!(!declined.stderr.contains("follow"), "{declined:?}");
    let both = run(folder, &[], &["group", "init", "--follow", "--no-follow"]).await;
    assert_eq!(both.code, Some(2), "{both:?}");

    let dev = Dev::start(&[&["--origin", url.as_str()], &FLAGS[..]].concat()).await;
    let rows = [
        ("/v1/users/1", r#""email":"a""#, r#""email":"b""#),
        ("/v1/users_by_email/a", r#""id":1"#, "no-such-key"),
        ("/v1/it_s_by_user_id/1", r#""id":1"#, r#""id":2"#),
    ];
    for (path, old, _) in rows {
        until_cached(&dev, path, old).await;
    }
    postgres.sql(r#"update users set email = 'b'; insert into "It's" values (2, 1)"#);
    for (path, _, new) in rows {
        until_cached(&dev, path, new).await;
    }
}

#[tokio::test]
async fn without_logical_wal_groups_are_served_as_before_and_the_setting_is_named() {
    let sql = format!("{SCHEMA}; create publication gcache for table users");
    let (folder, postgres) = server(&sql, &[], None);
    let ended = init(folder.path(), postgres.url(), &["users"]).await;
    assert_eq!(followed(&ended.stdout), [""; 0]);
    assert_contains_all(&ended.stderr, &["not ready for `follow`", "wal_level"]);
    let forced = init(folder.path(), postgres.url(), &["users", "--follow"]).await;
    assert_eq!(followed(&forced.stdout), ["users"]);
    assert_contains_all(&forced.stderr, &["wal_level"]);

    let dev = Dev::start(&[
        "--origin",
        postgres.url(),
        "--nodes",
        "1",
        "--tables",
        "users",
    ])
    .await;
    assert_contains_all(&dev.process.stderr(), &["wal_level"]);
    until_cached(&dev, "/v1/users/1", r#""email":"a""#).await;
}
