//! Limits apply before input is read or a change is planned.

use std::fmt::Write as _;
use std::fs::File;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::cli::bad_input::{assert_usage, files, run_in};
use crate::harness::dev::Dev;
use crate::testkit::process::{Ended, GCACHE, Start};

/// Commands that read the file `in/report.json`, and the limit that their error names. Nothing listens on port 1.
const READERS: [(&str, &str); 11] = [
    ("group plan FILE --seeds 127.0.0.1:1", "4MiB"),
    ("group plan - --seeds 127.0.0.1:1 <FILE", "4MiB"),
    ("dev --port 0 --admin-port 0 --groups FILE", "4MiB"),
    ("frontend --print-config --config FILE", "256KiB"),
    ("loadgen --url http://127.0.0.1:1 --scenario FILE", "1MiB"),
    ("loadgen render in", "32MiB"),
    ("sizing --seeds 127.0.0.1:1 --prices FILE", "1MiB"),
    (
        "cluster recover --data-dir data --id n1 --dry-run --from FILE",
        "32MiB",
    ),
    ("certs issue FILE client --out out", "1MiB"),
    (
        "cluster status --seeds 127.0.0.1:1 --tls-bundle FILE",
        "1MiB",
    ),
    (
        "get a b --url http://127.0.0.1:1 --token-file FILE",
        "64KiB",
    ),
];

/// Runs a shell command in which `$0` is gcache, with 700 MB of address space.
async fn capped(folder: &Path, command: &str) -> Ended {
    let script = format!("ulimit -v 700000 && {command}");
    let start = Start::new("capped", folder).env(&[("PATH", "/usr/bin:/bin")]);
    start
        .program("/bin/sh", &["-c", &script, *GCACHE])
        .ended()
        .await
}

