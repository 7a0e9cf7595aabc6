//! Settings and files as people type and save them: units, log levels, variable names, encodings and nesting.

use std::path::Path;

use super::bad_input::{assert_usage, files, run_in};
use crate::harness::dev::Dev;
use crate::testkit::http::get;
use crate::testkit::process::Ended;

const GROUP: &str = "[groups.scores]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\n";

fn write(folder: &Path, name: &str, content: impl AsRef<[u8]>) {
    std::fs::write(folder.join(name), content).expect("the folder is writable");
}

/// Asserts that `--print-config` succeeded and printed each of `settings`.
fn assert_printed(ended: &Ended, settings: &[&str]) {
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    for setting in settings {
        let start = format!("\n{setting}  # ");
        assert!(ended.stdout.contains(&start), "{setting}: {}", ended.stdout);
    }
}

#[tokio::test]
async fn sizes_and_durations_mean_the_same_in_every_layer() {
    let files = files();
    let text = "[node]\nmax_unsent = '512Mi'\nepoch_wait = 0\n[origin]\nmax_lifetime = '1h30m'\n";
    write(files.path(), "gcache.toml", text);
    let env = [
        ("GCACHE__ORIGIN__MAX_LOADING", "1 GB"),
        ("GCACHE__FRONTEND__IDLE_TIMEOUT", "2min"),
    ];
    let command =
        "node --config gcache.toml --memory 1.5GiB --set origin.timeout=1.5s --print-config";
    let expected = [
        "max_unsent = \"512MiB\"",
        "epoch_wait = \"0ms\"",
        "max_lifetime = \"90m\"",
        "max_loading = \"1000000000B\"",
        "idle_timeout = \"2m\"",
        "memory = \"1536MiB\"",
        "timeout = \"1500ms\"",
    ];
    let ended = run_in(files.path(), &env, command).await;
    assert_printed(&ended, &expected);
    write(files.path(), "printed.toml", &ended.stdout);
    let again = "node --config printed.toml --print-config";
    assert_printed(&run_in(files.path(), &[], again).await, &expected);
}

#[tokio::test]
async fn a_misspelled_value_is_not_reported_as_out_of_range() {
    let files = files();
    write(files.path(), "bare.toml", format!("{GROUP}ttl = 60\n"));
    for (command, cause) in [
        ("node --memory 1,5GiB", "a comma is ambiguous"),
        ("node --memory 1Gb", "could mean bits"),
        ("node --memory 512m", "write \"512MiB\""),
        ("node --memory 1.2", "whole number of bytes"),
        ("node --memory 99999999999GiB", "too large"),
        ("node --set origin.timeout=1M", "minutes or months"),
        (
            "node --set origin.timeout=0.5ms",
            "whole number of milliseconds",
        ),
        (
            "dev --groups bare.toml --port 0 --admin-port 0",
            "with a unit, such as \"60s\"",
        ),
        ("get scores Tom --timeout 5", "with a unit, such as \"5s\""),
        ("top --every 1,5s", "a comma is ambiguous"),
        ("certs new out --valid 1y", "no fixed length"),
        ("settings set lease=5 --seeds 127.0.0.1:1", "with a unit"),
        ("node --seeds a,b:0", "\"b:0\": the port must be"),
        ("cluster status --seeds a;b", "separate seeds with commas"),
        (
            "node --set process.log=verbose --print-config",
            "unknown log level \"verbose\"",
        ),
    ] {
        let ended = run_in(files.path(), &[], command).await;
        assert_usage(command, &ended, &[cause]);
        for range in ["a size from", "a duration from"] {
            assert!(!ended.stderr.contains(range), "{}", ended.stderr);
        }
    }
}

#[tokio::test]
async fn a_variable_may_keep_the_line_ending_of_its_file() {
    let files = files();
    for ending in ["\n", "\r", "\r\n"] {
        let values = [
            ("GCACHE_SEEDS", "gcache_node_1,gcache_node_2,"),
            ("GCACHE_CLUSTER_NAME", "\u{feff}shop"),
            ("GCACHE__ORIGIN__URL", "postgres://db/shop"),
            ("GCACHE__ORIGIN__USER", "reader"),
            ("GCACHE__ORIGIN__PASSWORD", "sesame"),
            ("GCACHE__FRONTEND__PORT", "1234"),
            ("GCACHE__PROCESS__LOG", "info"),
            ("GCACHE__NODE__MEMORY", "auto"),
        ];
        let values = values.map(|(name, value)| (name, format!("{value}{ending}")));
        let env: Vec<_> = values.iter().map(|(name, it)| (*name, &**it)).collect();
        let ended = run_in(files.path(), &env, "node --print-config").await;
        let expected = [
            "seeds = \"gcache_node_1:8001,gcache_node_2:8001\"",
            "name = \"shop\"",
            "url = \"postgres://db/shop\"",
            "user = \"reader\"",
            "port = 1234",
            "log = \"info\"",
        ];
        assert_printed(&ended, &expected);
        let warnings: Vec<_> = ended.stderr.lines().collect();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("origin.password contains a line break"));
    }
}

