//! Tests that the process stops and names the task when any critical task returns or panics.

use std::collections::BTreeSet;

use futures_util::stream::{self, StreamExt};

use super::*;
use gcache_postgres::from_csv;
use gcache_postgres::memory::Faults;
use gcache_runtime::config::{Flag, Layers, LoadedConfig, load_layers};
use gcache_runtime::shutdown::fault_injection::ExitMode;

/// The critical tasks of two nodes and a frontend in one process. Discovery runs a task only if a seed is a name that
/// must be resolved. There is no load probe, because the nodes share their workers and must never be drained.
const CRITICAL: [&str; 35] = [
    "HTTP port",
    "RESP port",
    "Raft port",
    "admin port",
    "group checker",
    "change reader",
    "obsolete result sweeper",
    "consistency checker",
    "change subscriber",
    "node directory cleanup",
    "cache compactor",
    "Raft transport shutdown",
    "frontend shutdown",
    "node shutdown",
    "peer address watcher",
    "cluster state watcher",
    "topology watcher",
    "topology view watcher",
    "isolation watcher",
    "gRPC port",
    "Raft peer connection",
    "pipeline connection",
    "pipeline flusher",
    "origin connection share manager",
    "leader",
    "membership",
    "Raft message loss reporter",
    "Raft snapshot sender",
    "sweeper",
    "origin connection maintenance",
    "timer lag monitor",
    "worker scaler",
    "usage forwarder",
    "offer forwarder",
    "statement cost requests",
];

/// The number of test cases that run concurrently.
const CONCURRENCY: usize = 4;

fn config() -> LoadedConfig {
    let layers = Layers {
        sets: vec![
            "frontend.port=0".to_owned(),
            "process.admin_port=0".to_owned(),
        ],
        flags: Vec::<Flag>::new(),
        ..Layers::default()
    };
    load_layers(&layers).unwrap()
}

/// Starts all roles, waits until they are ready or a task fails, and stops them. Returns whether they became ready.
async fn start_all(shutdown: &Shutdown) -> bool {
    let loaded = config();
    let dir = tempfile::tempdir().unwrap();
    let context = DevContext {
        cores: gcache_runtime::net::Cores::default(),
        nodes: 2,
        origin: from_csv("t", "k,v\na,1\n", Faults::default()).unwrap(),
        groups: Vec::new(),
        data_dir: dir.path().to_owned(),
        at_unix_ms: 0,
        lost: LostLines::default(),
        shutdown: shutdown.clone(),
    };
    let is_ready = tokio::select! {
        started = Box::pin(spawn(&loaded.config, context)) => started.map(drop).is_ok(),
        () = shutdown.begun() => false,
    };
    // Also covers tasks that begin only after startup.
    assert!(
        shutdown.finish(Duration::from_secs(20)).await,
        "{:?}",
        shutdown.failure()
    );
    is_ready
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_exit_of_any_critical_task_stops_the_process_with_a_reason() {
    let shutdown = Shutdown::with_injected_exit(None);
    assert!(start_all(&shutdown).await);
    assert_eq!(shutdown.failure(), None);
    assert_eq!(shutdown.critical_tasks(), BTreeSet::from(CRITICAL));
    let modes = [
        (ExitMode::Return, "exited unexpectedly"),
        (ExitMode::Panic, "panicked: injected fault"),
    ];
    let cases = CRITICAL
        .iter()
        .flat_map(|task| modes.map(|mode| (*task, mode)));
    let cases = stream::iter(cases).map(async |(task, (mode, reason))| {
        let process = Shutdown::with_injected_exit(Some((task, mode)));
        start_all(&process).await;
        let failure = process.failure();
        let failure = failure
            .unwrap_or_else(|| panic!("{task} exited with {mode:?}, but no failure was recorded"));
        assert_eq!((failure.task, &*failure.reason), (task, reason));
    });
    cases
        .buffer_unordered(CONCURRENCY)
        .collect::<Vec<()>>()
        .await;
}
