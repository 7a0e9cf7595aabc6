//! `gcache loadgen --experiment`: it injects the scenario's faults, and reports their effects.

use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::all_processes;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::{number, read, run, spawn};
use crate::harness::dev::Dev;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::wait::until;

/// Groups that only PostgreSQL can serve. With the tests' origin, the experiment must be given an existing group.
const GROUPS: &str = r#"
question = "?"
groups = '''
[groups.made-up]
query = "SELECT k, k::text FROM unnest($1::bigint[]) AS k"
key_type = "bigint"
ttl = "1m"
'''
"#;

const KILLED: &str = r#"
name = "killed"
load = { rate = 200, keys = 900 }

[[phase]]
what = "a node is killed"
do = "kill-follower"
seconds = 1

[[phase]]
what = "a zone is cut off"
do = "cut-zone"
seconds = 1

[[hypothesis]]
claim = "No request fails"
of = "literal"
measure = "failed-percent"
at_most = 0
"#;

const CROWD: &str = r#"
name = "crowd"

[[wave]]
what = "one caller"
callers = 1
keys = 1

[[wave]]
what = "many callers of one key"
callers = 500
keys = 1
times = 2

[[hypothesis]]
claim = "One query for each key"
of = "literal"
measure = "surplus-queries"
at_most = 0

[[hypothesis]]
claim = "Callers cost less than nothing"
of = "stricter"
measure = "surplus-queries"
at_most = -1
"#;

const FAILOVER: &str = r#"
name = "failover"
load = { rate = 100, keys = 10, client = "failover" }
phase = [{ what = "one of two addresses refuses connections", seconds = 3 }]

[[hypothesis]]
claim = "Fewer requests fail than without failover"
of = "literal"
measure = "failed-percent"
after = [""]
below = 25
"#;

/// Kills the processes in a folder that this test did not start itself.
struct Sweep(PathBuf);

impl Drop for Sweep {
    fn drop(&mut self) {
        let processes = all_processes().into_iter().flatten().flatten();
        let is_here = |it: &procfs::process::Process| it.cwd().is_ok_and(|folder| folder == self.0);
        for process in processes.filter(is_here) {
            let _gone = kill(Pid::from_raw(process.pid), Signal::SIGKILL);
        }
    }
}

