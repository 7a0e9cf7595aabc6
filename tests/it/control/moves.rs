//! Partition moves are invisible to clients and to the origin, and no deleted value reappears.

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::fronted::server;
use crate::harness::load::Load;
use crate::harness::metrics::sum;
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::http::Answer;
use crate::testkit::processes::Processes;
use crate::testkit::rows::{ROWS, default_rows, group, value};
use crate::testkit::wait::until;

/// Three nodes and a frontend that serve `scores`, with these additional settings.
async fn serving(set: &[&str]) -> Processes {
    let mut grown = Builder::new(3).build();
    grown.set = set.iter().map(|set| (*set).to_owned()).collect();
    let big = "v".repeat(8 << 10);
    let big = |row| format!("{{\"k\":\"big-{row}\",\"v\":\"{big}\"}}\n");
    let rows: String = (0..BIG_ROWS).map(big).collect();
    grown.write("rows.jsonl", &(default_rows() + &rows));
    grown.run_all();
    grown.front();
    shared_out(&grown, 3).await;
    grown
        .apply(&group("scores", "ttl = '10m'\nttl_jitter = 0.0"))
        .await;
    grown.ready(0).await;
    grown
}

/// Waits until `owners` members own all partitions evenly, each with a standby.
pub(crate) async fn shared_out(grown: &Processes, owners: usize) {
    until(&format!("{owners} equal owners"), async || {
        let ended = grown.operate(&["ring", "show", "--json"]).await;
        let ring: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        let members = ring["members"].as_array().cloned().unwrap_or_default();
        let count = |field: &str| {
            let counts = members.iter().map(|member| member[field].as_u64());
            counts.map(Option::unwrap_or_default).collect::<Vec<_>>()
        };
        let (owned, stood_by) = (count("partitions"), count("standby"));
        let fair = 4_096 / owners as u64;
        let owns: Vec<_> = owned.iter().filter(|owned| **owned > 0).collect();
        let is_even = owns.len() == owners && owns.iter().all(|owned| owned.abs_diff(fair) <= 1);
        if is_even && stood_by.iter().sum::<u64>() == 4_096 {
            Ok(())
        } else {
            Err(format!("{owned:?} {stood_by:?} {}", ended.stderr))
        }
    })
    .await;
}

/// Requests every row, and returns how many were served by a member other than the owner.
pub(crate) async fn ask_for_all(grown: &Processes) -> usize {
    let mut others = 0;
    for row in 0..ROWS {
        let answer = grown.get(0, &format!("/v1/scores/key-{row}")).await;
        answer.assert_value(&value(row));
        others += usize::from(is_others(&answer));
    }
    others
}

fn is_others(answer: &Answer) -> bool {
    let told = answer.header("cache-status");
    told.is_some_and(|told| told.contains("detail="))
}

/// Repeats the requests until the owners have cached every key. A member that substitutes for a not yet reachable owner
/// caches only briefly, so the key would be loaded again.
pub(crate) async fn fill(grown: &Processes, ask_for: impl AsyncFn(&Processes) -> usize) {
    until("owners serve all", async || match ask_for(grown).await {
        0 => Ok(()),
        others => Err(others),
    })
    .await;
}

/// The number of keys that all nodes together have loaded from the origin.
async fn loaded(grown: &Processes) -> f64 {
    let mut loaded = 0.0;
    for node in 0..grown.hosts.len() {
        loaded += loaded_by(grown, node).await;
    }
    loaded
}

/// Fails if more keys were loaded than `before`, except those for which the previous owner responded late. Its timeout
/// is 10 ms, which can expire on a machine that is short of CPU.
async fn assert_none_again(grown: &Processes, before: f64) {
    let (now, mut late) = (loaded(grown).await, 0.0);
    for node in grown.running() {
        let admin = (grown.hosts[node], 2112).into();
        let labels = ["outcome=\"late\""];
        late += sum(admin, "gcache_node_peeked_keys_total", &labels).await;
    }
    let again = now - before;
    assert!(
        (0.0..=late).contains(&again),
        "{again} keys were loaded again, {late} of them after a late response"
    );
}

