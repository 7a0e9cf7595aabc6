//! Sampled eviction and admission: evicts the lowest-scoring candidate, or the window's oldest entry if it is no
//! better.

use super::access_stats::TICKS_PER_TURNOVER;
use super::{AccessStats, Entries, Insertion, PolicyBits, Segment, Slot, SlotValue, tag, tick};
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

/// Entries compared per eviction. Their 16-byte slots are contiguous.
pub(in super::super) const SAMPLE_SIZE: usize = 24;

/// The slots that an eviction within one group examines. Each may cost a CPU cache miss under the shard lock.
const MATCHING_SCAN_SLOTS: usize = 512;

/// Candidates retained from earlier samples. In a large shard, they are as effective as doubling the sample size.
const POOL_SIZE: usize = 5;

/// One in this many hits and evictions updates the hit rates, which all CPUs share. Must be a power of two.
const TRAINING_INTERVAL: u32 = 4;

/// The admission window holds 1/N of the entries.
const WINDOW_DIVISOR: usize = 128;

/// To be admitted, an entry must beat the victim by this fraction of the mean score, so that noise causes no churn.
const ADMISSION_MARGIN: f32 = 0.05;

/// Number of entries in the moving average of scores.
const MEAN_WINDOW: f32 = 1_024.0;

/// The fraction of its score that an entry loses across one age class, so that ties evict the older entry.
const AGE_PENALTY: f32 = 0.5;

/// A rejected entry advances the logical clock by 1/N as much as a replacement, so a scan barely ages resident entries.
const UNITS_PER_REPLACEMENT: u32 = 8;

/// Whether an event with these random bits updates the hit rates.
#[inline]
pub(super) fn is_training_sample(random: u32) -> bool {
    random >> 16 & (TRAINING_INTERVAL - 1) == 0
}

#[derive(Clone, Copy, Debug)]
struct EvictionCandidate {
    score: f32,
    slot: u32,
    tag: u32,
}

const NO_CANDIDATE: EvictionCandidate = EvictionCandidate {
    score: f32::INFINITY,
    slot: u32::MAX,
    tag: 0,
};

/// The lowest-scoring candidates, in ascending order.
pub(super) struct CandidatePool([EvictionCandidate; POOL_SIZE + 1]);

impl Default for CandidatePool {
    fn default() -> Self {
        Self([NO_CANDIDATE; POOL_SIZE + 1])
    }
}

impl CandidatePool {
    #[inline]
    fn offer(&mut self, candidate: EvictionCandidate) {
        if candidate.score >= self.0[POOL_SIZE].score {
            return;
        }
        let mut position = POOL_SIZE + 1;
        while position > 0 && candidate.score < self.0[position - 1].score {
            position -= 1;
            if position < POOL_SIZE {
                self.0[position + 1] = self.0[position];
            }
        }
        if let Some(cell) = self.0.get_mut(position) {
            *cell = candidate;
        }
    }
}

impl<V: SlotValue> Entries<V> {
    /// Evicts the lowest-scoring candidate and records a ghost entry for it. Entries expired at `now` score zero.
    /// Returns `None` if there is no candidate.
    pub(in super::super) fn evict(&mut self, now: Millis) -> Option<V> {
        self.evict_for(Insertion::Loaded, now)
    }

    /// Evicts for an insertion of the given kind. Transferred entries with a history do not advance the logical clock:
    /// they aged on the sender, and resident entries would appear older than they are.
    pub(in super::super) fn evict_for(&mut self, insertion: Insertion, now: Millis) -> Option<V> {
        let (removed, units) = self.take_victim(now)?;
        if !insertion.has_history() {
            self.advance_clock(units);
        }
        Some(removed)
    }

