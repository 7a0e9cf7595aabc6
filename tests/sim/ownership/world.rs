//! One history: clients, members and a leader, driven by one event queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gcache_core::cache::LoadPermit;
use gcache_core::topology::Refusal;
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::timing::DOWN_MS;
use gcache_core::topology::state::State;
use gcache_core::topology::view::View;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, NodeId, Partition};

use super::Seen;
use super::call::Call;
use super::carry::Carried;
use super::faults::Fault;
use super::member::Member;
use super::near_cache::{self, NearCaches};
use super::office::Office;
use super::oracle::Oracle;
use super::replicas::Database;
use super::slips::Slip;
use super::stream::Stream;
use super::times;
use crate::cluster;
use crate::dice::Dice;
use crate::queue::{MILLISECOND, Micros, Queue};

/// How many keys there are.
pub(super) const KEYS: usize = 5;

/// The group of the keys.
pub(super) const GROUP: &str = "scores";

/// In one in this many histories, partitions are handed over cold.
const COLD_ONE_OF: u64 = 7;

/// In a calm history, the keys from this one on are rarely written.
const FIRST_QUIET_KEY: usize = 2;

/// The number of frontends. Each one's view lags independently.
pub(super) const FRONTENDS: u64 = 2;

/// The retry interval for delivering an epoch to a member or a frontend.
const LEARN_EVERY: Micros = 30 * MILLISECOND;

/// How long the first leader leads before clients start, so that no other leader's grant can still be valid.
pub(super) const WARM_UP: Micros = (DOWN_MS + 500) * MILLISECOND;

/// A simulation event.
pub(super) enum Happening {
    /// A client reads.
    Ask,
    /// A client changes a row, and deletes its key.
    Change,
    /// A call arrives.
    Arrive(Call),
    /// A member polls whether a delete is complete.
    Told(u64, u64, Call),
    /// A row is read for a load.
    ReadRow(u64),
    /// A load ends.
    Loaded(u64),
    /// A member or a frontend receives a committed epoch.
    Learn { who: Who, start: u64, index: usize },
    /// A member's lease tick.
    Lease { member: u64, start: u64 },
    /// The leader's tick.
    Office,
    /// The leader's quorum round completes.
    Round(gcache_core::topology::leader::interface::LeadershipCheck),
    /// A message between members.
    Carried(Carried),
    /// A member polls whether it may report a view.
    Report(near_cache::Report),
    /// Something happens on the lease stream with this ID.
    NearCache(usize, near_cache::Event),
    /// The database replicas replay WAL.
    Replay,
    /// This start of a member queries the primary's WAL position.
    Position(u64, u64, u64),
    /// A member fences a key, too late.
    Fence(u64, usize),
    /// A fault is injected.
    Fault,
    /// A fault ends.
    Mend(Fault),
}

/// Which frontends have a near cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NearCacheUse {
    None,
    AllButFirst,
    All,
}

impl NearCacheUse {
    fn of(seed: u64, slip: Option<Slip>) -> Self {
        match slip {
            Some(slip) if slip.is_about_stream_leases() => Self::All,
            Some(_) => Self::None,
            None => [Self::AllButFirst, Self::None, Self::All][(seed % 3) as usize],
        }
    }
}

/// A consumer of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Who {
    Member(u64),
    Frontend(u64),
}

/// A load in flight.
pub(super) struct Load {
    pub(super) member: u64,
    pub(super) start: u64,
    pub(super) key: usize,
    pub(super) lead: Option<LoadPermit>,
    pub(super) began: Micros,
    /// The row version that it read.
    pub(super) version: u64,
    /// A peek at the old owner is pending.
    pub(super) is_peeking: bool,
}

