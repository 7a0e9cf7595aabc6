//! `gcache serve` with a damaged data directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::healthy;
use super::serve::{read, serve};
use crate::harness::control::logs;
use crate::testkit::builder::Builder;
use crate::testkit::process::Start;
use crate::testkit::processes::{Processes, Seeds};
use crate::testkit::rows::group;

const LOG: &str = "nodes/n1/log";

fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let nested = entries.flat_map(|entry| {
        let path = entry.expect("the directory is readable").path();
        let name = PathBuf::from(path.file_name().expect("an entry has a name"));
        let inner: Vec<_> = files(&path).iter().map(|it| name.join(it)).collect();
        inner.into_iter().chain([name])
    });
    nested.collect()
}

fn remove_with_prefix(data: &Path, prefix: &str) {
    for name in files(&data.join(LOG)) {
        if name.to_string_lossy().starts_with(prefix) {
            fs::remove_file(data.join(LOG).join(name)).expect("the file exists");
        }
    }
}

fn empty_current(data: &Path) {
    fs::write(data.join(LOG).join("CURRENT"), "").expect("the log exists");
}

async fn start(hosts: usize) -> Processes {
    let mut cluster = Builder::new(hosts).build();
    cluster.write("groups.toml", &group("scores", "ttl = '60s'"));
    cluster.seeds = Seeds::First(1);
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    healthy(&cluster).await;
    cluster
}

#[tokio::test]
async fn a_single_process_quarantines_each_kind_of_damage() {
    let damages: [fn(&Path); 6] = [
        empty_current,
        |data| remove_with_prefix(data, "CURRENT"),
        |data| remove_with_prefix(data, "MANIFEST"),
        |data| fs::remove_dir_all(data.join("nodes")).unwrap(),
        |data| fs::write(data.join("CLUSTER"), [0; 37]).unwrap(),
        |data| fs::write(data.join("ROOT"), "").unwrap(),
    ];
    let mut cluster = start(1).await;
    let data = cluster.folder().join("data-0");
    for (number, damage) in (1..).zip(damages) {
        cluster.stop(0).await;
        damage(&data);
        let had_nodes = data.join("nodes").exists();
        cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
        logs(cluster.process(0), "set the damaged data directory aside").await;
        healthy(&cluster).await;
        read(&cluster, 0, "/v1/scores/key-1")
            .await
            .assert_value("value-1");
        let aside = data.join(format!("damaged~{number}"));
        assert!(aside.join("CLUSTER").exists() && aside.join(LOG).exists() == had_nodes);
    }

    // An intact directory, also one of a release without the marker, is kept and marked.
    let id = cluster.state().await.cluster();
    cluster.stop(0).await;
    fs::remove_file(data.join("STANDALONE")).unwrap();
    cluster.nodes[0] = Some(serve(&cluster, 0, &[]));
    healthy(&cluster).await;
    assert_eq!(cluster.state().await.cluster(), id);
    cluster.stop(0).await;
    assert!(data.join("STANDALONE").exists());

    empty_current(&data);
    let (host, before) = (cluster.hosts[0].to_string(), files(&data));
    let args = [
        "serve",
        "--origin",
        &cluster.origin,
        "--id",
        "n1",
        "--host",
        &host,
        "--data-dir",
        "data-0",
    ];
    let ended = Start::new("n1", cluster.folder())
        .gcache(&args)
        .ended()
        .await;
    assert!(
        ended.code == Some(1) && ended.stderr.contains("pass --groups FILE"),
        "{ended:?}"
    );
    assert_eq!(files(&data), before);
}

#[tokio::test]
async fn a_process_that_has_had_peers_never_starts_a_new_cluster() {
    let mut cluster = start(3).await;
    let (id, seeds) = (cluster.state().await.cluster(), cluster.seeds());
    for node in [1, 2] {
        cluster.nodes[node] = Some(serve(&cluster, node, &["--seeds", &seeds]));
    }
    cluster.seeds = Seeds::All;
    cluster.complete(3).await;
    cluster.stop(0).await;
    let data = cluster.folder().join("data-0");
    empty_current(&data);
    let before = files(&data);
    let ended = serve(&cluster, 0, &[]).ended().await;
    assert!(
        ended.code == Some(1) && ended.stderr.contains("--seeds"),
        "{ended:?}"
    );
    assert_eq!(files(&data), before);

    let seeds = cluster.seeds();
    cluster.nodes[0] = Some(serve(&cluster, 0, &["--seeds", &seeds]));
    cluster.complete(3).await;
    assert_eq!(cluster.state().await.cluster(), id);
    assert!(!data.join("damaged~1").exists());
}
