//! One log and one state: the committed entries, and the result of applying each once.
//!
//! The checker applies every entry to its own reference state, so that it also detects a bug that all nodes share.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;

use bytes::Bytes;
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::quorum::Quorum;
use gcache_core::topology::state::State;
use prost::Message as _;
use xxhash_rust::xxh3::Xxh3Default;

use super::leaders::Leaders;
use super::leases::Downs;
use super::members::Members;
use super::quorum;
use crate::violation::{Checked, Promise, Violation, ensure};
use crate::wire::Entry;

/// The index of the bootstrap snapshot.
const FOUNDING: u64 = 1;

/// The number of recent states kept for full comparison.
const STATES_KEPT: u64 = 64;

/// The index interval for comparing the whole state, and not only its frequently changing parts.
const COMPARED_EVERY: u64 = 16;

/// The kind of an entry that carries a command.
const NORMAL: i32 = 0;

/// The committed log.
pub(crate) struct Committed {
    /// By index: term and encoding.
    entries: BTreeMap<u64, (u64, Bytes)>,
    /// The state after all of them.
    state: Arc<State>,
    /// The quorum before the last change, which may commit entries until the leader applies the change.
    previous: Quorum,
    /// The index of that change.
    changed: u64,
    /// By index: the state after it.
    points: BTreeMap<u64, Point>,
    members: Members,
    /// When members were failed over.
    pub(crate) downs: Downs,
    /// By index: the command that was acknowledged there, if its entry was not seen yet.
    awaited: BTreeMap<u64, Bytes>,
    /// Members whose disk was wiped. They still count as holding their entries.
    pub(crate) lost: BTreeSet<u64>,
}

/// The state after an index.
struct Point {
    /// A fingerprint of the parts that change often and are cheap to hash.
    print: u64,
    epoch: u64,
    /// The whole state. It is large, so it is kept only for recent indexes.
    state: Option<Arc<State>>,
    /// The hash of the whole state, computed on demand.
    hash: OnceCell<u64>,
}

impl Committed {
    /// The log of a cluster bootstrapped with this state.
    pub(crate) fn new(founding: State) -> Self {
        let mut log = Self {
            entries: BTreeMap::new(),
            members: Members::default(),
            downs: Downs::default(),
            previous: founding.quorum().clone(),
            changed: FOUNDING,
            state: Arc::new(founding),
            points: BTreeMap::new(),
            awaited: BTreeMap::new(),
            lost: BTreeSet::new(),
        };
        log.mark(FOUNDING);
        log
    }

    /// The index of the last entry that any node has seen committed.
    pub(crate) fn last(&self) -> u64 {
        self.entries
            .last_key_value()
            .map_or(FOUNDING, |(index, _)| *index)
    }

    /// The index of the last change of the quorum.
    pub(crate) fn changed(&self) -> u64 {
        self.changed
    }

    /// The state after all committed entries.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// The hash of the state at `index`, if that is recent.
    pub(crate) fn hash(&self, index: u64) -> Option<u64> {
        let point = self.points.get(&index)?;
        let state = point.state.as_ref()?;
        Some(*point.hash.get_or_init(|| state.hash()))
    }

    /// The epoch at `index`.
    pub(crate) fn epoch(&self, index: u64) -> Option<u64> {
        self.points.get(&index).map(|point| point.epoch)
    }

    /// Checks the entries that `node` considers committed, each as (index, term, encoding).
    pub(crate) fn committed(
        &mut self,
        node: u64,
        entries: &[(u64, u64, Bytes)],
        leaders: &Leaders,
        is_held: impl Fn(u64, u64, u64) -> bool,
    ) -> Checked {
        for (index, term, bytes) in entries {
            if let Some((known, same)) = self.entries.get(index) {
                ensure((known, same) == (term, bytes), Promise::SameEntries, || {
                    format!(
                        "node {node} has a different entry {index}, of term {term} and not {known}"
                    )
                })?;
                continue;
            }
            ensure(*index == self.last() + 1, Promise::SameEntries, || {
                format!(
                    "node {node} has entry {index}, and the last before is {}",
                    self.last()
                )
            })?;
            let is_safe = [self.state.quorum(), &self.previous]
                .into_iter()
                .any(|quorum| {
                    quorum.is_quorum(|id| self.lost.contains(&id.0) || is_held(id.0, *index, *term))
                });
            ensure(is_safe, Promise::AcknowledgedIsKept, || {
                format!(
                    "node {node} commits entry {index} of term {term}, which no majority has synced"
                )
            })?;
            self.apply(*index, *term, bytes, leaders)?;
        }
        Ok(())
    }

