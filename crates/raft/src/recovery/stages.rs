//! Executes a recovery plan in crash-safe stages.
//!
//! The new log is built in a draft directory, and replacing the latch is the commit point. After a crash before that
//! point, the next run starts over. After a crash beyond it, starting nodes quarantine their logs and wait, and the
//! next run moves the draft into place.

use std::path::PathBuf;

use super::{LogInventory, Plan, Recovered, RecoveryError};
use crate::directory::{DRAFT_PREFIX, Directory};
use crate::driver::Driver;
use crate::latch::Root;
use crate::rocks::RocksDisk;
use gcache_core::topology::state::State;
use gcache_types::ids::{ClusterId, NodeId};

pub(super) type Stage = fn(&mut RecoveryRun) -> Result<(), RecoveryError>;

/// The stages, in execution order.
pub(super) const STAGES: [Stage; 5] = [
    RecoveryRun::clear,
    RecoveryRun::draft,
    RecoveryRun::latch,
    RecoveryRun::quarantine,
    RecoveryRun::adopt,
];

/// The index of the first stage after the commit point.
const FIRST_STAGE_AFTER_COMMIT: usize = 3;

/// A recovery in progress. It holds the locks of all logs.
pub(super) struct RecoveryRun {
    inventory: LogInventory,
    /// The bootstrap node's directory.
    directory: Directory,
    plan: Option<Plan>,
    state: Option<State>,
    quarantine_path: Option<PathBuf>,
}

impl LogInventory {
    /// Executes `plan`. Blocks. After a crash or an error, take a new survey, and either retry or finish the
    /// [unfinished](LogInventory::unfinished) recovery.
    ///
    /// # Errors
    /// [`RecoveryError::Begun`] if an earlier recovery is unfinished, or a file system error.
    pub fn recover(self, plan: Plan) -> Result<Recovered, RecoveryError> {
        let mut run = RecoveryRun::begin(self, plan)?;
        for stage in STAGES {
            stage(&mut run)?;
        }
        Ok(run.end())
    }

    /// Completes an unfinished recovery, or returns `None` if there is none. `id` is the bootstrap node that the
    /// operator specified, if any.
    ///
    /// # Errors
    /// [`RecoveryError::Begun`] if the recovery has a different bootstrap node, or a file system error.
    pub fn finish(self, id: Option<&str>) -> Result<Option<Recovered>, RecoveryError> {
        let Some(mut run) = RecoveryRun::resume(self, id)? else {
            return Ok(None);
        };
        for stage in &STAGES[FIRST_STAGE_AFTER_COMMIT..] {
            stage(&mut run)?;
        }
        Ok(Some(run.end()))
    }
}

impl RecoveryRun {
    pub(super) fn begin(inventory: LogInventory, plan: Plan) -> Result<Self, RecoveryError> {
        if let Some((name, _)) = &inventory.unfinished {
            return Err(RecoveryError::Begun {
                founder: name.clone(),
            });
        }
        Ok(Self {
            directory: Directory::new(&inventory.root, &plan.recovery.founder.name)?,
            inventory,
            plan: Some(plan),
            state: None,
            quarantine_path: None,
        })
    }

    fn resume(
        mut inventory: LogInventory,
        id: Option<&str>,
    ) -> Result<Option<Self>, RecoveryError> {
        let Some((name, log)) = inventory.unfinished.take() else {
            return Ok(None);
        };
        if id.is_some_and(|id| id != name) {
            return Err(RecoveryError::Begun { founder: name });
        }
        Ok(Some(Self {
            directory: Directory::new(&inventory.root, &name)?,
            inventory,
            plan: None,
            state: Some(State::clone(log.state())),
            quarantine_path: None,
        }))
    }

    /// Deletes unpublished drafts.
    fn clear(&mut self) -> Result<(), RecoveryError> {
        let nodes = self.inventory.root.join("nodes");
        let Ok(entries) = std::fs::read_dir(nodes) else {
            return Ok(());
        };
        for entry in entries.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if let Some(node_name) = name.strip_prefix(DRAFT_PREFIX) {
                Directory::new(&self.inventory.root, node_name)?
                    .draft()
                    .erase()?;
            }
        }
        Ok(())
    }

    /// Bootstraps the new cluster in a draft directory, which nodes ignore.
    fn draft(&mut self) -> Result<(), RecoveryError> {
        let Some(plan) = &self.plan else {
            return Ok(());
        };
        let draft = self.directory.draft();
        draft.create()?;
        let mut recovery = plan.recovery.clone();
        recovery.founder.nonce = draft.nonce()?;
        let cluster = recovery.cluster;
        let state = plan.from.recover(recovery)?;
        let mut disk = RocksDisk::open_now(&draft.log())?;
        Driver::found(&mut disk, cluster, bootstrap_node_id(&state), &state)?;
        self.state = Some(state);
        Ok(())
    }

    /// Publishes the new cluster. This is the commit point.
    fn latch(&mut self) -> Result<(), RecoveryError> {
        Ok(Root::open(&self.inventory.root)?.replace(self.cluster())?)
    }

    /// Quarantines the bootstrap node's current directory, if it has one.
    fn quarantine(&mut self) -> Result<(), RecoveryError> {
        // Release the old log's lock. The log is no longer needed.
        let path = self.directory.path();
        let name = path.file_name().map(|name| name.to_string_lossy());
        let name = name.unwrap_or_default().into_owned();
        self.inventory.found.retain(|found| found.directory != name);
        if path.symlink_metadata().is_ok() {
            let reason = format!("the cluster was recovered as {}", self.cluster());
            self.quarantine_path = Some(self.directory.set_aside(&reason)?);
        }
        Ok(())
    }

    /// Renames the draft to the bootstrap node's directory.
    fn adopt(&mut self) -> Result<(), RecoveryError> {
        Ok(self.directory.adopt(&self.directory.draft())?)
    }

    fn cluster(&self) -> ClusterId {
        let state = self.state.as_ref();
        state.expect("the draft stage has run").cluster()
    }

    fn end(self) -> Recovered {
        let state = self.state.expect("the draft stage has run");
        Recovered {
            founder: bootstrap_node_id(&state),
            state,
            aside: self.quarantine_path,
        }
    }
}

/// Returns the ID of a recovered cluster's only member.
fn bootstrap_node_id(state: &State) -> NodeId {
    let id = state.members().next().map(|member| member.id);
    id.expect("a recovered cluster has one member")
}
