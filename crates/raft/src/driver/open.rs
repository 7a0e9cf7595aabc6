//! Driver startup: initializes the Raft log for a bootstrap or a join, and opens it.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::RawNode;

use super::injected_bug::InjectedBug;
use super::requests::Requests;
use super::{Driver, Election, Settings, purge};
use crate::disk::Disk;
use crate::event::Role;
use crate::log::{Ident, Log, OpenError};
use crate::snapshot::{self, BadSnapshot};
use gcache_core::topology::state::State;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// Index of the bootstrap snapshot. It is nonzero so that joining nodes need a snapshot: replaying the log alone would
/// not reveal the first voter.
const BOOTSTRAP_INDEX: u64 = 1;
/// Term of the bootstrap snapshot.
const BOOTSTRAP_TERM: u64 = 1;

impl<D: Disk> Driver<D> {
    /// Initializes `disk` for the bootstrap node of a cluster with the initial state `state`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn found(
        disk: &mut D,
        cluster: ClusterId,
        node: NodeId,
        state: &State,
    ) -> Result<(), OpenError> {
        let ident = Ident {
            cluster,
            node,
            incarnation: Incarnation(0),
        };
        let snapshot = snapshot::of(state, BOOTSTRAP_INDEX, BOOTSTRAP_TERM);
        Log::found(disk, &ident, &snapshot)
    }

    /// Initializes `disk` with an empty log for a joining node that was assigned the ID `node`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn join(disk: &mut D, cluster: ClusterId, node: NodeId) -> Result<(), OpenError> {
        let ident = Ident {
            cluster,
            node,
            incarnation: Incarnation(0),
        };
        Log::join(disk, &ident)
    }

    /// Opens the Raft log on `disk` and increments the node's incarnation.
    ///
    /// # Errors
    /// The disk is unreadable, empty or corrupt. The node must not use the log, because it may have lost votes or
    /// acknowledged entries. [`OpenError::Newer`] if a newer version wrote the log, which is left unchanged.
    pub fn open(disk: D, settings: Settings) -> Result<Self, OpenError> {
        let mut log = Log::read(disk)?;
        // Decode the state before incrementing the incarnation, so that a newer version's log is not modified.
        decode_state(&log)?;
        log.count_start()?;
        if settings.has_bug(InjectedBug::DiskErrorIgnored) {
            log.ignore_failures();
        }
        Self::of(log, settings)
    }

    /// Creates a driver for `log`. The incarnation must have been incremented, unless the driver will never run.
    pub(super) fn of(log: Log<D>, settings: Settings) -> Result<Self, OpenError> {
        let ident = log.ident().clone();
        let meta = log.snapshot_meta();
        let (applied, applied_term) = (meta.index, meta.term);
        let state = decode_state(&log)?;
        // Later entries are examined when they are applied, or replaced by a snapshot.
        let needs_purge =
            purge::is_in_state(&state) || purge::is_in_entries(log.retained_entries());
        let config = settings.raft_config(ident.node, applied);
        let logger = crate::logging::logger();
        let raw = RawNode::new(&config, log, &logger)
            .map_err(|error| OpenError::Corrupt(error.to_string()))?;
        let mut driver = Self {
            election: Election::new(settings.seed, settings.election_ticks),
            requests: Requests::new(ident.node, ident.incarnation, settings.pending_max),
            raw,
            settings,
            ident,
            state: Arc::new(state),
            applied,
            applied_term,
            snapshot_index: applied,
            role: Role::default(),
            ticks: 0,
            activity: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            compactions: Vec::new(),
            purge_after: needs_purge.then_some(applied),
            log_loss: None,
            fatal_error: None,
        };
        driver.election.pin(&mut driver.raw.raft);
        driver.offer_snapshot();
        Ok(driver)
    }
}

/// Decodes the state in the log's snapshot.
pub(crate) fn decode_state<D: Disk>(log: &Log<D>) -> Result<State, OpenError> {
    let meta = log.snapshot_meta();
    if meta.index == 0 {
        return Ok(State::unknown(log.ident().cluster));
    }
    snapshot::read(meta, log.snapshot_data()).map_err(|error| match error {
        BadSnapshot::Malformed(_) => OpenError::Corrupt(error.to_string()),
        BadSnapshot::Newer { found, known } => OpenError::Newer { found, known },
    })
}
