//! Tracks the processes that `gcache top` shows: those that the cluster lists, and recently lost ones. Pure.

use std::time::Duration;

use crate::cli::scrape::Scrape;
use gcache_rpc::control_proto::Process;

/// The role of a node in [`Process::role`].
pub(super) const NODE: &str = "node";

/// How long a lost process stays visible after the cluster last listed it.
const RETENTION: Duration = Duration::from_secs(15 * 60);

/// The maximum number of lost processes that are retained.
const MAX_RETAINED: usize = 256;

/// The host and port of a process's admin listener.
pub(super) type Address = (String, u32);

pub(super) fn address(process: &Process) -> Address {
    (process.host.clone(), process.admin_port)
}

struct Entry {
    process: Process,
    listed_at: Duration,
    /// Whether the latest scrape failed.
    is_unreachable: bool,
    /// Whether the process is a node that is leaving permanently, and is therefore expected to stop responding.
    is_leaving: bool,
}

/// The processes to show.
#[derive(Default)]
pub(super) struct Roster(Vec<Entry>);

impl Roster {
    /// Updates the roster from the cluster's current list, which may contain duplicates. An unlisted process is
    /// retained unless it stopped gracefully or was restarted. `stopped` contains the processes that announced a
    /// shutdown, and `now` is the time since an arbitrary fixed instant.
    pub(super) fn update(&mut self, listed: Vec<Process>, stopped: &[Process], now: Duration) {
        let mut entries: Vec<Entry> = Vec::new();
        for process in listed {
            if !entries.iter().any(|entry| entry.process == process) {
                entries.push(Entry {
                    is_leaving: process.role == NODE && stopped.contains(&process),
                    process,
                    listed_at: now,
                    is_unreachable: false,
                });
            }
        }
        let is_lost = |old: &Entry| {
            let is_node = old.process.role == NODE;
            // Frontends on one host share a name, so only nodes are matched by name.
            let is_replaced = entries.iter().any(|new| {
                address(&new.process) == address(&old.process)
                    || (is_node && new.process.role == NODE && new.process.name == old.process.name)
            });
            // A node can leave and be removed between two samples.
            let has_stopped = if is_node {
                old.is_leaving || !old.is_unreachable
            } else {
                stopped.contains(&old.process)
            };
            !is_replaced && !has_stopped && now.saturating_sub(old.listed_at) < RETENTION
        };
        let previous = std::mem::take(&mut self.0).into_iter();
        let lost: Vec<Entry> = previous.filter(is_lost).take(MAX_RETAINED).collect();
        entries.extend(lost);
        self.0 = entries;
    }

    /// Records which processes returned their metrics.
    pub(super) fn record_responses(&mut self, scrapes: &[Scrape]) {
        for entry in &mut self.0 {
            let process_address = address(&entry.process);
            entry.is_unreachable = !scrapes.iter().any(|scrape| {
                !scrape.samples.is_empty() && address(&scrape.process) == process_address
            });
        }
    }

    /// Returns the processes, without nodes that have left and stopped but are not removed yet.
    pub(super) fn processes(&self) -> Vec<Process> {
        let present = self
            .0
            .iter()
            .filter(|entry| !(entry.is_leaving && entry.is_unreachable));
        present.map(|entry| entry.process.clone()).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::cli::scrape::read;

    /// A process on a host of the same name: a node if the name starts with `n`, otherwise a frontend.
    pub(in crate::cli::top) fn process(name: &str) -> Process {
        let role = if name.starts_with('n') {
            NODE
        } else {
            "frontend"
        };
        Process {
            name: name.into(),
            role: role.into(),
            zone: "us-east-1a".into(),
            host: name.into(),
            admin_port: 2112,
        }
    }

    pub(in crate::cli::top) fn scrape(name: &str, text: &str) -> Scrape {
        Scrape {
            process: process(name),
            samples: read(text),
        }
    }

    fn names(roster: &Roster) -> Vec<String> {
        roster
            .processes()
            .into_iter()
            .map(|process| process.name)
            .collect()
    }

    #[test]
    fn crashed_processes_stay_for_a_while_and_stopped_ones_do_not() {
        let (mut roster, now) = (Roster::default(), Duration::ZERO);
        let all = ["n1", "n2", "n3", "f1", "f2", "f2"].map(process);
        roster.update(all.to_vec(), &[], now);
        roster.record_responses(&["n1", "n2", "f1", "f2"].map(|name| scrape(name, "up 1")));
        for _ in 0..2 {
            roster.update(vec![process("n1")], &[process("f1")], now);
            roster.record_responses(&[scrape("n1", "up 1")]);
            assert_eq!(names(&roster), ["n1", "n3", "f2"]);
        }
        roster.update(vec![process("n1")], &[], now + RETENTION);
        assert_eq!(names(&roster), ["n1"]);
    }

    #[test]
    fn a_scale_in_is_not_a_loss() {
        let mut roster = Roster::default();
        roster.update(vec![process("n1")], &[process("n1")], Duration::ZERO);
        assert_eq!(names(&roster), ["n1"]);
        roster.record_responses(&[]);
        assert!(names(&roster).is_empty());
        roster.update(Vec::new(), &[], Duration::ZERO);
        assert!(roster.0.is_empty());
    }

    #[test]
    fn a_restarted_process_replaces_the_lost_one() {
        let (mut roster, now) = (Roster::default(), Duration::ZERO);
        roster.update(vec![process("n1"), process("f1")], &[], now);
        roster.record_responses(&[]);
        let mut restarted = vec![process("n1"), process("f1")];
        restarted[0].host = "elsewhere".into();
        restarted[1].name = "f9".into();
        roster.update(restarted.clone(), &[], now);
        assert_eq!(roster.processes(), restarted);
    }
}
