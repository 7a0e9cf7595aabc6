//! The highest PostgreSQL timeline seen for each system identifier. Pure.
//!
//! `initdb` assigns a system identifier, which physical replicas and backups share. Each promotion starts a higher
//! timeline, so a primary on a lower timeline than the highest is a former primary.

/// The maximum number of system identifiers retained. The oldest is dropped first.
pub(crate) const MAX_DATABASES: usize = 16;

/// The WAL history that a server writes or replays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// PostgreSQL's system identifier, which a primary shares with its physical replicas.
    pub system_id: i64,
    /// PostgreSQL's timeline ID, which increases with each promotion.
    pub timeline: u32,
}

/// The recorded timelines of one system identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Database {
    /// PostgreSQL's system identifier.
    pub system_id: i64,
    /// The highest timeline seen since the last accepted restore; 0 if none.
    pub timeline: u32,
    /// The highest timeline abandoned by an accepted restore; 0 if none.
    pub abandoned: u32,
}

/// The known system identifiers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Databases {
    /// In the order in which they were first seen; at most `MAX_DATABASES`.
    pub known: Vec<Database>,
    /// The number of accepted restores. An observation is valid only if it was made at the current count.
    pub restores: u64,
    /// When the system identifier last changed, by the reporter's clock; 0 if it never changed.
    pub changed_at_unix_ms: u64,
}

impl Databases {
    /// The record for this system identifier, if there is one.
    pub fn get(&self, system_id: i64) -> Option<&Database> {
        self.known.iter().find(|known| known.system_id == system_id)
    }

    /// The highest timeline of `system_id`; 0 if none is known.
    pub fn highest(&self, system_id: i64) -> u32 {
        self.get(system_id).map_or(0, |known| known.timeline)
    }

    /// Whether `history` has a timeline, and a higher one is known.
    pub fn is_former(&self, history: History) -> bool {
        (1..self.highest(history.system_id)).contains(&history.timeline)
    }

    /// Whether `system_id` is new, and not the first.
    pub(crate) fn is_replaced_by(&self, system_id: i64) -> bool {
        !self.known.is_empty() && self.get(system_id).is_none()
    }

    /// Whether [`record`](Self::record) would change nothing.
    pub fn covers(&self, history: History) -> bool {
        let known = self.get(history.system_id);
        known.is_some_and(|known| known.timeline >= history.timeline)
    }

    /// Whether a promotion, an accepted restore or a new database has superseded `history` since the state `earlier`.
    pub fn supersedes(&self, earlier: &Self, history: History) -> bool {
        let newest = self.known.last().map(|known| known.system_id);
        let is_replaced =
            newest.is_some_and(|id| id != history.system_id && earlier.get(id).is_none());
        is_replaced
            || self.restores != earlier.restores
            || self.highest(history.system_id) > history.timeline
    }

    /// Adds the system identifier if it is new, and raises its timeline. Returns its entry.
    pub fn record(&mut self, history: History) -> &mut Database {
        let system_id = history.system_id;
        if self.get(system_id).is_none() {
            if self.known.len() == MAX_DATABASES {
                self.known.remove(0);
            }
            self.known.push(Database {
                system_id,
                timeline: 0,
                abandoned: 0,
            });
        }
        let mut entries = self.known.iter_mut();
        let entry = entries.find(|known| known.system_id == system_id);
        let entry = entry.expect("the entry existed or was just added");
        entry.timeline = entry.timeline.max(history.timeline);
        entry
    }

    /// Abandons all timelines, so that the next primary is accepted on any timeline.
    pub fn accept_restore(&mut self) {
        self.restores += 1;
        for known in &mut self.known {
            known.abandoned = known.abandoned.max(known.timeline);
            known.timeline = 0;
        }
    }
}