#[tokio::test]
async fn oversized_and_endless_files_are_refused_under_a_memory_cap() {
    for kind in ["sparse", "device", "pipe"] {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("in")).unwrap();
        let path = folder.path().join("in/report.json");
        match kind {
            "sparse" => File::create(path).unwrap().set_len(2 << 30).unwrap(),
            "device" => symlink("/dev/zero", path).unwrap(),
            _ => symlink("/dev/stdin", path).unwrap(),
        }
        for (command, limit) in READERS {
            let command = command.replace("FILE", "in/report.json");
            let writer = if kind == "pipe" { "yes |" } else { "" };
            let ended = capped(folder.path(), &format!("{writer} \"$0\" {command}")).await;
            let expected = format!("exceeds the size limit of {limit}");
            assert!(
                matches!(ended.code, Some(1 | 2)) && ended.stderr.contains(&expected),
                "{kind}: {command}: {ended:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_configuration_file_may_have_a_byte_order_mark_and_fill_its_limit() {
    let folder = files();
    let text = "\u{feff}[frontend]\r\nport = 4321\r\n";
    let full = format!("{text}{}", "#".repeat((256 << 10) - text.len()));
    let command = "frontend --print-config --config gcache.toml";
    let path = folder.path().join("gcache.toml");
    for bytes in [
        full.into_bytes(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ] {
        std::fs::write(&path, bytes).unwrap();
        let ended = run_in(folder.path(), &[], command).await;
        assert!(ended.stdout.contains("port = 4321"), "{ended:?}");
    }
    std::fs::write(&path, b"[frontend]\n# Jos\xe9\n").unwrap();
    let ended = run_in(folder.path(), &[], command).await;
    assert_usage(
        command,
        &ended,
        &["gcache.toml", "line 2 is not valid UTF-8"],
    );
}

#[tokio::test]
async fn group_plan_refuses_what_apply_refuses() {
    let dev = Dev::start(&["--nodes", "1"]).await;
    let mut groups = String::new();
    for number in 0..256 {
        writeln!(
            groups,
            "[groups.g{number}]\nquery = 'SELECT $1'\nttl = '1m'"
        )
        .unwrap();
    }
    std::fs::write(dev.folder.path().join("groups.toml"), groups).unwrap();
    let run = async |command: &str| {
        let command = format!(
            "group {command} groups.toml --unchecked --seeds {}",
            dev.seeds
        );
        run_in(dev.folder.path(), &[], &command).await
    };
    for action in ["plan", "apply"] {
        // The sample groups are kept, and count.
        let ended = run(action).await;
        assert_eq!(ended.code, Some(1), "{ended:?}");
        assert!(
            ended.stderr.contains("exceed the limit of 256"),
            "{ended:?}"
        );
        let ended = run(&format!("{action} --prune --note {}", "x".repeat(10_000))).await;
        assert_eq!(ended.code, Some(1), "{ended:?}");
        assert!(ended.stderr.contains("note"), "{ended:?}");
    }
    let ended = run("plan --prune").await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

const SCENARIO: &str = r#"
name = "small"
question = "?"
groups = "[groups.generated]\nquery = 'SELECT k, k FROM unnest($1) AS k'\nttl = '1m'"
load = { rate = 5, keys = 6 }
wave = [{ what = "w", callers = 1, keys = 1 }]
hypothesis = [{ claim = "c", of = "literal", measure = "surplus-queries", at_least = 0 }]
"#;

#[tokio::test]
async fn a_scenario_that_cannot_be_run_or_judged_is_refused() {
    let folder = files();
    let command = "loadgen --url http://127.0.0.1:1 --scenario scenario.toml";
    let wave = r#"wave = [{ what = "w", callers = 1, keys = 1 }]"#;
    for (old, new, expected) in [
        ("rate = 5", "rate = -1", "[load]: rate is -1"),
        ("rate = 5", "rate = nan", "rate is NaN"),
        ("rate = 5", "rate = 1e9", "expected at most 1000000"),
        ("keys = 6", "keys = 0", "[load]: keys is 0"),
        ("keys = 1", "keys = 0", "wave \"w\": keys is 0"),
        ("callers = 1", "callers = 0", "callers is 0"),
        (", at_least = 0", "", "expected a bound"),
        (
            "at_least = 0",
            "at_least = 2, below = 2",
            "no value satisfies",
        ),
        (
            wave,
            "phase = [{ what = 'p', seconds = 86401 }]",
            "seconds is 86401",
        ),
        (
            wave,
            "phase = [{ what = 'p', seconds = 1, load = { group = 'g', rate = 0, keys = 1 } }]",
            "phase \"p\": rate is 0",
        ),
        (wave, "stage = [{ what = 's', power = 0 }]", "power is 0"),
        (
            "load = {",
            "price = { rate = 1, cores = -1, gib = 1 }\nload = {",
            "cores is -1",
        ),
        (
            "load = {",
            "workload = [{ what = 'l', group = 'g', rate = 1, keys = 1, skew = -1, seconds = 1 }]\nload = {",
            "skew is -1",
        ),
    ] {
        std::fs::write(
            folder.path().join("scenario.toml"),
            SCENARIO.replace(old, new),
        )
        .unwrap();
        assert_usage(new, &run_in(folder.path(), &[], command).await, &[expected]);
    }
}

#[tokio::test]
async fn an_experiment_binds_the_admin_port_that_it_is_given() {
    let dev = Dev::start(&["--nodes", "1"]).await;
    std::fs::write(dev.folder.path().join("scenario.toml"), SCENARIO).unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let command = |port: u16| {
        format!(
            "loadgen --url http://{} --scenario scenario.toml --admin-port {port}",
            dev.http
        )
    };
    let ended = run_in(dev.folder.path(), &[], &command(port)).await;
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(
        ended.stderr.contains(&format!("127.0.0.1:{port}")),
        "{ended:?}"
    );
    let ended = run_in(dev.folder.path(), &[], &command(0)).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
}
