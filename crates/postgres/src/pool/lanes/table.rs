//! The scheduling state of [`Lanes`](super::Lanes): each group's lanes (connections in use) and wait queue.
//!
//! The table never waits, and never opens or drops a connection: `lanes` does that outside the lock. The caller runs
//! [`Table::dispatch`] after every change, so no statement waits while there is capacity for it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::limit::LaneLimit;

/// The concurrency limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The total number of lanes, at least 1. One group holds at most three quarters of them.
    pub(crate) connections: usize,
    /// Statements in flight on one lane, at least 1.
    pub(crate) depth: usize,
}

/// The current usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Open lanes.
    pub(crate) open: usize,
    /// Lanes that are being opened. Lanes that are being closed also count briefly.
    pub(crate) opening: usize,
    /// Statements that hold a slot.
    pub(crate) in_flight: usize,
    /// Statements waiting for a slot.
    pub(crate) waiting: usize,
}

/// The capacity granted to a statement.
#[derive(Debug)]
pub(super) enum Grant<C> {
    /// A reservation for a new lane, which the receiver must open or release.
    Open,
    /// A slot on an open lane.
    Join { lane: u64, connection: Arc<C> },
}

/// A dequeued waiter whose grant is accounted for but not yet sent.
pub(super) struct Assignment<C, K> {
    pub(super) group: K,
    pub(super) waiter: oneshot::Sender<Grant<C>>,
    pub(super) grant: Grant<C>,
}

struct OpenLane<C> {
    id: u64,
    connection: Arc<C>,
    in_flight: usize,
    /// Accepts no more statements: the connection is being discarded, or reassigned to another group.
    draining: bool,
    /// Runs only the statement that opened it, so draining would not release it any sooner.
    is_exclusive: bool,
}

struct Group<C> {
    lanes: Vec<OpenLane<C>>,
    opening: usize,
    /// Keyed by ticket, which gives FIFO order and cheap cancellation.
    waiting: BTreeMap<u64, oneshot::Sender<Grant<C>>>,
    /// The logical time at which the group was last granted a new lane.
    last_turn: u64,
}

impl<C> Default for Group<C> {
    fn default() -> Self {
        Self {
            lanes: Vec::new(),
            opening: 0,
            waiting: BTreeMap::new(),
            last_turn: 0,
        }
    }
}

impl<C> Group<C> {
    /// The number of the group's lanes, including draining ones.
    fn held(&self) -> usize {
        self.lanes.len() + self.opening
    }

    /// The number of the group's lanes, excluding draining and exclusive ones.
    fn active(&self) -> usize {
        active(self).count() + self.opening
    }

    fn lane(&mut self, id: u64) -> &mut OpenLane<C> {
        self.lanes
            .iter_mut()
            .find(|lane| lane.id == id)
            .expect("a lane stays in the table while its slots are held")
    }

    /// The least loaded lane that can accept another statement.
    fn joinable(&mut self, depth: usize) -> Option<&mut OpenLane<C>> {
        self.lanes
            .iter_mut()
            .filter(|lane| !lane.draining && !lane.is_exclusive && lane.in_flight < depth)
            .min_by_key(|lane| lane.in_flight)
    }
}

/// The table of lanes and waiters.
pub(super) struct Table<C, K> {
    pub(super) lane_limit: LaneLimit,
    /// Statements in flight on one lane.
    depth: usize,
    /// The group whose statements never share a lane.
    pub(super) exclusive: Option<K>,
    groups: HashMap<K, Group<C>>,
    counts: Counts,
    /// A logical clock that numbers and orders lanes, tickets and turns.
    clock: u64,
}