fn strings(value: &Value) -> Vec<&str> {
    let values = value.as_array().into_iter().flatten();
    values.filter_map(Value::as_str).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_experiment_kills_and_restarts_a_process_and_reports_what_clients_saw() {
    let cluster = Builder::new(3).frontends(2).serve().await;
    let scenario = KILLED.replacen('\n', GROUPS, 1);
    std::fs::write(cluster.folder().join("killed.toml"), scenario).unwrap();
    let (http, seeds) = (cluster.http(0), cluster.seeds());
    let args = format!(
        "--url http://{http} --scenario killed.toml --driver local --key-format key-{{}} --seeds {seeds}"
    );
    let _sweep = Sweep(cluster.folder().to_owned());
    let running = spawn(cluster.folder(), &args);
    // Prometheus discovers its metrics through the same endpoint as those of nodes.
    let found = until("nodes list the experiment", async || {
        let listed = get(cluster.node_admin(0), "/targets").await.text();
        let listed: Value = serde_json::from_str(&listed).map_err(|error| error.to_string())?;
        let mut targets = listed.as_array().into_iter().flatten();
        let own = targets.find(|target| target["labels"]["role"] == "loadgen");
        let own = own.and_then(|own| own["targets"][0].as_str());
        own.map(str::to_owned).ok_or(format!("{listed}"))
    })
    .await;
    let fault = r#"gcache_fault_active_info{node="loadgen",fault="kill-follower""#;
    until("the experiment's metrics show its progress", async || {
        let text = get(found.parse().unwrap(), "/metrics").await.text();
        let has_load = text.contains("gcache_experiment_second_hit_ratio{");
        (text.contains(fault) && has_load).then_some(()).ok_or(text)
    })
    .await;
    let ended = running.ended().await;
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stdout, ended.stderr);
    assert!(
        ended.stderr.contains("restarted process"),
        "{}",
        ended.stderr
    );
    let report = read(&cluster.folder().join("experiment-killed/report.json"));
    let [step] = &report["steps"].as_array().unwrap()[..] else {
        panic!("{report:#}");
    };
    assert_eq!(step["members"], json!([3, 3]), "{step:#}");
    assert_eq!(number(step, "/since/failed"), 0, "{step:#}");
    assert!(step["whole_seconds"].is_number(), "{step:#}");
    let skipped = strings(&report["skipped"]).join("\n");
    assert!(
        skipped.contains("the origin cannot generate rows"),
        "{skipped}"
    );
    assert!(
        skipped.contains("a zone is cut off: all nodes are in one zone"),
        "{skipped}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refuted_claim_makes_the_experiment_exit_1() {
    let dev = Dev::start(&[]).await;
    let scenario = CROWD.replacen('\n', GROUPS, 1);
    std::fs::write(dev.folder.path().join("crowd.toml"), scenario).unwrap();
    let args = format!(
        "--url http://{} --scenario crowd.toml --seeds {}",
        dev.http, dev.seeds
    );
    let ended = run(dev.folder.path(), &args).await;
    assert_eq!(ended.code, Some(1), "{}\n{}", ended.stdout, ended.stderr);
    assert!(
        ended.stderr.contains("at least one hypothesis was refuted"),
        "{}",
        ended.stderr
    );
    let folder = dev.folder.path().join("experiment-crowd");
    let report = read(&folder.join("report.json"));
    let verdicts = report["verdicts"].as_array().unwrap().iter();
    let verdicts: Vec<_> = verdicts.map(|it| it["verdict"].as_str().unwrap()).collect();
    assert_eq!(verdicts, ["held", "refuted"], "{report:#}");
    assert_eq!(number(&report, "/waves/1/served"), 1_000, "{report:#}");
    for page in ["report.md", "report.html"] {
        let text = std::fs::read_to_string(folder.join(page)).unwrap();
        assert!(text.contains("Callers cost less than nothing"), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scenario_selects_the_failover_client_and_its_runs_merge_by_the_worst() {
    let dev = Dev::start(&["--nodes", "1"]).await;
    let folder = dev.folder.path();
    // Bound but not listening, so that no other test can take the port.
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let scenario = FAILOVER.replacen('\n', GROUPS, 1);
    std::fs::write(folder.join("failover.toml"), scenario).unwrap();
    let args = format!(
        "--url http://{} --url http://{} --scenario failover.toml --seeds {} --out good",
        dev.http,
        refusing.local_addr().unwrap(),
        dev.seeds
    );
    let ended = run(folder, &args).await;
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stdout, ended.stderr);
    let mut report = read(&folder.join("good/report.json"));
    assert_eq!(report["steps"][0]["client"], "failover");
    assert_eq!(report["details"][0]["unit"], "%");
    let count = |path| number(&report["steps"][0], path);
    assert!(count("/first_attempt_failed") >= count("/since/failed"));

    report["verdicts"][0]["verdict"] = json!("refuted");
    std::fs::create_dir(folder.join("bad")).unwrap();
    std::fs::write(folder.join("bad/report.json"), report.to_string()).unwrap();
    let ended = run(folder, "merge --out all bad good").await;
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    let merged = read(&folder.join("all/report.json"));
    assert_eq!(merged["verdicts"][0]["verdict"], "refuted");
    assert!(folder.join("all/run-2/report.html").exists());
    for (args, expected) in [
        ("merge --out again all good", "already merged"),
        ("merge --out good good bad", "would be overwritten"),
    ] {
        let ended = run(folder, args).await;
        assert_eq!(ended.code, Some(2), "{}", ended.stderr);
        assert!(ended.stderr.contains(expected), "{}", ended.stderr);
    }
}
