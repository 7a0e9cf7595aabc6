//! The log from which `GCACHE.SYNC` tells a hook which of its stored results have changed. Pure.
//!
//! A *tag* is a short hash of a version key. Reporting too many tags, or one twice, only costs misses, so every limit
//! replaces tags by coarser ones. docs/internals/change-stream.md has the argument.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_64;

use super::{Event, Lsn, Position, Work};
use gcache_types::entry_key::dependency_prefix;
use gcache_types::ids::GroupId;

/// The bits of a tag that a client sees. The others identify its dependency.
const SLOT_BITS: u32 = 20;
const SLOT_MASK: u32 = (1 << SLOT_BITS) - 1;

/// The most tags of one transaction, and of one reply. It is also the number of bulk tags, which therefore always fit.
const MAX_TAGS: usize = 1 << (u32::BITS - SLOT_BITS);

/// The most tags in a group's log, which take 1 MiB. The older half is then summarized.
const MAX_LOGGED_TAGS: usize = 16 * MAX_TAGS;

/// A tag, and the end of its commit or of a later one.
pub type Change = (Lsn, u32);

/// The CRC-32 of a dependency's key without values. A client continues it with the values.
pub fn seed(prefix: &[u8]) -> u32 {
    crc32fast::hash(prefix)
}

/// The tag that stands for all keys of the dependency with this seed or tag.
pub fn bulk_tag(seed: u32) -> u32 {
    seed & !SLOT_MASK | seed >> SLOT_BITS
}

/// `None` unless the key is a version of an admitted dependency.
pub fn tag_of(key: &[u8]) -> Option<u32> {
    Some(seed(dependency_prefix(key)?) & !SLOT_MASK | crc32fast::hash(key) & SLOT_MASK)
}

/// A tag as clients see it.
pub fn slot(tag: u32) -> u32 {
    tag & SLOT_MASK
}

/// Removes duplicates. While there are more than [`MAX_TAGS`], the largest dependency's are replaced by its bulk tag.
fn summarize(tags: &mut Vec<u32>) {
    tags.sort_unstable();
    tags.dedup();
    let Some(mut excess) = tags.len().checked_sub(MAX_TAGS) else {
        return;
    };
    let all = std::mem::take(tags);
    let mut dependencies: Vec<&[u32]> = all.chunk_by(|a, b| bulk_tag(*a) == bulk_tag(*b)).collect();
    dependencies.sort_by_key(|it| usize::MAX - it.len());
    for dependency in dependencies {
        if excess == 0 {
            tags.extend(dependency);
        } else {
            excess = excess.saturating_sub(dependency.len() - 1);
            tags.push(bulk_tag(dependency[0]));
        }
    }
}

/// Replaces all but the newest `kept` changes by their summary, at the position of the last one.
fn summarize_older(changes: &mut Vec<Change>, kept: usize) {
    let older = changes.len() - kept;
    let end = changes[older - 1].0;
    let mut tags = changes[..older].iter().map(|(_, tag)| *tag).collect();
    summarize(&mut tags);
    changes.splice(..older, tags.into_iter().map(|tag| (end, tag)));
}

fn after(changes: &[Change], since: Lsn) -> &[Change] {
    &changes[changes.partition_point(|(end, _)| *end <= since)..]
}

/// The tags of every commit that one term's reader has decoded.
#[derive(Debug, Default)]
pub struct TagLog {
    /// The reader's term.
    pub term: u64,
    /// The timeline of its positions.
    pub timeline: u32,
    /// Differs between logs, also of different clusters.
    nonce: u64,
    open: HashMap<(u32, GroupId), Vec<u32>>,
    /// In commit order.
    committed: HashMap<GroupId, Vec<Change>>,
}

impl TagLog {
    /// The log of a reader that has decoded nothing yet. `nonce` must be random.
    pub fn new(term: u64, timeline: u32, nonce: u64) -> Self {
        Self {
            term,
            timeline,
            nonce,
            ..Self::default()
        }
    }

