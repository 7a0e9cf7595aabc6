//! Decides from the feed and from probes when a reply may be stored or served. Pure.
//!
//! The simulator runs it unchanged, and docs/internals/store.md has the argument.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;

use gcache_core::changes::Snapshot;
use gcache_core::changes::feed::{ALL_TABLES, Commit, Progress, Tag, Update};

/// Beyond this many changed tags, all tables count as changed.
const MAX_TAGS: usize = 1 << 17;

const MAX_WITNESSES: usize = 256;

/// A witness is dropped once it has this many commits that none of its covered snapshots shows.
const MAX_COMMITS: usize = 1 << 14;

/// Further snapshots do not wait for their position.
const MAX_PENDING: usize = 64;

/// On an empty page, the insert position is after a header that the stream never reaches. A commit record is longer.
const PAGE_HEADER_BYTES: u64 = 40;

/// Counts the feed's updates.
pub type Moment = u64;

/// What a catalog query has found out about a read.
#[derive(Clone, Debug, Default)]
pub struct Basis {
    /// From [`Freshness::begin_lookup`], before the query was sent.
    pub moment: Moment,
    /// Every table that it reads.
    pub tables: Vec<u32>,
    /// The changes of those that can affect it.
    pub tags: Vec<Tag>,
    /// The transactions that had write locks on them. The feed may never report those.
    pub writers: Vec<u32>,
}

/// What a probe has returned, in a session without a transaction ID.
#[derive(Clone, Debug)]
pub struct Sight {
    /// Its snapshot.
    pub snapshot: Snapshot,
    /// The WAL insert position after that.
    pub position: u64,
}

/// Whether a reply reflects every commit that a probe has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It does.
    Current,
    /// The feed may lack such a commit.
    Behind,
    /// The reply's tables or the catalog have changed.
    Outdated,
}

/// What the probes of one login role have shown. A client can forge a probe, so no other role may rely on that.
#[derive(Default)]
struct Witness {
    since: Moment,
    /// The tables of the commits that have been delivered since then, unless `covered` shows them.
    commits: HashMap<u32, Box<[u32]>, RandomState>,
    latest: Option<Snapshot>,
    /// The feed has delivered every commit that it shows.
    covered: Option<Snapshot>,
    /// The later snapshots, which are covered once the feed reaches their positions.
    pending: VecDeque<Sight>,
}

impl Witness {
    fn shows(&self, xid: u32) -> bool {
        self.latest.as_ref().is_some_and(|it| it.is_visible(xid))
    }

    fn cover(&mut self, snapshot: &Snapshot) {
        if self.covered.as_ref().is_none_or(|it| snapshot.is_after(it)) {
            self.commits.retain(|xid, _| !snapshot.is_visible(*xid));
            self.covered = Some(snapshot.clone());
        }
    }

    /// Returns whether the feed, which is at `position`, has delivered every commit that the probe has seen.
    fn observe(&mut self, sight: &Sight, position: u64) -> bool {
        let is_passed = |it: &Sight| it.position <= position.saturating_add(PAGE_HEADER_BYTES);
        while let Some(passed) = self.pending.pop_front_if(|it| is_passed(it)) {
            self.cover(&passed.snapshot);
        }
        let snapshot = &sight.snapshot;
        if self.latest.as_ref().is_none_or(|it| snapshot.is_after(it)) {
            self.latest = Some(snapshot.clone());
            if self.pending.len() < MAX_PENDING {
                self.pending.push_back(sight.clone());
            }
        }
        let has_all = |it| (snapshot.finished_since(it)).all(|xid| self.commits.contains_key(&xid));
        let is_covered = is_passed(sight) || self.covered.as_ref().is_some_and(has_all);
        if is_covered {
            self.cover(snapshot);
        }
        is_covered
    }
}

/// The state of the feed in one proxy.
#[derive(Default)]
pub struct Freshness {
    now: Moment,
    progress: Progress,
    /// When the catalog, all tables, and each tag have last changed. A gap changes everything.
    catalog_changed: Moment,
    all_changed: Moment,
    changed: HashMap<Tag, Moment, RandomState>,
    witnesses: HashMap<Box<[u8]>, Witness>,
}

