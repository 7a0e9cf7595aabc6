//! Upgrades: a rolling one from the previous release, and the refusal of anything older.

use std::path::Path;

use gcache_core::topology::model::member::MemberStatus;

use crate::harness::control::logs;
use crate::harness::followed::{Followed, Options, followed_table};
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::cluster::RPC_TIMEOUT;
use crate::testkit::http::get;
use crate::testkit::process::{GCACHE, previous_release};
use crate::testkit::processes::Processes;
use crate::testkit::resp;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const NODES: usize = 3;

/// Makes a node pass for the first release, whose state has neither a cluster name nor connection shares.
const OLD: (&str, &str) = ("GCACHE_SIMULATED_VERSION", "2");

/// The cause and the remedy in every refusal of a cluster of [`OLD`] nodes.
const REFUSAL: &str = "the cluster is at version 2, but this release requires version 22: upgrade it to release \
    d935b66a and run gcache cluster finalize, or stop all its processes";

/// Starts `count` nodes that pass for an old release, and waits until each knows the voters.
async fn old_cluster(count: usize, version: (&'static str, &'static str)) -> Processes {
    let mut grown = Builder::new(count).build();
    grown.env = vec![version];
    grown.run_all();
    grown.env.clear();
    for node in 0..count {
        until("the old cluster has formed", async || {
            let state = grown.applied(node, RPC_TIMEOUT).await?;
            let up = state.members().filter(|it| it.status == MemberStatus::Up);
            let quorum = state.quorum();
            (up.count() == count && quorum.voters.len() == NODES && !quorum.is_joint())
                .then_some(())
                .ok_or(format!("{quorum:?}"))
        })
        .await;
    }
    grown
}

async fn until_finalized(grown: &Processes, nodes: usize) {
    grown
        .until_state("the leader finalizes the cluster", |state| {
            let version = state.version();
            (version == 22).then_some(()).ok_or(version.to_string())
        })
        .await;
    grown.complete(nodes).await;
}

