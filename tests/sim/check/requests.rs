//! One outcome for each request, and reads that see all that was acknowledged before they began.

use std::collections::BTreeMap;

use bytes::Bytes;
use gcache_raft::event::{Outcome, RequestId};

use super::log::Committed;
use crate::queue::{Micros, SECOND};
use crate::violation::{Checked, Promise, Violation, ensure};

/// The time within which a request must be resolved once all faults have healed.
const ANSWERED_WITHIN: Micros = 2 * SECOND;

/// The pending requests.
#[derive(Default)]
pub(crate) struct Requests {
    open: BTreeMap<u64, Asked>,
    next: u64,
    /// The highest index that was acknowledged or read.
    floor: u64,
}

/// A request.
struct Asked {
    node: u64,
    start: u64,
    at: Micros,
    what: What,
}

/// The kind of a request.
pub(crate) enum What {
    /// Commits this command.
    Command(Bytes),
    /// Reads, and must see at least this index.
    Read(u64),
    /// A request whose outcome is not checked.
    Other,
}

impl Requests {
    /// Records the next request, sent to this start of `node`.
    pub(crate) fn ask(&mut self, (node, start): (u64, u64), at: Micros, what: What) {
        self.next += 1;
        let asked = Asked {
            node,
            start,
            at,
            what,
        };
        self.open.insert(self.next, asked);
    }

    /// A read that begins now, with the lowest index that it must see.
    pub(crate) fn read(&self) -> What {
        What::Read(self.floor)
    }

    /// The ID of the next request.
    pub(crate) fn next(&self) -> RequestId {
        RequestId(self.next + 1)
    }

    /// The number of pending requests.
    pub(crate) fn open(&self) -> usize {
        self.open.len()
    }

    /// Whether `request` is pending.
    pub(crate) fn is_open(&self, request: RequestId) -> bool {
        self.open.contains_key(&request.0)
    }

    /// Drops the requests of a stopped node, whose callers never learn the outcome.
    pub(crate) fn ended(&mut self, node: u64) {
        self.open.retain(|_, asked| asked.node != node);
    }

    /// Checks a response of `node`, whose state is at `epoch`.
    pub(crate) fn resolved(
        &mut self,
        (node, start): (u64, u64),
        request: RequestId,
        outcome: &Outcome,
        epoch: u64,
        log: &mut Committed,
    ) -> Checked {
        let asked = self
            .open
            .remove(&request.0)
            .filter(|asked| (asked.node, asked.start) == (node, start));
        let Some(asked) = asked else {
            let told = format!(
                "node {node} resolves request {} twice: {outcome:?}",
                request.0
            );
            return Err(Violation::new(Promise::OneOutcome, told));
        };
        match (asked.what, outcome) {
            (What::Command(command), Outcome::Applied { index, .. }) => {
                self.floor = self.floor.max(*index);
                log.acknowledged(*index, command)
            }
            (What::Read(floor), Outcome::Readable(index)) => {
                self.floor = self.floor.max(*index);
                let is_new = *index >= floor && log.epoch(floor).is_none_or(|least| epoch >= least);
                ensure(is_new, Promise::ReadsAreLinearizable, || {
                    format!(
                        "node {node} serves a read at index {index}, epoch {epoch}, but {floor} was seen earlier"
                    )
                })
            }
            (What::Other, Outcome::Applied { index, .. }) => {
                self.floor = self.floor.max(*index);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Final check: fails if one of these nodes never resolved a request. Leaders keep sending requests for leases, so
    /// the most recent ones are exempt.
    pub(crate) fn owed(&self, now: Micros, by: impl Fn(u64) -> bool) -> Checked {
        let is_owed = |asked: &Asked| by(asked.node) && asked.at + ANSWERED_WITHIN <= now;
        let mut open = self.open.iter().filter(|(_, asked)| is_owed(asked));
        let Some((request, asked)) = open.next() else {
            return Ok(());
        };
        let told = format!("node {} never resolves request {request}", asked.node);
        Err(Violation::new(Promise::OneOutcome, told))
    }
}
