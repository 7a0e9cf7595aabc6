//! A frontend's near cache with stream leases, on the production `Tracker`, `Holder` and `Store`.
//!
//! No invalidation waits for its recall here, so the staleness bound rests on the grants alone, and a token on the
//! announced positions. A move or a restart ends the former owner's lease at once, because the ownership simulation shows
//! that its successor waits for that.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use gcache_core::changes::{After, PartitionSet};
use gcache_core::near_cache::{
    self, Announcements, Covered, Holder, Loan, LookupResult, MAX_TERM_MS, Renewal, Store, Tracker,
    Validity,
};
use gcache_core::ownership::LeaseState;
use gcache_types::hash::{KeyHash, PARTITIONS};
use gcache_types::ids::{Epoch, GroupId, Millis, Partition};

use super::bugs::Bug;
use super::database::ROWS;
use super::oracle::Expectation;
use super::reads::{Key, Payload};
use super::statements::VERSION_ROWS;
use super::world::{ACCOUNTS, LOAD_ENDS, NODES, ORDERS, World};
use crate::dice::Dice;
use crate::queue::{MILLISECOND, Micros};

const RENEWAL_INTERVAL: Micros = MAX_TERM_MS / 4 * MILLISECOND;

/// Longer than a history.
const TTL_MS: u64 = 60_000;

/// The frontend and both ends of its streams. It only observes the rest of the history, and has its own RNG.
pub(super) struct NearCache {
    dice: Dice,
    /// The rate of the frontend's clock, in thousandths.
    clock_rate: u64,
    store: Store<Stored>,
    /// By node.
    streams: Vec<Stream>,
    /// The partitions that any barrier has left out. They stand for all in the search for a complete barrier.
    were_pending: BTreeSet<Partition>,
}

/// An entry, and the position that has been announced for its lease.
struct Stored(Payload, Rc<Cell<Covered>>);

struct Stream {
    tracker: Tracker,
    /// The epoch of the tracker's last reset.
    epoch: Epoch,
    announcements: Announcements,
    holder: Holder,
    /// Shared with the entries since the holder's last reset.
    covered: BTreeMap<GroupId, Rc<Cell<Covered>>>,
    /// When the last update arrives. Later ones stay behind it.
    busy_until: Micros,
    /// Until when the task that resets the tracker is held up.
    reset_stalled_until: Micros,
}

impl Stream {
    fn new(epoch: Epoch) -> Self {
        Self {
            tracker: Tracker::new(epoch),
            epoch,
            announcements: Announcements::default(),
            holder: Holder::default(),
            covered: BTreeMap::new(),
            busy_until: 0,
            reset_stalled_until: 0,
        }
    }
}

impl NearCache {
    pub(super) fn new(seed: u64, epoch: Epoch) -> Self {
        let mut dice = Dice::new(!seed);
        Self {
            clock_rate: dice.within(990..1011),
            dice,
            store: Store::new(1 << 16, 0),
            streams: (0..NODES).map(|_| Stream::new(epoch)).collect(),
            were_pending: [Partition(0)].into(),
        }
    }

    pub(super) fn record_pending(&mut self, pending: &PartitionSet) {
        let bytes = (0..).step_by(8).zip(pending.as_bytes());
        let firsts = bytes.filter_map(|(first, byte)| (*byte != 0).then_some(first));
        let candidates = firsts.flat_map(|first| (first..first + 8).map(Partition));
        (self.were_pending).extend(candidates.filter(|it| pending.contains(*it)));
    }

    /// Ends the lease of a node that has lost a shard.
    pub(super) fn end_lease(&mut self, node: usize) {
        self.streams[node].holder.reset();
        self.streams[node].covered.clear();
    }

    /// Replaces the stream of a node that has restarted.
    pub(super) fn reconnect(&mut self, node: usize, epoch: Epoch) {
        self.streams[node] = Stream::new(epoch);
    }

    /// A delay of the frontend or the network: mostly short, and rarely up to `longest_ms`.
    fn delay(&mut self, longest_ms: u64) -> Micros {
        let limit_ms = if self.dice.chance(50) { longest_ms } else { 1 };
        self.dice.within(50..limit_ms * MILLISECOND)
    }
}

