//! The reader's decisions on which offered statements to analyze, and which learned ones to remove. Pure.
//!
//! None of this is replicated, so a new reader treats every statement as just read. Times are in milliseconds.

use std::collections::{BTreeMap, VecDeque};

const MINUTE_MS: u64 = 60_000;

/// The limits of the queue, and separately of the remembered refusals.
const MAX_CANDIDATES: usize = 256;
const MAX_BYTES: usize = 2 << 20;

const MAX_BATCH: usize = 64;

/// The rate limit for candidates.
const CANDIDATE_INTERVAL_MS: u64 = 500;
const CANDIDATE_BURST: u64 = 1_200;

/// The rate limit for batches that are not full. Their candidates share the reads of the catalog and the commits.
const BATCH_INTERVAL_MS: u64 = 8_000;
const BATCH_BURST: u64 = 12;

/// The backoff range for a refused candidate, which a migration may repair.
const BACKOFF_MS: (u64, u64) = (2_000, 32_000);

/// A full group may replace a statement that has had no read for this long. A refusal is forgotten likewise.
const IDLE_MS: u64 = 60 * MINUTE_MS;

/// The same for a statement that has had no read since it was learned.
const UNREAD_MS: u64 = 10 * MINUTE_MS;

/// An idle statement is removed after this much longer, because its dependencies cost work for each changed row.
const EXPIRY_MS: u64 = 23 * 60 * MINUTE_MS;

const FULL: &str = "the group is full, and all its statements have been read recently";

/// The generalizations of one shape, the most general first. Each has a name and SQL, and there is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate(pub Vec<(String, String)>);

impl Candidate {
    /// The statement's name.
    pub fn name(&self) -> &str {
        &self.0[0].0
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|(_, sql)| sql.len()).sum()
    }
}

/// Why a statement is not learned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The explanation for an operator.
    pub reason: String,
    /// The tables that `learn` lacks, if that is the reason.
    pub missing_tables: Vec<String>,
}

impl<T: Into<String>> From<T> for Violation {
    fn from(reason: T) -> Self {
        Self {
            reason: reason.into(),
            missing_tables: Vec::new(),
        }
    }
}

struct Refused {
    sql: String,
    violation: Violation,
    offered_at: u64,
    retry_at: u64,
    backoff_ms: u64,
}

/// An amount of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of statements.
    pub statements: usize,
    /// The size of their SQL.
    pub sql_bytes: usize,
    /// The size of their analyses.
    pub derivation_bytes: usize,
}

impl Size {
    fn checked_sub(self, other: Self) -> Option<Self> {
        Some(Self {
            statements: self.statements.checked_sub(other.statements)?,
            sql_bytes: self.sql_bytes.checked_sub(other.sql_bytes)?,
            derivation_bytes: self.derivation_bytes.checked_sub(other.derivation_bytes)?,
        })
    }

    fn plus(self, other: Self) -> Self {
        Self {
            statements: self.statements + other.statements,
            sql_bytes: self.sql_bytes + other.sql_bytes,
            derivation_bytes: self.derivation_bytes + other.derivation_bytes,
        }
    }
}

struct Learned {
    size: Size,
    idle_from: u64,
}

/// A change of the learned statements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// Names and SQL.
    pub added: Vec<(String, String)>,
    /// The names of the statements to remove.
    pub removed: Vec<String>,
}

/// A token bucket without debt: the next token is never more than one interval away.
#[derive(Default)]
struct Bucket<const INTERVAL_MS: u64, const BURST: u64> {
    full_at: u64,
}

impl<const INTERVAL_MS: u64, const BURST: u64> Bucket<INTERVAL_MS, BURST> {
    fn available(&self, now: u64) -> u64 {
        BURST.saturating_sub(self.full_at.saturating_sub(now).div_ceil(INTERVAL_MS))
    }

    fn available_at(&self, tokens: u64) -> u64 {
        self.full_at.saturating_sub((BURST - tokens) * INTERVAL_MS)
    }

