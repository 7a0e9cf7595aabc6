//! Sampled eviction and admission: evicts the lowest-scoring candidate, or the window's oldest entry if it is no
//! better.

use super::heat::TURN;
use super::{Entrance, Entries, Heat, Held, Mark, Segment, Slot, tag, tick};
use crate::hash::KeyHash;
use crate::ids::Millis;

/// Entries compared per eviction. Their 16-byte slots are contiguous.
const SAMPLE: usize = 24;

/// Candidates retained from earlier samples. In a large shard, they are as effective as doubling the sample size.
const SUSPECTS: usize = 5;

/// One in this many hits and evictions updates the hit rates, which all CPUs share. Must be a power of two.
const NOTED_OF: u32 = 4;

/// The admission window holds 1/N of the entries.
const WINDOW_PART: usize = 128;

/// To be admitted, an entry must beat the victim by this fraction of the mean score, so that noise causes no churn.
const MARGIN: f32 = 0.05;

/// Number of entries in the moving average of scores.
const MEAN_OF: f32 = 1_024.0;

/// The fraction of its score that an entry loses across one age class, so that ties evict the older entry.
const AGE_COUNTS: f32 = 0.5;

/// A rejected entry advances the logical clock by 1/N as much as a replacement, so a scan barely ages resident entries.
const REFUSED_PART: u32 = 8;

/// Whether an event with these random bits updates the hit rates.
#[inline]
pub(super) fn is_noted(random: u32) -> bool {
    random >> 16 & (NOTED_OF - 1) == 0
}

#[derive(Clone, Copy, Debug)]
struct Suspect {
    worth: f32,
    slot: u32,
    tag: u32,
}

const NOBODY: Suspect = Suspect {
    worth: f32::INFINITY,
    slot: u32::MAX,
    tag: 0,
};

/// The lowest-scoring candidates, in ascending order.
pub(super) struct Suspects([Suspect; SUSPECTS + 1]);

impl Default for Suspects {
    fn default() -> Self {
        Self([NOBODY; SUSPECTS + 1])
    }
}

impl Suspects {
    #[inline]
    fn note(&mut self, suspect: Suspect) {
        if suspect.worth >= self.0[SUSPECTS].worth {
            return;
        }
        let mut place = SUSPECTS + 1;
        while place > 0 && suspect.worth < self.0[place - 1].worth {
            place -= 1;
            if place < SUSPECTS {
                self.0[place + 1] = self.0[place];
            }
        }
        if let Some(worse) = self.0.get_mut(place) {
            *worse = suspect;
        }
    }
}

impl<V: Held> Entries<V> {
    /// Evicts the lowest-scoring candidate and records a ghost entry for it. Entries expired at `now` score zero.
    /// Returns `None` if there is no candidate.
    pub(in super::super) fn evict(&mut self, now: Millis) -> Option<V> {
        self.evict_for(Entrance::Loaded, now)
    }

    /// Evicts for an insertion of the given kind. Transferred entries with a history do not advance the logical clock:
    /// they aged on the sender, and resident entries would appear older than they are.
    pub(in super::super) fn evict_for(&mut self, entrance: Entrance, now: Millis) -> Option<V> {
        let (gone, parts) = self.take_worst(now)?;
        if !entrance.has_history() {
            self.pass(parts);
        }
        Some(gone)
    }

    /// Removes the victim. Also returns the clock increment that applies if it is evicted for a load.
    fn take_worst(&mut self, now: Millis) -> Option<(V, u32)> {
        self.ghosts.fit(self.slots.len());
        let worst = self.worst(now);
        let in_order = |tag, segment| self.find_in(tag, segment);
        let listed = self.listed.oldest();
        let listed = listed.and_then(|tag| in_order(tag, Segment::Listed));
        let worst = match listed.map(|slot| (self.worth(slot), slot)) {
            Some(listed) if worst.is_none_or(|worst| listed.0 <= worst.0) => Some(listed),
            _ => worst,
        };
        let newcomer = match worst {
            Some(_) if self.window.len() < self.window_max() => None,
            _ => {
                let oldest = self.window.oldest();
                oldest.and_then(|tag| in_order(tag, Segment::Window))
            }
        };
        if let Some(newcomer) = newcomer {
            let worth = self.worth(newcomer) - MARGIN * self.mean_worth;
            if worst.is_none_or(|worst| worth <= worst.0) {
                return Some((self.take(newcomer), 1));
            }
            self.settle(newcomer);
        }
        worst.map(|(_, slot)| (self.take(slot), REFUSED_PART))
    }

