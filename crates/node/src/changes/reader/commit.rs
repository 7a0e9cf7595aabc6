//! Commits the reader's commands to the Raft log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::changes::context::{Assignment, Context};
use gcache_core::changes::GroupStart;
use gcache_core::membership::Reason;
use gcache_core::topology::commands::{
    Command, FollowCommand, LearnStatements, ReaderHeader, ReviseStatements, StartStatements,
    UpdateFingerprint,
};
use gcache_core::topology::model::changes::Started;
use gcache_core::topology::model::follow::ResetReason;
use gcache_core::topology::view::View;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::net::jittered;
use gcache_runtime::task::boxed;
use gcache_sql::Derivation;
use gcache_sql::learning::learner::Update;
use gcache_types::ids::{Epoch, GroupId, NodeId};

/// The pause before a command whose outcome is unknown is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);

/// Commits the commands of one term. A call waits until this node has applied the command or the leader has rejected
/// it. Without a quorum, it waits until the term's task is cancelled. A cancelled command can still be committed, but
/// not after the group's next command.
pub(super) struct Committer {
    pub(super) context: Arc<Context>,
    node: NodeId,
    pub(super) term: u64,
    last_sequence: AtomicU64,
    /// One lock per followed group, because a command supersedes the group's earlier ones.
    group_locks: Mutex<BTreeMap<GroupId, Arc<tokio::sync::Mutex<()>>>>,
    fingerprint_lock: tokio::sync::Mutex<()>,
}

/// The arguments of `StartFollowing`.
pub(super) struct Start {
    pub(super) definition: Epoch,
    pub(super) started: Started,
    pub(super) keep_entries: bool,
    pub(super) reason: ResetReason,
    /// Set for a statement group.
    pub(super) derivation: Option<Arc<Derivation>>,
}

impl Committer {
    pub(super) fn new(context: Arc<Context>, assignment: &Assignment) -> Self {
        Self {
            context,
            node: assignment.ident.node,
            term: assignment.term,
            last_sequence: AtomicU64::new(0),
            group_locks: Mutex::default(),
            fingerprint_lock: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn start(&self, group: GroupId, start: Start) -> Result<(), Reason> {
        let command = |header| FollowCommand::StartFollowing {
            header,
            definition: start.definition,
            started: start.started,
            keep_entries: start.keep_entries,
            reason: start.reason,
            at_unix_ms: unix_ms(),
        };
        let command = |header| match start.derivation {
            Some(derivation) => Command::StartStatements(StartStatements {
                start: command(header),
                derivation,
            }),
            None => command(header).into(),
        };
        let view = self.commit_for(group, command).await?;
        self.record_reset(&view, group);
        Ok(())
    }

    /// Returns an epoch that includes the reset.
    pub(super) async fn reset(&self, group: GroupId, reason: ResetReason) -> Result<Epoch, Reason> {
        let command = |header| FollowCommand::ResetFollowed {
            header,
            reason,
            at_unix_ms: unix_ms(),
        };
        let view = self.commit_for(group, command).await?;
        self.record_reset(&view, group);
        Ok(view.epoch())
    }

    /// Records the fingerprint after a schema change that has not affected the group's values.
    pub(super) async fn update_fingerprint(
        &self,
        start: GroupStart,
        fingerprint: u64,
    ) -> Result<(), Reason> {
        // One GRANT can change hundreds of groups, and their updates are not urgent.
        let _turn = self.fingerprint_lock.lock().await;
        let command = |header| {
            Command::UpdateFingerprint(UpdateFingerprint {
                header,
                start: start.start,
                fingerprint,
            })
        };
        self.commit_for(start.group, command).await.map(drop)
    }

    /// Replaces the derivation of a group with admissions.
    pub(super) async fn revise(
        &self,
        start: GroupStart,
        definition: Epoch,
        derivation: Arc<Derivation>,
    ) -> Result<(), Reason> {
        let command = |header| {
            Command::ReviseStatements(ReviseStatements {
                header,
                start: start.start,
                definition,
                derivation,
            })
        };
        self.commit_for(start.group, command).await.map(drop)
    }

    /// Changes a group's learned statements.
    pub(super) async fn learn(
        &self,
        group: GroupId,
        definition: Epoch,
        update: Update,
    ) -> Result<(), Reason> {
        let command = |header| {
            Command::LearnStatements(LearnStatements {
                header,
                definition,
                update,
            })
        };
        self.commit_for(group, command).await.map(drop)
    }

    /// Stops the group if it is started on `stream`, so that no successor resumes it from a slot copy.
    pub(super) async fn stop(&self, group: GroupId, stream: u64) {
        let view = self.context.view();
        let started = view
            .following(group)
            .and_then(|following| following.started);
        if started.is_none_or(|started| started.stream != stream) {
            return;
        }
        let command = |header| FollowCommand::StopFollowing { header };
        if let Err(reason) = self.commit_for(group, command).await {
            tracing::debug!(reason, "the leader refused to stop a followed group");
        }
    }

    pub(super) async fn stop_all(&self, stream: u64) {
        let view = self.context.view();
        for &group in view.changes().groups.keys() {
            self.stop(group, stream).await;
        }
    }

    /// Ends the term.
    pub(super) async fn resign(&self) {
        let (node, term) = (self.node, self.term);
        let has_ended = |view: &View| view.changes().term != term;
        let command = FollowCommand::Resign { node, term };
        while let Err(reason) = self.commit(command.into(), has_ended).await {
            tracing::debug!(reason, "the leader refused the reader's resignation");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn commit_for<C: Into<Command>>(
        &self,
        group: GroupId,
        command: impl FnOnce(ReaderHeader) -> C,
    ) -> Result<Arc<View>, Reason> {
        let group_lock = self.group_lock(group);
        let _guard = group_lock.lock().await;
        let (node, term) = (self.node, self.term);
        let sequence = self.last_sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let header = ReaderHeader {
            node,
            term,
            group,
            sequence,
        };
        let is_applied = |view: &View| view.changes().has_applied(term, group, sequence);
        self.commit(command(header).into(), is_applied).await
    }

    fn group_lock(&self, group: GroupId) -> Arc<tokio::sync::Mutex<()>> {
        let mut group_locks = self.group_locks.lock();
        group_locks.retain(|_, group_lock| Arc::strong_count(group_lock) > 1);
        Arc::clone(group_locks.entry(group).or_default())
    }

    async fn commit(
        &self,
        command: Command,
        is_applied: impl Fn(&View) -> bool,
    ) -> Result<Arc<View>, Reason> {
        let rejection = async {
            loop {
                if let Err(reason) = boxed(self.context.proposer.propose(&command)).await {
                    return reason;
                }
                sleep(jittered(RETRY_INTERVAL)).await;
            }
        };
        tokio::select! {
            biased;
            view = self.context.until_view(is_applied) => Ok(view),
            reason = rejection => Err(reason),
        }
    }

    /// Logs and counts the group's last reset. The replicated state may record a different reason than the reader
    /// proposed.
    fn record_reset(&self, view: &View, id: GroupId) {
        let progress = view.changes().groups.get(&id);
        let record = progress.and_then(|progress| progress.resets.last());
        let (Some(group), Some(record)) = (view.cache_group(id), record) else {
            return;
        };
        tracing::info!(
            group = &*group.name,
            reason = record.reason.name(),
            kept_entries = record.kept_entries,
            "began a new generation of a followed group"
        );
        let resets = self.context.metrics.resets(&group.name, record.reason);
        resets.increment(1);
    }
}
