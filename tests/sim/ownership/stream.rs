//! The streams between members: their state, and which of them begin and end with an epoch.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use gcache_core::cache::{Batch, ExportProgress, Feed, FeedEndReason, PartitionSet, StreamId};
use gcache_core::ownership::streams;
use gcache_core::topology::view::{Stamps, View};
use gcache_types::ids::{Incarnation, NodeId, Partition, Tenure};

use super::carry::Carried;
use super::copies::Copied;
use super::member::stamps;
use super::slips::Slip;
use super::world::{Happening, World, node};
use crate::queue::Micros;

/// The probability, per mille, that a stream is slow.
pub(super) const SLOW: u32 = 300;

/// A transfer stream or a copy stream.
pub(super) struct Stream {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) starts: (u64, u64),
    pub(super) line: StreamId,
    /// Set for copies.
    pub(super) copied: Option<Copied>,
    pub(super) tenure: Tenure,
    /// The partitions to walk.
    pub(super) partitions: BTreeSet<Partition>,
    pub(super) feed: Feed,
    /// `None` if existing entries are left to peeks.
    pub(super) walk: Option<ExportProgress>,
    /// The deliveries in flight, in order.
    pub(super) on_its_way: VecDeque<Delivery>,
    /// The arrival time of the last message in each direction, which keeps messages in order.
    pub(super) arrives: Micros,
    pub(super) answers: Micros,
    pub(super) is_open: bool,
    /// The last delivery is still being applied.
    pub(super) is_applying: bool,
    pub(super) is_warm: bool,
    /// It has high latency, so many deliveries are in flight.
    pub(super) is_slow: bool,
}

/// One batch on a stream.
pub(super) struct Delivery {
    pub(super) batch: Batch,
    /// The wire form of each item that is an entry.
    pub(super) sent: Vec<Option<super::wire::Sent>>,
    pub(super) since: Micros,
    pub(super) is_warm: bool,
}

/// A partition that a member handed over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gone {
    pub(super) to: u64,
    /// Its tenure at the new owner.
    pub(super) there: Tenure,
    /// Its stamps at this member before the handover.
    pub(super) stamps: Stamps,
}

impl Stream {
    pub(super) fn new(
        (from, to): (u64, u64),
        starts: (u64, u64),
        (number, tenure): (u64, Tenure),
    ) -> Self {
        Self {
            from,
            to,
            starts,
            line: StreamId {
                start: Incarnation(starts.0),
                number,
            },
            copied: None,
            tenure,
            partitions: BTreeSet::new(),
            feed: Feed::new(),
            walk: None,
            on_its_way: VecDeque::new(),
            arrives: 0,
            answers: 0,
            is_open: false,
            is_applying: false,
            is_warm: false,
            is_slow: false,
        }
    }
}

impl World {
    /// Makes a member apply the epoch at `index`.
    pub(super) fn follow(&mut self, id: u64, index: usize) {
        let (_, view) = self.log[index].clone();
        let member = self.members.get_mut(&id).expect("a known member");
        if member.index >= index {
            return;
        }
        let before = std::mem::replace(&mut member.view, Arc::clone(&view));
        member.index = index;
        self.tell(|| format!("{id}: applies epoch {}", view.epoch()));
        self.begin_streams(id, &view);
        self.end_streams(id, &before, &view);
        self.follow_copies(id, &view);
        let member = self.members.get_mut(&id).expect("a known member");
        let is_lost = |partition| streams::is_lost(&before, &view, node(id), partition);
        member.cache.close_partitions(is_lost);
        let is_over = |partition: Partition, tenure: Tenure, _| {
            !streams::expects(&view, node(id), partition, tenure)
        };
        if self.slip != Some(Slip::NoTenure) {
            member.cache.expect_no_more(is_over);
        }
        member
            .gone
            .retain(|partition, _| !view.is_owner(node(id), *partition));
        self.report(id);
    }

    pub(super) fn begin_streams(&mut self, id: u64, view: &View) {
        for ((NodeId(to), tenure), partitions) in streams::moves_out(view, node(id)) {
            let start = self.members[&id].start;
            let is_known = self.streams.values().any(|stream| {
                (stream.from, stream.to, stream.tenure, stream.starts.0) == (id, to, tenure, start)
            });
            if is_known {
                continue;
            }
            let set: PartitionSet = partitions.iter().copied().collect();
            let number = self.number();
            let starts = (start, self.members[&to].start);
            // Not every existing entry is transferred in time, or at all.
            let is_hurried = self.dice.chance(400);
            let stream = Stream {
                is_slow: self.dice.chance(SLOW),
                partitions,
                walk: (!is_hurried).then(|| ExportProgress::over(set.clone())),
                ..Stream::new((id, to), starts, (number, tenure))
            };
            self.members[&id]
                .cache
                .tap(node(to), set, stream.feed.clone());
            self.streams.insert(number, stream);
            let after = self.delay();
            self.queue
                .push(after, Happening::Carried(Carried::Carry(number)));
        }
    }

    /// Ends the streams whose moves have completed or aborted.
    fn end_streams(&mut self, id: u64, before: &View, view: &View) {
        let start = self.members[&id].start;
        for stream in self.streams.values_mut() {
            if (stream.from, stream.starts.0) != (id, start) || stream.copied.is_some() {
                continue;
            }
            let (to, tenure) = (stream.to, stream.tenure);
            if streams::is_moving(view, (node(id), node(to)), tenure) {
                continue;
            }
            stream.feed.finish(FeedEndReason::Over);
            let member = self.members.get_mut(&id).expect("a known member");
            member.cache.untap(&stream.feed);
            for partition in &stream.partitions {
                if streams::has_moved(view, node(to), tenure, *partition) {
                    let gone = Gone {
                        to,
                        there: tenure,
                        stamps: stamps(before, *partition, self.slip),
                    };
                    member.gone.insert(*partition, gone);
                }
            }
        }
    }
}