    /// Must get each event before the reader's state machine does.
    pub fn record(&mut self, event: &Event) {
        match *event {
            Event::Change {
                xid,
                work: Work::Key { group, ref key },
            } => {
                let Some(tag) = tag_of(key) else { return };
                let tags = self.open.entry((xid, group)).or_default();
                tags.push(tag);
                if tags.len() >= 2 * MAX_TAGS {
                    summarize(tags);
                }
            }
            Event::Commit { xid, end } => {
                for ((_, group), mut tags) in self.open.extract_if(|(it, _), _| *it == xid) {
                    summarize(&mut tags);
                    let changes = self.committed.entry(group).or_default();
                    if changes.len() + tags.len() > MAX_LOGGED_TAGS {
                        summarize_older(changes, MAX_LOGGED_TAGS / 2);
                    }
                    changes.extend(tags.into_iter().map(|tag| (end, tag)));
                }
            }
            Event::Abort { xid } => self.open.retain(|(it, _), _| *it != xid),
            // Any other work withdraws statements or resets the group, which a sync reports without tags.
            Event::Change { .. } | Event::Keepalive { .. } => {}
        }
    }

    /// Discards the tags of the other groups, which need a new start to be followed again.
    pub fn retain_groups(&mut self, is_followed: impl Fn(GroupId) -> bool) {
        self.committed.retain(|group, _| is_followed(*group));
    }

    /// Identifies the period in which the log has every change of a group's results.
    pub fn era(&self, group: GroupId, start: u64, generation: u32) -> u64 {
        let parts = [self.nonce, group.0.into(), start, generation.into()];
        xxh3_64(parts.map(u64::to_be_bytes).as_flattened())
    }

    /// The changes after `since`, including those beyond any barrier. At most twice `MAX_TAGS`.
    pub fn changes_after(&self, group: GroupId, since: Lsn) -> Vec<Change> {
        let logged = self.committed.get(&group).map_or(&[][..], Vec::as_slice);
        let mut changes = after(logged, since).to_vec();
        if changes.len() > 2 * MAX_TAGS {
            summarize_older(&mut changes, MAX_TAGS);
        }
        changes
    }
}

/// What a client's store reflects. It is opaque to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The era of the log; see [`TagLog::era`].
    pub era: u64,
    /// The [digest](digest_of) of the admitted statements.
    pub admitted: u64,
    /// The WAL position that the client has reached.
    pub lsn: Lsn,
}

impl Cursor {
    /// The text form, which [`Self::parse`] reads.
    pub fn encode(self) -> String {
        format!("{:016x}{:016x}{:016x}", self.era, self.admitted, self.lsn.0)
    }

    /// The inverse of [`encode`](Self::encode).
    pub fn parse(text: &[u8]) -> Option<Self> {
        let ([era, admitted, lsn], []) = text.as_chunks::<16>() else {
            return None;
        };
        let number = |hex| u64::from_str_radix(str::from_utf8(hex).ok()?, 16).ok();
        Some(Self {
            era: number(era)?,
            admitted: number(admitted)?,
            lsn: Lsn(number(lsn)?),
        })
    }
}

/// Identifies a set of statement IDs, which are random.
pub fn digest_of(ids: impl Iterator<Item = u64>) -> u64 {
    ids.fold(0, u64::wrapping_add)
}

/// The reader's response to the merged syncs of one frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncPoint {
    /// The era of the log; see [`TagLog::era`].
    pub era: u64,
    /// That of a barrier without pending partitions. A cursor beyond it would skip a tag while a load could still
    /// return the old value.
    pub position: Position,
    /// That of the reader's view. A frontend with an older one may still serve results from before a reset or a
    /// withdrawal, which no later sync would report.
    pub epoch: u64,
    /// The digest of the admitted statements.
    pub admitted: u64,
    /// The IDs behind `admitted`, unless every client has that digest.
    pub statements: Vec<u64>,
    /// Those after the oldest cursor.
    pub changes: Vec<Change>,
}

impl SyncPoint {
    /// The cursor from which the next request continues.
    pub fn cursor(&self) -> Cursor {
        Cursor {
            era: self.era,
            admitted: self.admitted,
            lsn: self.position.lsn,
        }
    }

    /// The tags that a client must apply. `None` means that it must drop all its results.
    pub fn tags_for(&self, cursor: Option<Cursor>) -> Option<Vec<u32>> {
        let since = cursor.filter(|it| it.era == self.era)?.lsn;
        let mut tags = after(&self.changes, since).iter().map(|it| it.1).collect();
        summarize(&mut tags);
        Some(tags.into_iter().map(slot).collect())
    }

