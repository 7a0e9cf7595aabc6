//! The database that all members load from and follow, and the members' reports of other databases. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use gcache_types::ids::{Incarnation, NodeId};

/// The maximum length of an identity's name, and of its schemas.
pub const MAX_TEXT_BYTES: usize = 256;

/// The properties of a session that determine which rows a query returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseIdentity {
    /// PostgreSQL's system identifier; 0 if the role may not read it.
    pub system_id: i64,
    /// The database's OID in `pg_database`.
    pub oid: u32,
    /// Only for messages: a renamed database keeps its identity.
    pub name: Arc<str>,
    /// The schemas of the search path that exist and that the role may use.
    pub schemas: Arc<str>,
    /// `None` if the URL accepts any server of the database, or the timeline cannot be read.
    pub server: Option<ServerRun>,
}

/// One run of a primary, from its start to its shutdown. A restored disk snapshot differs from its source only in this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerRun {
    /// The WAL timeline that the primary writes.
    pub timeline: u32,
    /// The server's start time, in microseconds since the Unix epoch.
    pub started_at_unix_us: i64,
}

impl DatabaseIdentity {
    /// Whether both are the same database and schemas, though possibly on different servers.
    pub fn has_same_tables(&self, other: &Self) -> bool {
        self.has_same_database(other) && self.schemas == other.schemas
    }

    /// Whether the system identifier and the database OID are equal.
    pub fn has_same_database(&self, other: &Self) -> bool {
        (self.system_id, self.oid) == (other.system_id, other.oid)
    }

    /// Whether the database, the schemas and the server run are equal. The name is ignored.
    pub fn is_same(&self, other: &Self) -> bool {
        self.has_same_tables(other) && self.server == other.server
    }

    /// Whether a session with this identity may be used in a cluster that has adopted `adopted`.
    pub fn matches(&self, adopted: &Self) -> bool {
        self.has_same_tables(adopted) && (self.server.is_none() || self.server == adopted.server)
    }

    /// Whether this is the same database as `earlier`, on a higher timeline.
    pub fn is_promotion_of(&self, earlier: &Self) -> bool {
        self.has_same_tables(earlier) && self.timeline() > earlier.timeline()
    }

    /// The server's timeline; 0 if it is unknown.
    pub fn timeline(&self) -> u32 {
        self.server.map_or(0, |server| server.timeline)
    }

    /// A noun phrase for how this differs from `expected`. It omits the schemas, which can reveal the role's name.
    pub fn difference(&self, expected: &Self) -> String {
        if self.system_id != expected.system_id {
            let (found, expected) = (self.system_id, expected.system_id);
            format!("another PostgreSQL cluster (system identifier {found} instead of {expected})")
        } else if self.oid != expected.oid {
            format!(
                "another database ({:?} with OID {} instead of {:?} with OID {})",
                self.name, self.oid, expected.name, expected.oid
            )
        } else if self.schemas != expected.schemas {
            "other schemas (the search_path differs, or the role's USAGE of its schemas)".to_owned()
        } else {
            "another server with the same system identifier, such as a restored copy".to_owned()
        }
    }

    /// Whether the texts are within their size limit, and the timeline, if known, is not 0.
    pub fn is_valid(&self) -> bool {
        self.name.len() <= MAX_TEXT_BYTES
            && self.schemas.len() <= MAX_TEXT_BYTES
            && self.server.is_none_or(|server| server.timeline > 0)
    }
}

/// What a process knows about the relation between a new identity and the adopted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// The process has never used the adopted identity, so its URL may be wrong.
    Unknown,
    /// The same URL led to the adopted identity before.
    Successor,
    /// A successor that was already running when the adopted server last responded, and so is no restart of it.
    Overlap,
}

/// A member's statement that its logins do not reach the adopted identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The member cannot tell, usually because it cannot log in.
    Abstains,
    /// The member's logins reach this identity instead.
    Other(DatabaseIdentity, Continuity),
}

/// A finding, which is void once its member has restarted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The run of the member that made the report.
    pub incarnation: Incarnation,
    /// What the member's logins reach.
    pub finding: Finding,
}

/// The replicated state of the database identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentityState {
    /// `None` until the first adoption, and after an accepted restore.
    pub adopted: Option<DatabaseIdentity>,
    /// Increases whenever `adopted` is set or cleared, which voids all reports.
    pub round: u64,
    /// A member without a report is assumed to use `adopted`.
    pub reports: BTreeMap<NodeId, Report>,
    /// Increases when a member finds a database server that is shutting down.
    pub shutdowns: u64,
}

impl IdentityState {
    /// The finding of this incarnation of a member.
    pub fn finding(&self, node: NodeId, incarnation: Incarnation) -> Option<&Finding> {
        let report = self.reports.get(&node)?;
        (report.incarnation == incarnation).then_some(&report.finding)
    }

    /// Sets or clears the adopted identity, and voids all reports.
    pub(crate) fn begin_round(&mut self, adopted: Option<DatabaseIdentity>) {
        self.adopted = adopted;
        self.round += 1;
        self.reports.clear();
    }
}

#[cfg(any(test, feature = "testing"))]
impl DatabaseIdentity {
    /// The database `app` on timeline 1 of a server that started at `started_at_unix_us`.
    pub fn example(started_at_unix_us: i64) -> Self {
        Self {
            system_id: 7,
            oid: 16_384,
            name: "app".into(),
            schemas: "{public}".into(),
            server: Some(ServerRun {
                timeline: 1,
                started_at_unix_us,
            }),
        }
    }
}
