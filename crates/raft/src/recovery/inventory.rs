//! Finds the Raft logs of a data directory, and plans a recovery from one of them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Plan;
use super::bootstrap_node::BootstrapNode;
use super::error::RecoveryError;
use super::ranking::{LogSummary, order};
use crate::directory::{DRAFT_PREFIX, Directory};
use crate::driver::orphan::Orphan;
use crate::latch::Root;
use crate::rocks::{RocksDisk, RocksError};
use gcache_core::topology::state::State;
use gcache_core::topology::state::recover::Recovery;
use gcache_types::ids::ClusterId;

/// A Raft log found in the data directory.
#[derive(Debug)]
pub struct DiscoveredLog {
    /// The directory name: the node's name, followed by `~N` if quarantined.
    pub directory: String,
    /// The log, or why it cannot be used.
    pub log: Result<Orphan<RocksDisk>, String>,
    /// Whether the log is empty and held open by a node that is waiting to join.
    pub is_waiting: bool,
    /// The rank among the lost cluster's logs, where 1 is the most up to date. `None` for empty logs and those of other
    /// clusters.
    pub rating: Option<usize>,
}

impl DiscoveredLog {
    /// The name of the node that owns the log.
    #[must_use]
    pub fn node(&self) -> &str {
        let name = self.directory.split_once('~');
        name.map_or(&self.directory, |(name, _)| name)
    }

    /// Whether the log is quarantined.
    #[must_use]
    pub(crate) fn is_aside(&self) -> bool {
        self.directory.contains('~')
    }
}

/// All Raft logs of a data directory. Holds their locks, so that no node can open them.
#[derive(Debug)]
pub struct LogInventory {
    pub(super) root: PathBuf,
    pub(super) latched: Option<ClusterId>,
    pub(super) found: Vec<DiscoveredLog>,
    pub(super) unfinished: Option<(String, Orphan<RocksDisk>)>,
}