/// Calls `operation` with the key as the near cache takes it.
fn with_key<T>(
    key: Key,
    digest: Option<u128>,
    operation: impl FnOnce(&near_cache::Key<'_>) -> T,
) -> T {
    let mut bytes = key.bytes().to_vec();
    let hash = KeyHash::of(key.group, &bytes);
    if let Some(digest) = digest {
        bytes.extend(digest.to_be_bytes());
    }
    operation(&near_cache::Key {
        group: key.group,
        key: &bytes,
        hash,
    })
}

impl World {
    fn frontend_clock(&self) -> Millis {
        Millis(self.now() * self.near.clock_rate / 1000 / MILLISECOND)
    }

    /// Looks a read up in the near cache. The thread may be descheduled after it has read the clock.
    pub(super) fn read_near_cache(
        &mut self,
        key: Key,
        after: Option<After>,
        expected: Expectation,
    ) {
        let (now, delay) = (self.frontend_clock(), self.near.delay(100));
        let node = self.near.dice.within(0..NODES as u64) as usize;
        let epoch = self.nodes[node].applied.view.epoch();
        self.later(delay, move |world| {
            let found = with_key(key, None, |key| {
                world.near.store.get(key, now, |entry, age| {
                    let is_usable = world.satisfies(entry.value(), epoch, after);
                    is_usable.then_some((entry.value().0, age))
                })
            });
            if let LookupResult::Hit(Some((Payload::Row(value), age_ms))) = found {
                world.count("near-cache hit");
                if age_ms > MAX_TERM_MS {
                    world.count("renewed near-cache hit");
                }
                if after.is_some() {
                    world.count("near-cache token hit");
                }
                world.oracle.check(value, expected, false);
            }
        });
    }

    /// Looks up a version or a result, for a frontend with the view of `epoch`.
    pub(super) fn find_in_near_cache(
        &self,
        (key, digest): (Key, Option<u128>),
        epoch: Epoch,
        after: Option<After>,
    ) -> Option<Payload> {
        let (store, now) = (&self.near.store, self.frontend_clock());
        with_key(key, digest, |key| {
            store.peek(key, now, |entry, _| {
                (self.satisfies(entry.value(), epoch, after)).then_some(entry.value().0)
            })?
        })
    }

    fn satisfies(&self, stored: &Stored, epoch: Epoch, after: Option<After>) -> bool {
        match after {
            _ if self.has(Bug::NearCacheForToken) => true,
            None => true,
            Some(After::Now) => false,
            Some(After::Position(position)) => stored.1.get().includes(Covered { epoch, position }),
        }
    }

    /// Announces the node's position after it has served a read with a token.
    pub(super) fn announce(&mut self, node: usize, group: GroupId) {
        let coverage = &self.nodes[node].coverage;
        let Some(position) = coverage.highest() else {
            return;
        };
        let covers =
            |partition: &Partition| coverage.covers(&self.scope(node, group, *partition), position);
        let is_complete = if self.has(Bug::PartialBarrierAnnounced) {
            covers(&Partition(0))
        } else {
            self.near.were_pending.iter().all(covers)
        };
        let mut epoch = self.nodes[node].applied.view.epoch();
        if self.has(Bug::AnnouncementBeforeReset) {
            epoch = self.near.streams[node].epoch;
        }
        let stream = &mut self.near.streams[node];
        if is_complete
            && (stream.announcements).offer(group, Covered { epoch, position }, stream.epoch)
        {
            self.send_update(node, !self.has(Bug::AnnouncementBeforeRecalls));
        }
    }

    /// Lends an unmarked hit, if the frontend wants it.
    pub(super) fn fill_near_cache(&mut self, node: usize, key: Key, value: Payload) {
        if ![ACCOUNTS, ORDERS].contains(&key.group) || !self.acts_as_owner(node, key) {
            return;
        }
        let (sent_at, now) = (self.frontend_clock(), self.clock(node));
        let epoch = self.nodes[node].applied.view.epoch();
        let NearCache { store, streams, .. } = &mut self.near;
        let Stream {
            tracker,
            holder,
            covered,
            ..
        } = &mut streams[node];
        with_key(key, value.digest(), |key| {
            if store.get(key, sent_at, |_, _| ()) == LookupResult::Wanted {
                let fill = holder.begin_fill(key.hash, sent_at);
                let loan = tracker.lend(key.hash, epoch, 100, now).then_some(Loan {
                    value: Stored(value, Rc::clone(covered.entry(key.group).or_default())),
                    inline: &[],
                    bytes: 0,
                    ttl_ms: TTL_MS,
                });
                holder.finish_fill(fill, key, loan, store);
            }
        });
    }

    /// Queues a recall, which travels with the next grant or announcement.
    pub(super) fn recall(&mut self, node: usize, key: Key) {
        let now = self.clock(node);
        let tracker = &mut self.near.streams[node].tracker;
        with_key(key, None, |key| tracker.recall(key.hash, now));
    }

    /// Resets the node's tracker for a view that it has applied. Another task does that, and may be late.
    pub(super) fn reset_tracker(&mut self, node: usize) {
        let now = self.now();
        let stalled_until = &mut self.near.streams[node].reset_stalled_until;
        if self.near.dice.chance(50) {
            *stalled_until = now + self.near.dice.within(500..2500) * MILLISECOND;
        }
        let delay = stalled_until.saturating_sub(now) + self.near.delay(30);
        self.on_node(node, delay, move |world| {
            let (epoch, now) = (world.nodes[node].applied.view.epoch(), world.clock(node));
            let stream = &mut world.near.streams[node];
            if stream.epoch != epoch {
                stream.epoch = epoch;
                stream.tracker.reset(epoch, now);
            }
        });
    }

    /// Renews the lease of the stream to a node, and schedules the next renewal.
    pub(super) fn renew_lease(&mut self, node: usize) {
        if self.now() < LOAD_ENDS {
            self.later(RENEWAL_INTERVAL, move |world| world.renew_lease(node));
        }
        let renewal = Renewal {
            sent_at: self.frontend_clock(),
            term_ms: MAX_TERM_MS,
        };
        let delay = self.near.delay(300);
        self.on_node(node, delay, move |world| world.grant_lease(node, renewal));
    }

    fn grant_lease(&mut self, node: usize, renewal: Renewal) {
        let (validity, now) = (self.validity(node), self.clock(node));
        let stream = &mut self.near.streams[node];
        stream.tracker.renew(renewal, &validity, now);
        stream.announcements.forget_sent();
        self.send_update(node, true);
    }

    fn send_update(&mut self, node: usize, has_recalls: bool) {
        let (process, sent) = (self.nodes[node].process, self.now());
        let longest_ms = if self.near.streams[node].tracker.is_update_due() {
            1000
        } else {
            20
        };
        let arrival = sent + self.near.delay(longest_ms);
        let stream = &mut self.near.streams[node];
        let update = has_recalls.then(|| stream.tracker.take_update()).flatten();
        let announced = stream.announcements.take(stream.epoch);
        if update.is_none() && announced.is_empty() {
            return;
        }
        stream.busy_until = stream.busy_until.max(arrival);
        let delay = stream.busy_until - sent;
        self.later(delay, move |world| {
            if world.nodes[node].process != process {
                return;
            }
            let stream = &mut world.near.streams[node];
            if let Some(update) = update {
                if update.is_reset {
                    stream.covered.clear();
                }
                stream.holder.apply(update, &world.near.store);
            }
            for (group, covered) in announced {
                stream.covered.entry(group).or_default().set(covered);
            }
        });
    }

    fn validity(&self, node: usize) -> Validity {
        let (applied, coverage) = (&self.nodes[node].applied, &self.nodes[node].coverage);
        let rows = if self.statements.is_enabled {
            VERSION_ROWS
        } else {
            ROWS
        };
        let current_until = |group| {
            let partitions = (0..rows).map(|row| Key { group, row, id: 0 }.partition());
            let all = if self.statements.has_admissions && group == ACCOUNTS {
                PARTITIONS
            } else {
                0
            };
            let partitions = partitions.chain((0..all as u16).map(Partition));
            let owned = partitions.filter(|partition| applied.owner(*partition) == node);
            let until = coverage.all_current_until(&self.scope(node, group, Partition(0)), owned);
            (group, until.unwrap_or(Millis(0)))
        };
        let mut validity = Validity {
            epoch: applied.view.epoch(),
            lease: LeaseState {
                until: Millis(u64::MAX),
                settled: applied.view.epoch(),
            },
            max_term_ms: MAX_TERM_MS,
            groups: [ACCOUNTS, ORDERS].map(current_until).into(),
        };
        match self.bug {
            Some(Bug::GrantIgnoresCoverage) => validity.groups.clear(),
            Some(Bug::GrantBeforeReset) => validity.epoch = self.near.streams[node].epoch,
            _ => {}
        }
        validity
    }
}
