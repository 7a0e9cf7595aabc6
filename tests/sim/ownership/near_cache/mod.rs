//! The near cache with stream leases: the production `Tracker`, `Holder` and `Store` over simulated streams.
//!
//! Each frontend has one store, and each of its cores has a stream to each member. `frontend` and `node` are the two ends.
//! This file is the transport: responses, lease requests and updates travel on three independent channels, each in order.

mod frontend;
mod node;
mod report;

use std::collections::{BTreeMap, VecDeque};

use gcache_core::near_cache::{Fill, Grant, Holder, MAX_TERM_MS, Renewal, Store, Tracker, Update};
use gcache_types::ids::Epoch;

pub(super) use self::report::Report;
use super::slips::Slip;
use super::world::{FRONTENDS, Happening, World};
use crate::dice::Dice;
use crate::queue::{MILLISECOND, Micros};

/// The cores of each frontend.
const CORES: u64 = 2;

/// The extra latency of a slow channel. It exceeds a lease.
const SLOW_LATENCY: Micros = 600 * MILLISECOND;

/// The near caches of one history.
pub(super) struct NearCaches {
    /// Whether views rarely change and some keys are rarely written, so that entries outlive many leases.
    pub(super) is_calm: bool,
    term_ms: u64,
    /// The tracking limit of each stream.
    max_keys: usize,
    /// The row versions that each frontend holds.
    stores: Vec<Store<u64>>,
    /// Every stream that was ever opened. The index is its ID.
    streams: Vec<Stream>,
    /// The streams that the frontends use.
    current: BTreeMap<Endpoints, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Endpoints {
    frontend: u64,
    core: u64,
    member: u64,
}

struct Stream {
    endpoints: Endpoints,
    /// The start of the member that it is connected to.
    start: u64,
    /// The frontend's end, until the frontend notices that the stream has ended.
    holder: Option<Holder>,
    /// The number of recalls that the frontend has applied.
    applied: u64,
    /// The node's end, from the opening of the stream until the last lease after its end.
    tracker: Option<Tracker>,
    /// The epoch of the tracker's last reset.
    epoch: Epoch,
    /// Whether the node has noticed that the stream has ended.
    is_closed: bool,
    /// By [`Lane`].
    channels: [Channel; 3],
}

/// The channels of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Responses,
    Requests,
    Updates,
}

const LANES: [Lane; 3] = [Lane::Responses, Lane::Requests, Lane::Updates];

#[derive(Default)]
struct Channel {
    messages: VecDeque<Message>,
    /// Nothing arrives before this time.
    stalled_until: Micros,
    /// Messages that are sent before this time take [`SLOW_LATENCY`] longer.
    slow_until: Micros,
}

#[derive(Debug)]
enum Message {
    Open,
    Renew(Renewal),
    Confirm(u64),
    Response(Response),
    Update(Update),
}

/// A read that asks for a fill.
#[derive(Clone, Copy, Debug)]
pub(super) struct FillRequest {
    stream: usize,
    fill: Fill,
}

/// The response to a [`FillRequest`] that was a hit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Response {
    fill: Fill,
    key: usize,
    version: u64,
    ttl_ms: u64,
    /// The epoch of the node's view at the lookup.
    epoch: Epoch,
    is_lent: bool,
}

/// What happens on a stream.
pub(super) enum Event {
    /// The oldest message of a channel arrives.
    Deliver(Lane),
    /// The frontend renews its lease.
    Tick,
    /// The frontend notices that the stream has ended.
    FrontendCloses,
    /// The node notices that the stream has ended.
    NodeCloses,
    /// For [`Slip::TrackedAfterLookup`].
    LateTracking(Response),
    /// For [`Slip::GrantOvertakesRecall`].
    UnorderedGrant(Grant),
}

impl NearCaches {
    /// Chooses the parameters of a history. They have their own RNG, so that they change no other history.
    pub(super) fn new(seed: u64, is_used: bool) -> Self {
        let mut dice = Dice::new(seed ^ 0x6e65_6172);
        // The small store holds two entries.
        let store_bytes = if dice.chance(150) { 400 } else { 1 << 16 };
        Self {
            is_calm: is_used && dice.chance(500),
            term_ms: if dice.chance(200) { 100 } else { MAX_TERM_MS },
            max_keys: if dice.chance(300) { 1 } else { 100 },
            stores: (0..FRONTENDS).map(|_| Store::new(store_bytes, 0)).collect(),
            streams: Vec::new(),
            current: BTreeMap::new(),
        }
    }
}

