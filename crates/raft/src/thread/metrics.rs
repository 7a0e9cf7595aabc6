//! Metrics of the Raft thread.

use std::time::Duration;

use metrics::{Counter, Gauge};

use crate::disk::Disk;
use crate::driver::Driver;
use crate::event::Outcome;
use crate::filter::MessageRefusal;
use gcache_runtime::metrics::{Histogram, Registry};

pub(super) struct Metrics {
    term: Gauge,
    is_leader: Gauge,
    elections: Counter,
    commit: Gauge,
    applied: Gauge,
    entries: Gauge,
    turns: Histogram,
    commits: Histogram,
    writes: Counter,
    syncs: Counter,
    done: Counter,
    refused: Counter,
    unknown: Counter,
    diverged: Counter,
    messages: Vec<(MessageRefusal, Counter)>,
}

impl Metrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let outcome =
            |outcome| registry.counter("gcache_raft_requests_total", &[("outcome", outcome)]);
        let messages = MessageRefusal::ALL.map(|(refusal, reason)| {
            let counter =
                registry.counter("gcache_raft_refused_messages_total", &[("reason", reason)]);
            (refusal, counter)
        });
        Self {
            term: registry.gauge("gcache_raft_current_term", &[]),
            is_leader: registry.gauge("gcache_raft_leader_info", &[]),
            elections: registry.counter("gcache_raft_elections_total", &[]),
            commit: registry.gauge("gcache_raft_commit_index", &[]),
            applied: registry.gauge("gcache_raft_applied_index", &[]),
            entries: registry.gauge("gcache_raft_log_entries", &[]),
            turns: registry.histogram("gcache_raft_turn_seconds", &[]),
            commits: registry.histogram("gcache_raft_commit_seconds", &[]),
            writes: registry.counter("gcache_raft_write_batches_total", &[]),
            syncs: registry.counter("gcache_raft_synced_batches_total", &[]),
            done: outcome("done"),
            refused: outcome("refused"),
            unknown: outcome("unknown"),
            diverged: registry.counter("gcache_raft_diverged_peers_total", &[]),
            messages: messages.into(),
        }
    }

    pub(super) fn record_turn<D: Disk>(&self, driver: &Driver<D>, duration: Duration) {
        let role = driver.role();
        self.term.set(role.term as f64);
        self.is_leader.set(f64::from(u8::from(role.is_leader)));
        self.commit.set(driver.commit() as f64);
        self.applied.set(driver.applied() as f64);
        let entries = driver.last_index() + 1 - driver.first_index();
        self.entries.set(entries as f64);
        self.turns.record(duration);
        let (writes, syncs) = driver.writes();
        self.writes.absolute(writes);
        self.syncs.absolute(syncs);
    }

    pub(super) fn resolved(&self, outcome: &Outcome, duration: Duration) {
        if let Outcome::Applied { .. } = outcome {
            self.commits.record(duration);
        }
        let counter = match outcome {
            Outcome::Applied { result: Ok(_), .. } | Outcome::Readable(_) | Outcome::Done => {
                &self.done
            }
            Outcome::Applied { result: Err(_), .. }
            | Outcome::NotLeader(_)
            | Outcome::Refused(_) => &self.refused,
            Outcome::Unknown => &self.unknown,
        };
        counter.increment(1);
    }

    pub(super) fn refused(&self, refusal: MessageRefusal) {
        for (reason, counter) in &self.messages {
            if *reason == refusal {
                counter.increment(1);
            }
        }
    }

    /// Records a leader change, which counts as an election if this node won.
    pub(super) fn record_leader_change(&self, is_leader: bool) {
        self.elections.increment(u64::from(is_leader));
    }

    pub(super) fn diverged(&self) {
        self.diverged.increment(1);
    }
}