    /// Evicts the lowest-scoring entry of a sample of those that satisfy `is_match`, unless the sample is empty.
    ///
    /// It ranks by the prior hit rates. The learned ones are trained by other evictions, which may never happen.
    pub(in super::super) fn evict_matching(
        &mut self,
        is_match: impl Fn(&V) -> bool,
        now: Millis,
    ) -> Option<V> {
        self.ghosts.fit(self.slots.len());
        let (len, now) = (self.slots.len(), tick(now));
        let start = self.next_random() as usize % len.max(1);
        let is_candidate = |slot: &usize| is_match(&self.slots[*slot].value);
        let oldest_lru = self
            .lru
            .oldest()
            .and_then(|tag| self.find_in(tag, Segment::Lru));
        let victim = oldest_lru.filter(is_candidate).or_else(|| {
            let slots = (start..len).chain(0..start).take(MATCHING_SCAN_SLOTS);
            let score = |slot: &usize| {
                let stats = self.slots[*slot].policy.stats();
                let is_live = f32::from(u8::from(self.expiry[*slot] > now));
                (is_live * stats.class(self.now).prior(), stats.age(self.now))
            };
            let sample = slots.filter(is_candidate).take(SAMPLE_SIZE);
            let scored = sample.map(|slot| (score(&slot), slot));
            let lowest = scored.min_by(|(a, _), (b, _)| a.0.total_cmp(&b.0).then(b.1.cmp(&a.1)));
            lowest.map(|(_, slot)| slot)
        })?;
        self.advance_clock(1);
        Some(self.take(victim))
    }

    /// Returns the lowest score among the eviction candidates, for comparison with other shards.
    pub(in super::super) fn lowest_score(&mut self, now: Millis) -> Option<f32> {
        let worst = self.worst(now).map(|(score, _)| score);
        let lists = [(&self.window, Segment::Window), (&self.lru, Segment::Lru)];
        let oldest = lists.map(|(list, segment)| self.find_in(list.oldest()?, segment));
        let scores = oldest.into_iter().flatten().map(|slot| self.score(slot));
        scores.chain(worst).reduce(f32::min)
    }

    /// Removes the victim. Also returns the clock increment that applies if it is evicted for a load.
    fn take_victim(&mut self, now: Millis) -> Option<(V, u32)> {
        self.ghosts.fit(self.slots.len());
        let worst = self.worst(now);
        let find_slot = |tag, segment| self.find_in(tag, segment);
        let lru = self.lru.oldest();
        let lru = lru.and_then(|tag| find_slot(tag, Segment::Lru));
        let worst = match lru.map(|slot| (self.score(slot), slot)) {
            Some(lru) if worst.is_none_or(|worst| lru.0 <= worst.0) => Some(lru),
            _ => worst,
        };
        let window_victim = match worst {
            Some(_) if self.window.len() < self.window_max() => None,
            _ => {
                let oldest = self.window.oldest();
                oldest.and_then(|tag| find_slot(tag, Segment::Window))
            }
        };
        if let Some(window_victim) = window_victim {
            let score = self.score(window_victim) - ADMISSION_MARGIN * self.mean_score;
            if worst.is_none_or(|worst| score <= worst.0) {
                return Some((self.take(window_victim), 1));
            }
            self.admit(window_victim);
        }
        worst.map(|(_, slot)| (self.take(slot), UNITS_PER_REPLACEMENT))
    }

    /// Whether an entry of `bytes` bytes outscores the eviction candidate. Call this before evicting, and only for
    /// entries larger than a shard's share of the budget; the others pass through the admission window.
    ///
    /// A rejected entry is recorded as a ghost, and is admitted by its fourth miss in quick succession. Learned hit
    /// rates alone could reject it forever: resident entries do not age while nothing is evicted.
    pub(in super::super) fn admits(&mut self, hash: KeyHash, bytes: usize, now: Millis) -> bool {
        self.ghosts.fit(self.slots.len());
        let tag = tag(hash);
        let random = self.next_random();
        let stats = match self.ghosts.take(tag) {
            Some(ghost) => ghost.after_access(self.now, random),
            None => AccessStats::new(self.now),
        };
        self.ghosts.add(tag, stats, self.now);
        let score = self.policy_score(PolicyBits::new(stats, bytes, Segment::Main));
        stats.is_recently_frequent() || self.worst(now).is_none_or(|worst| score > worst.0)
    }

    pub(super) fn window_max(&self) -> usize {
        1 + self.slots.len() / WINDOW_DIVISOR
    }

