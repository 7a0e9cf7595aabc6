//! The status that the reader publishes for `gcache changes status`.

use std::collections::BTreeMap;
use std::time::Duration;

use gcache_core::changes::Lsn;
use gcache_postgres::changes::BlockingTransaction;
use gcache_rpc::changes::{SpareStatus, wire};
use gcache_types::ids::{GroupId, as_millis};

/// The state of the reader and its replication stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReaderStatus {
    pub(crate) term: u64,
    pub(crate) phase: Phase,
    /// Why the reader is not streaming, with the remedy.
    pub(crate) problem: Option<String>,
    pub(crate) slot: Option<String>,
    pub(crate) received: Option<Lsn>,
    pub(crate) confirmed: Option<Lsn>,
    pub(crate) lag: Option<Duration>,
    pub(crate) retained_bytes: Option<u64>,
    pub(crate) max_retained_bytes: u64,
    pub(crate) pending_bytes: u64,
    pub(crate) spare: SpareStatus,
    /// Open transactions that delay the creation of a slot or the start of a group, or that retain WAL.
    pub(crate) blocking: Vec<BlockingTransaction>,
    pub(crate) groups: BTreeMap<GroupId, GroupStatus>,
}

/// The reader's lifecycle phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Connecting,
    CreatingSlot,
    Streaming,
    Stopped,
}

/// Whether the reader follows a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupStatus {
    Following,
    Starting { waits_for: String },
    Failed { reason: String },
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Self::Connecting => "connecting",
            Self::CreatingSlot => "creating_slot",
            Self::Streaming => "streaming",
            Self::Stopped => "stopped",
        }
    }
}

impl From<ReaderStatus> for wire::ReaderStatus {
    fn from(status: ReaderStatus) -> Self {
        let transaction = |transaction: BlockingTransaction| wire::BlockingTransaction {
            pid: transaction.pid,
            xid: transaction.xid,
            age_ms: transaction.age.map(as_millis),
            application: transaction.application,
        };
        let group = |(id, group): (GroupId, GroupStatus)| {
            use wire::group_status::State;
            let (state, detail) = match group {
                GroupStatus::Following => (State::Following, String::new()),
                GroupStatus::Starting { waits_for } => (State::Starting, waits_for),
                GroupStatus::Failed { reason } => (State::Failed, reason),
            };
            wire::GroupStatus {
                group: id.0,
                state: state.into(),
                detail,
            }
        };
        Self {
            term: status.term,
            phase: status.phase.name().into(),
            problem: status.problem,
            slot: status.slot,
            received_lsn: status.received.map(|lsn| lsn.0),
            confirmed_lsn: status.confirmed.map(|lsn| lsn.0),
            lag_ms: status.lag.map(as_millis),
            retained_bytes: status.retained_bytes,
            max_retained_bytes: status.max_retained_bytes,
            pending_bytes: status.pending_bytes,
            spare: Some(status.spare.into()),
            blocking: status.blocking.into_iter().map(transaction).collect(),
            groups: status.groups.into_iter().map(group).collect(),
        }
    }
}
