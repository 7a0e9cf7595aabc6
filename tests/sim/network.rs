//! The network between the nodes: reachability and link quality.
//!
//! A link is one direction between two nodes. Without faults, each lane of a link is ordered, like a stream. With
//! faults (`Weather`), messages are lost, duplicated, delayed and reordered.

use std::collections::{BTreeMap, BTreeSet};

use gcache_raft::envelope::Lane;

use crate::dice::Dice;
use crate::faults::{Fault, Seen};
use crate::queue::{MILLISECOND, Micros};

/// The maximum message delay.
const LATEST: Micros = 3_000 * MILLISECOND;

/// The probabilities of message faults, per mille.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weather {
    /// It is lost.
    pub(crate) loss: u32,
    /// It arrives twice.
    pub(crate) duplicates: u32,
    /// It is delayed by up to several seconds.
    pub(crate) late: u32,
    /// If set, only messages to this node are delayed.
    pub(crate) late_to: Option<u64>,
    /// Messages overtake each other.
    pub(crate) is_unordered: bool,
}

/// All links.
#[derive(Default)]
pub(crate) struct Network {
    /// The cut links, as (from, to).
    cut: BTreeSet<(u64, u64)>,
    /// The message faults on all links.
    pub(crate) weather: Weather,
    /// The arrival time of the last in-order message on each lane.
    last: BTreeMap<(u64, u64, Lane), Micros>,
}

/// The delivery outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It arrives at this time.
    Arrives(Micros),
    /// It arrives twice, at these times.
    ArrivesTwice(Micros, Micros),
    /// It does not arrive.
    Lost,
}

impl Network {
    /// Decides the outcome of a message sent from `from` to `to` at time `leaves`.
    pub(crate) fn fate(
        &mut self,
        dice: &mut Dice,
        seen: &mut Seen,
        (from, to, lane): (u64, u64, Lane),
        leaves: Micros,
    ) -> Fate {
        if self.cut.contains(&(from, to)) {
            return Fate::Lost;
        }
        if dice.chance(self.weather.loss) {
            seen.add(Fault::Loss);
            return Fate::Lost;
        }
        let first = self.arrival(dice, seen, (from, to, lane), leaves);
        if !dice.chance(self.weather.duplicates) {
            return Fate::Arrives(first);
        }
        seen.add(Fault::Duplicate);
        Fate::ArrivesTwice(first, first + dice.within(1..LATEST))
    }

    /// When a message arrives.
    fn arrival(
        &mut self,
        dice: &mut Dice,
        seen: &mut Seen,
        link: (u64, u64, Lane),
        leaves: Micros,
    ) -> Micros {
        let may_be_late = self.weather.late_to.is_none_or(|to| to == link.1);
        if may_be_late && dice.chance(self.weather.late) {
            seen.add(Fault::Late);
            return leaves + dice.within(10 * MILLISECOND..LATEST);
        }
        let last = self.last.entry(link).or_default();
        if self.weather.is_unordered {
            let arrives = leaves + dice.within(100..20 * MILLISECOND);
            if arrives < *last {
                seen.add(Fault::Reorder);
            }
            *last = arrives.max(*last);
            return arrives;
        }
        *last = (leaves + dice.within(100..2 * MILLISECOND)).max(*last);
        *last
    }

    /// Whether a link is cut.
    pub(crate) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Cuts one link.
    pub(crate) fn cut(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Cuts the links between two sides, both ways.
    pub(crate) fn split(&mut self, one: &[u64], other: &[u64]) {
        for &a in one {
            for &b in other {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Resets the connections of node `id` for a new process, whose messages do not queue behind the old one's.
    pub(crate) fn reconnect(&mut self, id: u64) {
        self.last
            .retain(|(from, to, _), _| *from != id && *to != id);
    }

    /// Restores all links.
    pub(crate) fn mend(&mut self) {
        self.cut.clear();
    }
}

#[test]
fn a_healthy_link_delivers_in_order() {
    let (mut network, mut dice) = (Network::default(), Dice::new(1));
    let mut last = 0;
    for leaves in 0..500 {
        let link = (1, 2, Lane::Append);
        let fate = network.fate(&mut dice, &mut Seen::default(), link, leaves);
        let Fate::Arrives(at) = fate else {
            panic!("{fate:?}");
        };
        assert!(at >= last && at > leaves);
        last = at;
    }
}

#[test]
fn a_cut_link_drops_messages_in_one_direction_only() {
    let (mut network, mut dice) = (Network::default(), Dice::new(1));
    network.cut(1, 2);
    let mut fate = |from, to| {
        let link = (from, to, Lane::Append);
        network.fate(&mut dice, &mut Seen::default(), link, 0)
    };
    assert_eq!(fate(1, 2), Fate::Lost);
    assert!(matches!(fate(2, 1), Fate::Arrives(_)));
}
