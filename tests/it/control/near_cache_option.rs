//! The group option `near_cache`: its storage, and the commands that set and show it.

use crate::harness::dev::Dev;
use crate::harness::followed::is_isolated;
use crate::testkit::builder::Builder;
use crate::testkit::process::Start;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

async fn restart(grown: &mut Processes) {
    grown.stop(0).await;
    grown.run(0);
    grown.complete(1).await;
}

#[tokio::test]
async fn the_option_survives_a_restart_and_resets_nothing() {
    let mut grown = Builder::new(1).build();
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    grown.write("plain.toml", &group("scores", "ttl = '1h'"));
    grown.write(
        "near.toml",
        &group("scores", "ttl = '1h'\nnear_cache = true"),
    );
    grown.json(&["group", "apply", "plain.toml"]).await;
    let plain = grown.json(&["group", "show", "scores"]).await;
    assert_eq!(plain["near_cache"], false);
    let listed = grown.operate(&["group", "list"]).await;
    assert!(!listed.stdout.contains("NEAR_CACHE"), "{listed:?}");
    let applied = grown.json(&["group", "apply", "near.toml"]).await;
    assert_eq!(applied["groups"][0]["change"], "freshness");

    restart(&mut grown).await;
    let mut expected = plain.clone();
    expected["near_cache"] = true.into();
    assert_eq!(grown.json(&["group", "show", "scores"]).await, expected);
    let listed = grown.json(&["group", "list"]).await;
    assert_eq!(listed["groups"][0]["near_cache"], true);
    let listed = grown.operate(&["group", "list"]).await;
    assert!(listed.stdout.contains("NEAR_CACHE"), "{listed:?}");

    until("the node has cached the key", async || {
        let answer = grown.get(0, "/v1/scores/Tom").await;
        let is_hit = answer.status == 200 && answer.cache_status().contains("hit");
        (is_hit && !is_isolated(&answer))
            .then_some(())
            .ok_or(answer)
    })
    .await;
    grown.json(&["group", "rollback", "1"]).await;
    assert_eq!(grown.json(&["group", "show", "scores"]).await, plain);
    let answer = grown.get(0, "/v1/scores/Tom").await;
    assert!(answer.cache_status().contains("hit"), "{answer:?}");
}

const SCENARIO: &str = r#"
name = "near"
question = "?"
groups = "groups.temporary = { table = 'dev', key_column = 'name', value_column = 'score', ttl = '1m' }"
wave = [{ what = "one caller", group = "temporary", callers = 1, keys = 1 }]
hypothesis = []
"#;

#[tokio::test]
async fn the_flag_of_loadgen_applies_only_to_the_temporary_groups_of_an_experiment() {
    let dev = Dev::start(&["--nodes", "1"]).await;
    std::fs::write(dev.folder.path().join("near.toml"), SCENARIO).unwrap();
    let loadgen = async |flags: &str| {
        let line = format!("loadgen --near-cache --url http://{} {flags}", dev.http);
        let args: Vec<_> = line.split(' ').collect();
        let start = Start::new("loadgen", dev.folder.path());
        start.gcache(&args).ended().await
    };
    let refused = loadgen("--group scores --keys 1").await;
    assert_eq!(refused.code, Some(2), "{refused:#?}");
    assert!(refused.stderr.contains("cannot be used"), "{refused:#?}");

    let flags = format!("--scenario near.toml --admin-port 0 --seeds {}", dev.seeds);
    let ended = loadgen(&flags).await;
    assert_eq!(ended.code, Some(0), "{ended:#?}");
    // The experiment has removed its group again.
    dev.json(&["group", "rollback", "2", "--force"]).await;
    for (group, is_enabled) in [("temporary", true), ("scores", false)] {
        let shown = dev.json(&["group", "show", group]).await;
        assert_eq!(shown["near_cache"], is_enabled, "{shown}");
    }
}
