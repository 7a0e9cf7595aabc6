//! Upgrades from the releases with `gcache setup` and learning groups. `.ci/record_setup.py` wrote the fixtures.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::fronted::server;
use crate::harness::learning::Application;
use crate::testkit::address::RESP;
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::processes::Processes;
use crate::testkit::resp::Reply;
use crate::testkit::wait::{until, until_eq};

const NODES: usize = 3;

/// The first release with groups that learn their statements.
const LEARNING_RELEASE: &str = "e528cefc";

/// A private literal that it has learned.
pub(crate) const NUMBER: &str = "7001230001";

/// Parts of the statements that the release has learned, and this version refuses.
const REFUSED: [&str; 2] = [NUMBER, "ROLLUP"];

const SETUP_FILES: [&str; 3] = ["gcache.toml", "groups.toml", "app.token"];

/// The number of publications, of gcache's roles, of default privileges, and of changed replica identities.
const SETUP_STATE: &str = "select (select count(*) from pg_publication), \
    (select count(*) from pg_roles where rolname = 'gcache'), (select count(*) from pg_default_acl), count(*) \
    from pg_class where relkind = 'r' and relnamespace = 'public'::regnamespace and relreplident <> 'd'";

fn fixture(release: &str, name: &str) -> PathBuf {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/releases");
    releases.join(release).join(name)
}

fn is_refused(sql: &str) -> bool {
    REFUSED.iter().any(|part| sql.contains(part))
}

/// Whether a file at or below `path` contains [`NUMBER`].
pub(crate) fn has_number(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|it| has_number(&it.path())),
        Err(_) => std::fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(NUMBER)),
    }
}

/// Waits until this many data directories contain [`NUMBER`].
pub(crate) async fn until_stored_by(cluster: &Processes, nodes: usize) {
    until_eq("the data directories with the number", nodes, async || {
        cluster.data.iter().filter(|it| has_number(it)).count()
    })
    .await;
}

#[derive(Deserialize)]
struct Workload {
    /// The database's port in the stored configuration.
    port: u16,
    writes: Vec<String>,
    statements: Vec<String>,
    /// The generalized statements, by name.
    learned: BTreeMap<String, String>,
}

impl Workload {
    fn read(release: &str) -> Self {
        serde_json::from_slice(&std::fs::read(fixture(release, "workload.json")).unwrap()).unwrap()
    }

    /// Reads the selected statements until they are hits. Every result must be the database's.
    async fn cache(
        &self,
        postgres: &Postgres,
        app: &mut Application,
        is_selected: fn(&str) -> bool,
    ) {
        let statements = self.statements.iter().map(String::as_str);
        let statements: Vec<&str> = statements.filter(|sql| is_selected(sql)).collect();
        let results = postgres.sql(&statements.join("; select '#'; "));
        for (sql, result) in statements.iter().zip(results.split('#')) {
            let rows = result.trim().lines().map(|row| {
                let values = row.split('|').map(|it| (!it.is_empty()).then_some(it));
                values.collect::<Vec<_>>()
            });
            let rows = json!(rows.collect::<Vec<_>>()).to_string();
            app.until_hit(sql, &[], &rows).await;
        }
    }

    /// Checks that each write invalidates the cached results that it changes.
    async fn run(&self, postgres: &Postgres, app: &mut Application, is_selected: fn(&str) -> bool) {
        self.cache(postgres, app, is_selected).await;
        for write in &self.writes {
            postgres.sql(write);
            self.cache(postgres, app, is_selected).await;
        }
    }

    /// Waits until the group has exactly the release's statements that are still allowed.
    async fn until_refused_are_removed(&self, cluster: &Processes) {
        let kept = self.learned.iter().filter(|(_, sql)| !is_refused(sql));
        let kept: BTreeMap<&str, &str> = kept.map(|(name, sql)| (&**name, &**sql)).collect();
        assert_eq!(kept.len() + REFUSED.len(), self.learned.len());
        until("only the refused statements are removed", async || {
            let ended = cluster.operate(&["group", "report", "app", "--json"]).await;
            let report: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
            let learned = report["learning"]["learned"]
                .as_array()
                .into_iter()
                .flatten();
            let learned = learned.filter_map(|it| it["name"].as_str().zip(it["sql"].as_str()));
            if learned.collect::<BTreeMap<_, _>>() != kept {
                return Err(ended);
            }
            assert!(!ended.stdout.contains(REFUSED[0]), "{ended:?}");
            Ok(())
        })
        .await;
    }