    /// Returns the lowest score and its slot among a new sample and the candidate pool, and refills the pool.
    fn worst(&mut self, now: Millis) -> Option<(f32, usize)> {
        let now = tick(now);
        let len = self.slots.len();
        // Choose an aligned block, so that entries are sampled equally often.
        let blocks = len.div_ceil(SAMPLE_SIZE) as u64;
        let block = ((u64::from(self.next_random()) * blocks) >> u32::BITS) as usize;
        let from = (block * SAMPLE_SIZE).min(len.saturating_sub(SAMPLE_SIZE));
        let to = (from + SAMPLE_SIZE).min(len);
        let is_training_sample = is_training_sample(self.next_random());
        let mut pool = CandidatePool::default();
        let (mut score_sum, mut sampled) = (0.0, 0.0);
        let expiry = &self.expiry[from..to];
        for ((index, slot), expiry) in (from..).zip(&self.slots[from..to]).zip(expiry) {
            let policy = slot.policy;
            if policy.segment() != Segment::Main {
                continue;
            }
            let score = self.policy_score(policy);
            score_sum += score;
            pool.offer(EvictionCandidate {
                score: if *expiry <= now { 0.0 } else { score },
                slot: index as u32,
                tag: slot.tag,
            });
            sampled += 1.0;
            if is_training_sample {
                self.hit_rates
                    .record_observations(policy.stats().class(self.now), 1);
            }
        }
        self.mean_score += (score_sum - sampled * self.mean_score) / MEAN_WINDOW;
        if is_training_sample {
            self.observe_ghosts(to - from);
        }
        for previous in self.candidates.0 {
            let slot = previous.slot as usize;
            let is_resident =
                |slot: &Slot<V>| slot.tag == previous.tag && slot.policy.segment() == Segment::Main;
            if !(from..to).contains(&slot) && self.slots.get(slot).is_some_and(is_resident) {
                let mut candidate = self.candidate(slot);
                if self.expiry[slot] <= now {
                    candidate.score = 0.0;
                }
                pool.offer(candidate);
            }
        }
        self.candidates = pool;
        let worst = self.candidates.0[0];
        worst
            .score
            .is_finite()
            .then_some((worst.score, worst.slot as usize))
    }

    /// Counts ghost entries as observations, weighted by the sample size, so that the policy learns from wrong
    /// rejections.
    fn observe_ghosts(&self, size: usize) {
        let (ghosts, sets) = self.ghosts.sample(self.random);
        let weight = (sets * size).div_ceil(self.slots.len().max(1)) as u32;
        ghosts.for_each(|ghost| {
            self.hit_rates
                .record_observations(ghost.class(self.now), weight)
        });
    }

    #[inline]
    fn candidate(&self, slot: usize) -> EvictionCandidate {
        EvictionCandidate {
            score: self.score(slot),
            slot: slot as u32,
            tag: self.slots[slot].tag,
        }
    }

    #[inline]
    fn score(&self, slot: usize) -> f32 {
        self.policy_score(self.slots[slot].policy)
    }

    #[inline]
    fn policy_score(&self, policy: PolicyBits) -> f32 {
        let stats = policy.stats();
        let age = stats.age(self.now) + 1;
        // The position of `age` between two powers of two, from 0 to 1.
        let in_doubling = ((age << (31 - age.ilog2())) & 0x7fff_ffff) as f32 / (1u32 << 31) as f32;
        self.hit_rates.score(stats.class(self.now), policy.size())
            * (1.0 - AGE_PENALTY * in_doubling)
    }

    /// Advances the logical clock. One replacement equals [`UNITS_PER_REPLACEMENT`] units.
    fn advance_clock(&mut self, units: u32) {
        let units_per_turnover = (self.slots.len() as u32).max(16) * UNITS_PER_REPLACEMENT;
        self.tick_remainder += TICKS_PER_TURNOVER * units;
        self.now = self
            .now
            .wrapping_add(self.tick_remainder / units_per_turnover);
        self.tick_remainder %= units_per_turnover;
    }
}
