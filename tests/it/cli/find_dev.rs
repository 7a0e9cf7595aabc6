//! Commands find `gcache dev` without seeds.

use crate::harness::dev::Dev;
use crate::testkit::address::Block;
use crate::testkit::network::Network;
use crate::testkit::process::{Ended, Start};
use crate::testkit::wait::until;

const SCENARIO: &str = r#"
name = "small"
question = "?"
groups = """
[groups.generated]
query = "SELECT k, k FROM unnest($1) AS k"
ttl = "1m"
"""
wave = [{ what = "one caller", callers = 1, keys = 1 }, { what = "ten callers", callers = 10, keys = 1 }]
hypothesis = [
    { claim = "loads", of = "literal", measure = "surplus-queries", at_least = 0 },
    { claim = "connections", of = "literal", measure = "connections", at_most = 99 },
    { claim = "wait", of = "literal", measure = "connection-wait", at_most = 1 },
    { claim = "memory", of = "literal", measure = "memory-growth-percent", at_most = 5 },
]
"#;

const EXPERIMENT: &str = "loadgen --scenario small.toml";

const COMMANDS: [&str; 8] = [
    "cluster status",
    "ring show",
    "group list",
    "settings show",
    "top --once --every 1s",
    "hotkeys",
    "sizing",
    EXPERIMENT,
];

async fn run(command: &str) -> Ended {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("small.toml"), SCENARIO).unwrap();
    let args: Vec<_> = command.split(' ').collect();
    Start::new("command", folder.path())
        .gcache(&args)
        .ended()
        .await
}

#[tokio::test]
async fn an_experiment_finds_the_dev_behind_its_url_and_reports_only_what_it_measured() {
    let first = Dev::start(&["--nodes", "1"]).await;
    let second = Dev::start(&["--nodes", "2", "--set", "cluster.name=second"]).await;
    for (dev, nodes) in [(&first, "- nodes: 1"), (&second, "- nodes: 2")] {
        let ended = run(&format!("{EXPERIMENT} --url http://{}", dev.http)).await;
        assert_eq!(ended.code, Some(0), "{ended:#?}");
        for line in [
            nodes,
            "| held | loads",
            "| not measured | connections",
            "| not measured | wait",
            "| not measured | memory",
            "share a process with the frontend",
        ] {
            assert!(ended.stdout.contains(line), "{line}: {}", ended.stdout);
        }
        assert!(!ended.stderr.contains(['\r', '\x1b']), "{ended:#?}");
    }
}

#[tokio::test]
async fn an_experiment_without_a_cluster_names_the_addresses_it_tried() {
    let block = Block::claim();
    let host = block.node(0);
    for (flag, expected) in [
        (
            format!("--url http://{host}:9999"),
            "start one with `gcache dev`",
        ),
        (format!("--seeds {host}"), "gcache: no node responds at"),
    ] {
        let ended = run(&format!("{EXPERIMENT} {flag}")).await;
        assert_eq!(ended.code, Some(1), "{ended:#?}");
        for text in [expected, &format!("{host}:8001")] {
            assert!(ended.stderr.contains(text), "{ended:#?}");
        }
    }
}

#[tokio::test]
async fn commands_without_flags_find_dev_on_either_default_port() {
    // The default ports are free only in a network namespace.
    let _network = Network::new(0, 0);
    let _unrelated = Dev::start(&["--nodes", "1"]).await;
    for command in COMMANDS {
        let ended = run(command).await;
        assert_ne!(ended.code, Some(0), "{command}");
        for text in ["127.0.0.1:9999", "start one with `gcache dev`"] {
            assert!(ended.stderr.contains(text), "{command}: {ended:#?}");
        }
    }
    let folder = tempfile::tempdir().unwrap();
    for flag in ["--port=0", "--admin-port=0"] {
        let args = ["dev", flag, "--set=cluster.name=mine", "--data-dir=data"];
        let dev = Start::new("dev", folder.path()).gcache(&args);
        let is_ready = async || {
            dev.stdout()
                .contains("Ctrl-C")
                .then_some(())
                .ok_or(dev.stderr())
        };
        until("dev is ready", is_ready).await;
        for command in COMMANDS {
            let ended = run(command).await;
            assert_eq!(ended.code, Some(0), "{flag}, {command}: {ended:#?}");
        }
        assert!(run("cluster status").await.stdout.contains("mine"));
    }
}