    /// The admitted statements, unless the client has them.
    pub fn statements_for(&self, cursor: Option<Cursor>) -> Option<&[u64]> {
        let is_known = cursor.is_some_and(|it| it.admitted == self.admitted);
        (!is_known).then_some(&self.statements)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn key(dependency: u64, value: u32) -> Vec<u8> {
        format!("v/{dependency:016x}/\0/{value}").into()
    }

    fn write(log: &mut TagLog, xid: u32, key: Vec<u8>) {
        let (group, key) = (GROUP, key.into());
        let work = Work::Key { group, key };
        log.record(&Event::Change { xid, work });
    }

    fn commit(log: &mut TagLog, xid: u32, end: u64) {
        log.record(&Event::Commit { xid, end: Lsn(end) });
    }

    /// The reply for `since`, from a response that was merged with a sync for `oldest`.
    fn reported(log: &TagLog, oldest: u64, since: u64) -> BTreeSet<u32> {
        let point = SyncPoint {
            era: 1,
            position: Position::default(),
            epoch: 0,
            admitted: 0,
            statements: Vec::new(),
            changes: log.changes_after(GROUP, Lsn(oldest)),
        };
        assert!(point.changes.len() <= 2 * MAX_TAGS);
        let (era, lsn) = (point.era, Lsn(since));
        assert_eq!(point.tags_for(None), None);
        let cursor = |era| Cursor {
            era,
            admitted: 0,
            lsn,
        };
        assert_eq!(point.tags_for(Some(cursor(era + 1))), None);
        let tags = point.tags_for(Some(cursor(era))).unwrap();
        assert!(tags.len() <= MAX_TAGS);
        tags.into_iter().collect()
    }

    fn is_reported(tags: &BTreeSet<u32>, key: &[u8]) -> bool {
        let tag = tag_of(key).unwrap();
        tags.contains(&slot(tag)) || tags.contains(&slot(bulk_tag(tag)))
    }

    #[test]
    fn a_reply_has_the_commits_after_its_cursor() {
        let mut log = TagLog::default();
        for xid in 1..=3 {
            write(&mut log, xid, key(7, xid));
        }
        write(&mut log, 1, b"a row's key".into());
        log.record(&Event::Abort { xid: 2 });
        commit(&mut log, 3, 10);
        commit(&mut log, 1, 20);
        let tags = |values: &[u32]| {
            let keys = values.iter().map(|it| key(7, *it));
            keys.map(|it| slot(crc32fast::hash(&it))).collect()
        };
        assert_eq!(reported(&log, 0, 9), tags(&[1, 3]));
        assert_eq!(reported(&log, 0, 10), tags(&[1]));
        assert_eq!(reported(&log, 0, 20), tags(&[]));
        assert!(log.open.is_empty());
    }

    #[test]
    fn limits_lose_no_change_and_spare_quiet_dependencies() {
        let (mut log, mut rng) = (TagLog::default(), fastrand::Rng::with_seed(1));
        let mut written = Vec::new();
        for end in 1..=300 {
            let count = if end % 100 == 0 { 20_000 } else { 300 };
            let busy = (0..count).map(|_| key(rng.u64(1..4), rng.u32(..)));
            for key in busy.chain([key(9, end as u32)]) {
                write(&mut log, 1, key.clone());
                assert!(log.open[&(1, GROUP)].len() < 2 * MAX_TAGS);
                written.push((end, key));
            }
            commit(&mut log, 1, end);
            assert!(log.committed[&GROUP].len() <= MAX_LOGGED_TAGS);
        }
        for (oldest, since) in [(0, 0), (0, 150), (150, 150), (0, 299), (299, 299)] {
            let tags = reported(&log, oldest, since);
            let mut later = written.iter().filter(|(end, _)| *end > since);
            assert!(later.all(|(_, key)| is_reported(&tags, key)));
            assert!(!is_reported(&tags, &key(9, 0)));
        }
    }

    #[test]
    fn a_cursor_round_trips() {
        let cursor = Cursor {
            era: u64::MAX,
            admitted: 1,
            lsn: Lsn(2),
        };
        let text = cursor.encode();
        assert_eq!(Cursor::parse(text.as_bytes()), Some(cursor));
        for invalid in ["", &text[1..], &format!("{text}0"), &"g".repeat(48)] {
            assert_eq!(Cursor::parse(invalid.as_bytes()), None);
        }
    }
}