impl Freshness {
    /// Takes the feed's next update. The first one has a gap.
    pub fn apply(&mut self, update: &Update) {
        let (now, before) = (self.now + 1, self.progress);
        (self.now, self.progress) = (now, update.progress);
        let is_gap = update.origin.is_some();
        if is_gap || before.is_migrating || before.catalog != update.progress.catalog {
            self.catalog_changed = now;
        }
        let tags = update.commits.iter().flat_map(Commit::tags);
        self.changed.extend(tags.map(|it| (it, now)));
        let has_all = self.changed.contains_key(&Tag::any(ALL_TABLES));
        if is_gap || has_all || self.changed.len() > MAX_TAGS {
            self.changed.clear();
            self.all_changed = now;
        }
        self.witnesses.retain(|_, witness| {
            let commits = update.commits.iter();
            (witness.commits).extend(commits.map(|it| (it.xid, it.tables[..].into())));
            !is_gap && witness.commits.len() <= MAX_COMMITS
        });
    }

    /// The number of updates so far.
    pub fn now(&self) -> Moment {
        self.now
    }

    /// Whether the database has the guard, as of the last update.
    pub fn is_guarded(&self) -> bool {
        self.progress.is_guarded
    }

    /// When the catalog has last changed, or may have.
    pub fn catalog_changed(&self) -> Moment {
        self.catalog_changed
    }

    /// Must precede the catalog query for a [`Basis`]. `None` if that query could miss a delivered migration.
    pub fn begin_lookup(&mut self, login: &[u8]) -> Option<Moment> {
        if !self.witnesses.contains_key(login) && self.witnesses.len() < MAX_WITNESSES {
            let witness = Witness {
                since: self.now,
                ..Witness::default()
            };
            self.witnesses.insert(login.into(), witness);
        }
        Some(self.now).filter(|it| self.is_valid(login, *it))
    }

    /// Whether this role's witness has had every commit since that moment.
    pub fn has_followed(&self, login: &[u8], moment: Moment) -> bool {
        (self.witnesses.get(login)).is_some_and(|it| it.since <= moment)
    }

    /// Whether a [`Basis`] of this moment still holds, as far as the feed has come.
    pub fn is_valid(&self, login: &[u8], moment: Moment) -> bool {
        !self.progress.is_migrating
            && self.catalog_changed <= moment
            && self.has_followed(login, moment)
    }

    /// Whether the feed has reported no change that can affect a read since that moment.
    pub fn is_unchanged(&self, basis: &Basis, moment: Moment) -> bool {
        let is_unchanged = |tag| self.changed.get(tag).is_none_or(|it| *it <= moment);
        self.all_changed <= moment && basis.tags.iter().all(is_unchanged)
    }

    /// Takes a probe. Returns the *stamp* for the reply to a read that is sent after this call, unless that read could
    /// miss a commit that the feed will not report.
    pub fn stamp(&mut self, login: &[u8], basis: &Basis, sight: &Sight) -> Option<Moment> {
        self.is_valid(login, basis.moment).then_some(())?;
        let witness = self.witnesses.get_mut(login)?;
        witness.observe(sight, self.progress.position);
        let is_read = |table: &u32| *table == ALL_TABLES || basis.tables.contains(table);
        let commits = (witness.commits.iter()).filter(|(_, it)| it.iter().any(is_read));
        let mut xids = commits.map(|(xid, _)| xid).chain(&basis.writers);
        xids.all(|it| witness.shows(*it)).then_some(self.now)
    }

    /// Takes a probe that was sent after the basis was known. It judges a stored reply for a read that has arrived before
    /// the probe, or a new reply that has ended before it.
    pub fn judge(&mut self, login: &[u8], basis: &Basis, stamp: Moment, sight: &Sight) -> Verdict {
        let is_valid = self.is_valid(login, basis.moment);
        let Some(witness) = self.witnesses.get_mut(login).filter(|_| is_valid) else {
            return Verdict::Outdated;
        };
        let is_covered = witness.observe(sight, self.progress.position);
        if !self.is_unchanged(basis, stamp) {
            Verdict::Outdated
        } else if is_covered {
            Verdict::Current
        } else {
            Verdict::Behind
        }
    }
}