async fn loaded_by(grown: &Processes, node: usize) -> f64 {
    let admin = (grown.hosts[node], 2112).into();
    sum(admin, "gcache_origin_loaded_keys_total", &[]).await
}

async fn kept(grown: &Processes, node: usize) -> f64 {
    let admin = (grown.hosts[node], 2112).into();
    sum(
        admin,
        "gcache_node_transfer_entries_total",
        &["direction=\"kept\""],
    )
    .await
}

#[tokio::test]
async fn a_new_node_receives_the_cached_entries_without_origin_loads() {
    let mut grown = serving(&[]).await;
    fill(&grown, ask_for_all).await;
    let before = loaded(&grown).await;
    assert!(before >= ROWS as f64, "{before}");
    let newcomer = grown.another();
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(500).await;
    grown.run(newcomer);
    shared_out(&grown, 4).await;
    load.go_on_for(2_000).await;
    load.stop().await.assert_none_failed();
    ask_for_all(&grown).await;
    assert_none_again(&grown, before).await;
    assert!(kept(&grown, newcomer).await > 100.0);
}

#[tokio::test]
async fn without_transfers_a_new_node_starts_empty() {
    let mut grown = serving(&["transfer.enabled=false"]).await;
    fill(&grown, ask_for_all).await;
    let before = loaded(&grown).await;
    let newcomer = grown.another();
    grown.run(newcomer);
    shared_out(&grown, 4).await;
    ask_for_all(&grown).await;
    let again = loaded(&grown).await - before;
    assert!(again > 150.0, "{again} keys were loaded again");
    assert_eq!(kept(&grown, newcomer).await, 0.0);
}

/// Too many rows to transfer in time at the lowest rate.
const BIG_ROWS: usize = 400;

async fn ask_for_big(grown: &Processes) -> usize {
    let mut others = 0;
    for row in 0..BIG_ROWS {
        let answer = grown.get(0, &format!("/v1/scores/big-{row}")).await;
        assert_eq!((answer.status, answer.body.len()), (200, 8 << 10));
        others += usize::from(is_others(&answer));
    }
    others
}

#[tokio::test]
async fn entries_not_transferred_in_time_are_fetched_from_the_previous_owner() {
    let mut grown = serving(&["transfer.max_rate=64KiB"]).await;
    fill(&grown, ask_for_big).await;
    let before = loaded(&grown).await;
    let newcomer = grown.another();
    grown.run(newcomer);
    shared_out(&grown, 4).await;
    ask_for_big(&grown).await;
    let admin = (grown.hosts[newcomer], 2112).into();
    let found = sum(
        admin,
        "gcache_node_peeked_keys_total",
        &["outcome=\"found\""],
    )
    .await;
    let kept = kept(&grown, newcomer).await;
    assert!(found > 10.0, "{found} fetched, {kept} transferred");
    assert!(found + kept > 70.0, "{found} fetched, {kept} transferred");
    let again = loaded(&grown).await - before;
    assert!(again < 20.0, "{again} were loaded again");
}

#[tokio::test]
async fn a_leaving_node_hands_over_and_is_warmed_when_it_returns() {
    let mut grown = serving(&[]).await;
    fill(&grown, ask_for_all).await;
    let load = Load::start(&[grown.http(0)]);
    let mut before = loaded(&grown).await;
    let leaver = grown.nodes[1].take().expect("the process is running");
    // Its own loads are no longer counted once it has exited.
    let own = loaded_by(&grown, 1).await;
    leaver.signal(Signal::SIGTERM);
    let ended = leaver.ended().await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    before -= own;
    ask_for_all(&grown).await;
    assert_none_again(&grown, before).await;
    grown.run(1);
    shared_out(&grown, 3).await;
    load.go_on_for(1_000).await;
    load.stop().await.assert_none_failed();
    ask_for_all(&grown).await;
    assert_none_again(&grown, before).await;
    assert!(kept(&grown, 1).await > 100.0);
}

