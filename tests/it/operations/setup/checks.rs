//! The checks before the first change, and the verification after the last.

use super::site::{MAIN, READY, Site, assert_ended};
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::builder::Builder;

#[tokio::test]
async fn a_pooler_is_refused_and_keeps_its_settings() {
    let (site, cluster) = (Site::start(""), Builder::new(1).build());
    let pooler = PgBouncer::with_sessions(&site.postgres, site.folder(), cluster.hosts[0], 1).await;
    let settings = || site.psql(&pooler.url(), "show all").unwrap();
    let initial = (site.state(), settings());
    for url in [pooler.url() + "?pgbouncer=true", pooler.url()] {
        let ended = site.spawn(&url, &[]).ended().await;
        assert!(
            ended.code != Some(0) && ended.stderr.contains("pooler"),
            "{ended:?}"
        );
    }
    assert_eq!((site.state(), settings()), initial);
}

#[tokio::test]
async fn ownership_is_checked_first_and_replication_last() {
    const REMEDY: &str = r#"GRANT "owner" TO "admin""#;
    let site = Site::start("");
    site.add_role("admin", "createrole");
    site.sql("create role rds_replication admin admin; grant all on database postgres to admin");
    let (url, initial) = (site.url("admin", MAIN), site.state());
    let ended = site.spawn(&url, &[]).ended().await;
    assert_eq!(site.state(), initial);
    assert_ended(&ended, 1, &[REMEDY]);

    site.sql(REMEDY);
    for flags in [&[][..], &["--guard"]] {
        let ended = site.spawn(&url, flags).ended().await;
        assert_ended(
            &ended,
            1,
            &["nothing was changed", "superuser", "--no-guard"],
        );
        assert_eq!(site.state(), initial);
    }

    // Outside RDS, membership in rds_replication permits nothing.
    let ended = site.spawn(&url, &["--no-guard"]).ended().await;
    assert_ended(&ended, 1, &["replication"]);
    assert!(!ended.stdout.contains(READY), "{ended:?}");
    site.sql("alter role gcache replication");
    assert_ended(&site.setup_at(&url, &[]).await, 0, &[READY]);
    site.setup_at(&url, &["--undo"]).await;
    assert_eq!(site.state(), initial);
}

#[tokio::test]
async fn the_database_is_not_ready_until_the_role_can_log_in() {
    const HBA: &str = "postgres/data/pg_hba.conf";
    let site = Site::start("");
    let rules = site.read(HBA);
    site.write(HBA, &format!("host all gcache all reject\n{rules}"));
    site.sql("select pg_reload_conf()");
    let ended = site.try_setup(&[]).await;
    assert_ended(&ended, 1, &["pg_hba.conf"]);
    assert!(!ended.stdout.contains(READY), "{ended:?}");
    let token = site.read("app.token");

    site.write(HBA, &rules);
    site.sql("select pg_reload_conf()");
    assert_ended(&site.setup(&[]).await, 0, &[READY]);
    assert_eq!(site.read("app.token"), token);
}

#[tokio::test]
async fn an_existing_role_is_used_and_left_as_it_was() {
    let site = Site::start("");
    site.sql("create role console login replication password 'Jm4tPq9z'");
    let initial = site.state();
    let [wrong, right] =
        ["Xw2bRn8k", "Jm4tPq9z"].map(|it| site.postgres.url_of("console", it, MAIN));
    let ended = site.try_setup(&["--role-url", &wrong]).await;
    assert_ended(&ended, 1, &["password"]);
    assert!(!format!("{ended:?}").contains("Xw2bRn8k"));
    assert_eq!(site.state(), initial);

    for args in [&["--role-url", right.as_str()][..], &[]] {
        let ended = site.setup(args).await;
        assert!(!format!("{ended:?}").contains("Jm4tPq9z"));
    }
    let config = site.toml("gcache.toml");
    let url = config["origin"]["url"].as_str().unwrap();
    assert_eq!(
        site.psql(url, "select user, count(*) from orders").unwrap(),
        "console|2"
    );
    site.setup(&["--undo"]).await;
    assert_eq!(site.state(), initial);
}
