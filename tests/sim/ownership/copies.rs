//! Standby copies: the replication streams from owners, and how standbys apply them.

use std::collections::{BTreeMap, BTreeSet};

use gcache_core::cache::Role::Owner;
use gcache_core::cache::{
    Entry, ExportProgress, FeedEndReason, Item, PartitionSet, Receipt, StampValidity,
};
use gcache_core::ownership::streams::{self, CopyStamps};
use gcache_core::topology::commands::Command;
use gcache_core::topology::state::State;
use gcache_core::topology::view::View;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Partition, Tenure};

use super::carry::Carried;
use super::slips::Slip;
use super::stream::{Delivery, SLOW, Stream};
use super::world::{Happening, KEYS, World, node};

/// The stamp of copies that never expire, for that injected bug.
pub(super) const FOR_EVER: Tenure = Tenure(1);

/// The state that is specific to a copy stream.
#[derive(Default)]
pub(super) struct Copied {
    /// The stamps known to the owner.
    stamps: BTreeMap<Partition, Tenure>,
    /// The stamps known to the standby.
    told: BTreeMap<Partition, Tenure>,
    /// Once the stream is broken: the stamp up to which the standby is reported unreachable.
    broken: Option<Tenure>,
    /// The stream no longer replicates.
    is_over: bool,
}

impl World {
    /// What a member replicates, and to which standby, in its view. Only the keys' partitions are ever read.
    fn wanted(&self, id: u64, view: &View) -> BTreeMap<u64, CopyStamps> {
        let keys = (0..KEYS).map(|key| self.partition(key));
        let (_, wanted) = streams::copies_out(view, node(id), keys);
        let wanted = wanted.into_iter();
        wanted.map(|(to, stamps)| (to.0, stamps)).collect()
    }

    fn copying(&self, id: u64) -> Vec<u64> {
        let start = self.members[&id].start;
        let is_its = |stream: &Stream| {
            let goes_on = |copied: &Copied| !copied.is_over;
            (stream.from, stream.starts.0) == (id, start)
                && stream.copied.as_ref().is_some_and(goes_on)
        };
        let its = self.streams.iter().filter(|(_, stream)| is_its(stream));
        its.map(|(number, _)| *number).collect()
    }

    /// Updates a member's outgoing copy streams and expected copies for this view.
    pub(super) fn follow_copies(&mut self, id: u64, view: &View) {
        let member = &self.members[&id];
        if self.slip != Some(Slip::LateCopy) {
            member.cache.expect_no_more_copies(|partition, stamp, _| {
                let is_expected = streams::expects_copies(view, node(id), partition, stamp);
                !is_expected && self.slip != Some(Slip::CopiesForEver)
            });
        }
        let mut wanted = self.wanted(id, view);
        for number in self.copying(id) {
            let stream = &self.streams[&number];
            let copied = stream.copied.as_ref().expect("it is a copy stream");
            let is_new = |broken: Tenure| {
                let stamps = wanted.get(&stream.to);
                stamps.is_some_and(|stamps| streams::may_begin_anew(broken, stamps))
            };
            let keeps = wanted.contains_key(&stream.to) && !copied.broken.is_some_and(is_new);
            match wanted.remove(&stream.to).filter(|_| keeps) {
                Some(stamps) => self.keep(number, stamps),
                None => {
                    stream.feed.finish(FeedEndReason::Over);
                    self.members[&id].cache.untap(&stream.feed);
                    let stream = self.streams.get_mut(&number).expect("a known stream");
                    let copied = stream.copied.as_mut().expect("it is a copy stream");
                    copied.is_over = true;
                }
            }
        }
        for (to, stamps) in self.wanted(id, view) {
            let copying = self.copying(id);
            if copying.iter().any(|number| self.streams[number].to == to) {
                continue;
            }
            let number = self.number();
            let starts = (self.members[&id].start, self.members[&to].start);
            let mut stream = Stream::new((id, to), starts, (number, Tenure(0)));
            stream.copied = Some(Copied::default());
            stream.is_slow = self.dice.chance(SLOW);
            self.streams.insert(number, stream);
            self.keep(number, stamps);
            let after = self.delay();
            let carry = Carried::Carry(number);
            self.queue.push(after, Happening::Carried(carry));
        }
        self.report_unheard(id);
    }

    fn keep(&mut self, number: u64, stamps: BTreeMap<Partition, Tenure>) {
        let group = self.group();
        let stream = self.streams.get_mut(&number).expect("a known stream");
        let copied = stream.copied.as_mut().expect("it is a copy stream");
        let mut added: BTreeMap<Tenure, Vec<Partition>> = BTreeMap::new();
        for (partition, stamp) in &stamps {
            if copied.stamps.get(partition) != Some(stamp) {
                added.entry(*stamp).or_default().push(*partition);
            }
        }
        let walked: BTreeSet<_> = added.values().flatten().copied().collect();
        for (stamp, partitions) in added {
            stream.feed.keep(partitions.into(), stamp);
        }
        let set: PartitionSet = stamps.keys().copied().collect();
        copied.stamps = stamps;
        if !walked.is_empty() {
            // Restart the walk, so that it covers the unvisited partitions together with the new ones.
            stream.partitions.extend(walked);
            let walked = stream.partitions.iter().copied();
            stream.walk = Some(ExportProgress::spare(walked.collect()));
        }
        let (to, feed) = (stream.to, stream.feed.clone());
        let cache = &self.members[&stream.from].cache;
        cache.tap_groups(node(to), set, [group].into(), feed);
    }

