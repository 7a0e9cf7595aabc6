//! `gcache setup`, from an empty directory to a hit and back.

mod access;
mod checks;
mod lifecycle;
mod locks;
mod neighbors;
mod passwords;
mod permissions;
mod proxy;
mod search_path;
mod site;
mod summary;
mod undo;
mod writes;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::sys::signal::Signal::SIGHUP;

use super::healthy;
use crate::harness::fronted::server;
use crate::harness::learning::Application;
use crate::testkit::address::RESP;
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Ended, Process, Start};
use crate::testkit::processes::Processes;
use crate::testkit::wait::{until, until_eq};

const SQL: &str = "create role owner login password 'gcache'; grant create on schema public to owner; \
    create role boss login superuser password 'Zq7xWk3v'; set role owner; \
    create table users (id int primary key, name text, password text); \
    create table \"Order Lines\" (id int primary key, product int); create index on \"Order Lines\" (product); \
    create table keyless (n int); create unlogged table scratch (id int primary key); \
    create table tenants (id int primary key); alter table tenants enable row level security; \
    create view names as select name from users; \
    insert into users values (1, 'Ann', 'x'); insert into \"Order Lines\" values (1, 7);";

/// What the setup may change in the database.
const STATE: &str = "select (select count(*) from pg_publication), (select count(*) from pg_roles), \
    (select count(*) from pg_default_acl), string_agg(relreplident::text, '' order by relname collate \"C\") \
    from pg_class where relkind = 'r' and relnamespace = 'public'::regnamespace";

const LINES: &str = "SELECT id FROM \"Order Lines\" WHERE product = $1";

async fn setup(folder: &Path, url: &str, args: &[&str]) -> Ended {
    Start::new("setup", folder)
        .gcache(&[&["setup", "--origin", url], args].concat())
        .ended()
        .await
}

fn administrator(postgres: &Postgres) -> String {
    postgres.url_of("boss", "Zq7xWk3v", "postgres")
}

fn serve(cluster: &Processes) -> Process {
    let host = cluster.hosts[0].to_string();
    let args = [
        "serve",
        "--config",
        "gcache.toml",
        "--groups",
        "groups.toml",
        "--id",
        "n1",
        "--host",
        &host,
    ];
    Start::new("n1", cluster.folder()).gcache(&args)
}