pub(super) struct World {
    pub(super) dice: Dice,
    pub(super) queue: Queue<Happening>,
    pub(super) slip: Option<Slip>,
    /// Whether operators sometimes enable standby copies.
    pub(super) is_copied: bool,
    /// Whether operators sometimes change the lease timing.
    pub(super) are_times_set: bool,
    pub(super) log: Vec<(Arc<State>, Arc<View>)>,
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) frontends: BTreeMap<u64, usize>,
    /// Until when each frontend receives no new epoch.
    pub(super) stuck_until: BTreeMap<u64, Micros>,
    pub(super) near_cache_use: NearCacheUse,
    pub(super) near: NearCaches,
    pub(super) seed: u64,
    pub(super) office: Office,
    /// Whether partitions that get another owner are handed over warm.
    pub(super) is_warm: bool,
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) loads: BTreeMap<u64, Load>,
    /// The cut links.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// The current row versions.
    pub(super) versions: [u64; KEYS],
    pub(super) database: Database,
    pub(super) oracle: Oracle,
    pub(super) seen: Seen,
    numbers: u64,
    is_told: bool,
    story: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64, slip: Option<Slip>, is_told: bool) -> Self {
        let mut dice = Dice::new(seed ^ 0x6f77_6e65_7273);
        let count = dice.within(3..6);
        let mut state = cluster::founding(count);
        cluster::share(&mut state);
        state
            .apply(&cluster::one_group(GROUP))
            .expect("a first group");
        // With an injected bug, enable copies only if the bug needs them.
        let has_copies = match slip {
            Some(slip) => slip.is_about_copies(),
            None => dice.chance(600),
        };
        if has_copies {
            let two = Self::other_copies(&state);
            state.apply(&two).expect("a group may have two copies");
        }
        let voters = Self::odd_voters(&mut state);
        let view = Arc::new(state.view().expect("a valid topology"));
        let is_warm = slip.is_some() || !seed.is_multiple_of(COLD_ONE_OF);
        let near_cache_use = NearCacheUse::of(seed, slip);
        let mut world = Self {
            queue: Queue::new(),
            slip,
            is_copied: has_copies,
            are_times_set: times::are_set(seed, slip),
            log: vec![(Arc::new(state), Arc::clone(&view))],
            members: BTreeMap::new(),
            frontends: (0..FRONTENDS).map(|number| (number, 0)).collect(),
            stuck_until: (0..FRONTENDS).map(|number| (number, 0)).collect(),
            is_warm,
            near_cache_use,
            near: NearCaches::new(seed, near_cache_use == NearCacheUse::All),
            seed,
            office: Office::new(1, 1, (voters, is_warm), slip),
            streams: BTreeMap::new(),
            loads: BTreeMap::new(),
            cut: BTreeSet::new(),
            versions: [1; KEYS],
            database: Database::new(),
            oracle: Oracle::default(),
            seen: Seen::default(),
            numbers: 0,
            is_told,
            story: Vec::new(),
            dice,
        };
        for id in 1..=count {
            let mut member = Member::new(seed, id, 1, Arc::clone(&view), 0);
            member.reports();
            world.members.insert(id, member);
            let (phase, start) = (world.dice.within(0..500 * MILLISECOND), 1);
            world
                .queue
                .push(phase, Happening::Lease { member: id, start });
        }
        world.queue.push(0, Happening::Office);
        let first = [
            Happening::Ask,
            Happening::Change,
            Happening::Replay,
            Happening::Fault,
        ];
        for first in first {
            world.queue.push(WARM_UP, first);
        }
        world
    }

    /// Makes the number of voters odd, as the leader would. Returns that number.
    fn odd_voters(state: &mut State) -> usize {
        let mut quorum = state.quorum().clone();
        if quorum.voters.len().is_multiple_of(2) {
            quorum.learners.extend(quorum.voters.pop_last());
        }
        let voters = quorum.voters.len();
        state.set_quorum(quorum);
        voters
    }

    pub(super) fn now(&self) -> Micros {
        self.queue.now()
    }

    /// Whether the first leader has led long enough that no other leader's lease can still be valid.
    pub(super) fn has_begun(&self) -> bool {
        self.now() >= WARM_UP
    }

    /// The violation, if any, preceded by the trace if one is recorded.
    pub(super) fn broken(&self) -> Option<String> {
        let broken = self.oracle.broken.as_ref()?;
        Some(format!("{}\n{broken}", self.story.join("\n")))
    }

    pub(super) fn tell(&mut self, what: impl FnOnce() -> String) {
        if self.is_told {
            self.story.push(format!("{:>9} {}", self.now(), what()));
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// The latest committed state.
    pub(super) fn latest(&self) -> &Arc<State> {
        &self.log[self.log.len() - 1].0
    }

    pub(super) fn group(&self) -> GroupId {
        let (_, view) = &self.log[0];
        view.cache_group_by_name(GROUP)
            .expect("it is never removed")
            .id
    }

    pub(super) fn hash(&self, key: usize) -> KeyHash {
        KeyHash::of(self.group(), &key_of(key))
    }

    pub(super) fn partition(&self, key: usize) -> Partition {
        self.hash(key).partition()
    }

    /// How long a message takes.
    pub(super) fn delay(&mut self) -> Micros {
        if self.dice.chance(50) {
            self.dice.within(1..60) * MILLISECOND
        } else {
            self.dice.within(100..3_000)
        }
    }

    /// Whether messages from `from` reach `to` now.
    pub(super) fn carries(&self, from: u64, to: u64) -> bool {
        !self.cut.contains(&(from, to)) && !self.is_paused(to)
    }

    pub(super) fn is_paused(&self, id: u64) -> bool {
        self.members[&id].paused_until > self.now()
    }

    pub(super) fn step(&mut self) {
        let next = self.queue.pop().expect("clients never stop");
        match next {
            Happening::Ask => self.ask(),
            Happening::Change => self.change(),
            Happening::Arrive(call) => self.arrive(call),
            Happening::Told(member, start, call) => self.told(member, start, call),
            Happening::ReadRow(load) => self.read_row(load),
            Happening::Loaded(load) => self.loaded(load),
            Happening::Learn { who, start, index } => self.learn(who, start, index),
            Happening::Lease { member, start } => self.renew(member, start),
            Happening::Office => self.preside(),
            Happening::Round(question) => self.round_ended(question),
            Happening::Carried(carried) => self.carried(carried),
            Happening::Report(report) => self.poll_report(report),
            Happening::NearCache(id, event) => self.near_cache_event(id, event),
            Happening::Replay => self.replay(),
            Happening::Position(member, start, number) => self.position(member, start, number),
            Happening::Fence(member, key) => self.fence(member, key),
            Happening::Fault => self.fault(),
            Happening::Mend(fault) => self.mend(fault),
        }
    }

    /// Commits a command, unless the state rejects it.
    pub(super) fn commit(&mut self, command: &Command) -> Result<(), Refusal> {
        let mut state = State::clone(self.latest());
        let before = state.epoch();
        state.apply(command)?;
        if state.epoch() == before {
            return Ok(());
        }
        self.tell(|| format!("epoch {}: {}", state.epoch(), short(command)));
        let view = Arc::new(state.view().expect("a valid topology"));
        self.log.push((Arc::new(state), view));
        let index = self.log.len() - 1;
        let members = self.members.iter();
        let members = members.map(|(id, member)| (Who::Member(*id), member.start));
        let frontends = self.frontends.keys().map(|id| (Who::Frontend(*id), 0));
        for (who, start) in members.chain(frontends).collect::<Vec<_>>() {
            // Followers lag, some of them for a long time.
            let lag = if self.dice.chance(200) {
                self.dice.within(0..400) * MILLISECOND
            } else {
                0
            };
            let after = self.delay() + lag;
            self.queue
                .push(after, Happening::Learn { who, start, index });
        }
        Ok(())
    }

    fn learn(&mut self, who: Who, start: u64, index: usize) {
        let leader = self.office.on;
        match who {
            Who::Frontend(id) => {
                let until = self.stuck_until[&id];
                if until > self.now() {
                    let again = Happening::Learn { who, start, index };
                    return self.queue.push(until - self.now(), again);
                }
                let known = self.frontends.get_mut(&id).expect("the frontend exists");
                *known = (*known).max(index);
            }
            Who::Member(id) => {
                if self.members[&id].start != start {
                    return;
                }
                let hears = id == leader || self.carries(leader, id);
                if !hears || self.is_paused(id) {
                    let again = Happening::Learn { who, start, index };
                    return self.queue.push(LEARN_EVERY, again);
                }
                self.follow(id, index);
            }
        }
    }

    fn ask(&mut self) {
        let after = self.dice.within(200..6_000);
        self.queue.push(after, Happening::Ask);
        let key = self.dice.within(0..KEYS as u64) as usize;
        self.seen.reads += 1;
        let mut call = Call::read(self.number(), key, self.now());
        let is_local = match (self.near_cache_use, call.number % FRONTENDS) {
            (NearCacheUse::None, _) | (NearCacheUse::AllButFirst, 0) => false,
            _ => self.read_near_cache(&mut call),
        };
        if !is_local {
            self.send(call);
        }
    }

    fn change(&mut self) {
        let after = self.dice.within(2..50) * MILLISECOND;
        self.queue.push(after, Happening::Change);
        let key = self.dice.within(0..KEYS as u64) as usize;
        if self.near.is_calm && key >= FIRST_QUIET_KEY && self.dice.chance(970) {
            return;
        }
        self.versions[key] += 1;
        let version = self.versions[key];
        self.database.changed(self.versions);
        let call = Call::delete(self.number(), key, version, self.now());
        self.send(call);
    }

    /// Sends a call to the owner in its frontend's view, or to a standby or last resort if the owner is unreachable.
    pub(super) fn send(&mut self, mut call: Call) {
        let frontend = call.number % FRONTENDS;
        let view = Arc::clone(&self.log[self.frontends[&frontend]].1);
        call.epoch = view.epoch();
        let route = view.route_of(self.partition(call.key));
        let id = |index: Option<_>| index.map(|index| view.at(index).id.0);
        let owner = id(route.owner);
        let is_cut_off = self.dice.chance(30);
        let reaches = |id: &u64| !self.is_paused(*id) && !is_cut_off;
        let reached = owner.filter(reaches);
        let standby = id(route.standby).filter(|id| !self.is_paused(*id));
        if call.is_delete() {
            let Some(owner) = owner else { return };
            (call.to, call.role) = (owner, gcache_core::cache::Role::Owner);
        } else if let Some(owner) = reached {
            (call.to, call.role) = (owner, gcache_core::cache::Role::Owner);
        } else if let Some(standby) = standby.filter(|_| !self.dice.chance(200)) {
            (call.to, call.role) = (standby, gcache_core::cache::Role::Standby);
        } else {
            let there: Vec<u64> = self.members.keys().copied().collect();
            let there: Vec<u64> = there
                .into_iter()
                .filter(|id| !self.is_paused(*id))
                .collect();
            let Some(last) = self.dice.pick(&there) else {
                return;
            };
            (call.to, call.role) = (last, gcache_core::cache::Role::LastResort);
        }
        let after = self.delay();
        self.queue.push(after, Happening::Arrive(call));
    }
}

/// The bytes of a key.
pub(super) fn key_of(key: usize) -> [u8; 4] {
    [b'k', b'e', b'y', b'0' + key as u8]
}

fn short(command: &Command) -> String {
    let mut text = format!("{command:?}");
    text.truncate(300);
    text
}

/// The node ID of this member.
pub(super) fn node(id: u64) -> NodeId {
    NodeId(id)
}