#[tokio::test]
async fn a_leaving_node_transfers_all_its_entries_however_long_that_takes() {
    let mut grown = serving(&["transfer.max_rate=64KiB", "node.leave_timeout=60s"]).await;
    fill(&grown, ask_for_big).await;
    let own = loaded_by(&grown, 1).await;
    // Two nodes remain, each receiving at the lowest rate. This is about eight times what can be sent in two seconds.
    assert!(own > BIG_ROWS as f64 / 5.0, "{own}");
    let before = loaded(&grown).await - own;
    let ended = grown.stop(1).await;
    assert!(ended.stderr.contains("left the ring"), "{}", ended.stderr);
    ask_for_big(&grown).await;
    assert_none_again(&grown, before).await;
    assert!(kept(&grown, 0).await + kept(&grown, 2).await >= own);
}

#[tokio::test]
async fn a_node_that_cannot_transfer_everything_still_leaves_in_time() {
    let mut grown = serving(&["transfer.max_rate=64KiB", "node.leave_timeout=4s"]).await;
    fill(&grown, ask_for_big).await;
    let load = Load::start(&[grown.http(0)]);
    let ended = grown.stop(1).await;
    for told in ["not enough time to transfer", "left the ring"] {
        assert!(ended.stderr.contains(told), "{told}: {}", ended.stderr);
    }
    shared_out(&grown, 2).await;
    load.stop().await.assert_none_failed();
    ask_for_big(&grown).await;
}

#[tokio::test]
async fn aborting_a_leave_fails_no_read_and_keeps_the_transferred_entries() {
    let mut grown = serving(&["transfer.max_rate=64KiB", "node.leave_timeout=60s"]).await;
    fill(&grown, ask_for_big).await;
    let own = loaded_by(&grown, 1).await;
    let leaver = grown.nodes[1].take().expect("the process is running");
    leaver.signal(Signal::SIGTERM);
    let sent = until("some entries are transferred", async || {
        let sent = kept(&grown, 0).await + kept(&grown, 2).await;
        if sent > 20.0 { Ok(sent) } else { Err(sent) }
    })
    .await;
    // The load starts only now, because the keys that it requests would be transferred first.
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(500).await;
    leaver.signal(Signal::SIGTERM);
    let ended = leaver.ended().await;
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    let told = "graceful shutdown aborted by a second SIGTERM";
    assert!(ended.stderr.contains(told), "{}", ended.stderr);
    shared_out(&grown, 2).await;
    load.go_on_for(1_000).await;
    load.stop().await.assert_none_failed();
    let before = loaded(&grown).await;
    ask_for_big(&grown).await;
    let again = loaded(&grown).await - before;
    assert!(
        again > 0.0 && again <= own - sent,
        "{again} of {own}, {sent} sent"
    );
}

#[tokio::test]
async fn deleted_keys_stay_deleted_while_partitions_move_back_and_forth() {
    let (_folder, postgres) = server(&rows(), &[], None);
    let mut grown = Builder::new(3)
        .frontends(2)
        .origin(postgres.url())
        .start()
        .await;
    shared_out(&grown, 3).await;
    let versions = Versions::over(&grown, &postgres).await;
    versions.go_on_for(3).await;
    let fourth = grown.another();
    for _ in 0..3 {
        grown.run(fourth);
        shared_out(&grown, 4).await;
        versions.go_on_for(3).await;
        grown.stop(fourth).await;
        versions.go_on_for(3).await;
    }
    // One member dies during a move, and another freezes.
    grown.run(fourth);
    versions.go_on_for(1).await;
    grown.kill(&[fourth]);
    versions.go_on_for(5).await;
    grown.run(fourth);
    let frozen = grown.process(0);
    frozen.signal(Signal::SIGSTOP);
    // The others take over.
    versions.go_on_for(1).await;
    frozen.signal(Signal::SIGCONT);
    versions.go_on_for(5).await;
    versions.assert_kept().await;
}