    async fn assert_upgraded(&self, postgres: &Postgres, app: &mut Application) {
        self.run(postgres, app, |sql| !is_refused(sql)).await;
        for sql in self.statements.iter().filter(|sql| is_refused(sql)) {
            assert_eq!(app.read(sql, &[]).await, Err(Reply::Null), "{sql}");
        }
    }
}

/// Unpacks the release's files into `folder`, and restores its database on a new server.
fn restore(release: &str, folder: &Path) -> (TempDir, Postgres) {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(fixture(release, "setup.tar.gz"));
    assert!(tar.current_dir(folder).status().unwrap().success());
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let settings = ["wal_level=logical", "synchronous_commit=on"];
    let (files, postgres) = server(&read("database.sql"), &settings, None);
    let (old, new) = (Workload::read(release).port, postgres.port());
    let config = read("gcache.toml").replace(&format!(":{old}/"), &format!(":{new}/"));
    std::fs::write(folder.join("gcache.toml"), config).unwrap();
    (files, postgres)
}

fn serve(cluster: &mut Processes) {
    let args = format!(
        "serve --config gcache.toml --groups groups.toml --host {}",
        cluster.hosts[0]
    );
    let args: Vec<&str> = args.split(' ').collect();
    let process = Start::new("n1", cluster.folder()).gcache(&args);
    cluster.nodes[0] = Some(process);
}

async fn connect(cluster: &Processes) -> Application {
    let token = std::fs::read_to_string(cluster.folder().join("app.token")).unwrap();
    Application::connect((cluster.hosts[0], RESP).into(), token.trim()).await
}

#[tokio::test]
async fn the_setup_of_d935b66a_keeps_serving_and_gets_the_guard_by_the_step_that_doctor_names() {
    const RELEASE: &str = "d935b66a";
    let (workload, mut cluster) = (Workload::read(RELEASE), Builder::new(1).build());
    let (_files, postgres) = restore(RELEASE, cluster.folder());
    serve(&mut cluster);
    let report = cluster.must(&["doctor", "--wait", "60s"]).await;
    assert!(
        report.contains("no guard") && report.contains("repeat `gcache setup`"),
        "{report}"
    );
    let report = cluster.json(&["group", "report", "app"]).await;
    assert_eq!(
        report["learning"]["learned"].as_array().unwrap().len(),
        workload.learned.len()
    );
    let mut app = connect(&cluster).await;
    workload.run(&postgres, &mut app, |_| true).await;

    let guards = || postgres.sql("select count(*) from pg_event_trigger");
    set_up(cluster.folder(), &postgres, &[]).await;
    assert_eq!(guards(), "3");
    workload.run(&postgres, &mut app, |_| true).await;
    let report = cluster.must(&["doctor", "--wait", "60s"]).await;
    assert!(!report.contains("guard"), "{report}");

    cluster.stop(0).await;
    let undone = set_up(cluster.folder(), &postgres, &["--undo"]).await;
    assert_eq!(
        (undone, guards()),
        ((Vec::new(), "0|0|0|0".to_owned()), "0".to_owned())
    );
}

#[tokio::test]
async fn a_stored_group_serves_its_statements_and_loses_the_refused_ones() {
    let (workload, mut cluster) = (Workload::read(LEARNING_RELEASE), Builder::new(1).build());
    let (_files, postgres) = restore(LEARNING_RELEASE, cluster.folder());
    serve(&mut cluster);
    // Before any read, so that no statement can have been learned again.
    workload.until_refused_are_removed(&cluster).await;
    cluster.must(&["doctor", "--wait", "60s"]).await;
    let mut app = connect(&cluster).await;
    workload.assert_upgraded(&postgres, &mut app).await;

    postgres.sql(
        "create role owner; alter table customers owner to owner; alter table items owner to owner; \
         alter table orders owner to owner; create role web login; grant select on items, orders to web",
    );
    let ended = cluster.operate(&["doctor"]).await;
    let is_reported = ended.stdout.contains("[access]") && ended.stdout.contains("customers");
    assert!(ended.code == Some(1) && is_reported, "{ended:?}");
}

/// Runs a setup that must succeed, and returns its files and [`SETUP_STATE`].
async fn set_up(folder: &Path, postgres: &Postgres, flags: &[&str]) -> (Vec<String>, String) {
    let args = [&["setup", "--yes", "--origin", postgres.url()], flags].concat();
    let ended = Start::new("setup", folder).gcache(&args).ended().await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    (setup_files(folder), postgres.sql(SETUP_STATE))
}