    /// Whether an entry of `bytes` bytes outscores the eviction candidate. Call this before evicting, and only for
    /// entries larger than a shard's share of the budget; the others pass through the admission window.
    ///
    /// A rejected entry is remembered, and is admitted by its fourth miss in quick succession. Learned hit rates alone
    /// could reject it forever: resident entries do not age while nothing is evicted.
    pub(in super::super) fn is_welcome(
        &mut self,
        hash: KeyHash,
        bytes: usize,
        now: Millis,
    ) -> bool {
        self.ghosts.fit(self.slots.len());
        let tag = tag(hash);
        let random = self.draw();
        let heat = match self.ghosts.take(tag) {
            Some(ghost) => ghost.used(self.now, random),
            None => Heat::new(self.now),
        };
        self.ghosts.add(tag, heat, self.now);
        let worth = self.worth_of(Mark::new(heat, bytes, Segment::Main));
        heat.is_recently_frequent() || self.worst(now).is_none_or(|worst| worth > worst.0)
    }

    pub(super) fn window_max(&self) -> usize {
        1 + self.slots.len() / WINDOW_PART
    }

    /// Returns the lowest score and its slot among a new sample and the candidate pool, and refills the pool.
    fn worst(&mut self, now: Millis) -> Option<(f32, usize)> {
        let now = tick(now);
        let all = self.slots.len();
        // Choose an aligned block, so that entries are sampled equally often.
        let blocks = all.div_ceil(SAMPLE) as u64;
        let block = ((u64::from(self.draw()) * blocks) >> u32::BITS) as usize;
        let from = (block * SAMPLE).min(all.saturating_sub(SAMPLE));
        let to = (from + SAMPLE).min(all);
        let is_noted = is_noted(self.draw());
        let mut found = Suspects::default();
        let (mut worths, mut looked) = (0.0, 0.0);
        let ends = &self.ends[from..to];
        for ((number, slot), ends) in (from..).zip(&self.slots[from..to]).zip(ends) {
            let mark = slot.mark;
            if mark.segment() != Segment::Main {
                continue;
            }
            let worth = self.worth_of(mark);
            worths += worth;
            found.note(Suspect {
                worth: if *ends <= now { 0.0 } else { worth },
                slot: number as u32,
                tag: slot.tag,
            });
            looked += 1.0;
            if is_noted {
                self.lessons.note_seen(mark.heat().state(self.now), 1);
            }
        }
        self.mean_worth += (worths - looked * self.mean_worth) / MEAN_OF;
        if is_noted {
            self.note_ghosts(to - from);
        }
        for before in self.suspects.0 {
            let slot = before.slot as usize;
            let is_there =
                |slot: &Slot<V>| slot.tag == before.tag && slot.mark.segment() == Segment::Main;
            if !(from..to).contains(&slot) && self.slots.get(slot).is_some_and(is_there) {
                let mut suspect = self.suspect(slot);
                if self.ends[slot] <= now {
                    suspect.worth = 0.0;
                }
                found.note(suspect);
            }
        }
        self.suspects = found;
        let worst = self.suspects.0[0];
        worst
            .worth
            .is_finite()
            .then_some((worst.worth, worst.slot as usize))
    }

    /// Counts ghost entries as observations, weighted by the sample size, so that the policy learns from wrong
    /// rejections.
    fn note_ghosts(&self, size: usize) {
        let (ghosts, sets) = self.ghosts.some(self.random);
        let each = (sets * size).div_ceil(self.slots.len().max(1)) as u32;
        ghosts.for_each(|ghost| self.lessons.note_seen(ghost.state(self.now), each));
    }

    #[inline]
    fn suspect(&self, slot: usize) -> Suspect {
        Suspect {
            worth: self.worth(slot),
            slot: slot as u32,
            tag: self.slots[slot].tag,
        }
    }

    #[inline]
    fn worth(&self, slot: usize) -> f32 {
        self.worth_of(self.slots[slot].mark)
    }

    #[inline]
    fn worth_of(&self, mark: Mark) -> f32 {
        let heat = mark.heat();
        let age = heat.age(self.now) + 1;
        // The position of `age` between two powers of two, from 0 to 1.
        let in_doubling = ((age << (31 - age.ilog2())) & 0x7fff_ffff) as f32 / (1u32 << 31) as f32;
        self.lessons.worth(heat.state(self.now), mark.size()) * (1.0 - AGE_COUNTS * in_doubling)
    }

    /// Advances the logical clock. One replacement equals [`REFUSED_PART`] units.
    fn pass(&mut self, parts: u32) {
        let all = (self.slots.len() as u32).max(16) * REFUSED_PART;
        self.part += TURN * parts;
        self.now = self.now.wrapping_add(self.part / all);
        self.part %= all;
    }
}
