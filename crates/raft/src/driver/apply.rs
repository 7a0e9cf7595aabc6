//! Applies committed entries to the state machine, and compacts the Raft log.

use std::sync::Arc;

use prost_for_raft::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::injected_bug::InjectedBug;
use super::{CHECKPOINT_EVERY, Driver, Fatal, Sink, purge};
use crate::disk::Disk;
use crate::event::{Effect, Outcome, RequestId};
use crate::quorum::{conf_state, quorum, quorum_change};
use crate::snapshot;
use gcache_core::topology::commands::Change;
use gcache_core::topology::commands::Command;
use gcache_core::topology::{DecodeError, Refusal};

/// Number of state hashes retained for comparison with peers.
const MAX_CHECKPOINTS: usize = 8;

impl<D: Disk> Driver<D> {
    /// Applies `entries`, which must directly follow the applied index.
    pub(super) fn apply(&mut self, entries: Vec<Entry>, effects: Sink<'_>) -> Result<(), Fatal> {
        if entries.is_empty() {
            return Ok(());
        }
        if self.has_bug(InjectedBug::SnapshotAtCommit) {
            self.offer_snapshot();
        }
        let mut outcomes = Vec::new();
        for entry in &entries {
            if entry.index != self.applied + 1 {
                let reason = format!(
                    "entry {} is out of order after entry {}",
                    entry.index, self.applied
                );
                return Err(Fatal::Raft(reason));
            }
            let result = self.apply_one(entry)?;
            self.applied = entry.index;
            self.applied_term = entry.term;
            outcomes.extend(self.resolve(entry, result));
            if entry.index.is_multiple_of(CHECKPOINT_EVERY) {
                self.checkpoints.insert(entry.index, self.state.hash());
                if self.checkpoints.len() > MAX_CHECKPOINTS {
                    self.checkpoints.pop_first();
                }
            }
        }
        if !self.has_bug(InjectedBug::SnapshotAtCommit) {
            self.offer_snapshot();
        }
        effects(Effect::Applied(self.state.clone()));
        // Publish the state first: a caller reads it as soon as its request resolves.
        for (request, outcome) in outcomes {
            effects(Effect::Resolved(request, outcome));
        }
        Ok(())
    }

