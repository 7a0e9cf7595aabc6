//! A member: its state, its clock and its duties as an owner.

use std::collections::BTreeMap;
use std::sync::Arc;

use gcache_core::cache::{Cache, Limits, Request, Role, Stamps};
use gcache_core::ownership::replica_fences::Fences;
use gcache_core::ownership::{Authority, LeaseState};
use gcache_core::topology::lease::Lease;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::moves::MoveReport;
use gcache_core::topology::view::{PartitionRole, Route, View};
use gcache_types::ids::{Generation, Incarnation, Millis, NodeId, Partition, Tenure};

use super::copies::FOR_EVER;
use super::reads::Waiting;
use super::replicas::{Connections, FENCED_KEYS};
use super::slips::Slip;
use super::stream::Gone;
use super::world::{GROUP, World};
use crate::queue::{MILLISECOND, Micros};

/// Clock rates, in millionths of real time.
const RATES: [u64; 3] = [990_000, 1_010_000, 1_000_000];

/// The reading of a clock with this pace.
pub(super) fn clock(pace: u64, now: Micros) -> Millis {
    let rate = RATES[(pace % RATES.len() as u64) as usize];
    Millis(100_000 + now * rate / 1_000_000 / MILLISECOND)
}

/// How far the clocks of the first members are ahead: none, a day, and more than the longest lifetime of an entry.
const AHEAD_MS: [u64; 3] = [0, 86_400_000, 1 << 32];

pub(super) struct Member {
    pub(super) id: u64,
    pub(super) start: u64,
    /// Which of [`RATES`] its clock has.
    pace: u64,
    /// When its process started, and what its clock showed then.
    origin: (Micros, Millis),
    pub(super) cache: Cache,
    pub(super) lease: Lease,
    pub(super) view: Arc<View>,
    pub(super) index: usize,
    pub(super) report: MoveReport,
    pub(super) paused_until: Micros,
    /// The source and tenure of each incoming partition.
    pub(super) came_from: BTreeMap<Partition, (u64, Tenure)>,
    /// The partitions that this member handed over.
    pub(super) gone: BTreeMap<Partition, Gone>,
    pub(super) waiting: Vec<Waiting>,
    pub(super) fences: Fences,
    /// A query for the primary's WAL position is pending.
    pub(super) is_asking: bool,
    pub(super) connections: Connections,
    /// The time on its clock when the near-cache leases of earlier starts have expired.
    pub(super) earlier_leases_end: Option<Millis>,
}

impl Member {
    /// A process that starts at `now`. After a restart its clock shows 0, as if it had no offset.
    pub(super) fn new(seed: u64, id: u64, start: u64, view: Arc<View>, now: Micros) -> Self {
        let ahead_ms = AHEAD_MS[((seed / 3).wrapping_add(id) % 3) as usize];
        let limits = Limits {
            memory_bytes: 1 << 20,
            max_waiters_per_key: 100,
            max_waiters_per_group: 1_000,
            max_waiters: 2_000,
        };
        let mut lease = Lease::new(NodeId(id), Incarnation(start));
        // Another simulator covers its connections.
        lease.connects(gcache_core::topology::connections::Connections {
            keeps_to: gcache_types::ids::Epoch(u64::MAX),
            wanted: 0,
        });
        Self {
            id,
            start,
            pace: seed.wrapping_add(id),
            origin: (now, Millis(if start == 1 { ahead_ms } else { 0 })),
            cache: Cache::new(limits),
            lease,
            view,
            index: 0,
            report: MoveReport::default(),
            paused_until: 0,
            came_from: BTreeMap::new(),
            gone: BTreeMap::new(),
            waiting: Vec::new(),
            fences: Fences::new(FENCED_KEYS),
            is_asking: false,
            connections: Connections::default(),
            earlier_leases_end: None,
        }
    }

    /// Reports its current view, without which it gets no lease.
    pub(super) fn reports(&mut self) {
        let since = self.view.latest_since(NodeId(self.id));
        self.lease.applied(self.view.epoch(), since);
    }

    /// The reading of its clock.
    pub(super) fn clock(&self, now: Micros) -> Millis {
        let (started, origin) = self.origin;
        origin.plus(clock(self.pace, now).since(clock(self.pace, started)))
    }

    /// Its standing in a partition, according to its own view.
    pub(super) fn standing(&self, partition: Partition) -> PartitionRole {
        self.view.standing(NodeId(self.id), partition)
    }

    pub(super) fn group(&self) -> &CacheGroup {
        self.view
            .cache_group_by_name(GROUP)
            .expect("the group exists")
    }

    pub(super) fn stamps(&self, partition: Partition, slip: Option<Slip>) -> Stamps {
        stamps(&self.view, partition, slip)
    }

    pub(super) fn lease_state(&self) -> LeaseState {
        LeaseState::from(&self.lease)
    }

    /// Its duty as `role` on `route`.
    pub(super) fn duty(&self, role: Role, route: &Route, now: Micros) -> Authority {
        self.lease_state().duty(role, route, self.clock(now))
    }
}

/// The stamps of valid entries in a partition under a view, as altered by the injected bug.
pub(super) fn stamps(view: &View, partition: Partition, slip: Option<Slip>) -> Stamps {
    let group = view.cache_group_by_name(GROUP).expect("the group exists");
    let stamps = view.stamps_of(partition, group);
    match slip {
        Some(Slip::NoTenure) => Stamps {
            tenure: Tenure(1),
            inherits: None,
            copies: None,
            ..stamps
        },
        Some(Slip::CopiesForEver) => Stamps {
            inherits: stamps.inherits.map(|_| FOR_EVER),
            copies: stamps.copies.map(|_| FOR_EVER),
            ..stamps
        },
        Some(Slip::GenerationRolledBack) => Stamps {
            generation: Generation(1 + stamps.generation.0 % 2),
            ..stamps
        },
        _ => stamps,
    }
}

impl World {
    pub(super) fn request<'a>(
        &self,
        member: &Member,
        key: usize,
        bytes: &'a [u8],
        role: Role,
    ) -> Request<'a> {
        Request {
            group: self.group(),
            key: bytes,
            hash: self.hash(key),
            role,
            stamps: member.stamps(self.partition(key), self.slip),
            now: member.clock(self.now()),
        }
    }
}