    /// Applies the next entry.
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, leaders: &Leaders) -> Checked {
        let entry = Entry::decode(&bytes[..]).map_err(|error| {
            Violation::new(
                Promise::SameEntries,
                format!("entry {index} is unreadable: {error}"),
            )
        })?;
        self.entries.insert(index, (term, bytes.clone()));
        if let Some(command) = self.awaited.remove(&index) {
            self.acknowledged(index, command)?;
        }
        if entry.kind != NORMAL {
            let next = quorum::after(&self.state, &entry.data);
            if let Some(next) = next {
                quorum::check(self.state.quorum(), &next, leaders.of(term), index)?;
                self.previous = self.state.quorum().clone();
                self.changed = index;
                Arc::make_mut(&mut self.state).set_quorum(next);
            }
        } else if !entry.data.is_empty() {
            let command = Command::decode(&entry.data).map_err(|error| {
                Violation::new(
                    Promise::SameEntries,
                    format!("entry {index} is unreadable: {error}"),
                )
            })?;
            let (was, before) = (self.state.clone(), self.state.epoch().0);
            let (needed, known) = (command.version(), self.state.known_version());
            // A rejected command changes nothing; the hash would show it if it did.
            let outcome = Arc::make_mut(&mut self.state).apply(&command);
            let is_known = needed <= known || outcome.is_err();
            ensure(is_known, Promise::CommandsAreKnown, || {
                format!("entry {index} needs version {needed}, but a member supports {known}")
            })?;
            let grown = self.state.epoch().0.wrapping_sub(before);
            ensure(grown <= 1, Promise::EpochsCount, || {
                format!(
                    "entry {index} moves the epoch from {before} to {}",
                    self.state.epoch()
                )
            })?;
            self.downs.seen(&was, &self.state);
            self.members.seen(&self.state)?;
        }
        self.mark(index);
        Ok(())
    }

    fn mark(&mut self, index: u64) {
        let point = Point {
            print: print(&self.state),
            epoch: self.state.epoch().0,
            state: Some(self.state.clone()),
            hash: OnceCell::new(),
        };
        self.points.insert(index, point);
        let old = index
            .checked_sub(STATES_KEPT)
            .and_then(|old| self.points.get_mut(&old));
        if let Some(old) = old {
            old.state = None;
        }
    }

    /// Checks the state of `node`, which has applied up to `index`.
    pub(crate) fn applied(&self, node: u64, index: u64, state: &State) -> Checked {
        let Some(point) = self.points.get(&index) else {
            // A joiner without a snapshot has applied nothing.
            return ensure(index == 0, Promise::SameState, || {
                format!(
                    "node {node} applied {index}, and the last commit is {}",
                    self.last()
                )
            });
        };
        ensure(state.epoch().0 == point.epoch, Promise::SameState, || {
            format!(
                "node {node} is at epoch {} at index {index}, and not at {}",
                state.epoch(),
                point.epoch
            )
        })?;
        let is_due = index.is_multiple_of(COMPARED_EVERY);
        let whole = point.state.as_ref().filter(|_| is_due);
        let is_same = print(state) == point.print && whole.is_none_or(|whole| **whole == *state);
        ensure(is_same, Promise::SameState, || {
            format!("node {node} has a different state at index {index}")
        })
    }

    /// Checks the final state of `node`, which has applied every entry.
    pub(crate) fn ended(&self, node: u64, state: &State) -> Checked {
        ensure(*state == *self.state, Promise::SameState, || {
            format!("node {node} has a different state at the end")
        })
    }

    /// Checks a command that was acknowledged to a client as committed at `index`.
    pub(crate) fn acknowledged(&mut self, index: u64, command: Bytes) -> Checked {
        let Some((_, bytes)) = self.entries.get(&index) else {
            self.awaited.insert(index, command);
            return Ok(());
        };
        let entry = Entry::decode(&bytes[..]).unwrap_or_default();
        ensure(
            entry.data == command[..],
            Promise::AcknowledgedIsKept,
            || format!("entry {index} is not the command that was acknowledged there"),
        )
    }

    /// Final check: every acknowledged entry was seen in the log.
    pub(crate) fn finish(&self) -> Checked {
        ensure(self.awaited.is_empty(), Promise::AcknowledgedIsKept, || {
            format!("acknowledged at {:?} and never seen", self.awaited.keys())
        })
    }
}

/// A hash of the frequently changing parts of `state`. Comparing all of it after every entry is too slow.
fn print(state: &State) -> u64 {
    let mut hash = Xxh3Default::new();
    let mut add = |number: u64| hash.write_u64(number);
    add(state.epoch().0);
    add(state.next_node().0);
    add(state.revision());
    for member in state.members() {
        add(member.id.0);
        add(member.nonce);
        add(member.status as u64);
    }
    for tombstone in state.tombstones() {
        add(tombstone.id.0);
    }
    for group in state.cache_groups() {
        add(u64::from(group.id.0));
        add(u64::from(group.generation.0));
    }
    let quorum = state.quorum();
    for half in [
        &quorum.voters,
        &quorum.outgoing,
        &quorum.learners,
        &quorum.learners_next,
    ] {
        add(half.len() as u64);
        half.iter().for_each(|id| add(id.0));
    }
    hash.finish()
}
