//! Text from users reaches terminals and Markdown reports escaped, and programs unchanged.

use serde_json::{Value, json};

use crate::cli::bad_input::{assert_usage, files, run_in};
use crate::harness::dev::Dev;
use crate::testkit::http::{ask_raw, request};
use crate::testkit::process::{Ended, Start};

/// A line break, ESC, the one-character CSI and a right-to-left override.
const TEXT: &str = "a\nb\u{1b}[31m\u{9b}\u{202e}c";
const ESCAPED: &str = r"a\nb\u{1b}[31m\u{9b}\u{202e}c";

fn assert_printable(ended: &Ended) {
    for output in [&ended.stdout, &ended.stderr] {
        assert!(
            !output.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn tables_fields_and_json_escape_control_characters() {
    let dev = Dev::start(&["--nodes", "1", "--set", "origin.memory_latency=1ms"]).await;
    let env = [("GCACHE_SEEDS", dev.seeds.as_str())];
    let run = async |args: &[&str]| {
        let start = Start::new("command", dev.folder.path()).env(&env);
        let ended = start.gcache(args).ended().await;
        assert_eq!(ended.code, Some(0), "{args:?}: {ended:?}");
        assert_printable(&ended);
        ended.stdout
    };
    let query = json!(format!("SELECT\t$1 /* {TEXT} */"));
    let groups = format!("[groups.odd]\nquery = {query}\nttl = '1m'\n");
    std::fs::write(dev.folder.path().join("groups.toml"), groups).unwrap();
    run(&[
        "group",
        "apply",
        "groups.toml",
        "--unchecked",
        "--note",
        TEXT,
    ])
    .await;
    let body = json!({ "keys": vec![TEXT; 1000] }).to_string();
    let headers = [("content-type", "application/json")];
    for _ in 0..5 {
        let request = request("POST", "/v1/scores", &headers, body.as_bytes());
        assert_eq!(ask_raw(dev.http, &request).await.status, 200);
    }
    for args in [
        &["hotkeys"][..],
        &["top", "--once", "--every", "1s", "--view", "keys"],
        &["group", "history"],
        &["ring", "explain", "scores", TEXT],
    ] {
        let output = run(args).await;
        assert!(output.contains(ESCAPED), "{args:?}: {output}");
    }
    let shown = run(&["group", "show", "odd"]).await;
    let lines = ESCAPED.replace(r"\n", &format!("\n{:17}", ""));
    assert!(
        shown.contains(&format!("SELECT\t$1 /* {lines} */\n")),
        "{shown}"
    );
    let history: Value = serde_json::from_str(&run(&["group", "history", "--json"]).await).unwrap();
    let last = history["revisions"].as_array().and_then(|all| all.last());
    assert_eq!(last.unwrap()["note"], TEXT);
}

#[tokio::test]
async fn get_writes_a_value_to_a_file_unchanged() {
    let folder = files();
    std::fs::write(
        folder.path().join("rows.csv"),
        format!("k,v\nTom,\"{TEXT}\"\n"),
    )
    .unwrap();
    let origin = format!("memory:{}/rows.csv", folder.path().display());
    let groups = format!("{}/groups.toml", folder.path().display());
    let dev = Dev::start(&["--nodes", "1", "--origin", &origin, "--groups", &groups]).await;
    let command = format!("get scores Tom --url http://{}", dev.http);
    assert_eq!(run_in(folder.path(), &[], &command).await.stdout, TEXT);
}

#[tokio::test]
async fn errors_escape_control_characters() {
    let folder = files();
    let odd = "a\u{1b}[31m\u{9b}\u{202e}";
    for command in [
        format!("group plan {odd} --seeds 127.0.0.1:1"),
        format!("group plan {odd} --seeds 127.0.0.1:1 --json"),
        format!("frontend --print-config --set {odd}=1"),
        format!("loadgen --without {odd}"),
        format!("ring {odd}"),
    ] {
        let ended = run_in(folder.path(), &[], &command).await;
        assert_usage(&command, &ended, &[]);
        assert_printable(&ended);
        if command.ends_with("--json") {
            serde_json::from_str::<Value>(&ended.stderr).unwrap();
        }
    }
}

#[tokio::test]
async fn a_json_error_is_alone_on_stderr_despite_a_misspelled_variable() {
    let folder = files();
    let command = "group plan missing.toml --seeds 127.0.0.1:1 --json";
    let ended = run_in(folder.path(), &[("GCACHE_TOKENS", "x")], command).await;
    let error: Value = serde_json::from_str(&ended.stderr).expect("stderr is one JSON document");
    assert_eq!(error["exit_code"], 2);
}

#[tokio::test]
async fn ring_plan_refuses_names_that_no_node_can_have() {
    let folder = files();
    for (member, expected) in [
        ("n\u{1b}[31m", "invalid member name"),
        ("Node_4", "invalid member name"),
        (&"n".repeat(64), "invalid member name"),
        ("n4:\u{202e}", "invalid zone name"),
    ] {
        let command = format!("ring plan --seeds 127.0.0.1:1 --join {member}");
        let ended = run_in(folder.path(), &[], &command).await;
        assert_usage(&command, &ended, &[expected]);
        assert_printable(&ended);
    }
}

#[tokio::test]
async fn a_markdown_report_shows_markup_as_text() {
    let folder = files();
    let recorded = include_str!("escaping.json");
    let mut report: Value = serde_json::from_str(recorded).unwrap();
    report["question"] = json!(format!("# <b>{TEXT}"));
    report["verdicts"][0]["hypothesis"] = json!(format!("<b>|{TEXT}"));
    for step in report["steps"].as_array_mut().unwrap() {
        step["what"] = json!(format!("<b>|{TEXT}"));
    }
    std::fs::write(folder.path().join("report.json"), report.to_string()).unwrap();
    let ended = run_in(folder.path(), &[], "loadgen render .").await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_printable(&ended);
    let saved = std::fs::read_to_string(folder.path().join("report.md")).unwrap();
    assert_eq!(saved, ended.stdout);
    for expected in ["\n\\# \\<b>a b", r"\<b>\|a b \[31m  c"] {
        assert!(saved.contains(expected), "{expected}: {saved}");
    }
}