impl LogInventory {
    /// Opens and reads every log under `root`. Blocks, and writes only the files that RocksDB updates on open.
    ///
    /// A missing directory is an error if `must_exist` is set, and is treated as empty otherwise.
    ///
    /// # Errors
    /// [`RecoveryError::Running`] if a log is in use, [`RecoveryError::NoDirectory`], or a file system error. A corrupt
    /// log is not an error, but is [reported](DiscoveredLog::log).
    pub fn take(root: &Path, must_exist: bool) -> Result<Self, RecoveryError> {
        let latched = Root::peek(root)?;
        let nodes = root.join("nodes");
        let mut names = match std::fs::read_dir(&nodes) {
            Ok(entries) => directory_names(entries, &nodes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound && must_exist => {
                let path = root.to_owned();
                return Err(RecoveryError::NoDirectory { path });
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(RecoveryError::Failed { path: nodes, error }),
        };
        names.sort_unstable();
        let mut inventory = Self {
            root: root.to_owned(),
            latched,
            found: Vec::new(),
            unfinished: None,
        };
        for directory in names {
            let mut found = read(directory, &nodes)?;
            if let Some(node_name) = found.directory.strip_prefix(DRAFT_PREFIX) {
                let node_name = node_name.to_owned();
                inventory.take_draft(node_name, found.log);
                continue;
            }
            if let (true, Ok(log)) = (found.is_aside(), &mut found.log) {
                // No node opens a quarantined log, and there may be hundreds of them.
                log.give_disk_back();
            }
            inventory.found.push(found);
        }
        // If ranking fails, `plan` reports the error.
        for (rank, position) in inventory
            .order()
            .unwrap_or_default()
            .into_iter()
            .enumerate()
        {
            inventory.found[position].rating = Some(rank + 1);
        }
        Ok(inventory)
    }

    /// Records a draft as an unfinished recovery if the latch names its cluster. Other drafts were never published.
    fn take_draft(&mut self, node_name: String, log: Result<Orphan<RocksDisk>, String>) {
        if let Ok(log) = log
            && Some(log.ident().cluster) == self.latched
        {
            self.unfinished = Some((node_name, log));
        }
    }

    /// All logs, including quarantined ones, sorted by directory name.
    #[must_use]
    pub fn found(&self) -> &[DiscoveredLog] {
        &self.found
    }

    /// The bootstrap node and initial state of an unfinished recovery, if any.
    #[must_use]
    pub fn unfinished(&self) -> Option<(&str, &State)> {
        let (node_name, log) = self.unfinished.as_ref()?;
        Some((node_name, log.state()))
    }

    /// Plans a recovery from the state `saved`, with the given `bootstrap_node`. They default to the state and the
    /// node of the most up-to-date log.
    ///
    /// # Errors
    /// [`RecoveryError`] if there is no usable state or bootstrap node.
    pub fn plan(
        &self,
        saved: Option<State>,
        bootstrap_node: Option<&BootstrapNode>,
    ) -> Result<Plan, RecoveryError> {
        let best = self.best();
        let node = best
            .as_ref()
            .ok()
            .map(|(found, _)| BootstrapNode::from(found.node()));
        let (from, log) = match saved {
            Some(state) => (Arc::new(state), None),
            None => {
                let (found, log) = best?;
                (Arc::clone(log.state()), Some(found.directory.clone()))
            }
        };
        let bootstrap_node = bootstrap_node.cloned().or(node);
        let bootstrap_node = bootstrap_node.ok_or_else(|| RecoveryError::NoFounder {
            known: member_names(&from),
        })?;
        let mut waiting = self.found.iter().filter(|found| found.is_waiting);
        if let Some(found) = waiting.find(|found| found.directory == bootstrap_node.name) {
            return Err(RecoveryError::Running {
                node: bootstrap_node.name,
                path: self.root.join("nodes").join(&found.directory),
            });
        }
        let recovery = Recovery {
            cluster: ClusterId(uuid::Uuid::new_v4().as_u128()),
            latched: self.latched,
            founder: bootstrap_node.joiner(&from),
        };
        // Validate now, before anything is modified.
        from.recover(recovery.clone())?;
        Ok(Plan {
            from,
            recovery,
            log,
        })
    }

    /// The most up-to-date log.
    pub(super) fn best(&self) -> Result<(&DiscoveredLog, &Orphan<RocksDisk>), RecoveryError> {
        let positions = self.order().map_err(RecoveryError::Several)?;
        let best = positions.first().map(|position| &self.found[*position]);
        best.and_then(|found| Some((found, found.log.as_ref().ok()?)))
            .ok_or_else(|| RecoveryError::NoLog {
                reasons: self.unusable_reasons(),
            })
    }

    /// Returns the indexes in `found` of the lost cluster's logs, most up to date first.
    fn order(&self) -> Result<Vec<usize>, Vec<ClusterId>> {
        let logs = self.found.iter().enumerate();
        let (positions, summary): (Vec<_>, Vec<_>) = logs
            .filter_map(|(position, found)| {
                let log = found.log.as_ref().ok()?;
                let summary = LogSummary {
                    cluster: log.ident().cluster,
                    supersedes: log.state().supersedes().to_vec(),
                    end: log.end(),
                    is_quarantined: found.is_aside(),
                };
                (summary.end.index > 0).then_some((position, summary))
            })
            .unzip();
        let order = order(self.latched, &summary)?;
        Ok(order
            .into_iter()
            .map(|summary| positions[summary])
            .collect())
    }

    /// Describes why each log is unusable.
    fn unusable_reasons(&self) -> String {
        let reasons = self.found.iter().map(|found| match &found.log {
            Ok(_) => format!(
                "{}: the node had not received any cluster state yet",
                found.directory
            ),
            Err(reason) => format!("{}: {reason}", found.directory),
        });
        let reasons: Vec<_> = reasons.collect();
        if reasons.is_empty() {
            return "no logs exist".into();
        }
        reasons.join("; ")
    }
}

fn member_names(state: &State) -> Vec<Arc<str>> {
    let members = state.members();
    let mut names: Vec<_> = members.map(|member| member.name.clone()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Lists the names of node directories, quarantined directories and drafts.
fn directory_names(entries: std::fs::ReadDir, nodes: &Path) -> Result<Vec<String>, RecoveryError> {
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| RecoveryError::Failed {
            path: nodes.to_owned(),
            error,
        })?;
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        let node_name = name.strip_prefix(DRAFT_PREFIX).unwrap_or(&name);
        let node_name = node_name
            .split_once('~')
            .map_or(node_name, |(node_name, _)| node_name);
        if Directory::new(nodes, node_name).is_ok() && entry.path().is_dir() {
            names.push(name);
        }
    }
    Ok(names)
}

/// Reads the log of a directory below `nodes`.
fn read(directory: String, nodes: &Path) -> Result<DiscoveredLog, RecoveryError> {
    let path = nodes.join(&directory).join("log");
    let (log, is_waiting) = if path.join("CURRENT").exists() {
        match RocksDisk::open_now(&path) {
            Ok(disk) => (Orphan::read(disk).map_err(|error| error.to_string()), false),
            // A waiting node is harmless: it can join only a cluster that still has a leader, and only while the latch
            // names that cluster.
            Err(RocksError::Held { path, .. }) if RocksDisk::is_unwritten(&path) => {
                (Err("the node is waiting to join".into()), true)
            }
            Err(RocksError::Held { path, .. }) => {
                let node = directory.trim_start_matches(DRAFT_PREFIX).to_owned();
                return Err(RecoveryError::Running { node, path });
            }
            Err(error) => (Err(error.to_string()), false),
        }
    } else {
        // Opening would create a database.
        (Err("the directory contains no Raft log".into()), false)
    };
    Ok(DiscoveredLog {
        directory,
        log,
        is_waiting,
        rating: None,
    })
}
