//! Long-lived connections are replaced before a certificate expires, without losing or resending anything.

use std::time::Duration;

use tokio::time::Instant;

use crate::control::moves::{ask_for_all, fill, shared_out};
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::ask;
use crate::testkit::processes::Processes;
use crate::testkit::rows::{ROWS, group};
use crate::testkit::wait::until;

/// The shortest certificate lifetime.
const SHORT: &str = "tls.lifetime=10s";

/// By this time, every certificate with a short lifetime has expired.
const EXPIRED_AFTER: Duration = Duration::from_secs(11);

/// What processes log when a connection breaks.
const BROKEN: [&str; 5] = [
    "replication to standby failed",
    "raft peer unreachable",
    "node unreachable",
    "topology stream ended",
    "certificate has expired",
];

/// Three nodes and a frontend that use mTLS. None is started.
pub(super) fn with_bundles() -> Processes {
    Builder::new(3).mtls().build()
}

/// Starts the nodes that are not running and a frontend, which serve `scores` with two copies.
pub(super) async fn serve(grown: &mut Processes) {
    serve_with(grown, 2).await;
}

async fn serve_with(grown: &mut Processes, copies: u8) {
    for node in 0..3 {
        if grown.nodes[node].is_none() {
            grown.run(node);
        }
    }
    grown.front();
    shared_out(grown, 3).await;
    let fields = format!("ttl = '10m'\nttl_jitter = 0.0\ncopies = {copies}");
    grown.apply(&group("scores", &fields)).await;
    grown.ready(0).await;
}

async fn total(grown: &Processes, metric: &str, labels: &[&str]) -> f64 {
    let mut total = 0.0;
    for node in grown.running() {
        total += sum(grown.node_admin(node), metric, labels).await;
    }
    total
}

async fn await_copies(grown: &Processes, expected: usize) {
    until(&format!("standbys hold {expected} copies"), async || {
        let copies = total(grown, "gcache_cache_group_copied_entries", &[]).await;
        (copies as usize == expected).then_some(()).ok_or(copies)
    })
    .await;
}

async fn delete(grown: &Processes, row: usize) {
    let answer = ask(grown.http(0), "DELETE", &format!("/v1/scores/key-{row}")).await;
    assert_eq!(answer.status, 204, "{answer:?}");
}

/// How often each of [`BROKEN`] has been logged.
fn breaks(grown: &Processes) -> [(&'static str, usize); 5] {
    let processes = grown.nodes.iter().flatten().chain(&grown.frontends);
    let logs: String = processes.map(|process| process.stderr()).collect();
    BROKEN.map(|message| (message, logs.matches(message).count()))
}

#[tokio::test]
async fn no_stream_breaks_when_the_certificate_of_either_end_expires() {
    const CHANGED: usize = 100;
    let mut grown = with_bundles();
    // The frontend fills the port, which must not prevent the replacement of its pipelines.
    grown.set_nodes.push("node.max_connections=1".into());
    grown.set_frontends.push("process.workers=2".into());
    // The third node and the frontend never renew, so only their peers' certificates expire.
    grown.run_with(0, &["--set", SHORT]);
    grown.run_with(1, &["--set", SHORT]);
    serve(&mut grown).await;
    let start = Instant::now();
    fill(&grown, ask_for_all).await;
    await_copies(&grown, ROWS).await;
    let copied = "gcache_node_copied_entries_total";
    let sent = async || total(&grown, copied, &["direction=\"sent\""]).await;
    let (breaks_before, sent_before) = (breaks(&grown), sent().await);

    let mut reloads = 0;
    while start.elapsed() < EXPIRED_AFTER || reloads < CHANGED {
        let row = reloads % CHANGED;
        delete(&grown, row).await;
        let answer = grown.get(0, &format!("/v1/scores/key-{row}")).await;
        assert!(answer.cache_status().contains("fwd=miss"), "{answer:?}");
        reloads += 1;
    }
    // The new streams carry both entries and invalidations.
    await_copies(&grown, ROWS).await;
    for row in 0..CHANGED {
        delete(&grown, row).await;
    }
    await_copies(&grown, ROWS - CHANGED).await;
    assert_eq!(breaks(&grown), breaks_before);
    let lost = total(&grown, "gcache_node_unheard_copies_events_total", &[]).await;
    assert_eq!(lost, 0.0);
    // A standby may request a key again while it is being reloaded, but not the whole cache.
    let resent = sent().await - sent_before - reloads as f64;
    assert!(resent < ROWS as f64 / 4.0, "{resent} entries were resent");
}

#[tokio::test]
async fn a_transfer_that_outlasts_a_certificate_is_completed() {
    /// Enough for a third of them to take more than ten seconds at the lowest rate, to two receivers.
    const BIG_ROWS: usize = 560;
    let mut grown = with_bundles();
    let settings = [SHORT, "transfer.max_rate=64KiB", "node.leave_timeout=60s"];
    grown.set_nodes.extend(settings.map(String::from));
    let value = "v".repeat(8 << 10);
    let row = |row| format!("{{\"k\":\"{row}\",\"v\":\"{value}\"}}\n");
    grown.write("rows.jsonl", &(0..BIG_ROWS).map(row).collect::<String>());
    serve_with(&mut grown, 1).await;
    fill(&grown, async |grown: &Processes| {
        let mut degraded = 0;
        for row in 0..BIG_ROWS {
            let answer = grown.get(0, &format!("/v1/scores/{row}")).await;
            degraded += usize::from(answer.cache_status().contains("detail="));
        }
        degraded
    })
    .await;

    let ended = grown.stop(1).await;
    assert!(
        !ended.stderr.contains("transfer failed"),
        "{}",
        ended.stderr
    );
    until("the other nodes hold every entry", async || {
        let entries = total(&grown, "gcache_cache_entries", &[]).await;
        (entries >= BIG_ROWS as f64).then_some(()).ok_or(entries)
    })
    .await;
}