    /// Reports unreachable standbys to the leader.
    pub(super) fn report_unheard(&mut self, id: u64) {
        let mut unheard = Vec::new();
        for number in self.copying(id) {
            let stream = self.streams.get_mut(&number).expect("a known stream");
            let copied = stream.copied.as_mut().expect("it is a copy stream");
            if stream.feed.end() == Some(FeedEndReason::Broken) {
                let broken = copied.broken.unwrap_or_default();
                let report = streams::unheard(node(stream.to), broken, &copied.stamps);
                copied.broken = Some(Tenure(report.since.0));
                unheard.push(report);
            }
        }
        let member = self.members.get_mut(&id).expect("a known member");
        member.report.unheard = std::array::from_fn(|place| unheard.get(place).copied());
    }

    /// Applies the owner's delivery on a standby.
    pub(super) fn copy_in(&mut self, number: u64, delivery: &Delivery) -> Vec<Receipt> {
        let now = self.now();
        let slip = self.slip;
        let stream = self.streams.get_mut(&number).expect("a known stream");
        let (from, to, line) = (stream.from, stream.to, stream.line);
        let copied = stream.copied.as_mut().expect("it is a copy stream");
        let member = &self.members[&to];
        let (clock, cache, view) = (member.clock(now), &member.cache, &member.view);
        let mut receipts = Vec::new();
        let mut items: Vec<_> = delivery.batch.items.iter().zip(&delivery.sent).collect();
        if slip == Some(Slip::CopyOvertaken) {
            items.sort_by_key(|(item, _)| matches!(item, Item::Entry(..)));
        }
        for (item, sent) in items {
            match item {
                Item::Void(_) if slip == Some(Slip::CopyUntold) => {}
                Item::Void(void) => {
                    receipts.extend(cache.apply_copied_void(void, node(from), clock))
                }
                Item::Keep(partitions, stamp) => {
                    let stamp = match slip {
                        Some(Slip::CopiesForEver) => FOR_EVER,
                        _ => *stamp,
                    };
                    let may_expect = |partition| {
                        let may = streams::may_keep_copies(view, node(to), partition, stamp);
                        may || slip == Some(Slip::LateCopy)
                    };
                    for partition in partitions {
                        copied.told.insert(*partition, stamp);
                    }
                    let partitions = partitions.iter().copied();
                    cache.expect_copies(partitions, (stamp, line), may_expect);
                }
                Item::Entry(entry, usage) => {
                    let Some(stamp) = copied.told.get(&entry.partition()) else {
                        continue;
                    };
                    let sent = sent.as_ref().expect("an entry has a wire form");
                    let parts = sent.receive(clock, *stamp, slip, &mut self.oracle);
                    let is_kept = match slip {
                        Some(Slip::OldLine) => {
                            // Skips the check of the stream that it arrived on.
                            cache.put(&Entry::new(&parts))
                        }
                        _ => cache.import_copy(&parts, (line, *usage), clock),
                    };
                    self.seen.copied += u64::from(is_kept);
                }
            }
        }
        let missing = cache.used(&delivery.batch.used);
        if !missing.is_empty() {
            let after = self.delay();
            let missing = Carried::Missing(number, missing);
            self.queue.push(after, Happening::Carried(missing));
        }
        receipts
    }

    /// The owner resends entries that are in use but missing on the standby.
    pub(super) fn give_again(&mut self, number: u64, hashes: &[KeyHash]) {
        let now = self.now();
        let stream = &self.streams[&number];
        if !self.is_alive(stream) || self.is_paused(stream.from) {
            return;
        }
        let member = &self.members[&stream.from];
        let copied = stream.copied.as_ref().expect("it is a copy stream");
        let is_meant = |entry: &Entry| {
            let stamps = member.stamps(entry.partition(), self.slip);
            let is_copied = copied.stamps.contains_key(&entry.partition());
            is_copied && entry.worth(&stamps, Some(Owner)) == StampValidity::Valid
        };
        let clock = member.clock(now);
        member
            .cache
            .offer_again(hashes, &stream.feed, clock, is_meant);
        self.seen.missing += 1;
    }

    /// The command that toggles the group between one and two copies.
    pub(super) fn other_copies(state: &State) -> Command {
        let group = state.cache_groups().next().expect("the group exists");
        let mut spec = group.definition.clone();
        spec.copies = 3 - spec.copies;
        Command::upsert(state.revision(), vec![(group.name.clone(), spec)])
    }
}