impl Message {
    fn lane(&self) -> Lane {
        match self {
            Self::Open | Self::Renew(_) | Self::Confirm(_) => Lane::Requests,
            Self::Response(_) => Lane::Responses,
            Self::Update(_) => Lane::Updates,
        }
    }
}

impl World {
    pub(super) fn near_cache_event(&mut self, id: usize, event: Event) {
        match event {
            Event::Deliver(lane) => self.deliver_oldest(id, lane),
            Event::Tick => self.tick_stream(id),
            Event::FrontendCloses => self.close_at_frontend(id),
            Event::NodeCloses => self.close_at_node(id),
            Event::LateTracking(response) => self.track_late(id, response),
            Event::UnorderedGrant(grant) => {
                let update = Update {
                    recalls: self.near.streams[id].applied,
                    grant: Some(grant),
                    ..Update::default()
                };
                self.apply_update(id, update);
            }
        }
    }

    fn schedule(&mut self, id: usize, after: Micros, event: Event) {
        self.queue.push(after, Happening::NearCache(id, event));
    }

    fn transmit(&mut self, id: usize, message: Message) {
        let (lane, now, mut after) = (message.lane(), self.now(), self.delay());
        let channel = &mut self.near.streams[id].channels[lane as usize];
        if now < channel.slow_until {
            after += SLOW_LATENCY;
        }
        channel.messages.push_back(message);
        self.schedule(id, after, Event::Deliver(lane));
    }

    fn deliver_oldest(&mut self, id: usize, lane: Lane) {
        let stream = &self.near.streams[id];
        let frozen_until = if lane == Lane::Requests {
            self.members[&stream.endpoints.member].paused_until
        } else {
            self.stuck_until[&stream.endpoints.frontend]
        };
        let blocked_until = frozen_until.max(stream.channels[lane as usize].stalled_until);
        if blocked_until > self.now() {
            // Other cores serve reads between the messages of a backlog.
            let after = blocked_until - self.now() + self.delay();
            return self.schedule(id, after, Event::Deliver(lane));
        }
        let messages = &mut self.near.streams[id].channels[lane as usize].messages;
        let message = messages.pop_front().expect("each delivery has a message");
        self.tell(|| format!("stream {id}: {message:?}"));
        match message {
            Message::Open => self.accept_stream(id),
            Message::Renew(renewal) => self.grant_lease(id, renewal),
            Message::Confirm(recalls) => self.confirm_recalls(id, recalls),
            Message::Response(response) => self.finish_fill(id, response),
            Message::Update(update) => self.apply_update(id, update),
        }
    }

    /// Stalls, slows or breaks some streams.
    pub(super) fn disturb_streams(&mut self) {
        let ids: Vec<usize> = self.near.current.values().copied().collect();
        for id in ids {
            let duration = self.dice.within(10..1_500) * MILLISECOND;
            let until = self.now() + duration;
            let lane = self.dice.pick(&LANES).expect("there are lanes");
            let fault = self.dice.within(0..25);
            let channels = &mut self.near.streams[id].channels;
            match fault {
                0 | 1 => channels[lane as usize].stalled_until = until,
                2 => channels[lane as usize].slow_until = until,
                // The stream's core is frozen, and the other one still serves its entries.
                3 => channels.iter_mut().for_each(|it| it.stalled_until = until),
                4 => {
                    self.close_at_node(id);
                    self.schedule(id, duration, Event::FrontendCloses);
                }
                5 => {
                    self.close_at_frontend(id);
                    self.schedule(id, duration, Event::NodeCloses);
                }
                _ => continue,
            }
            self.tell(|| format!("stream {id}: fault {fault} on {lane:?} until {until}"));
        }
    }

    /// Ends the streams of a member that has restarted. A crashed machine resets no connection, so frontends notice late.
    pub(super) fn end_lease_streams(&mut self, member: u64) {
        for id in 0..self.near.streams.len() {
            let stream = &mut self.near.streams[id];
            if stream.endpoints.member == member {
                (stream.tracker, stream.is_closed) = (None, true);
                let after = self.dice.within(0..800) * MILLISECOND;
                self.schedule(id, after, Event::FrontendCloses);
            }
        }
    }

    fn has_slip(&self, slip: Slip) -> bool {
        self.slip == Some(slip)
    }
}
