//! One history: virtual time, the Raft log, and the parameters that its seed selects.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use gcache_core::topology::commands::{Command, SetGroups};
use gcache_core::topology::model::changes::Following;
use gcache_core::topology::model::follow::{Consistency, Follow, OnBehind};
use gcache_core::topology::model::group::{GroupSource, GroupValue};
use gcache_core::topology::state::State;
use gcache_core::topology::view::View;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{GroupId, NodeId, Partition};

use super::admissions::Published;
use super::bugs::Bug;
use super::database::{Database, Source, Table};
use super::driver::Session;
use super::near_cache::NearCache;
use super::nodes::Node;
use super::oracle::{MAX_STALENESS, Oracle};
use super::reads::Cache;
use super::statements::Statements;
use super::store::Stores;
use crate::cluster;
use crate::dice::Dice;
use crate::queue::{MILLISECOND, Micros, Queue, SECOND};

pub(super) const NODES: usize = 4;

/// A table group whose table can be replaced.
pub(super) const ACCOUNTS: GroupId = GroupId(1);
/// A strict group that also depends on a table with `reset = true`.
pub(super) const BALANCES: GroupId = GroupId(2);
/// A query group with two mappings.
pub(super) const ORDERS: GroupId = GroupId(3);
pub(super) const GROUPS: [GroupId; 3] = [ACCOUNTS, BALANCES, ORDERS];

/// Partitions change owners in this many sets.
pub(super) const SHARDS: usize = 16;

/// When reads and writes end. No fault begins in the last second before.
pub(super) const LOAD_ENDS: Micros = 6 * SECOND;

/// When the cluster must have caught up.
const HISTORY_ENDS: Micros = LOAD_ENDS + 5 * SECOND;

/// How often each kind of thing happened.
pub(super) type Counts = BTreeMap<&'static str, u64>;

type Task = Box<dyn FnOnce(&mut World)>;

/// The replicated state after one log entry.
#[derive(Clone)]
pub(super) struct Topology {
    pub(super) view: Rc<View>,
    /// The index of each shard's owner. It replaces the view's owners.
    pub(super) owners: [usize; SHARDS],
    /// The table behind [`ACCOUNTS`].
    pub(super) accounts: Source,
    pub(super) published: Published,
}

/// The load of a history.
pub(super) struct Workload {
    pub(super) tables: Vec<Table>,
    pub(super) groups: Vec<GroupId>,
    pub(super) write_interval: Micros,
    pub(super) asynchronous_per_mille: u32,
    pub(super) max_pending: usize,
    pub(super) writes_paused_until: Micros,
}

pub(super) struct World {
    pub(super) dice: Dice,
    pub(super) bug: Option<Bug>,
    pub(super) workload: Workload,
    pub(super) state: State,
    pub(super) head: Topology,
    pub(super) database: Database,
    pub(super) nodes: Vec<Node>,
    /// The running readers by term. Those of former terms have not learned of their replacement.
    pub(super) sessions: BTreeMap<u64, Session>,
    /// The node of each term whose reader has begun.
    pub(super) readers: BTreeMap<u64, usize>,
    /// Until when the reader cannot resolve the tables of [`ACCOUNTS`].
    pub(super) unresolvable_until: Micros,
    /// Whether a fault or a reset has occurred, after which keys may be behind.
    pub(super) is_disturbed: bool,
    pub(super) cache: Cache,
    pub(super) near: NearCache,
    pub(super) statements: Statements,
    pub(super) stores: Stores,
    pub(super) oracle: Oracle,
    ends_at: Micros,
    counts: Counts,
    queue: Queue<Task>,
}