fn setup_files(folder: &Path) -> Vec<String> {
    let files = SETUP_FILES.map(|name| std::fs::read_to_string(folder.join(name)));
    files.into_iter().flatten().collect()
}

#[tokio::test]
async fn a_stored_setup_can_be_repeated_and_undone() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, (_files, postgres)) = (folder.path(), restore(LEARNING_RELEASE, folder.path()));
    // Only the default privileges are removed.
    let repeated = (setup_files(folder), "1|1|0|1".to_owned());
    assert_eq!(set_up(folder, &postgres, &[]).await, repeated);
    let undone = set_up(folder, &postgres, &["--undo"]).await;
    assert_eq!(undone, (Vec::new(), "0|0|0|0".to_owned()));
}

#[tokio::test]
async fn a_stored_setup_is_narrowed_to_the_application_and_given_to_the_owner() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, (_files, postgres)) = (folder.path(), restore(LEARNING_RELEASE, folder.path()));
    postgres.sql(
        "create role owner login; alter database postgres owner to owner; alter table orders owner to owner; \
         create role hr; alter table customers owner to hr; alter table items owner to hr; \
         create view phones as table customers",
    );
    let (files, _) = set_up(folder, &postgres, &[]).await;
    assert!(files[1].contains(r#"learn = ["orders"]"#), "{}", files[1]);
    let state = "select pubowner::regrole, has_table_privilege('gcache', 'customers', 'select'), \
        has_table_privilege('gcache', 'phones', 'select'), (select count(*) from pg_publication_tables) \
        from pg_publication";
    assert_eq!(postgres.sql(state), "owner|f|f|1");
}

#[tokio::test]
async fn a_stored_setup_is_undone_after_a_rename() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, (_files, postgres)) = (folder.path(), restore(LEARNING_RELEASE, folder.path()));
    // The fixture is a dump, so its record needs the tables' new OIDs.
    postgres.sql(
        "update pg_description set description = replace(description, '16384,16391,16399', \
         concat_ws(',', 'customers'::regclass::oid, 'orders'::regclass::oid, 'items'::regclass::oid)) \
         where classoid = 'pg_publication'::regclass; alter table orders rename to purchases",
    );
    let undone = set_up(folder, &postgres, &["--undo"]).await;
    assert_eq!(undone, (Vec::new(), "0|0|0|0".to_owned()));
}

#[tokio::test]
async fn the_undo_of_a_stored_setup_names_a_table_that_was_restored_and_renamed() {
    let folder = tempfile::tempdir().unwrap();
    let (_files, postgres) = restore(LEARNING_RELEASE, folder.path());
    postgres.sql("alter table orders rename to purchases");
    let args = ["setup", "--undo", "--yes", "--origin", postgres.url()];
    let ended = Start::new("setup", folder.path())
        .gcache(&args)
        .ended()
        .await;
    assert!(
        ended.code == Some(0) && ended.stderr.contains("purchases"),
        "{ended:?}"
    );
}

#[tokio::test]
async fn a_stored_private_number_is_erased_on_every_node() {
    let (workload, mut cluster) = (
        Workload::read(LEARNING_RELEASE),
        Builder::new(NODES).build(),
    );
    let (_files, postgres) = restore(LEARNING_RELEASE, cluster.folder());
    let config = std::fs::read_to_string(cluster.folder().join("gcache.toml")).unwrap();
    let config: toml::Table = config.parse().unwrap();
    cluster.origin = config["origin"]["url"].as_str().unwrap().to_owned();
    cluster.data =
        Vec::from(["gcache-data", "second", "third"].map(|it| cluster.folder().join(it)));
    cluster.set.push("process.log=info,gcache=debug".into());
    // Without its publication, the reader removes no statement, so the joining nodes receive the number.
    postgres.sql("alter publication gcache rename to hidden");
    cluster.run_all();
    until_stored_by(&cluster, NODES).await;

    postgres.sql("alter publication hidden rename to gcache");
    workload.until_refused_are_removed(&cluster).await;
    until_stored_by(&cluster, 0).await;
    for node in 0..NODES {
        assert!(!cluster.process(node).stderr().contains(NUMBER));
    }
    cluster.kill(&[0, 1, 2]);
    cluster.run_all();
    workload.until_refused_are_removed(&cluster).await;
    let exported = cluster.must(&["group", "export", "app"]).await;
    assert!(exported.contains("id = $1") && !exported.contains(NUMBER));
    assert!(!cluster.data.iter().any(|it| has_number(it)));
}