#[tokio::test]
async fn it_leads_to_hits_and_can_be_repeated_and_undone() {
    let (_folder, postgres) = server(SQL, &["wal_level=logical", "synchronous_commit=on"], None);
    let (mut cluster, url, initial) = (
        Builder::new(1).build(),
        administrator(&postgres),
        postgres.sql(STATE),
    );
    let folder = &cluster.folder().to_owned();
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let ended = setup(folder, &url, &["--yes"]).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let (config, token) = (read("gcache.toml"), read("app.token").trim().to_owned());
    for words in [
        "row-level security",
        "unlogged",
        "\"roles\": [\"owner\"]",
        "export GCACHE_TOKEN=\"$(cat app.token)\"",
        "os.environ['GCACHE_TOKEN']",
        "process.env.GCACHE_TOKEN",
        "--include-secrets",
    ] {
        assert!(ended.stdout.contains(words), "{words}: {ended:?}");
    }
    assert!(!format!("{ended:?}").contains(&token));
    assert!(!format!("{ended:?}{config}{}", read("groups.toml")).contains("Zq7xWk3v"));
    for name in ["gcache.toml", "groups.toml", "app.token"] {
        assert_eq!(
            folder.join(name).metadata().unwrap().permissions().mode() & 0o77,
            0
        );
    }
    // Only a table with a secondary index or without a key pays for FULL.
    assert!(
        postgres.sql(STATE).ends_with("|ffddd"),
        "{}",
        postgres.sql(STATE)
    );

    cluster.nodes[0] = Some(serve(&cluster));
    healthy(&cluster).await;
    let address = (cluster.hosts[0], RESP).into();
    let mut app = Application::connect(address, &token).await;
    app.until_hit(LINES, &["7"], r#"[["1"]]"#).await;

    postgres.sql("set role owner; create table added (id int primary key)");
    let command = until("the report names the new table", async || {
        app.read("SELECT id FROM added", &[]).await.unwrap_err();
        let report = cluster.json(&["group", "report", "app"]).await;
        report["learning"]["command"]
            .as_str()
            .map(str::to_owned)
            .ok_or(report)
    })
    .await;
    assert_eq!(setup(folder, &url, &["--yes"]).await.code, Some(0));
    assert!(!read("groups.toml").contains("added"));
    let edited = read("groups.toml").replace("ttl = \"1h\"", "ttl = \"2h\" # mine");
    cluster.write("groups.toml", &edited);
    let args = ["--yes", "--include-secrets"]
        .into_iter()
        .chain(command.split(' ').skip(4));
    let ended = setup(folder, &url, &Vec::from_iter(args)).await;
    assert!(
        ended.code == Some(0) && read("app.token").trim() == token,
        "{ended:?}"
    );
    assert!(read("gcache.toml") == config && read("groups.toml").contains("# mine"));
    cluster.process(0).signal(SIGHUP);
    app.until_hit("SELECT id FROM added", &[], "[]").await;
    app.until_hit("SELECT password FROM users", &[], r#"[["x"]]"#)
        .await;

    let ended = setup(folder, &url, &["--undo", "--yes"]).await;
    assert!(
        ended.code == Some(1) && ended.stderr.contains("stop it first"),
        "{ended:?}"
    );
    cluster.stop(0).await;
    cluster.nodes[0] = Some(serve(&cluster));
    healthy(&cluster).await;
    let learned = &cluster.json(&["group", "report", "app"]).await["learning"]["learned"];
    assert_eq!(learned.as_array().unwrap().len(), 3);
    Application::connect(address, &token)
        .await
        .until_hit(LINES, &["7"], r#"[["1"]]"#)
        .await;

    cluster.stop(0).await;
    until_eq("the slot is gone", "0", async || {
        postgres.sql("select count(*) from pg_replication_slots")
    })
    .await;
    postgres.sql("alter table added owner to gcache");
    let ended = setup(folder, &url, &["--undo", "--yes"]).await;
    assert!(
        ended.stderr.contains("owns table public.added"),
        "{ended:?}"
    );
    postgres.sql("alter table added owner to owner");
    let ended = setup(folder, &url, &["--undo", "--yes"]).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    postgres.sql("drop table added");
    assert_eq!(postgres.sql(STATE), initial);
    assert!(
        ["gcache.toml", "groups.toml", "app.token"]
            .iter()
            .all(|it| !folder.join(it).exists())
    );
}

#[tokio::test]
async fn it_changes_nothing_without_its_prerequisites_or_a_confirmation() {
    let folder = tempfile::tempdir().unwrap();
    let (_folder, postgres) = server(SQL, &["wal_level=logical"], None);
    let (_other, physical) = server(SQL, &["wal_level=replica"], None);
    let (url, initial) = (administrator(&postgres), postgres.sql(STATE));
    let owner = postgres.url_of("owner", "gcache", "postgres");
    for (url, args, words) in [
        (&url, &[][..], "answer y or pass --yes"),
        (&url, &["--yes", "user"], "did you mean public.users?"),
        (&url, &["--yes", "names"], "not an ordinary table"),
        (&url, &["--yes", "--role", "owner"], "the role owner exists"),
        (&url, &["--yes", "--group", "../a"], "--group is"),
        (&url, &["--yes", "--undo"], "gcache.toml does not exist"),
        (&owner, &["--yes"], "must be an administrator's URL"),
        (
            &administrator(&physical),
            &["--yes"],
            "follow needs logical",
        ),
    ] {
        let ended = setup(folder.path(), url, args).await;
        assert!(
            ended.code != Some(0) && ended.stderr.contains(words),
            "{words}: {ended:?}"
        );
    }
    std::fs::write(folder.path().join("gcache.toml"), "[node]\nmemory = '1GiB'").unwrap();
    let ended = setup(folder.path(), &url, &["--yes"]).await;
    assert!(
        ended.stderr.contains("it is not from gcache setup"),
        "{ended:?}"
    );
    assert_eq!(postgres.sql(STATE), initial);
    assert!(!folder.path().join("groups.toml").exists());
}
