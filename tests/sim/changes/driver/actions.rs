//! Carries out the actions of the reader's state machine.

use bytes::Bytes;
use gcache_core::changes::Lsn;
use gcache_core::changes::reader::{Action, ProbeResult, Reader};
use gcache_core::topology::commands::FollowCommand;
use gcache_types::ids::{GroupId, Millis};

use super::{Session, key};
use crate::changes::bugs::Bug;
use crate::changes::database::Record;
use crate::changes::world::{ACCOUNTS, LOAD_ENDS, World, node_index};
use crate::queue::{MILLISECOND, Micros};

impl World {
    /// Runs a query for a reader, and passes its result back.
    fn query<T: 'static>(
        &mut self,
        term: u64,
        slowness: Micros,
        run: impl FnOnce(&mut Self, &mut Session) -> T + 'static,
        finish: impl FnOnce(&mut Reader, Millis, T) + 'static,
    ) {
        let delay = slowness + self.latency();
        self.on_reader(term, delay, move |world, session| {
            let (result, delay) = (run(world, session), world.latency());
            world.on_reader(term, delay, move |world, session| {
                finish(&mut session.reader, world.clock(session.node), result);
            });
        });
    }

    pub(super) fn act(&mut self, session: &mut Session, action: Action) {
        let term = session.term;
        match action {
            Action::Probe => self.query(term, 0, Self::probe, Reader::probed),
            Action::CheckFingerprints => {
                self.query(term, 0, Self::check_fingerprints, |reader, _, groups| {
                    reader.fingerprints_checked(&groups);
                });
            }
            Action::Flush => {
                self.count("flush");
                let flush = |world: &mut Self, session: &mut Session| {
                    world.database.wal.push(Record::Other);
                    world.flush();
                    world.wake_stream(session.term);
                    true
                };
                self.query(term, 0, flush, Reader::flushed);
            }
            Action::Map {
                group: ACCOUNTS,
                inputs,
                ..
            } => self.reset_dependencies(term, inputs),
            Action::Map {
                mapping, inputs, ..
            } => self.map(session, mapping, &inputs),
            Action::Reset { group, reason } => {
                self.count(reason.name());
                self.is_disturbed = true;
                let command = FollowCommand::ResetFollowed {
                    header: session.header(group),
                    reason,
                    at_unix_ms: 0,
                };
                let commit = move |world: &mut Self, _: &mut Session| {
                    let is_lost = world.now() < LOAD_ENDS && world.dice.chance(100);
                    (!is_lost && world.commit(command)).then(|| world.state.epoch())
                };
                self.query(term, 0, commit, move |reader, _, epoch| {
                    reader.reset_finished(group, epoch);
                });
            }
            Action::Invalidate { node, batch, keys } => {
                let node = node_index(node);
                self.occupy_link(node);
                self.send_down(term, node, move |world| world.invalidate(node, batch, keys));
            }
            Action::Barrier { node, barrier } => {
                let node = node_index(node);
                self.send_down(term, node, move |world| {
                    world.receive_barrier(node, barrier)
                });
            }
        }
    }

    fn probe(&mut self, session: &mut Session) -> ProbeResult {
        let mut result = ProbeResult {
            snapshot: self.database.snapshot(),
            insert: self.database.position().lsn,
            flush: Lsn(self.database.flushed as u64),
        };
        match self.bug {
            Some(Bug::NoVisibilityWait) => {
                result.snapshot = format!("1:{}:", 5_u64 << 30).parse().expect("a snapshot");
            }
            Some(Bug::FlushPosition) => result.insert = result.flush,
            Some(Bug::OldProbe) => {
                let before = session.last_probe.replace(result.clone());
                result.insert = before.map_or(result.insert, |before| before.insert);
            }
            Some(Bug::OldSnapshot) => {
                if let Some(before) = session.last_probe.replace(result.clone()) {
                    result.snapshot = before.snapshot;
                }
            }
            _ => {}
        }
        result
    }

    fn check_fingerprints(&mut self, session: &mut Session) -> Vec<GroupId> {
        session.groups.retain(|group, extracted| {
            let is_same = extracted.fingerprint == self.observe(extracted.source).fingerprint
                || self.has(Bug::NoFingerprint);
            if !is_same {
                session.reader.remove_group(*group);
            }
            is_same
        });
        let is_checked = self.check_statements(session);
        session
            .groups
            .keys()
            .copied()
            .filter(|it| is_checked || *it != ACCOUNTS)
            .collect()
    }

    fn map(&mut self, session: &mut Session, mapping: u16, inputs: &[Bytes]) {
        self.count("mapping");
        session.is_mapping = true;
        let rows: Vec<usize> = inputs.iter().map(|input| input[0].into()).collect();
        let delay = self.dice.within(0..15 * MILLISECOND) + self.latency();
        self.on_reader(session.term, delay, move |world, session| {
            let keys = world.database.map(mapping, &rows).into_iter().map(key);
            let keys = (!world.dice.chance(2)).then(|| keys.collect::<Vec<_>>());
            let delay = world.latency();
            world.on_reader(session.term, delay, move |_, session| {
                session.is_mapping = false;
                session.reader.mapped(keys);
            });
        });
    }
}