impl<C, K: Copy + Eq + Hash> Table<C, K> {
    pub(super) fn new(limits: Limits) -> Self {
        assert!(
            limits.connections > 0 && limits.depth > 0,
            "lane limits must be positive"
        );
        Self {
            lane_limit: LaneLimit::new(limits.connections),
            depth: limits.depth,
            exclusive: None,
            groups: HashMap::new(),
            counts: Counts::default(),
            clock: 0,
        }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    /// Grants capacity for one statement of `group`, if available. A new lane is preferred to a shared one.
    ///
    /// A new statement cannot overtake its group's waiters, because they wait only while there is no capacity.
    pub(super) fn admit(&mut self, group: K) -> Option<Grant<C>> {
        let can_open = self.has_capacity();
        let state = self.groups.entry(group).or_default();
        if can_open && state.held() < self.lane_limit.share() {
            self.clock += 1;
            state.last_turn = self.clock;
            state.opening += 1;
            self.counts.opening += 1;
            return Some(Grant::Open);
        }
        let lane = state.joinable(self.depth)?;
        lane.in_flight += 1;
        self.counts.in_flight += 1;
        Some(Grant::Join {
            lane: lane.id,
            connection: Arc::clone(&lane.connection),
        })
    }

    /// Puts a statement of `group` at the end of the group's queue, and returns its ticket.
    pub(super) fn wait(&mut self, group: K, waiter: oneshot::Sender<Grant<C>>) -> u64 {
        self.clock += 1;
        let state = self.groups.entry(group).or_default();
        state.waiting.insert(self.clock, waiter);
        self.counts.waiting += 1;
        // A new waiter frees no capacity, but may require draining another group's lane.
        let ticket = self.clock;
        self.drain_for_starved();
        ticket
    }

    /// Removes a waiter from the queue. Returns false if it was already served.
    pub(super) fn cancel(&mut self, group: K, ticket: u64) -> bool {
        let Some(state) = self.groups.get_mut(&group) else {
            return false;
        };
        let was_waiting = state.waiting.remove(&ticket).is_some();
        if was_waiting {
            self.counts.waiting -= 1;
            self.remove_if_idle(group);
        }
        was_waiting
    }

    /// Turns a reservation of `group` into a lane on `connection`, with one slot taken by the opener.
    pub(super) fn opened(&mut self, group: K, connection: Arc<C>) -> u64 {
        self.clock += 1;
        let (id, is_exclusive) = (self.clock, self.exclusive == Some(group));
        let state = self.state(group);
        state.opening -= 1;
        state.lanes.push(OpenLane {
            id,
            connection,
            in_flight: 1,
            draining: false,
            is_exclusive,
        });
        self.counts.opening -= 1;
        self.counts.open += 1;
        self.counts.in_flight += 1;
        id
    }

    /// Releases a reservation of `group` whose lane was never opened or has been closed.
    pub(super) fn release_reservation(&mut self, group: K) {
        self.state(group).opening -= 1;
        self.counts.opening -= 1;
        self.remove_if_idle(group);
    }

    /// Releases a slot. If it was the lane's last, returns the connection. The lane stays reserved until the caller has
    /// dropped the connection and called [`Table::release_reservation`], so the limit is never exceeded.
    #[must_use]
    pub(super) fn leave(&mut self, group: K, lane: u64) -> Option<Arc<C>> {
        self.counts.in_flight -= 1;
        let state = self.state(group);
        let open_lane = state.lane(lane);
        open_lane.in_flight -= 1;
        if open_lane.in_flight > 0 {
            return None;
        }
        let index = state.lanes.iter().position(|other| other.id == lane)?;
        let removed = state.lanes.swap_remove(index);
        state.opening += 1;
        self.counts.open -= 1;
        self.counts.opening += 1;
        Some(removed.connection)
    }

    /// Stops assigning statements to a lane.
    pub(super) fn retire(&mut self, group: K, lane: u64) {
        self.state(group).lane(lane).draining = true;
    }

    /// Stops assigning statements to every lane whose connection matches.
    pub(super) fn retire_matching(&mut self, is_match: impl Fn(&C) -> bool) {
        let lanes = self.groups.values_mut().flat_map(|state| &mut state.lanes);
        for lane in lanes.filter(|lane| is_match(&lane.connection)) {
            lane.draining = true;
        }
    }

    /// Lowers the limit to the open lanes plus `idle`. Returns whether any connection is open.
    pub(super) fn shrink(&mut self, idle: usize, now: Instant) -> bool {
        // Lanes that are being opened do not count, because the server may refuse them too.
        self.lane_limit.shrink(self.counts.open + idle, now)
    }

    /// Begins slow start after the server has recovered.
    pub(super) fn begin_slow_start(&mut self, now: Instant) {
        let used = self.counts.open + self.counts.opening;
        self.lane_limit.begin_slow_start(used, now);
    }

    /// Sets the lane limit, and drains excess lanes, starting with the largest group.
    pub(super) fn configure(&mut self, limit: usize, now: Instant) {
        self.lane_limit.configure(limit, now);
        let lanes = self.groups.values().flat_map(|state| &state.lanes);
        let draining = lanes.filter(|lane| lane.draining).count();
        let mut active = self.counts.open + self.counts.opening - draining;
        while active > self.lane_limit.get()
            && let Some((_, (group, lane))) = self.drain_candidate()
        {
            self.retire(group, lane);
            active -= 1;
        }
    }

    /// Serves the waiters that can proceed after a change in `group`.
    pub(super) fn dispatch(&mut self, group: K) -> Vec<Assignment<C, K>> {
        let mut assignments = Vec::new();
        if self.counts.waiting == 0 {
            return assignments;
        }
        // Any group can use a new lane, but only `group` can use a free slot on its own lanes.
        while self.has_capacity()
            && let Some(assignment) = self
                .next_group()
                .and_then(|next_group| self.serve(next_group))
        {
            assignments.push(assignment);
        }
        while let Some(assignment) = self.serve(group) {
            assignments.push(assignment);
        }
        self.drain_for_starved();
        assignments
    }

    /// Serves the waiters that can proceed after a change of the limit.
    pub(super) fn dispatch_all(&mut self) -> Vec<Assignment<C, K>> {
        let group = self.groups.keys().next().copied();
        group.map_or_else(Vec::new, |group| self.dispatch(group))
    }

    fn serve(&mut self, group: K) -> Option<Assignment<C, K>> {
        self.groups.get(&group)?.waiting.first_key_value()?;
        let grant = self.admit(group)?;
        let (_, waiter) = self.state(group).waiting.pop_first()?;
        self.counts.waiting -= 1;
        Some(Assignment {
            group,
            waiter,
            grant,
        })
    }

    /// Chooses the group that gets the next lane: the one with the fewest lanes, then the least recently served.
    /// Choosing the oldest waiter would put a slow group's entire backlog ahead of every later group.
    fn next_group(&self) -> Option<K> {
        self.groups
            .iter()
            .filter(|(_, state)| state.held() < self.lane_limit.share())
            .filter_map(|(group, state)| {
                let (ticket, _) = state.waiting.first_key_value()?;
                Some(((state.held(), state.last_turn, *ticket), *group))
            })
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, group)| group)
    }

    /// Drains one lane for each starved group: one that has waiters and either no lanes or at least two fewer than the
    /// largest group. Draining lanes still count for their group, which would otherwise be starved in turn.
    fn drain_for_starved(&mut self) {
        let mut draining = self
            .groups
            .values()
            .flat_map(|state| &state.lanes)
            .filter(|lane| lane.draining)
            .count();
        while let Some((largest, lane)) = self.drain_candidate() {
            let starving = self
                .groups
                .values()
                .filter(|state| !state.waiting.is_empty())
                .filter(|state| state.held() == 0 || state.held() + 2 <= largest)
                .count();
            if draining >= starving {
                return;
            }
            self.retire(lane.0, lane.1);
            draining += 1;
        }
    }

    /// Returns the largest group's lane count and its least loaded lane. Ties go to the group with the oldest lane,
    /// which rotates the lanes when there are more groups than connections.
    fn drain_candidate(&self) -> Option<(usize, (K, u64))> {
        let (group, state, _) = self
            .groups
            .iter()
            .filter_map(|(group, state)| {
                let oldest = active(state).map(|lane| lane.id).min()?;
                Some((group, state, (state.active(), Reverse(oldest))))
            })
            .max_by_key(|(_, _, rank)| *rank)?;
        let lane = active(state).min_by_key(|lane| (lane.in_flight, lane.id))?;
        Some((state.active(), (*group, lane.id)))
    }

    fn has_capacity(&self) -> bool {
        self.counts.open + self.counts.opening < self.lane_limit.get()
    }

    fn state(&mut self, group: K) -> &mut Group<C> {
        self.groups
            .get_mut(&group)
            .expect("a group stays in the table while it holds or awaits anything")
    }

    /// Removes an idle group, so that deleted groups do not accumulate.
    fn remove_if_idle(&mut self, group: K) {
        let state = self.state(group);
        if state.held() == 0 && state.waiting.is_empty() {
            self.groups.remove(&group);
        }
    }
}

