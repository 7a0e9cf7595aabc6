//! The *feed*, from which a proxy learns each commit's transaction ID, tables and updated columns. Pure.
//!
//! The reader keeps one bounded log for all proxies, and nothing for any one of them. A proxy whose cursor has left the
//! log gets a gap. docs/internals/store.md has the argument.

use std::collections::VecDeque;

use prost::Message;

/// Stands for every table.
pub const ALL_TABLES: u32 = 0;

/// A transaction with more tags counts as changing whole tables, and with more tables as changing all.
const MAX_TAGS: usize = 1_024;

/// The most transaction IDs, tables and columns in the log, which also bounds a reply.
const MAX_WORDS: usize = 32 << 10;

/// A kind of change of one table: its OID, and in the low half a constant or the hash of a column's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(u64);

impl Tag {
    const fn new(table: u32, kind: u32) -> Self {
        Self((table as u64) << 32 | kind as u64)
    }

    /// Any change.
    pub const fn any(table: u32) -> Self {
        Self::new(table, 0)
    }

    /// Any change but an update whose changed columns are known.
    pub const fn rows(table: u32) -> Self {
        Self::new(table, 1)
    }

    /// An update that is known to change this column.
    pub fn column(table: u32, name: &[u8]) -> Self {
        Self::new(table, crc32fast::hash(name).max(2))
    }

    fn table(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// What an open transaction has changed, in ascending order.
#[derive(Debug, Default)]
pub struct Changes(Vec<Tag>);

impl Changes {
    /// Whether no further change of this table matters.
    pub fn has_rows(&self, table: u32) -> bool {
        self.0.binary_search(&Tag::rows(table)).is_ok()
    }

    /// Takes a change. [`Tag::any`] stands for an update that has changed no column.
    pub fn add(&mut self, tag: Tag) {
        let Err(place) = self.0.binary_search(&tag) else {
            return;
        };
        self.0.insert(place, tag);
        if self.0.len() > MAX_TAGS {
            (self.0.iter_mut()).for_each(|it| *it = Tag::rows(it.table()));
            self.0.dedup();
        }
        if self.0.len() > MAX_TAGS {
            self.0 = vec![Tag::rows(ALL_TABLES)];
        }
    }

    /// Ends the transaction.
    pub fn commit(self, xid: u32) -> Commit {
        let (mut tables, mut updates) = (Vec::new(), Vec::new());
        for tags in self.0.chunk_by(|it, next| it.table() == next.table()) {
            let table = tags[0].table();
            tables.push(table);
            if !tags.contains(&Tag::rows(table)) {
                updates.extend(tags.iter().map(|it| it.0));
            }
        }
        Commit {
            xid,
            tables,
            updates,
        }
    }
}

/// A decoded commit, which other sessions may not see yet.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Commit {
    /// The ID of its top-level transaction.
    #[prost(uint32, tag = 1)]
    pub xid: u32,
    /// The OIDs of the published tables that it has changed.
    #[prost(uint32, repeated, tag = 2)]
    pub tables: Vec<u32>,
    /// The ascending tags of those that it has only updated. A peer that lacks this field sees changes of whole tables.
    #[prost(fixed64, repeated, tag = 3)]
    updates: Vec<u64>,
}

impl Commit {
    /// All that apply to it.
    pub fn tags(&self) -> impl Iterator<Item = Tag> {
        let is_updated = |table| {
            (self
                .updates
                .binary_search_by_key(table, |it| Tag(*it).table()))
            .is_ok()
        };
        let whole = self.tables.iter().filter(move |it| !is_updated(*it));
        (self.tables.iter().map(|it| Tag::any(*it)))
            .chain(whole.map(|it| Tag::rows(*it)))
            .chain(self.updates.iter().map(|it| Tag(*it)))
    }

    fn words(&self) -> usize {
        1 + self.tables.len() + self.updates.len()
    }
}

/// How far the reader is.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Progress {
    /// The stream has delivered every commit that ends at or before this LSN.
    #[prost(uint64, tag = 1)]
    pub position: u64,
    /// Differs after each delivered migration, and after a change of the event triggers that announce them.
    #[prost(uint64, tag = 2)]
    pub catalog: u64,
    /// Whether new snapshots may not show a delivered migration yet.
    #[prost(bool, tag = 3)]
    pub is_migrating: bool,
    /// Whether the database has the guard, which announces each migration.
    #[prost(bool, tag = 4)]
    pub is_guarded: bool,
}

/// What stays the same until the next gap.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Origin {
    /// In microseconds since 1970. It identifies the server, even among copies of one cluster.
    #[prost(int64, tag = 1)]
    pub server_started_us: i64,
    /// The database's OID.
    #[prost(uint32, tag = 2)]
    pub database: u32,
    /// The publication whose tables the stream has.
    #[prost(string, tag = 3)]
    pub publication: String,
    /// The group's limit of a result's age.
    #[prost(uint64, tag = 4)]
    pub ttl_ms: u64,
    /// The names of the extensions' settings that the group compares.
    #[prost(string, repeated, tag = 5)]
    pub settings: Vec<String>,
}

