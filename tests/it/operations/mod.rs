//! Running gcache in production: `serve`, `doctor`, rollouts, reloads, and states that must heal without a restart.

mod audit;
mod diagnosis;
mod healing;
mod migrations;
mod privileges;
mod reload;
mod repair;
mod rollout;
mod serve;
mod setup;

use serde_json::Value;

use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select n, 'app' from generate_series(0, 999) n";

/// Waits until `gcache doctor` reports `check` for `process`, or for the cluster if that is empty, with this cause.
/// Returns all problems.
async fn diagnosed(cluster: &Processes, process: &str, check: &str, cause: &str) -> Vec<Value> {
    until(
        &format!("doctor reports {process} [{check}] {cause}"),
        async || {
            let ended = cluster.operate(&["doctor", "--json"]).await;
            let report: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
            let problems = report["problems"].as_array().cloned().unwrap_or_default();
            let is_expected = |problem: &Value| {
                let processes = problem["processes"].as_array().expect("a list of names");
                problem["check"] == check
                    && problem["cause"].as_str().expect("a text").contains(cause)
                    && (processes.contains(&process.into()) || process.is_empty())
            };
            if !problems.iter().any(is_expected) {
                return Err(ended);
            }
            assert_eq!((ended.code, &report["healthy"]), (Some(1), &false.into()));
            Ok(problems)
        },
    )
    .await
}

/// Waits until `gcache doctor` reports nothing.
async fn healthy(cluster: &Processes) {
    until("doctor reports nothing", async || {
        let ended = cluster.operate(&["doctor", "--wait", "5s"]).await;
        (ended.code == Some(0) && ended.stdout.is_empty() && ended.stderr.is_empty())
            .then_some(())
            .ok_or(ended)
    })
    .await;
}
