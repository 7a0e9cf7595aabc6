//! `gcache loadgen`: its counts are accurate, and it does not hide stalls.

mod counts;
mod experiments;
mod failover;
mod mistakes;
mod resp;
mod stalls;

use std::path::Path;

use serde_json::Value;

use crate::testkit::process::{Ended, Process, Start};

fn spawn(dir: &Path, args: &str) -> Process {
    let args: Vec<_> = ["loadgen"].into_iter().chain(args.split(' ')).collect();
    Start::new("loadgen", dir).gcache(&args)
}

async fn run(dir: &Path, args: &str) -> Ended {
    spawn(dir, args).ended().await
}

/// The JSON that `--json report.json` wrote. Panics if the run failed.
fn report(dir: &Path, ended: &Ended) -> Value {
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stdout, ended.stderr);
    read(&dir.join("report.json"))
}

fn read(path: &Path) -> Value {
    let text = std::fs::read(path).expect("the report was written");
    serde_json::from_slice(&text).expect("the report is JSON")
}

fn number(report: &Value, path: &str) -> u64 {
    let value = report.pointer(path).and_then(Value::as_u64);
    value.unwrap_or_else(|| panic!("{path} in {report:#}"))
}

#[tokio::test]
async fn marks_are_counted_in_the_table_and_the_json_report() {
    let dev = crate::harness::dev::Dev::start(&["--nodes", "1", "--near-cache"]).await;
    let args = format!(
        "--url http://{} --group scores --keys 1 --rate 100 --duration 1s --json report.json",
        dev.http
    );
    let (count, table) = crate::testkit::wait::until("the near cache serves the key", async || {
        let ended = run(dev.folder.path(), &args).await;
        let report = report(dev.folder.path(), &ended);
        report["marks"]["hot"]
            .as_u64()
            .map(|count| (count, ended.stdout))
            .ok_or(report)
    })
    .await;
    let replies = table.lines().find(|line| line.contains("replies")).unwrap();
    assert!(replies.contains(&format!("hot {count}")), "{table}");
}
