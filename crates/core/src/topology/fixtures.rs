//! State and command fixtures for topology tests.

use std::sync::Arc;
use std::time::Duration;

use crate::topology::commands::{
    COMMAND_VERSION, Change, Command, Joiner, SetGroups, SetStatus, SharedSettings,
};
use crate::topology::model::follow::Follow;
use crate::topology::model::group::{
    GroupDefinition, GroupSource, GroupValue, OnIsolated, OnOversize, OnPrimaryDown,
};
use crate::topology::model::member::{Member, MemberStatus, Zone};
use crate::topology::state::{BootstrapParams, State};
use gcache_types::ids::{ClusterId, Incarnation, NodeId};
use gcache_types::keys::KeyType;

/// Join metadata for node `n`, in one of three zones.
pub fn joiner(n: u64) -> Joiner {
    Joiner {
        name: format!("node-{n}").into(),
        host: format!("127.0.1.{n}").into(),
        raft_port: 7000,
        grpc_port: 8001,
        admin_port: 2112,
        zone: Zone::new(format!("zone-{}", n % 3)),
        weight: 1024,
        incarnation: Incarnation(1),
        version: 2,
        settings: SharedSettings::ours(),
        nonce: 0x1000 + n,
        leaves_on_term: false,
        cluster_name: None,
        votes_last: false,
    }
}

/// Join metadata for the first incarnation of node `name`. All such nodes share one address.
pub fn named(name: &str) -> Joiner {
    Joiner {
        name: name.into(),
        host: "127.0.0.1".into(),
        raft_port: 7000,
        grpc_port: 8001,
        admin_port: 2112,
        zone: Zone::new("a"),
        weight: 1,
        incarnation: Incarnation(1),
        version: COMMAND_VERSION,
        settings: SharedSettings::ours(),
        nonce: 0,
        leaves_on_term: false,
        cluster_name: None,
        votes_last: false,
    }
}

pub(super) fn founding() -> BootstrapParams {
    BootstrapParams {
        cluster: ClusterId(0x0123_4567_89ab_cdef_0011_2233_4455_6677),
        supersedes: vec![ClusterId(7), ClusterId(8)],
        settings: SharedSettings::ours(),
        first: joiner(1),
    }
}

/// A cluster of the members 1 to `count`, all up, which share the partitions evenly.
pub fn cluster(count: u64) -> State {
    let mut state = State::found(founding());
    for n in 2..=count {
        assert_eq!(
            state.apply(&Command::Join(joiner(n))),
            Ok(Change::Joined(NodeId(n)))
        );
        state.apply(&status(n, MemberStatus::Up)).unwrap();
    }
    if let Some(plan) = state.plan_assign() {
        state.apply(&plan).unwrap();
    }
    state
}

/// A command that sets the status of the first incarnation of member `id`.
pub fn status(id: u64, status: MemberStatus) -> Command {
    Command::SetStatus(SetStatus {
        id: NodeId(id),
        status,
        incarnation: Incarnation(1),
    })
}

/// A table group with a TTL of `ttl_s` seconds.
pub fn table_spec(table: &str, ttl_s: u64) -> GroupDefinition {
    GroupDefinition {
        source: GroupSource::table(table, "name", "score"),
        content_type: "text/plain".to_owned(),
        ttl: Duration::from_secs(ttl_s),
        ttl_jitter: 0.1,
        stale: Duration::from_millis(1500),
        stale_if_error: Duration::ZERO,
        negative_ttl: Duration::from_secs(5),
        error_ttl: Duration::from_millis(500),
        max_value_bytes: 1 << 20,
        on_isolated: OnIsolated::Serve,
        copies: 1,
        max_age: Duration::ZERO,
        admission: Default::default(),
        on_oversize: OnOversize::Serve,
        on_primary_down: OnPrimaryDown::Fail,
        follow: None,
        near_cache: false,
        memory_share: 1.0,
        tokens: Vec::new(),
        uuid_columns: 0,
        has_extended_syntax: false,
    }
}

/// A query group.
pub(super) fn query_spec(statement: &str) -> GroupDefinition {
    GroupDefinition {
        source: GroupSource::Query {
            statement: statement.to_owned(),
            key_type: KeyType::Bigint,
        },
        ..table_spec("unused", 60)
    }
}

/// A command that applies `upserts` and `removed` on top of revision `expected`.
pub(super) fn set_groups(
    expected: u64,
    upserts: &[(&str, GroupDefinition)],
    removed: &[&str],
) -> SetGroups {
    let upserts = upserts.iter();
    SetGroups {
        expected,
        upserts: upserts
            .map(|(name, definition)| (Arc::from(*name), definition.clone()))
            .collect(),
        removed: removed.iter().map(|name| Arc::from(*name)).collect(),
        at_unix_ms: 1_790_000_000_000 + expected,
        note: format!("after {expected}"),
    }
}

/// A cluster at the current version with members 1 to `count`, and the followed groups `a` and `b`.
#[cfg(test)]
pub(crate) fn following(count: u64) -> State {
    let mut state = cluster(count);
    for member in state.members.values_mut() {
        member.version = COMMAND_VERSION;
    }
    state.set_version(COMMAND_VERSION);
    let follow = Follow::default();
    let groups = ["a", "b"].map(|name| (name, table_spec(name, 60).with_follow(Some(&follow))));
    let set = super::commands::Command::SetGroups(set_groups(0, &groups, &[]));
    state.apply(&set).unwrap();
    state
}

impl State {
    /// A new cluster that supersedes no other, with the member `first`.
    pub fn founded(cluster: ClusterId, first: Joiner) -> Self {
        Self::found(BootstrapParams {
            cluster,
            supersedes: Vec::new(),
            settings: SharedSettings::ours(),
            first,
        })
    }
}

impl Command {
    /// Creates or replaces groups on top of revision `expected`, without a time or a note.
    pub fn upsert(expected: u64, upserts: Vec<(Arc<str>, GroupDefinition)>) -> Self {
        Self::SetGroups(SetGroups {
            expected,
            upserts,
            removed: Vec::new(),
            at_unix_ms: 0,
            note: String::new(),
        })
    }
}

impl Member {
    /// The member `node-ID` on loopback, with the weight 1.
    pub fn up(id: u64, zone: impl Into<Arc<str>>) -> Self {
        Self {
            id: NodeId(id),
            name: format!("node-{id}").into(),
            host: "127.0.0.1".into(),
            grpc_port: 8001,
            zone: Zone::new(zone),
            weight: 1,
            status: MemberStatus::Up,
        }
    }
}

impl GroupSource {
    /// A table source with one key column and one value column.
    #[must_use]
    pub fn table(table: &str, key_column: &str, value_column: &str) -> Self {
        Self::Table {
            table: table.to_owned(),
            key_columns: vec![key_column.to_owned()],
            value: GroupValue::Column(value_column.to_owned()),
            key_type: None,
        }
    }
}

impl GroupDefinition {
    /// Replaces the group's settings for following changes.
    pub fn with_follow(self, follow: Option<&Follow>) -> Self {
        Self {
            follow: follow.cloned(),
            ..self
        }
    }

    /// Sets whether frontends may cache the group's entries.
    pub fn with_near_cache(self, near_cache: bool) -> Self {
        Self { near_cache, ..self }
    }
}