pub(super) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(super) fn node_index(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl Topology {
    pub(super) fn owner(&self, partition: Partition) -> usize {
        self.owners[usize::from(partition.0) % SHARDS]
    }

    pub(super) fn all_owners(&self) -> Vec<Option<NodeId>> {
        let shards = self.owners.map(|owner| Some(node_id(owner)));
        shards.repeat(PARTITIONS / SHARDS)
    }

    pub(super) fn following(&self, group: GroupId) -> Following {
        let mut following = self
            .view
            .following(group)
            .expect("all groups are followed")
            .clone();
        if let Some(started) = following.started.as_mut().filter(|_| group == ACCOUNTS) {
            started.term = started.term.max(self.published.term);
        }
        following
    }

    pub(super) fn source(&self, group: GroupId) -> Source {
        match group {
            ACCOUNTS => self.accounts,
            BALANCES => Source::Balances,
            _ => Source::Orders,
        }
    }
}

/// The command that defines the three groups.
fn define_groups(state: &State, accounts: Source) -> Command {
    let Command::SetGroups(template) = cluster::one_group("template") else {
        unreachable!("it sets groups");
    };
    let bounded = Follow {
        max_staleness: Duration::from_micros(MAX_STALENESS),
        ..Follow::default()
    };
    let strict = Follow {
        consistency: Consistency::Strict,
        on_behind: OnBehind::Origin,
        ..bounded.clone()
    };
    let groups = [
        ("accounts", accounts, &bounded),
        ("balances", Source::Balances, &strict),
        ("orders", Source::Orders, &bounded),
    ];
    let upserts = groups.map(|(name, source, follow)| {
        let mut spec = template.upserts[0].1.clone();
        spec.source = GroupSource::Table {
            table: format!("t{}", source as usize),
            key_columns: vec!["k".to_owned()],
            value: GroupValue::Column("v".to_owned()),
            key_type: None,
        };
        spec.follow = Some(follow.clone());
        (name.into(), spec)
    });
    Command::SetGroups(SetGroups {
        expected: state.revision(),
        upserts: upserts.into(),
        ..template
    })
}

impl Workload {
    fn new(dice: &mut Dice) -> Self {
        use Table::{Accounts, Items, NewAccounts, Products, Rates, Vendors};
        let (tables, groups) = match dice.within(0..4) {
            0 => (vec![Accounts, NewAccounts], vec![ACCOUNTS]),
            1 => (vec![Items, Products, Vendors], vec![ORDERS]),
            2 => ([vec![Accounts; 30], vec![Rates]].concat(), GROUPS.into()),
            _ => (
                vec![Accounts, NewAccounts, Items, Products, Vendors],
                GROUPS.into(),
            ),
        };
        Self {
            tables,
            groups,
            write_interval: dice.pick(&[10, 30, 150]).expect("a choice") * MILLISECOND,
            asynchronous_per_mille: dice.pick(&[0, 300, 1000]).expect("a choice"),
            max_pending: if dice.chance(150) { 1000 } else { 1 << 20 },
            writes_paused_until: 0,
        }
    }
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Self {
        Self::with_faults(seed, bug, Self::plan_faults)
    }

    /// A history of statement groups.
    pub(super) fn with_statements(seed: u64, bug: Option<Bug>) -> Self {
        Self::with_faults(seed, bug, |world| {
            world.statements.is_enabled = true;
            world.plan_statement_faults();
        })
    }

    /// A history of one group with admissions.
    pub(super) fn with_admissions(seed: u64, bug: Option<Bug>) -> Self {
        Self::with_faults(seed, bug, |world| {
            world.enable_admissions();
            world.plan_admission_faults();
        })
    }

    /// The same for a group that learns.
    pub(super) fn with_learning(seed: u64, bug: Option<Bug>) -> Self {
        Self::with_faults(seed, bug, |world| {
            world.enable_admissions();
            world.plan_admission_faults();
            world.statements.has_learning = true;
            world.plan_upgrade();
        })
    }

    /// The same with hooks that store results.
    pub(super) fn with_stores(seed: u64, bug: Option<Bug>) -> Self {
        Self::with_faults(seed, bug, |world| {
            world.enable_admissions();
            world.plan_store_faults();
            world.start_hooks();
        })
    }

    fn enable_admissions(&mut self) {
        (self.statements.is_enabled, self.statements.has_admissions) = (true, true);
        // Revisions can be slow.
        self.is_disturbed = true;
        self.workload.groups = vec![ACCOUNTS];
    }

    /// A history whose only fault is a link to one node that needs `batch_time` for each batch of keys.
    pub(super) fn with_slow_link(seed: u64, batch_time: Micros) -> Self {
        Self::with_faults(seed, None, |world| {
            world.nodes[NODES - 1].batch_time = Some(batch_time);
            world.is_disturbed = true;
            // The node's whole window, and the keys that were waiting for it, each with a few retries.
            world.ends_at += 400 * batch_time;
        })
    }

    fn with_faults(seed: u64, bug: Option<Bug>, plan_faults: impl FnOnce(&mut Self)) -> Self {
        let mut dice = Dice::new(seed);
        let mut state = cluster::founding(NODES as u64);
        let groups = define_groups(&state, Source::Accounts);
        state.apply(&groups).expect("the groups are valid");
        let head = Topology {
            view: Rc::new(state.view().expect("the state is valid")),
            owners: std::array::from_fn(|shard| shard % NODES),
            accounts: Source::Accounts,
            published: Published::default(),
        };
        let database = Database::new();
        let mut world = Self {
            bug,
            workload: Workload::new(&mut dice),
            nodes: (0..NODES).map(|_| Node::new(&mut dice, &head)).collect(),
            near: NearCache::new(seed, head.view.epoch()),
            dice,
            state,
            head,
            oracle: Oracle::new(&database),
            database,
            sessions: BTreeMap::new(),
            readers: BTreeMap::new(),
            unresolvable_until: 0,
            is_disturbed: false,
            cache: Cache::default(),
            statements: Statements::default(),
            stores: Stores::default(),
            ends_at: HISTORY_ENDS,
            counts: Counts::new(),
            queue: Queue::new(),
        };
        world.set_roles(0, 1);
        (0..NODES).for_each(|node| world.start_node(node));
        (0..NODES).for_each(|node| world.renew_lease(node));
        plan_faults(&mut world);
        world.lead();
        world.write_wal();
        world.write();
        world.read();
        world
    }

    pub(super) fn run(mut self) -> Result<Counts, String> {
        while self.now() < self.ends_at {
            let task = self.queue.pop().expect("periodic tasks never end");
            task(&mut self);
            if let Some(violation) = self.oracle.violation.take() {
                return Err(violation);
            }
        }
        self.check_recovery()?;
        self.check_admitted()?;
        Ok(self.counts)
    }

    pub(super) fn now(&self) -> Micros {
        self.queue.now()
    }

    pub(super) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// The duration of a message or a query: mostly below a millisecond, with a long tail.
    pub(super) fn latency(&mut self) -> Micros {
        let limit = if self.dice.chance(50) { 30 } else { 1 };
        self.dice.within(50..limit * MILLISECOND)
    }

    pub(super) fn later(&mut self, delay: Micros, task: impl FnOnce(&mut Self) + 'static) {
        self.queue.push(delay, Box::new(task));
    }

    /// Runs a task in the node's current process, once that is not frozen. It is dropped if the process ends first.
    pub(super) fn on_node(
        &mut self,
        node: usize,
        delay: Micros,
        task: impl FnOnce(&mut Self) + 'static,
    ) {
        self.on_process(node, self.nodes[node].process, delay, Box::new(task));
    }

    fn on_process(&mut self, node: usize, process: u64, delay: Micros, task: Task) {
        self.later(delay, move |world| {
            let target = &world.nodes[node];
            if target.process != process || !target.is_running {
                return;
            }
            match target.frozen_until.saturating_sub(world.now()) {
                0 => task(world),
                rest => world.on_process(node, process, rest, task),
            }
        });
    }

    /// Commits a command, unless the state refuses it. Returns whether it was accepted.
    pub(super) fn commit(&mut self, command: impl Into<Command>) -> bool {
        let is_accepted = self.state.apply(&command.into()).is_ok();
        if self.state.epoch() != self.head.view.epoch() {
            self.head.view = Rc::new(self.state.view().expect("the state is valid"));
            self.replicate();
        }
        is_accepted
    }

    /// Commits a change of the simulator's own replicated state.
    pub(super) fn raise_epoch(&mut self) {
        let Command::SetGroups(mut set) = define_groups(&self.state, self.head.accounts) else {
            unreachable!("it sets groups");
        };
        set.upserts[0].1.ttl += Duration::from_secs(set.expected);
        assert!(self.commit(Command::SetGroups(set)));
    }

    /// Replaces the table behind [`ACCOUNTS`].
    pub(super) fn redefine(&mut self) {
        self.head.accounts = if self.head.accounts == Source::Accounts {
            Source::NewAccounts
        } else {
            Source::Accounts
        };
        assert!(self.commit(define_groups(&self.state, self.head.accounts)));
    }

    pub(super) fn replicate(&mut self) {
        for node in 0..NODES {
            let delay = 3 * self.latency();
            self.on_node(node, delay, move |world| world.apply_log(node));
        }
    }
}
