//! Groups with `follow` and `near_cache`, shared between this version and the first release that has both.

use std::path::Path;

use super::fixture::Keys;
use crate::harness::followed::{Followed, Options, followed_table};
use crate::testkit::process::{FOLLOW_RELEASE, GCACHE, release_executable};
use crate::testkit::processes::name;

const NODES: usize = 3;

/// Enough for every node to own some.
const KEYS: u32 = 48;

/// With this `max_staleness`, only an invalidation or a reset can change a cached value.
fn group(name: &str) -> String {
    followed_table(name, "t", "k", "v") + "near_cache = true\nmax_staleness = '1h'\n"
}

/// Starts a cluster of `release`, which also applies the group `first`, and adds a frontend of this version.
async fn start(release: &Path) -> Followed {
    let sql = format!(
        "create table t (k int primary key, v text); insert into t select generate_series(0, {KEYS}), ''"
    );
    let mut f = Followed::start(Options {
        nodes: NODES,
        sql: &sql,
        groups: &group("first"),
        executable: release,
        ..Options::default()
    })
    .await;
    f.cluster.executable = (*GCACHE).into();
    f.cluster.front();
    f.cluster.ready(1).await;
    f
}

async fn restart_as(f: &mut Followed, node: usize, executable: &Path) {
    f.spare().await;
    f.cluster.stop(node).await;
    f.cluster.executable = executable.into();
    f.cluster.run(node);
    f.cluster.complete(NODES).await;
    f.current().await;
}

async fn commits_reach_both_near_caches(f: &Followed, group: &'static str) {
    let keys = Keys {
        group,
        ids: 0..KEYS,
    };
    for value in ["old", "new"] {
        f.sql(&format!("update t set v = '{value}'"));
        for frontend in f.cluster.all_http() {
            keys.until_local(frontend, value).await;
        }
    }
}

#[tokio::test]
async fn the_follow_release_and_this_one_serve_groups_that_either_applied() {
    let (old, new) = (&*release_executable(FOLLOW_RELEASE), Path::new(*GCACHE));
    let mut f = start(old).await;
    restart_as(&mut f, 0, new).await;
    // Each version's command goes through each version's leader.
    for (added, leader, author, other) in [
        ("a", 0, old, new),
        ("b", 0, new, old),
        ("c", 1, old, new),
        ("d", 1, new, old),
    ] {
        if f.cluster.leader().await != leader {
            f.cluster
                .json(&["cluster", "transfer", &name(leader)])
                .await;
        }
        f.cluster.cli = author.into();
        f.apply(&group(added)).await;
        f.cluster.cli = other.into();
        let plan = f.cluster.json(&["group", "plan", "groups.toml"]).await;
        let mut rows = plan["groups"].as_array().unwrap().iter();
        assert!(
            rows.any(|row| row["group"] == added && row["change"] == "same"),
            "{plan}"
        );
        f.current().await;
        commits_reach_both_near_caches(&f, added).await;
    }
}

#[tokio::test]
async fn the_follow_release_and_this_one_roll_forward_and_back_without_a_reset() {
    let (old, new) = (&*release_executable(FOLLOW_RELEASE), Path::new(*GCACHE));
    let mut f = start(old).await;
    let generation = f.generation("first").await;
    for (executable, added) in [(new, "by_old"), (old, "by_new")] {
        f.apply(&(group("first") + &group(added))).await;
        f.current().await;
        // The reader goes last, so that it first streams to nodes of the other version.
        let reader = f.reader().await;
        for offset in 1..=NODES {
            restart_as(&mut f, (reader + offset) % NODES, executable).await;
            commits_reach_both_near_caches(&f, "first").await;
            commits_reach_both_near_caches(&f, added).await;
        }
        f.cluster.cli = executable.into();
    }
    assert_eq!(f.generation("first").await, generation);
}