#[tokio::test]
async fn an_older_cluster_is_refused_until_all_its_nodes_have_restarted_with_this_release() {
    let mut grown = old_cluster(NODES, OLD).await;
    grown.write("scores.toml", &group("scores", "ttl = '60s'"));
    let refused = grown.operate(&["group", "apply", "scores.toml"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains(REFUSAL), "{refused:?}");
    grown.front();
    logs(&grown.frontends[0], REFUSAL).await;

    // Neither a new node nor a restarted member takes part.
    let joiner = grown.another();
    grown.kill(&[2]);
    for node in [2, joiner] {
        grown.run(node);
        grown.tells(node, REFUSAL).await;
    }
    let state = grown.applied(0, RPC_TIMEOUT).await.unwrap();
    assert!(state.members().all(|it| it.version == 2), "{state:?}");

    grown.kill(&[0, 1]);
    grown.run(0);
    grown.run(1);
    until_finalized(&grown, NODES + 1).await;
    grown.json(&["group", "apply", "scores.toml"]).await;
    grown.ready(0).await;
    grown.get(0, "/v1/scores/Tom").await.assert_value("630");

    // There is no way back.
    grown.stop(joiner).await;
    grown.env = vec![OLD];
    grown.run(joiner);
    let refusal = "supports command versions up to 2, but version 22 is in use: upgrade";
    logs(grown.process(joiner), refusal).await;
    grown.get(0, "/v1/scores/Tom").await.assert_value("630");
}

#[tokio::test]
async fn a_member_that_is_not_upgraded_is_named_and_refused_and_can_be_removed() {
    let mut grown = old_cluster(NODES + 1, OLD).await;
    grown.kill(&[0, 1, 2, 3]);
    (0..NODES).for_each(|node| grown.run(node));
    grown.tells(0, "not upgraded yet: n4 (").await;
    assert_eq!(get(grown.node_admin(0), "/readyz").await.status, 503);
    let doctor = grown.operate(&["doctor"]).await;
    assert!(doctor.stdout.contains(REFUSAL), "{doctor:?}");

    grown.env = vec![OLD];
    grown.run(3);
    let refusal = "supports command versions up to 2, but this release requires version 22";
    logs(grown.process(3), refusal).await;
    grown.kill(&[3]);

    until("the member is removed", async || {
        let ended = grown.operate(&["cluster", "remove", "n4"]).await;
        (ended.code == Some(0)).then_some(()).ok_or(ended)
    })
    .await;
    until_finalized(&grown, NODES).await;
}

#[tokio::test]
async fn a_lost_voter_of_an_older_cluster_can_be_replaced_before_it_is_finalized() {
    // At this version, a member is up only once it has had a lease and reported its connections.
    let mut grown = old_cluster(NODES, ("GCACHE_SIMULATED_VERSION", "21")).await;
    grown.kill(&[0, 1, 2]);
    let replacement = grown.another();
    [0, 1, replacement]
        .into_iter()
        .for_each(|node| grown.run(node));
    until("the lost voter is removed", async || {
        let ended = grown.operate(&["cluster", "remove", "n3"]).await;
        (ended.code == Some(0)).then_some(()).ok_or(ended)
    })
    .await;
    until_finalized(&grown, NODES).await;
}

/// Commits a value, and waits until both frontends have cached it, by key and as the result of a statement.
async fn commit_reaches_both_frontends(f: &Followed) {
    f.sql("update t set v = md5(v)");
    let value = f.sql("select v from t");
    for frontend in 0..2 {
        until("the commit reaches the frontend", async || {
            let answer = f.cluster.get(frontend, "/v1/followed/1").await;
            assert_eq!(answer.status, 200, "{answer:?}");
            (answer.text() == value).then_some(()).ok_or(answer)
        })
        .await;
        let mut app = Application::connect(f.cluster.resp(frontend), TOKEN).await;
        let rows = format!(r#"[["{value}"]]"#);
        app.until_hit("SELECT v FROM t WHERE k = 1", &[], &rows)
            .await;
    }
}

/// Restarts every node. The reader goes last, so that it first streams to nodes of the other release.
async fn roll(f: &mut Followed, load: &Versions, executable: &Path) {
    f.cluster.executable = executable.into();
    let reader = f.reader().await;
    for node in (1..=NODES).map(|offset| (reader + offset) % NODES) {
        f.spare().await;
        f.cluster.stop(node).await;
        f.cluster.run(node);
        f.cluster.complete(NODES).await;
        f.current().await;
        load.go_on_for(2).await;
        commit_reaches_both_frontends(f).await;
    }
}

async fn assert_no_request_failed(load: Versions) {
    assert_eq!(load.retried(), 0);
    load.assert_kept().await;
}

#[tokio::test]
async fn the_previous_release_and_this_one_roll_forward_and_back_without_a_failed_request() {
    let (old, new) = (&*previous_release(), Path::new(*GCACHE));
    let groups = followed_table("followed", "t", "k", "v")
        + "near_cache = true\n"
        + &learning_group("['t']");
    let mut f = Followed::start(Options {
        nodes: NODES,
        sql: &(rows() + "create table t (k int primary key, v text); insert into t values (1, '')"),
        groups: &groups,
        set: &[resp::ENABLE],
        executable: old,
        ..Options::default()
    })
    .await;
    // Frontends of both releases use nodes of both.
    f.cluster.executable = new.into();
    f.cluster.front();
    let load = Versions::over(&f.cluster, &f.postgres).await;
    commit_reaches_both_frontends(&f).await;
    let generations =
        async |f: &Followed| (f.generation("followed").await, f.generation("app").await);
    let before = generations(&f).await;
    for executable in [new, old, new] {
        roll(&mut f, &load, executable).await;
        f.cluster.cli = executable.into();
    }
    assert_no_request_failed(load).await;

    // A load balancer sends nothing to a frontend that is being replaced.
    let load = Versions::start(f.postgres.url(), &[f.cluster.http(1)]);
    f.cluster.replace_frontend(0).await;
    f.cluster.ready(0).await;
    f.cluster.json(&["cluster", "finalize"]).await;
    load.go_on_for(2).await;
    commit_reaches_both_frontends(&f).await;
    assert_no_request_failed(load).await;
    assert_eq!(generations(&f).await, before);
}
