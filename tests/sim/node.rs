//! One node: its disk, its driver while it runs, and its inbox.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::membership::open_log::{OpenOutcome, OpenStep, open};
use gcache_core::membership::termination::DegradedMode;
use gcache_core::topology::commands::COMMAND_VERSION;
use gcache_core::topology::state::State;
use gcache_core::topology::state::codec::as_version;
use gcache_raft::driver::injected_bug::InjectedBug;
use gcache_raft::driver::{Driver, ELECTION_TICKS, Settings};
use gcache_raft::event::{Effect, Event, Role};
use gcache_raft::log::OpenError;
use gcache_types::ids::{ClusterId, NodeId};

use crate::cluster::joiner;
use crate::dice::Dice;
use crate::disk::{Damage, Handle, SimDisk};
use crate::leases::Leasing;
use crate::queue::{MILLISECOND, Micros};

/// The cluster of every run.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x51);

/// The tick length of an accurate clock.
pub(crate) const TICK: Micros = 100 * MILLISECOND;

/// The inbox limit of a paused node. Further messages are lost.
const INBOX_MAX: usize = 512;

/// The most ticks that a node catches up on after a pause, like a loop that counts missed ticks.
const BACKLOG_TICKS: usize = 5;

/// Entries after which a node takes a snapshot, and how many it keeps before it.
const SNAPSHOT_EVERY: u64 = 20;
const KEEP: u64 = 5;

/// The limit on a driver's pending proposals, and on its pending reads.
const PENDING_MAX: usize = 64;

/// A node.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) disk: SimDisk,
    /// None while it is down.
    pub(crate) driver: Option<Box<Driver<Handle>>>,
    /// Changes with each start and stop, so that events scheduled for an earlier start are dropped.
    pub(crate) start: u64,
    /// The events for the next turn.
    pub(crate) inbox: Vec<Event>,
    /// The last state that it reported as applied.
    pub(crate) state: Option<Arc<State>>,
    /// The last role that it reported.
    pub(crate) role: Role,
    /// It handles nothing before this moment.
    pub(crate) busy_until: Micros,
    /// The whole process is paused until then.
    pub(crate) paused_until: Micros,
    /// Its leases, in a run that has them.
    pub(crate) leasing: Option<Leasing>,
    /// A wakeup is scheduled.
    pub(crate) is_woken: bool,
    /// The length of its ticks.
    pub(crate) tick: Micros,
    /// It never starts again: its disk was wiped, or it was told to leave.
    pub(crate) is_gone: bool,
    /// Its committed entries before this index were compared.
    pub(crate) checked: u64,
    /// The last applied index that was compared.
    pub(crate) compared: u64,
    /// The last observed incarnation of its directory.
    pub(crate) incarnation: u64,
    /// The newest command version that its executable supports.
    pub(crate) version: u32,
    /// Its process is suspended until then.
    pub(crate) frozen_until: Micros,
    /// The corruption to apply to its disk before the next start.
    pub(crate) damage: Option<Damage>,
    /// Its disk is corrupt.
    pub(crate) is_damaged: bool,
    /// Its disk is an old copy.
    pub(crate) is_stale: bool,
    /// It is a second process on another node's disk.
    pub(crate) is_second: bool,
    /// A second process waits for its disk.
    pub(crate) has_heir: bool,
    /// Its log has failed, and its process keeps serving in degraded mode.
    pub(crate) failed: Option<(DegradedMode, Micros)>,
    /// Its state was made to diverge from the others'.
    pub(crate) is_diverged: bool,
}

/// Why a driver rejects its disk.
pub(crate) struct Refused {
    /// How its node reacts.
    pub(crate) opening: OpenStep<()>,
    /// The error message.
    pub(crate) reason: String,
}

/// An effect, with its offset from the start of its turn.
pub(crate) type Timed = (Micros, Effect);

/// How a turn ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The driver continues.
    Goes,
    /// The driver stopped because its disk failed or its node crashed.
    Ended,
    /// The driver stopped without an external cause, with this message.
    Died(String),
}

impl Node {
    /// A node that has not started yet.
    pub(crate) fn new(id: u64, dice: &mut Dice) -> Self {
        // Within 1% of an accurate clock.
        let tick = dice.within(TICK - TICK / 100..TICK + TICK / 100 + 1);
        Self {
            id,
            disk: SimDisk::default(),
            driver: None,
            start: 0,
            inbox: Vec::new(),
            state: None,
            role: Role::default(),
            busy_until: 0,
            paused_until: 0,
            leasing: None,
            is_woken: false,
            tick,
            is_gone: false,
            checked: 0,
            compared: 0,
            incarnation: 0,
            version: COMMAND_VERSION,
            frozen_until: 0,
            damage: None,
            is_damaged: false,
            is_stale: false,
            is_second: false,
            has_heir: false,
            failed: None,
            is_diverged: false,
        }
    }