#[tokio::test]
async fn a_misspelled_variable_causes_a_warning() {
    let files = files();
    let quiet = [
        ("GCACHE_TOKEN", "x"),
        ("GCACHE_SHOP", "x"),
        ("GCACHE__FRONTEND__TOKENS", "name=shop;env=GCACHE_SHOP"),
        ("GCACHE_SERVICE_HOST", "10.0.0.1"),
        ("GCACHE_PORT", "tcp://10.0.0.1:9999"),
        ("GCACHE_PORT_9999_TCP_PROTO", "tcp"),
    ];
    let env = [&quiet[..], &[("GCACHE_FRONTEND__ACCESS", "all")]].concat();
    let warning = "gcache: warning: unknown environment variable \"GCACHE_FRONTEND__ACCESS\" is ignored; \
                   settings are named GCACHE__SECTION__KEY\n";
    let ended = run_in(files.path(), &env, "frontend --print-config").await;
    assert_printed(&ended, &["access = \"auto\""]);
    assert_eq!(ended.stderr, warning);
    let command = "frontend --port none";
    assert_usage(
        command,
        &run_in(files.path(), &env, command).await,
        &[warning],
    );

    let env = [("GCACHE_SEED", "a"), ("GCACHE_URL", "of the application")];
    let ended = run_in(files.path(), &env, "metrics").await;
    assert_eq!((ended.code, ended.stderr.lines().count()), (Some(0), 1));
    assert!(ended.stderr.contains("did you mean GCACHE_SEEDS?"));
}

#[tokio::test]
async fn a_cluster_runs_on_files_from_other_systems_and_logs_at_level_warning() {
    let files = files();
    let options = "ttl = '1h30m'\nstale = 0\nmax_value_bytes = '1.5 KiB'\n";
    let groups = format!("\u{feff}{GROUP}{options}").replace('\n', "\r");
    write(files.path(), "groups.toml", groups);
    let config = "\u{feff}[process]\r\nlog = 'warning'\r\n\u{1a}";
    let config: Vec<_> = config.encode_utf16().flat_map(u16::to_le_bytes).collect();
    write(files.path(), "gcache.toml", config);
    let path = |name: &str| files.path().join(name).display().to_string();
    let (groups, config) = (path("groups.toml"), path("gcache.toml"));
    let origin = format!("memory:{}", path("rows.csv"));
    let args = [
        "--nodes", "1", "--groups", &groups, "--config", &config, "--origin", &origin,
    ];
    let dev = Dev::start_in(&[("GCACHE_NODE_MEMORY", "1GiB")], &args).await;
    get(dev.http, "/v1/scores/Tom").await.assert_value("630");
    let shown = dev.json(&["group", "show", "scores"]).await.to_string();
    assert!(
        shown.contains("\"ttl\":\"90m\"") && shown.contains("1536"),
        "{shown}"
    );
    let log = dev.process.stderr();
    let warning = log.lines().find(|line| line.contains("GCACHE_NODE_MEMORY"));
    assert!(warning.is_some_and(|line| line.contains("WARN")), "{log}");
    assert!(!log.contains("INFO"), "{log}");
}

#[tokio::test]
async fn deep_nesting_is_refused_with_a_short_error() {
    let files = files();
    for (name, text) in [
        ("arrays", format!("a = {}", "[".repeat(100_000))),
        (
            "closed",
            format!("a = {}{}", "[".repeat(50_000), "]".repeat(50_000)),
        ),
        ("tables", format!("a = {}", "{a=".repeat(50_000))),
        ("dotted", format!("{}a = 1", "a.".repeat(100_000))),
        ("header", format!("[{}a]", "a.".repeat(100_000))),
    ] {
        write(files.path(), name, text);
        for command in [
            "node --print-config --config",
            "dev --port 0 --admin-port 0 --groups",
            "loadgen --scenario",
        ] {
            let command = format!("{command} {name}");
            let ended = run_in(files.path(), &[], &command).await;
            assert_usage(&command, &ended, &["nested too deeply"]);
            assert!(ended.stderr.len() < 1_000, "{command}");
        }
    }
    write(files.path(), "prices.yml", "- ".repeat(30_000));
    let command = "sizing --prices prices.yml --seeds 127.0.0.1:1";
    let ended = run_in(files.path(), &[], command).await;
    assert_usage(command, &ended, &["nested more than 32 levels"]);
}
