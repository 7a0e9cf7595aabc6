//! The lease timings that operators set on a running cluster, and how long it takes to declare a killed node down.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

/// The minimum time until a killed node is down, with a down time of 8 s. Its last renewal was half a second earlier,
/// and clocks differ.
const LATER: Duration = Duration::from_secs(7);

/// The lease, the down time and the pending down time, in milliseconds.
fn times(told: &Value) -> (u64, u64, Option<u64>) {
    let rows = told["settings"]
        .as_array()
        .expect("the output has settings");
    let of = |name: &str, field: &str| {
        let row = rows.iter().find(|row| row["setting"] == name);
        row.and_then(|row| row[field].as_u64())
    };
    let now = |name| of(name, "value_ms").expect("the setting has a value");
    (
        now("lease"),
        now("down_after"),
        of("down_after", "becomes_ms"),
    )
}

/// The cluster's current timings.
async fn shown(grown: &Processes) -> (u64, u64, Option<u64>) {
    times(&grown.json(&["settings", "show"]).await)
}

/// Kills a node, and waits until it is down. Returns how long that took.
async fn is_down_after(grown: &mut Processes, node: usize) -> Duration {
    let began = Instant::now();
    grown.kill(&[node]);
    let name = format!("n{}", node + 1);
    until(&format!("{name} is down"), async || {
        let status = grown.json(&["ring", "show"]).await;
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let is_down = |member: &Value| member["name"] == *name && member["status"] == "down";
        if members.iter().any(is_down) {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
    began.elapsed()
}

async fn is_refused(grown: &Processes, changes: &[&str], reasons: &[&str]) {
    let ended = grown
        .operate(&[&["settings", "set"], changes].concat())
        .await;
    assert_eq!(ended.code, Some(2), "{ended:?}");
    for reason in reasons {
        assert!(ended.stderr.contains(reason), "{reason}: {}", ended.stderr);
    }
}

#[tokio::test]
async fn lease_timings_can_be_raised_and_lowered_and_determine_when_a_killed_node_is_down() {
    let mut grown = Builder::new(3).frontends(1).start().await;
    assert_eq!(shown(&grown).await, (2_000, 3_000, None));
    is_refused(
        &grown,
        &["lease=70s", "down_after=soon", "leas=1s"],
        &[
            "lease 70s is not between 1s and 60s",
            "down_after is \"soon\"",
            "unknown setting \"leas\"",
        ],
    )
    .await;
    is_refused(
        &grown,
        &["lease=5s"],
        &["down_after 3s is less than 5650ms", "at least lease + 3%"],
    )
    .await;

    let raise = ["settings", "set", "lease=5s", "down_after=8s"];
    let dry = grown.json(&[&raise[..], &["--dry-run"]].concat()).await;
    assert_eq!(times(&dry), (5_000, 8_000, None));
    assert_eq!(shown(&grown).await, (2_000, 3_000, None));
    let set = grown.json(&raise).await;
    assert_eq!(times(&set), (5_000, 8_000, None));
    let again = grown.json(&raise).await;
    assert_eq!(again["was_so"], true);
    for host in &grown.hosts {
        let seeds = host.to_string();
        let ended = grown
            .operate_at(&seeds, &["settings", "show", "--json"])
            .await;
        let told: Value = serde_json::from_str(&ended.stdout).expect("the output is JSON");
        assert_eq!(times(&told), (5_000, 8_000, None), "{host}");
    }

    if grown.leader().await == 2 {
        grown.json(&["cluster", "transfer", "n1"]).await;
    }
    // Every renewal from now on uses these timings.
    let took = is_down_after(&mut grown, 2).await;
    assert!(took > LATER, "{took:?}");
    grown.run(2);
    grown.complete(3).await;

    let lower = ["settings", "set", "lease=1s", "down_after=2s"];
    let set = grown.json(&lower).await;
    assert_eq!(times(&set), (1_000, 8_000, Some(2_000)));
    until("the shorter down time is in use", async || {
        let now = shown(&grown).await;
        let is_so = now == (1_000, 2_000, None);
        if is_so { Ok(()) } else { Err(now) }
    })
    .await;
    is_down_after(&mut grown, 2).await;
    grown.run(2);
    grown.complete(3).await;
    // The timings survive a restart of the whole cluster.
    for node in 0..3 {
        grown.kill(&[node]);
    }
    for node in 0..3 {
        grown.run(node);
    }
    grown.complete(3).await;
    assert_eq!(shown(&grown).await, (1_000, 2_000, None));
}
