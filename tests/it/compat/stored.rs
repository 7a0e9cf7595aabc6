//! Data directories and snapshots written by each release open whole, and are finalized without an operator. The
//! fixtures are in `tests/data/releases/`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::dev::Dev;
use crate::testkit::http::{ask, get};
use crate::testkit::process::Start;

/// The unpacked files of one release.
struct Fixture {
    folder: TempDir,
    /// What the release printed for each command.
    expected: BTreeMap<String, Value>,
}

fn fixtures() -> Vec<Fixture> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/releases");
    let fixtures = releases.read_dir().unwrap().map(|release| {
        let (release, folder) = (release.unwrap().path(), tempfile::tempdir().unwrap());
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(release.join("data.tar.gz"));
        assert!(tar.current_dir(&folder).status().unwrap().success());
        let expected = std::fs::read(release.join("expected.json")).unwrap();
        let mut expected: BTreeMap<String, Value> = serde_json::from_slice(&expected).unwrap();
        // Starting a node advances the epoch.
        for output in expected.values_mut() {
            output.as_object_mut().unwrap().remove("epoch");
        }
        Fixture { folder, expected }
    });
    let fixtures: Vec<_> = fixtures.collect();
    assert!(fixtures.len() >= 6, "a release is missing");
    fixtures
}

impl Fixture {
    /// The groups file, with the release's default of `on_behind` written out.
    fn groups_with_old_defaults(&self) -> String {
        let text = std::fs::read_to_string(self.folder.path().join("groups.toml")).unwrap();
        let mut file: toml::Table = text.parse().unwrap();
        for (_, group) in file["groups"].as_table_mut().unwrap().iter_mut() {
            let group = group.as_table_mut().unwrap();
            if group
                .get("follow")
                .is_some_and(|it| it.as_bool() != Some(false))
            {
                group.entry("on_behind").or_insert("serve".into());
            }
        }
        file.to_string()
    }

    /// Starts a cluster on the directory `data`, checks it against `expected`, and returns its status.
    async fn open(&self, data: &str) -> Value {
        let path = |name| self.folder.path().join(name).display().to_string();
        std::fs::write(path("explicit.toml"), self.groups_with_old_defaults()).unwrap();
        // The groups file is already applied. If it were not, the revision would advance.
        let dev = Dev::start(&[
            "--data-dir",
            &path(data),
            "--groups",
            &path("explicit.toml"),
        ])
        .await;
        let finalized = dev.json(&["cluster", "finalize", "--dry-run"]).await;
        assert!(finalized["before"].as_u64() >= Some(22), "{finalized}");
        for (command, expected) in &self.expected {
            let args: Vec<_> = command.split(' ').collect();
            assert_contains(&dev.json(&args).await, expected, command);
        }
        get(dev.http, "/v1/documents/Tom").await.assert_value("630");
        assert_eq!(
            ask(dev.http, "DELETE", "/v1/documents/Tom").await.status,
            204
        );
        if self.expected.contains_key("group show reports") {
            // Without a database, only the stored derivation can tell the argument's type.
            let answer = get(dev.http, "/v1/reports/captains/x").await;
            assert!(answer.text().contains("argument 1 of"), "{answer:?}");
        }
        dev.json(&["cluster", "status"]).await
    }
}

/// Asserts that `found` equals `expected`, except that its objects may have more fields and the audit log more entries.
fn assert_contains(found: &Value, expected: &Value, path: &str) {
    match (found, expected) {
        (_, Value::Object(fields)) => {
            for (name, expected) in fields {
                assert_contains(&found[name], expected, &format!("{path}.{name}"));
            }
        }
        (Value::Array(found), Value::Array(expected)) => {
            let has_grown = path.starts_with("cluster audit") && found.len() > expected.len();
            assert!(
                found.len() == expected.len() || has_grown,
                "{path}: {found:?}"
            );
            for (found, expected) in found.iter().zip(expected) {
                assert_contains(found, expected, path);
            }
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}

#[tokio::test]
async fn the_data_directory_of_each_release_opens_whole() {
    for mut fixture in fixtures() {
        let before = fixture.expected.remove("cluster status").unwrap();
        let after = fixture.open("data").await;
        let identity = |status: &Value| {
            let members = status["members"].as_array().unwrap().iter();
            let members = members.map(|it| ["id", "name", "zone"].map(|field| it[field].clone()));
            (
                status["cluster_id"].as_str().unwrap().to_owned(),
                members.collect::<Vec<_>>(),
            )
        };
        assert_eq!(identity(&after), identity(&before));
    }
}

#[tokio::test]
async fn an_unchanged_groups_file_upgrades_on_behind() {
    let mut upgraded = 0;
    for fixture in fixtures() {
        // This is the only group of the file that has `follow` without `on_behind`.
        let Some(before) = fixture.expected.get("group show reports") else {
            continue;
        };
        let path = |name| fixture.folder.path().join(name).display().to_string();
        let (data, groups) = (path("data"), path("groups.toml"));
        let dev = Dev::start(&["--data-dir", &data, "--groups", &groups]).await;
        let after = dev.json(&["group", "show", "reports"]).await;
        assert_eq!(after["on_behind"], "origin", "{after}");
        assert_eq!(after["generation"], before["generation"], "{after}");
        upgraded += usize::from(before["on_behind"] == "serve");
    }
    assert!(upgraded > 0);
}

#[tokio::test]
async fn the_snapshot_of_each_release_restores_whole() {
    for mut fixture in fixtures() {
        let args = "cluster recover --from cluster.snapshot --data-dir restored --id node-1";
        let args: Vec<_> = args.split(' ').collect();
        let ended = Start::new("recover", fixture.folder.path())
            .gcache(&args)
            .ended()
            .await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
        // Recovery bootstraps a new cluster and invalidates every group.
        fixture.expected.remove("cluster status");
        fixture.expected.values_mut().for_each(advance_generations);
        fixture.open("restored").await;
    }
}

fn advance_generations(output: &mut Value) {
    if let Some(generation) = output.get_mut("generation") {
        *generation = (generation.as_u64().unwrap() + 1).into();
    }
    if let Some(Value::Array(groups)) = output.get_mut("groups") {
        groups.iter_mut().for_each(advance_generations);
    }
}