fn active<C>(state: &Group<C>) -> impl Iterator<Item = &OpenLane<C>> {
    state
        .lanes
        .iter()
        .filter(|lane| !lane.draining && !lane.is_exclusive)
}

#[cfg(test)]
impl<C, K: Copy + Eq + Hash> Table<C, K> {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The number of lanes of `group` that are not draining.
    pub(super) fn active(&self, group: K) -> usize {
        self.groups.get(&group).map_or(0, Group::active)
    }

    /// Asserts the table's invariants.
    pub(super) fn check_invariants(&self) {
        let mut actual = Counts::default();
        for state in self.groups.values() {
            assert!(
                state.held() > 0 || !state.waiting.is_empty(),
                "an idle group was kept"
            );
            for lane in &state.lanes {
                assert!((1..=self.depth).contains(&lane.in_flight));
                actual.in_flight += lane.in_flight;
            }
            actual.open += state.lanes.len();
            actual.opening += state.opening;
            actual.waiting += state.waiting.len();
            if !state.waiting.is_empty() {
                assert!(
                    !(self.has_capacity() && state.held() < self.lane_limit.share()),
                    "a waiter could open a lane"
                );
                assert!(
                    active(state).all(|lane| lane.in_flight == self.depth),
                    "a waiter could use an open lane"
                );
            }
        }
        assert_eq!(actual, self.counts);
        assert!(actual.open + actual.opening <= self.lane_limit.configured());
    }
}
