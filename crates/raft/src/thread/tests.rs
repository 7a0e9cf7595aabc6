//! Tests of the Raft thread: single-node operation and each termination reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::*;
use crate::disk::{Batch, Column, DiskError, Row, Write};
use crate::driver::Fatal;
use crate::driver::Settings;
use crate::envelope::{Envelope, Lane, Sender};
use crate::filter::MessageRefusal;
use gcache_core::topology::commands::{Command, GroupRef, Joiner};
use gcache_core::topology::fixtures::named;
use gcache_types::ids::{ClusterId, NodeId};

const TIMEOUT: Duration = Duration::from_secs(10);

/// A disk in memory that can be made to fail, to panic or to hang.
#[derive(Default)]
struct FaultyDisk {
    hangs: Arc<AtomicBool>,
    rows: BTreeMap<(Column, Vec<u8>), Vec<u8>>,
    fails: Arc<AtomicBool>,
    panics: Arc<AtomicBool>,
}

impl Disk for FaultyDisk {
    fn rows(&self, column: Column) -> Result<Vec<Row>, DiskError> {
        let rows = self
            .rows
            .iter()
            .filter(|((row_column, _), _)| *row_column == column);
        Ok(rows
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect())
    }

    fn write(&mut self, batch: &Batch, _: bool) -> Result<(), DiskError> {
        while self.hangs.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        assert!(!self.panics.load(Ordering::SeqCst), "injected disk panic");
        if self.fails.load(Ordering::SeqCst) {
            return Err(DiskError::new("input/output error"));
        }
        for write in batch.writes() {
            match write {
                Write::Put { column, key, value } => {
                    self.rows.insert((*column, key.clone()), value.clone());
                }
                Write::DeleteRange { column, from, to } => self
                    .rows
                    .retain(|(row_column, key), _| row_column != column || key < from || key >= to),
            }
        }
        Ok(())
    }
}

/// Discards all messages.
struct NullSink;

impl MessageSink for NullSink {
    fn send(&mut self, _: Lane, _: Envelope) {}

    fn refuse(&mut self, _: Sender, _: MessageRefusal) {}
}

struct SingleNode {
    raft: Handle,
    hangs: Arc<AtomicBool>,
    fails: Arc<AtomicBool>,
    panics: Arc<AtomicBool>,
}

/// Starts a single-node cluster and waits until the node is the leader.
async fn single_node() -> SingleNode {
    single_node_with_timeout(STALL_MAX).await
}

/// Like `single_node`, with a custom stall timeout.
async fn single_node_with_timeout(stall_timeout: Duration) -> SingleNode {
    let cluster = ClusterId(1);
    let state = State::founded(
        cluster,
        Joiner {
            version: 1,
            ..named("n1")
        },
    );
    let mut disk = FaultyDisk::default();
    let (fails, panics) = (disk.fails.clone(), disk.panics.clone());
    let hangs = disk.hangs.clone();
    Driver::found(&mut disk, cluster, NodeId(1), &state).unwrap();
    let driver = Driver::open(disk, Settings::default()).unwrap();
    let raft = start_with_stall_timeout(driver, &Registry::new(), NullSink, stall_timeout).unwrap();
    let mut status = raft.standing();
    let elected = status.wait_for(|status| status.role.is_leader && status.applied > 1);
    tokio::time::timeout(TIMEOUT, elected)
        .await
        .unwrap()
        .unwrap();
    SingleNode {
        raft,
        hangs,
        fails,
        panics,
    }
}

fn command() -> Command {
    Command::ResetGroup(GroupRef::Name("nobody".into()))
}

async fn end(raft: &Handle) -> ExitReason {
    let mut end = raft.end();
    let ended = end.wait_for(Option::is_some);
    let ended = tokio::time::timeout(TIMEOUT, ended).await.unwrap();
    ended.unwrap().clone().unwrap()
}

#[tokio::test]
async fn a_single_node_leads_commits_and_serves_reads() {
    let single_node = single_node().await;
    let outcome = single_node.raft.propose(&command(), TIMEOUT).await;
    let Outcome::Applied { index, .. } = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(
        single_node.raft.read(TIMEOUT).await,
        Outcome::Readable(index)
    );
    assert_eq!(single_node.raft.compact(TIMEOUT).await, Outcome::Done);
    single_node.raft.stop(TIMEOUT).await;
    assert_eq!(end(&single_node.raft).await, ExitReason::Stopped);
    let late = single_node.raft.read(TIMEOUT).await;
    assert_eq!(late, Outcome::Refused("Raft has stopped on this node"));
}

#[tokio::test]
async fn a_disk_failure_stops_the_thread_and_leaves_the_outcome_unknown() {
    let single_node = single_node().await;
    single_node.fails.store(true, Ordering::SeqCst);
    let outcome = single_node.raft.propose(&command(), TIMEOUT).await;
    assert_eq!(outcome, Outcome::Unknown);
    assert!(matches!(
        end(&single_node.raft).await,
        ExitReason::Fatal(Fatal::Disk(_))
    ));
}

#[tokio::test]
async fn a_panic_ends_the_thread_and_not_the_process() {
    let single_node = single_node().await;
    single_node.panics.store(true, Ordering::SeqCst);
    let outcome = single_node.raft.propose(&command(), TIMEOUT).await;
    assert_eq!(outcome, Outcome::Unknown);
    let ended = end(&single_node.raft).await;
    assert_eq!(ended, ExitReason::Panicked("injected disk panic".into()));
}

#[tokio::test]
async fn the_thread_ends_with_its_last_handle() {
    let single_node = single_node().await;
    let raft = single_node.raft.clone();
    let mut ended = raft.end();
    drop((raft, single_node));
    let ended = ended.wait_for(Option::is_some);
    let ended = tokio::time::timeout(TIMEOUT, ended).await.unwrap();
    assert_eq!(*ended.unwrap(), Some(ExitReason::Stopped));
}

#[tokio::test]
async fn a_hung_disk_stops_the_thread_permanently_even_if_it_recovers() {
    let single_node = single_node_with_timeout(Duration::from_secs(2)).await;
    single_node.hangs.store(true, Ordering::SeqCst);
    let raft = single_node.raft.clone();
    let pending = tokio::spawn(async move { raft.propose(&command(), TIMEOUT).await });
    assert_eq!(end(&single_node.raft).await, ExitReason::Stalled);
    single_node.hangs.store(false, Ordering::SeqCst);
    // The write returns and commits the entry, but the outcome is not reported.
    assert_eq!(pending.await.unwrap(), Outcome::Unknown);
    let late = single_node.raft.read(TIMEOUT).await;
    assert_eq!(late, Outcome::Refused("Raft has stopped on this node"));
    assert_eq!(end(&single_node.raft).await, ExitReason::Stalled);
}