    /// Initializes its empty disk as that of a bootstrap node.
    pub(crate) fn found(&self, state: &State) {
        Driver::found(&mut self.disk.open(), CLUSTER, NodeId(self.id), state)
            .expect("an empty, healthy disk");
    }

    /// Initializes its empty disk as that of a joining node.
    pub(crate) fn join(&self) {
        Driver::<Handle>::join(&mut self.disk.open(), CLUSTER, NodeId(self.id))
            .expect("an empty, healthy disk");
    }

    /// Starts it on its disk.
    ///
    /// # Errors
    /// The driver rejects the disk.
    pub(crate) fn start(
        &mut self,
        seed: u64,
        quiet_ticks: u64,
        mistake: Option<InjectedBug>,
    ) -> Result<(), Refused> {
        let settings = Settings {
            seed,
            election_ticks: ELECTION_TICKS,
            quiet_ticks,
            snapshot_every: SNAPSHOT_EVERY,
            keep: KEEP,
            pending_max: PENDING_MAX,
            #[cfg(feature = "simulation")]
            mistake,
            log_bytes: 1 << 20,
        };
        let mut handle = if self.is_second {
            self.disk.open_unlocked()
        } else {
            self.disk.open()
        };
        if mistake == Some(InjectedBug::SuffixNotTruncated) {
            handle = handle.keep_suffixes();
        }
        let opened = as_version(self.version, || {
            catch_unwind(AssertUnwindSafe(|| Driver::open(handle, settings)))
        });
        let driver = opened.map_err(Refused::panicked)?.map_err(Refused::of)?;
        self.start += 1;
        self.incarnation = driver.incarnation().0;
        self.state = Some(driver.state().clone());
        self.role = driver.role();
        self.checked = 0;
        self.compared = 0;
        self.is_woken = false;
        self.busy_until = 0;
        self.paused_until = 0;
        self.inbox.clear();
        self.driver = Some(Box::new(driver));
        Ok(())
    }

    /// Stops it immediately.
    pub(crate) fn stop(&mut self) {
        self.driver = None;
        self.inbox.clear();
        self.role = Role::default();
        self.start += 1;
    }

    /// Whether it runs.
    pub(crate) fn is_up(&self) -> bool {
        self.driver.is_some()
    }

    /// Whether it restarts whenever it is down, with all its durable state.
    pub(crate) fn is_whole(&self) -> bool {
        !(self.is_gone || self.is_damaged || self.is_stale || self.failed.is_some())
    }

    /// Queues `event` for its next turn, or drops it if the inbox is full.
    pub(crate) fn give(&mut self, event: Event) {
        let ticks = || self.inbox.iter().filter(|e| matches!(e, Event::Tick));
        let is_room = match event {
            Event::Tick => ticks().count() < BACKLOG_TICKS,
            Event::Receive(_) => self.inbox.len() < INBOX_MAX,
            _ => true,
        };
        if is_room {
            self.inbox.push(event);
        }
    }

    /// Runs one turn on the whole inbox. `leaves` sees each effect before it is emitted, with the disk as it was at
    /// that moment.
    pub(crate) fn turn(&mut self, mut leaves: impl FnMut(&SimDisk, &Effect)) -> (Turn, Vec<Timed>) {
        let driver = self.driver.as_mut().expect("the node is running");
        let mut events = std::mem::take(&mut self.inbox).into_iter();
        let (disk, mut effects) = (&self.disk, Vec::new());
        disk.begin();
        let mut turn = || {
            driver.turn(&mut events, &mut |effect| {
                if disk.step() {
                    leaves(disk, &effect);
                    effects.push((disk.busy(), effect));
                }
            })
        };
        let result = as_version(self.version, || catch_unwind(AssertUnwindSafe(&mut turn)));
        let ended = match result {
            Ok(Ok(())) if disk.is_burnt() => Turn::Ended,
            Ok(Ok(())) => Turn::Goes,
            Ok(Err(_)) if disk.has_failed() => Turn::Ended,
            Ok(Err(fatal)) => Turn::Died(fatal.to_string()),
            Err(panic) => Turn::Died(told(panic)),
        };
        (ended, effects)
    }
}

impl Refused {
    fn of(error: OpenError) -> Self {
        Self {
            reason: error.to_string(),
            // The name and path do not matter without a usable log.
            opening: open(OpenOutcome::from(error), &joiner(0), Path::new("")),
        }
    }

    fn panicked(panic: Box<dyn std::any::Any + Send>) -> Self {
        Self {
            opening: OpenStep::Refuse(Obstacle::new(Kind::Directory, String::new())),
            reason: told(panic),
        }
    }
}

/// The message of a panic.
fn told(panic: Box<dyn std::any::Any + Send>) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    format!("panic: {}", text.unwrap_or_default())
}
