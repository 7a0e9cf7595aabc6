//! `Ready` processing: the order of writes, sends and applies.
//!
//! The order is the single-threaded contract of raft-rs (`RawNode`; Raft thesis §10.2.1):
//!
//! 1. Send the leader's messages, so that followers write in parallel. If the term or vote is new, send them after step
//!    2, because a sole voter becomes leader before anything is persisted.
//! 2. Write the snapshot, entries and hard state in one batch, synced if required.
//! 3. Send the messages that depend on that batch: votes and acknowledgments.
//! 4. Record the reads that a quorum has confirmed.
//! 5. Apply committed entries.
//! 6. Call `advance`, write the new commit index without syncing, and process the resulting messages and entries.
//!
//! No events are passed to raft-rs between `ready` and `advance`.

use raft::eraftpb::{HardState, Snapshot};

use super::injected_bug::InjectedBug;
use super::{Driver, Fatal, Sink, purge};
use crate::disk::Disk;
use crate::event::{Effect, Outcome};
use crate::snapshot;

impl<D: Disk> Driver<D> {
    /// Processes each `Ready` until none remains.
    pub(super) fn drain_ready(&mut self, effects: Sink<'_>) -> Result<(), Fatal> {
        while self.raw.has_ready() {
            self.ready(effects)?;
            self.election.pin(&mut self.raw.raft);
        }
        Ok(())
    }

    fn ready(&mut self, effects: Sink<'_>) -> Result<(), Fatal> {
        let mut ready = self.raw.ready();
        let is_new_vote = ready.hs().is_some_and(|hard| self.is_new_vote(hard));
        if !is_new_vote {
            self.report_role(effects);
            self.send(ready.take_messages(), effects);
        }
        if self.has_bug(InjectedBug::SendBeforePersist) {
            self.send(ready.take_persisted_messages(), effects);
        }

        let received = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty());
        let received = received.cloned();
        if received.is_some() && purge::is_in_entries(self.raw.store().entries_after(self.applied))
        {
            self.purge_after = Some(self.applied);
        }
        let is_synced = ready.must_sync() && !self.has_bug(InjectedBug::SkippedSync);
        let hard = ready.hs().map(|hard| self.hard_state_to_persist(hard));
        self.raw.mut_store().persist(
            received.as_ref(),
            ready.entries(),
            hard.as_ref(),
            is_synced,
        )?;
        if is_new_vote {
            self.report_role(effects);
            self.send(ready.take_messages(), effects);
        }
        if let Some(received) = received {
            self.restore(&received, effects)?;
        }

        self.send(ready.take_persisted_messages(), effects);
        for read in ready.take_read_states() {
            self.requests.confirm_reads(&read.request_ctx, read.index);
        }
        self.apply(ready.take_committed_entries(), effects)?;

        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().persist_commit(commit)?;
        }
        self.send(light.take_messages(), effects);
        self.apply(light.take_committed_entries(), effects)?;
        self.raw.advance_apply();
        self.resolve_reads(effects);
        Ok(())
    }

    /// Whether `hard` has a term or vote that is not persisted yet. If so, even leader messages must wait for the
    /// write: a sole voter becomes leader in the step in which it campaigns, and losing its vote would allow a second
    /// leader in the same term.
    fn is_new_vote(&self, hard: &HardState) -> bool {
        let persisted = self.raw.store().hard_state();
        (hard.term, hard.vote) != (persisted.term, persisted.vote)
    }

    /// Returns the hard state to persist: `hard` itself, unless the `VoteNotPersisted` bug is injected.
    fn hard_state_to_persist(&self, hard: &HardState) -> HardState {
        let mut hard = hard.clone();
        if self.has_bug(InjectedBug::VoteNotPersisted) {
            hard.vote = raft::INVALID_ID;
        }
        hard
    }

    /// Restores the state from a received snapshot. Proposals up to its index resolve as unknown, because this node
    /// will never see their entries.
    fn restore(&mut self, received: &Snapshot, effects: Sink<'_>) -> Result<(), Fatal> {
        let meta = received.get_metadata();
        let state = snapshot::read(meta, received.get_data())
            .map_err(|error| Fatal::Raft(error.to_string()))?;
        if purge::is_in_state(&state) {
            self.purge_after = Some(meta.index);
        }
        self.state = state.into();
        self.applied = meta.index;
        self.applied_term = meta.term;
        self.snapshot_index = meta.index;
        self.checkpoints.clear();
        self.offer_snapshot();
        effects(Effect::Applied(self.state.clone()));
        for request in self.requests.skip_to(meta.index) {
            effects(Effect::Resolved(request, Outcome::Unknown));
        }
        Ok(())
    }
}
