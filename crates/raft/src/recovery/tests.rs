//! Tests of log selection, and of resuming after a crash between any two stages.

use tempfile::TempDir;

use super::stages::{RecoveryRun, STAGES};
use super::*;
use crate::directory::Directory;
use crate::driver::{Driver, Settings};
use crate::event::{Event, RequestId};
use crate::latch::{Published, Root};
use crate::rocks::RocksDisk;
use gcache_core::topology::commands::{Command, GroupRef};
use gcache_core::topology::fixtures::named;
use gcache_core::topology::model::group::{GroupDefinition, GroupSource};
use gcache_types::ids::{ClusterId, Incarnation};
use gcache_types::keys::KeyType;

const OLD: ClusterId = ClusterId(1);

/// The state of a cluster whose members are n1, n2 and n3.
fn three_member_state() -> State {
    let mut state = State::founded(OLD, named("n1"));
    for name in ["n2", "n3"] {
        state.apply(&Command::Join(named(name))).unwrap();
    }
    state
}

fn groups() -> Command {
    let definition = GroupDefinition {
        source: GroupSource::Query {
            statement: "SELECT k, v FROM rows WHERE k = ANY($1)".to_owned(),
            key_type: KeyType::Text,
        },
        stale: std::time::Duration::ZERO,
        ..gcache_core::topology::fixtures::table_spec("t", 60)
    };
    Command::upsert(0, vec![("scores".into(), definition)])
}

fn disk(root: &TempDir, name: &str) -> RocksDisk {
    let directory = Directory::new(root.path(), name).unwrap();
    directory.create().unwrap();
    RocksDisk::open_now(&directory.log()).unwrap()
}

/// Writes a bootstrapped log of `cluster`, followed by `commands`.
fn write(root: &TempDir, name: &str, cluster: ClusterId, commands: &[Command]) {
    let mut disk = disk(root, name);
    let state = State::founded(cluster, named("n1"));
    let state = if cluster == OLD {
        three_member_state()
    } else {
        state
    };
    Driver::found(&mut disk, cluster, NodeId(1), &state).unwrap();
    if commands.is_empty() {
        return;
    }
    let mut driver = Driver::open(disk, Settings::default()).unwrap();
    while !driver.role().is_leader {
        let tick = &mut [Event::Tick].into_iter();
        driver.turn(tick, &mut |_| {}).unwrap();
    }
    for (n, command) in commands.iter().enumerate() {
        let propose = Event::Propose(RequestId(n as u64), command.encode());
        driver
            .turn(&mut [propose].into_iter(), &mut |_| {})
            .unwrap();
    }
}

/// A data directory of three nodes, in which n2 has the longest log and n3 an empty one.
fn lost_cluster() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let reset = Command::ResetGroup(GroupRef::Name("scores".into()));
    write(&root, "n1", OLD, &[groups()]);
    write(&root, "n2", OLD, &[groups(), reset]);
    Driver::join(&mut disk(&root, "n3"), OLD, NodeId(3)).unwrap();
    Root::open(root.path()).unwrap().publish(OLD).unwrap();
    root
}

fn inventory(root: &TempDir) -> LogInventory {
    LogInventory::take(root.path(), true).unwrap()
}

/// Runs or resumes a recovery, as the command does.
fn recover(root: &TempDir) -> Recovered {
    let inventory = inventory(root);
    if inventory.unfinished().is_some() {
        return inventory.finish(None).unwrap().unwrap();
    }
    let plan = inventory.plan(None, None).unwrap();
    inventory.recover(plan).unwrap()
}

/// Asserts that the directory belongs to the new cluster, which has all of n2's state.
fn assert_recovered(root: &TempDir, context: &str) {
    let latched = Root::peek(root.path()).unwrap().unwrap();
    assert_ne!(latched, OLD, "{context}");
    let inventory = inventory(root);
    assert!(inventory.unfinished().is_none(), "{context}");
    let mut found = inventory.found().iter();
    let n2 = found.find(|found| found.directory == "n2").unwrap();
    let log = n2.log.as_ref().unwrap();
    assert_eq!(log.ident().cluster, latched, "{context}");
    let state = log.state();
    assert_eq!(state.supersedes(), [OLD], "{context}");
    let generations: Vec<_> = state
        .cache_groups()
        .map(|group| group.generation.0)
        .collect();
    // The reset raised the generation to 2, and the recovery to 3.
    assert_eq!(generations, [3], "{context}");
    let members: Vec<_> = state.members().map(|member| member.id).collect();
    assert_eq!(members, [NodeId(4)], "{context}");
    let nonce = Directory::new(root.path(), "n2").unwrap().nonce().unwrap();
    assert_eq!(state.member(NodeId(4)).unwrap().nonce, nonce, "{context}");
    drop(inventory);
    // The node can start from the new log, with incarnation 1.
    let driver = Driver::open(disk(root, "n2"), Settings::default()).unwrap();
    assert_eq!(driver.incarnation(), Incarnation(1), "{context}");
}