    fn take(&mut self, tokens: u64, now: u64) {
        self.full_at =
            (self.full_at.max(now) + tokens * INTERVAL_MS).min(now + BURST * INTERVAL_MS);
    }
}

/// The offers and reads that frontends have reported for one group.
#[derive(Default)]
pub struct Learner {
    definition: u64,
    queue: VecDeque<Candidate>,
    refused: BTreeMap<String, Refused>,
    learned: BTreeMap<String, Learned>,
    candidates: Bucket<CANDIDATE_INTERVAL_MS, CANDIDATE_BURST>,
    batches: Bucket<BATCH_INTERVAL_MS, BATCH_BURST>,
    /// The end of the pause after an analysis, which leaves its connection to other groups.
    paused_until: u64,
}

impl Learner {
    /// Forgets the refusals of an earlier definition.
    pub fn define(&mut self, definition: u64) {
        if std::mem::replace(&mut self.definition, definition) != definition {
            self.refused.clear();
        }
    }

    /// Applies the committed statements. Must precede each batch.
    pub fn track(&mut self, committed: impl Iterator<Item = (String, Size)>, now: u64) {
        let known = std::mem::take(&mut self.learned);
        for (name, size) in committed {
            let idle_from = known.get(&name).map_or(now + IDLE_MS, |it| it.idle_from);
            self.refused.remove(&name);
            self.learned.insert(name, Learned { size, idle_from });
        }
    }

    /// Records a read of a learned statement.
    pub fn record_read(&mut self, name: &str, now: u64) {
        if let Some(learned) = self.learned.get_mut(name) {
            learned.idle_from = now + IDLE_MS;
        }
    }

    /// Queues a candidate, unless it was refused recently or the queue is full. Frontends repeat their offers.
    pub fn offer(&mut self, candidate: Candidate, now: u64) {
        if let Some(refused) = self.refused.get_mut(candidate.name()) {
            refused.offered_at = now;
            if now < refused.retry_at {
                return;
            }
        }
        if self.queue.len() < MAX_CANDIDATES
            && self.queue.iter().map(Candidate::bytes).sum::<usize>() < MAX_BYTES
            && self.queue.iter().all(|it| it.name() != candidate.name())
        {
            self.queue.push_back(candidate);
        }
    }

    /// When there is a batch to take, or a statement expires.
    pub fn next_step_at(&self) -> Option<u64> {
        let expiries = self.learned.values().map(|it| it.idle_from + EXPIRY_MS);
        expiries.chain(self.next_batch_at()).min()
    }

    fn next_batch_at(&self) -> Option<u64> {
        let mut at = self
            .batches
            .available_at(1)
            .max(self.candidates.available_at(1));
        if self.queue.len() >= MAX_BATCH {
            at = at.min(self.candidates.available_at(MAX_BATCH as u64));
        }
        (!self.queue.is_empty()).then_some(at.max(self.paused_until))
    }

    /// The candidates that wait for their analysis, the oldest first.
    pub fn queued(&self) -> impl Iterator<Item = &Candidate> {
        self.queue.iter()
    }

    /// The candidates to analyze now. Refuses those for which the group has no place.
    pub fn take_batch(&mut self, free: Size, now: u64) -> Vec<Candidate> {
        if self.next_batch_at().is_none_or(|at| now < at) {
            return Vec::new();
        }
        let limit = MAX_BATCH.min(self.candidates.available(now) as usize);
        let mut batch: Vec<_> = self.queue.drain(..self.queue.len().min(limit)).collect();
        batch.retain(|it| !self.learned.contains_key(it.name()));
        if free.statements == 0 && self.longest_idle(now).is_none() {
            batch
                .drain(..)
                .for_each(|it| self.refuse(&it, FULL.into(), now));
        } else if !batch.is_empty() {
            self.candidates.take(batch.len() as u64, now);
            self.batches.take(1, now);
        }
        batch
    }