/// The reply to `GCACHE.FEED`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Update {
    /// The argument of the next request.
    #[prost(string, tag = 1)]
    pub cursor: String,
    /// Set after a gap: the commits before `progress` are unknown.
    #[prost(message, optional, tag = 2)]
    pub origin: Option<Origin>,
    /// All commits between the request's cursor and `progress`.
    #[prost(message, repeated, tag = 3)]
    pub commits: Vec<Commit>,
    /// That at `cursor`.
    #[prost(message, required, tag = 4)]
    pub progress: Progress,
}

impl Update {
    /// The wire form.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

/// The latest commits that one term's reader has decoded.
#[derive(Debug, Default)]
pub struct Log {
    /// The reader's term.
    pub term: u64,
    /// Without the group's fields. `None` if the server is not identified.
    pub origin: Option<Origin>,
    progress: Progress,
    /// Counts the changes of the log.
    version: u64,
    /// With the version that has added each.
    commits: VecDeque<(u64, Commit)>,
    words: usize,
    /// The log has every commit after this version.
    complete_after: u64,
}

impl Log {
    /// The log of a reader that has decoded nothing yet.
    pub fn new(term: u64, origin: Option<Origin>) -> Self {
        Self {
            term,
            origin,
            ..Self::default()
        }
    }

    /// Takes all commits since the last call, and the progress after them. Returns whether anything is new.
    pub fn append(&mut self, commits: Vec<Commit>, progress: Progress) -> bool {
        if commits.is_empty() && progress == self.progress {
            return false;
        }
        (self.version, self.progress) = (self.version + 1, progress);
        for commit in commits {
            self.words += commit.words();
            self.commits.push_back((self.version, commit));
        }
        while let Some((version, commit)) = self.commits.pop_front_if(|_| self.words > MAX_WORDS) {
            self.words -= commit.words();
            self.complete_after = version;
        }
        true
    }

    /// The cursor of a client that has everything. `era` must differ between logs, and after a reset of the group.
    pub fn cursor(&self, era: u64) -> String {
        format!("{era:016x}-{}", self.version)
    }

    /// What a client with this cursor lacks. `origin` is called after a gap.
    pub fn update(&self, era: u64, cursor: &str, origin: impl FnOnce() -> Origin) -> Update {
        let version = cursor.strip_prefix(&format!("{era:016x}-"));
        let since = (version.and_then(|it| it.parse().ok()))
            .filter(|it| (self.complete_after..=self.version).contains(it));
        let first = (self.commits).partition_point(|(it, _)| *it <= since.unwrap_or(u64::MAX));
        Update {
            cursor: self.cursor(era),
            origin: since.is_none().then(origin),
            commits: (self.commits.range(first..).map(|(_, it)| it.clone())).collect(),
            progress: self.progress,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(xid: u32) -> Commit {
        Changes(vec![Tag::rows(16_384)]).commit(xid)
    }

    #[test]
    fn too_many_columns_count_as_their_tables_and_too_many_tables_as_all() {
        let tags = |tables: u32| {
            let mut changes = Changes::default();
            for table in 1..=tables {
                changes.add(Tag::column(table, b"a"));
                changes.add(Tag::column(table, b"b"));
            }
            Vec::from_iter(changes.commit(7).tags())
        };
        let has = |tables, table| tags(tables).contains(&Tag::rows(table));
        assert!(!has(512, 1) && has(513, 1) && !has(1_024, ALL_TABLES) && has(1_025, ALL_TABLES));
    }

    #[test]
    fn a_cursor_gets_every_later_commit_or_a_gap() {
        let (mut log, progress) = (Log::default(), Progress::default());
        let ask = |log: &Log, era, cursor: &str| {
            let update = log.update(era, cursor, Origin::default);
            let update = Update::parse(&update.to_bytes()).unwrap();
            let xids = Vec::from_iter(update.commits.iter().map(|it| it.xid));
            update.origin.is_none().then_some(xids)
        };
        let first = log.cursor(1);
        assert!(!log.append(Vec::new(), progress) && log.append(vec![commit(7)], progress));
        let second = log.cursor(1);
        log.append(vec![commit(8), commit(9)], progress);
        assert_eq!(ask(&log, 1, &first), Some(vec![7, 8, 9]));
        assert_eq!(ask(&log, 1, &second), Some(vec![8, 9]));
        assert_eq!(ask(&log, 1, &log.cursor(1)), Some(vec![]));
        assert_eq!([ask(&log, 2, &second), ask(&log, 1, "0")], [None, None]);
        let third = log.cursor(1);
        // The log then keeps the commit 9, but not 8.
        log.append(vec![commit(10); MAX_WORDS / 2 - 1], progress);
        assert_eq!(ask(&log, 1, &second), None);
        assert_eq!(ask(&log, 1, &third).unwrap().len(), MAX_WORDS / 2 - 1);
    }
}