#[test]
fn the_most_advanced_log_is_continued_and_quarantined() {
    let root = lost_cluster();
    let plan = inventory(&root).plan(None, None).unwrap();
    assert_eq!(plan.log.as_deref(), Some("n2"));
    let recovered = recover(&root);
    assert!(recovered.aside.unwrap().ends_with("nodes/n2~1"));
    assert_eq!(recovered.founder, NodeId(4));
    assert_recovered(&root, "once");
    // The other logs are untouched. Their nodes quarantine them at startup.
    let data_root = Root::open(root.path()).unwrap();
    let latched = data_root.cluster().unwrap().unwrap();
    assert_eq!(data_root.publish(OLD).unwrap(), Published::Lost(latched));
    assert!(root.path().join("nodes/n1/log").exists());
}

#[test]
fn the_same_command_resumes_after_a_crash_at_any_point() {
    for completed in 0..=STAGES.len() {
        let root = lost_cluster();
        let inventory = inventory(&root);
        let plan = inventory.plan(None, None).unwrap();
        let cluster = plan.recovery.cluster;
        let mut run = RecoveryRun::begin(inventory, plan).unwrap();
        for stage in &STAGES[..completed] {
            stage(&mut run).unwrap();
        }
        drop(run);
        let context = format!("after {completed} stages");
        if completed < STAGES.len() {
            recover(&root);
        }
        assert_recovered(&root, &context);
        let latched = Root::peek(root.path()).unwrap();
        assert_eq!(latched == Some(cluster), completed > 2, "{context}");
        assert!(
            !root.path().join("nodes/.recovery~n2").exists(),
            "{context}"
        );
    }
}

#[test]
fn an_incomplete_draft_is_recreated() {
    let root = lost_cluster();
    let draft = root.path().join("nodes/.recovery~n2/log");
    std::fs::create_dir_all(&draft).unwrap();
    std::fs::write(draft.join("CURRENT"), "MANIFEST-0000").unwrap();
    recover(&root);
    assert_recovered(&root, "incomplete draft");
}

#[test]
fn nodes_that_started_too_early_do_no_harm() {
    let root = lost_cluster();
    let inventory = inventory(&root);
    let plan = inventory.plan(None, None).unwrap();
    let mut run = RecoveryRun::begin(inventory, plan).unwrap();
    for stage in &STAGES[..3] {
        stage(&mut run).unwrap();
    }
    drop(run);
    // Each node sees another cluster in the latch, quarantines its log, and waits with an empty one.
    for name in ["n1", "n2", "n3"] {
        let directory = Directory::new(root.path(), name).unwrap();
        directory.set_aside("of another cluster").unwrap();
        drop(disk(&root, name));
    }
    recover(&root);
    assert_recovered(&root, "with nodes in between");
}

#[test]
fn a_recovery_in_progress_has_one_bootstrap_node() {
    let root = lost_cluster();
    let first = inventory(&root);
    let plan = first.plan(None, None).unwrap();
    let mut run = RecoveryRun::begin(first, plan).unwrap();
    for stage in &STAGES[..4] {
        stage(&mut run).unwrap();
    }
    drop(run);
    let error = inventory(&root).finish(Some("n1")).unwrap_err();
    assert!(matches!(error, RecoveryError::Begun { .. }));
    let plan = inventory(&root).plan(None, Some(&"n1".into())).unwrap();
    let error = inventory(&root).recover(plan).unwrap_err();
    assert!(matches!(error, RecoveryError::Begun { .. }));
    assert!(inventory(&root).finish(Some("n2")).unwrap().is_some());
    assert_recovered(&root, "finished");
    assert!(inventory(&root).finish(None).unwrap().is_none());
}

#[test]
fn a_log_in_use_aborts_the_recovery() {
    let root = lost_cluster();
    let open_disk = disk(&root, "n1");
    let error = LogInventory::take(root.path(), true).unwrap_err();
    assert!(error.to_string().starts_with("n1 is running"), "{error}");
    drop(open_disk);
    inventory(&root);
    let missing = root.path().join("nowhere");
    let error = LogInventory::take(&missing, true).unwrap_err();
    assert!(matches!(error, RecoveryError::NoDirectory { .. }));
    assert!(!missing.exists());
}

#[test]
fn the_most_advanced_log_is_used_even_if_quarantined() {
    let root = lost_cluster();
    Directory::new(root.path(), "n2")
        .unwrap()
        .set_aside("an executable of an earlier version could not read it")
        .unwrap();
    // The node then created an empty log.
    drop(disk(&root, "n2"));
    let scan = inventory(&root);
    let ranks = scan.found().iter();
    let ranks: Vec<_> = ranks
        .map(|found| (&*found.directory, found.rating))
        .collect();
    let expected = [
        ("n1", Some(2)),
        ("n2", None),
        ("n2~1", Some(1)),
        ("n3", None),
    ];
    assert_eq!(ranks, expected);
    let plan = scan.plan(None, None).unwrap();
    assert_eq!(plan.log.as_deref(), Some("n2~1"));
    assert_eq!(&*plan.recovery.founder.name, "n2");
    drop(scan);
    recover(&root);
    assert_recovered(&root, "from a quarantined log");
}