    /// Applies one entry. Returns `None` for an empty entry, such as the no-op of a new leader.
    fn apply_one(&mut self, entry: &Entry) -> Result<Option<Result<Change, Refusal>>, Fatal> {
        let unreadable = |error: String| Fatal::Entry {
            index: entry.index,
            error,
        };
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => Ok(None),
            EntryType::EntryNormal => {
                let command = match Command::decode(&entry.data) {
                    Ok(command) => self.inject_clock_bug(command),
                    Err(_) if self.has_bug(InjectedBug::UnknownCommandSkipped) => return Ok(None),
                    Err(error) => {
                        return self
                            .reject_unknown(&error)
                            .ok_or_else(|| unreadable(error.to_string()));
                    }
                };
                if purge::is_in_command(&command) {
                    self.purge_after = Some(self.applied);
                }
                let is_applied_twice = self.has_bug(InjectedBug::AppliedTwice);
                let is_unchecked = self.has_bug(InjectedBug::UnknownCommandApplied);
                let state = Arc::make_mut(&mut self.state);
                let result = if is_unchecked {
                    state.apply_unchecked(&command)
                } else {
                    state.apply(&command)
                };
                if is_applied_twice {
                    let _result = state.apply(&command);
                }
                self.forget_ids();
                Ok(Some(result))
            }
            EntryType::EntryConfChangeV2 => {
                let change = ConfChangeV2::decode(&entry.data[..])
                    .map_err(|error| unreadable(error.to_string()))?;
                Ok(Some(self.apply_quorum(&change)))
            }
            EntryType::EntryConfChange => {
                Err(unreadable("unsupported legacy configuration change".into()))
            }
        }
    }

    /// Rejects a command of an unknown version if the state lists any member, including this node, without support for
    /// that version. All members then reject the command. Returns `None` if other members will apply it.
    fn reject_unknown(&self, error: &DecodeError) -> Option<Option<Result<Change, Refusal>>> {
        let DecodeError::UnknownVersion { found, .. } = *error else {
            return None;
        };
        let refusal = self.state.must_know(found).err()?;
        Some(Some(Err(refusal)))
    }

    /// Applies a configuration change. Rejection depends only on the applied state, so all nodes agree on it.
    fn apply_quorum(&mut self, entry: &ConfChangeV2) -> Result<Change, Refusal> {
        self.state.may_change_quorum(&quorum_change(entry))?;
        let conf = self
            .raw
            .apply_conf_change(entry)
            .map_err(|error| Refusal::Quorum(error.to_string()))?;
        Arc::make_mut(&mut self.state).set_quorum(quorum(&conf));
        self.step_down_if_removed();
        Ok(Change::Quorum)
    }

    /// Steps down if this leader is no longer a voter. A leader never proposes its own removal, but it can be elected
    /// with that entry in its log. raft-rs would keep it as leader, drop its proposals, and panic when it next persists
    /// an entry (raft-rs#584).
    fn step_down_if_removed(&mut self) {
        let is_removed = !self.state.quorum().is_voter(self.ident.node);
        if self.is_leader() && is_removed && !self.has_bug(InjectedBug::LeaderRemovesItself) {
            // Drop messages queued while applying earlier entries of this `Ready`: `advance` allows them only on a
            // leader. The commit of the removal has already been broadcast.
            self.raw.raft.msgs.clear();
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Resolves the proposal that is pending at this entry's index, if any.
    fn resolve(
        &mut self,
        entry: &Entry,
        result: Option<Result<Change, Refusal>>,
    ) -> Option<(RequestId, Outcome)> {
        let (term, request) = self.requests.take_proposal(entry.index)?;
        let outcome = match result {
            // Another leader's entry took the index, so the proposal can never commit.
            _ if term != entry.term => Outcome::NotLeader(self.leader()),
            Some(result) => Outcome::Applied {
                index: entry.index,
                result,
            },
            // raft-rs replaces a premature configuration change with an empty entry.
            None => Outcome::Refused("another voter change was in progress"),
        };
        Some((request, outcome))
    }

    /// Resolves the reads whose read index has been applied.
    pub(super) fn resolve_reads(&mut self, effects: Sink<'_>) {
        for request in self.requests.readable(self.applied) {
            effects(Effect::Resolved(request, Outcome::Readable(self.applied)));
        }
    }

    /// Makes the applied state available to the log for snapshot requests.
    pub(super) fn offer_snapshot(&mut self) {
        if self.applied == 0 {
            return;
        }
        let index = if self.has_bug(InjectedBug::SnapshotAtCommit) {
            self.commit()
        } else {
            self.applied
        };
        let conf = conf_state(self.state.quorum());
        let state = self.state.clone();
        let encode = Box::new(move || snapshot::data(&state));
        self.raw.mut_store().set_applied(index, conf, encode);
    }

    /// Compacts the log on request, or when the entry count or size threshold is reached.
    pub(super) fn compact_if_due(&mut self, effects: Sink<'_>) -> Result<(), Fatal> {
        let entries_since_snapshot = self.applied - self.snapshot_index;
        let is_log_long = entries_since_snapshot >= self.settings.snapshot_every;
        let requested = std::mem::take(&mut self.compactions);
        if entries_since_snapshot > 0
            && (is_log_long || !requested.is_empty() || self.is_log_large())
        {
            self.compact()?;
        }
        for request in requested {
            effects(Effect::Resolved(request, Outcome::Done));
        }
        Ok(())
    }

    fn compact(&mut self) -> Result<(), Fatal> {
        let snapshot = snapshot::of(&self.state, self.applied, self.applied_term);
        let log = self.raw.mut_store();
        let keep = log.fitting(self.applied, self.settings.log_bytes);
        log.compact(snapshot, keep.min(self.settings.keep))?;
        self.snapshot_index = self.applied;
        Ok(())
    }

    /// Whether the entries since the last snapshot exceed the size limit.
    fn is_log_large(&self) -> bool {
        self.raw.store().bytes_after(self.snapshot_index) > self.settings.log_bytes
    }

    /// Returns `command` unchanged, unless the `ClockApplied` bug is injected.
    fn inject_clock_bug(&self, mut command: Command) -> Command {
        if self.has_bug(InjectedBug::ClockApplied)
            && let Command::SetGroups(set) = &mut command
        {
            set.at_unix_ms = self.ticks;
        }
        command
    }

    /// Applies `command` on this node only, so that the simulator can test divergence detection. Returns whether the
    /// command was accepted.
    #[cfg(feature = "simulation")]
    pub fn diverge(&mut self, command: &gcache_core::topology::Command) -> bool {
        Arc::make_mut(&mut self.state).apply(command).is_ok()
    }

    /// Injects the `IdReused` bug if it is enabled.
    #[cfg(feature = "simulation")]
    fn forget_ids(&mut self) {
        if self.has_bug(InjectedBug::IdReused) {
            Arc::make_mut(&mut self.state).forget_ids();
        }
    }

    #[cfg(not(feature = "simulation"))]
    #[expect(clippy::unused_self, reason = "used with the simulation feature")]
    fn forget_ids(&mut self) {}
}