    /// Records the analysis of a batch.
    pub fn analyzed(&mut self, began_at: u64, now: u64) {
        self.paused_until = now + now.saturating_sub(began_at).min(BATCH_INTERVAL_MS);
    }

    /// Records why a candidate is not learned. Each refusal doubles its backoff, up to a limit.
    pub fn refuse(&mut self, candidate: &Candidate, violation: Violation, now: u64) {
        let (name, sql) = candidate.0[0].clone();
        let earlier_ms = self.refused.get(&name).map_or(0, |it| it.backoff_ms);
        let backoff_ms = (2 * earlier_ms).clamp(BACKOFF_MS.0, BACKOFF_MS.1);
        let refused = Refused {
            sql,
            violation,
            offered_at: now,
            retry_at: now + backoff_ms,
            backoff_ms,
        };
        self.refused.insert(name, refused);
        while self.refused.len() > MAX_CANDIDATES
            || self.refused.values().map(|it| it.sql.len()).sum::<usize>() > MAX_BYTES
        {
            let oldest = self.refused.iter().min_by_key(|(_, it)| it.offered_at);
            let oldest = oldest.map(|(name, _)| name.clone()).unwrap_or_default();
            self.refused.remove(&oldest);
        }
    }

    /// The name, SQL and cause of the refused statements that clients still send.
    pub fn refusals(&self, now: u64) -> impl Iterator<Item = (&String, &String, &Violation)> {
        let recent = self
            .refused
            .iter()
            .filter(move |(_, it)| now < it.offered_at + IDLE_MS);
        recent.map(|(name, it)| (name, &it.sql, &it.violation))
    }

    /// Removes the expired statements, and adds the accepted ones that fit into `free` or in place of idle ones.
    pub fn plan(
        &mut self,
        accepted: Vec<((String, String), Size)>,
        mut free: Size,
        now: u64,
    ) -> Update {
        let mut update = Update::default();
        for (name, expired) in self
            .learned
            .extract_if(.., |_, it| it.idle_from + EXPIRY_MS <= now)
        {
            free = free.plus(expired.size);
            update.removed.push(name);
        }
        for ((name, sql), size) in accepted {
            let idle = self.learned.values().filter(|it| it.idle_from <= now);
            let can_fit = idle
                .fold(free, |sum, it| sum.plus(it.size))
                .checked_sub(size)
                .is_some();
            while can_fit
                && free.checked_sub(size).is_none()
                && let Some(idle) = self.longest_idle(now)
                && let Some(replaced) = self.learned.remove(&idle)
            {
                free = free.plus(replaced.size);
                update.removed.push(idle);
            }
            if let Some(rest) = free.checked_sub(size) {
                let idle_from = now + UNREAD_MS;
                self.learned
                    .insert(name.clone(), Learned { size, idle_from });
                update.added.push((name, sql));
                free = rest;
            } else {
                self.refuse(&Candidate(vec![(name, sql)]), FULL.into(), now);
            }
        }
        update
    }

    fn longest_idle(&self, now: u64) -> Option<String> {
        let idle = self.learned.iter().filter(|(_, it)| it.idle_from <= now);
        idle.min_by_key(|(_, it)| it.idle_from)
            .map(|(name, _)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gradual_offers_wait_briefly_and_share_batches_although_analyses_are_slow() {
        let free = Size {
            statements: 1,
            ..Size::default()
        };
        let (mut learner, mut batches) = (Learner::default(), 0);
        for now in (0..3_600_000).step_by(1_000) {
            learner.offer(Candidate(vec![(now.to_string(), String::new())]), now);
            if !learner.take_batch(free, now).is_empty() {
                learner.analyzed(now, now + 900);
                batches += 1;
            }
            assert!(learner.queued().count() <= 8, "at {now}");
        }
        assert!(batches < 500, "{batches}");
    }
}