#[test]
fn nothing_is_lost_if_every_voters_log_is_present() {
    let root = lost_cluster();
    let error = inventory(&root).check_loss().unwrap_err().to_string();
    assert!(
        error.starts_with("the Raft log of the only voter, n1, is intact"),
        "{error}"
    );
    // A log does not count as intact if it is quarantined, or would be at startup.
    let latch = Root::open(root.path()).unwrap();
    latch.replace(ClusterId(9)).unwrap();
    inventory(&root).check_loss().unwrap();
    latch.replace(OLD).unwrap();
    let n1 = Directory::new(root.path(), "n1").unwrap();
    n1.set_aside("suspect").unwrap();
    inventory(&root).check_loss().unwrap();
    // The node rejoined, so its log belongs to a different member.
    Driver::join(&mut disk(&root, "n1"), OLD, NodeId(4)).unwrap();
    inventory(&root).check_loss().unwrap();
}

#[test]
fn a_recovery_is_detected_until_its_bootstrap_node_has_started() {
    let root = lost_cluster();
    assert!(inventory(&root).done().is_none());
    let recovered = recover(&root);
    let repeated = inventory(&root);
    let (name, done) = repeated.done().unwrap();
    assert_eq!((name, done.state), ("n2", recovered.state));
    let error = repeated.check_loss().unwrap_err();
    assert!(matches!(error, RecoveryError::NotStarted { .. }));
    drop(repeated);
    drop(Driver::open(disk(&root, "n2"), Settings::default()).unwrap());
    let started = inventory(&root);
    assert!(started.done().is_none());
    let error = started.check_loss().unwrap_err();
    assert!(matches!(error, RecoveryError::Intact { .. }), "{error}");
    drop(started);
    // Simulate the loss of the recovered cluster too.
    std::fs::remove_dir_all(root.path().join("nodes/n2")).unwrap();
    inventory(&root).check_loss().unwrap();
}

#[test]
fn a_damaged_log_is_reported() {
    let root = lost_cluster();
    std::fs::remove_dir_all(root.path().join("nodes/n2")).unwrap();
    std::fs::write(root.path().join("nodes/n1/log/CURRENT"), "nonsense").unwrap();
    let error = inventory(&root).plan(None, None).unwrap_err().to_string();
    for expected in [
        "n1: ",
        "n3: the node had not received any cluster state yet",
        "--from",
    ] {
        assert!(error.contains(expected), "{expected} in {error}");
    }
    // A snapshot file suffices if the bootstrap node is specified.
    let error = inventory(&root)
        .plan(Some(three_member_state()), None)
        .unwrap_err();
    assert!(matches!(error, RecoveryError::NoFounder { .. }));
    let plan = inventory(&root)
        .plan(Some(three_member_state()), Some(&"n3".into()))
        .unwrap();
    let recovered = inventory(&root).recover(plan).unwrap();
    assert_eq!(recovered.state.supersedes(), [OLD]);
}

#[test]
fn any_node_can_bootstrap_including_a_non_member() {
    let root = lost_cluster();
    let result = inventory(&root).plan(None, Some(&"no name".into()));
    assert!(matches!(result, Err(RecoveryError::Refused(_))));
    for (name, quarantine_path) in [("n1", Some("nodes/n1~1")), ("task-7", None)] {
        let root = lost_cluster();
        let plan = inventory(&root).plan(None, Some(&name.into())).unwrap();
        assert_eq!(plan.log.as_deref(), Some("n2"));
        let recovered = inventory(&root).recover(plan).unwrap();
        assert_eq!(
            recovered.aside,
            quarantine_path.map(|quarantine_path| root.path().join(quarantine_path))
        );
        assert!(root.path().join("nodes/n2/log").exists());
        let inventory = inventory(&root);
        assert!(inventory.member(name).is_some() && inventory.member("n2").is_none());
        assert_eq!(inventory.done().unwrap().0, name);
    }
}

#[test]
fn a_node_waiting_to_join_neither_blocks_recovery_nor_bootstraps() {
    let root = lost_cluster();
    let waiting = disk(&root, "task-8");
    let scan = inventory(&root);
    let mut found = scan.found().iter();
    let empty = found.find(|found| found.directory == "task-8").unwrap();
    assert!(empty.is_waiting && empty.log.is_err());
    let error = scan.plan(None, Some(&"task-8".into())).unwrap_err();
    assert!(matches!(error, RecoveryError::Running { .. }));
    drop(scan);
    recover(&root);
    assert_recovered(&root, "while a node waits");
    // A node that has initialized its log counts as running.
    let mut waiting = waiting;
    let latched = Root::peek(root.path()).unwrap().unwrap();
    Driver::join(&mut waiting, latched, NodeId(5)).unwrap();
    let error = LogInventory::take(root.path(), true).unwrap_err();
    assert!(
        error.to_string().starts_with("task-8 is running"),
        "{error}"
    );
}
