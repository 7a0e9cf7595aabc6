//! Collects what a client receives for a read, and keeps it as an entry. Pure.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::freshness::Moment;
use super::profile::Profile;
use crate::protocol::wire::{self, Description};

/// The bytes that all running recordings may still take.
pub(super) struct Budget(AtomicUsize);

impl Budget {
    pub(super) fn new(bytes: usize) -> Self {
        Self(bytes.into())
    }
}

pub(super) struct Recording {
    bytes: Vec<u8>,
    max_bytes: usize,
    budget: Arc<Budget>,
}

impl Recording {
    pub(super) fn new(budget: &Arc<Budget>, max_bytes: usize) -> Self {
        Self {
            bytes: Vec::new(),
            max_bytes,
            budget: Arc::clone(budget),
        }
    }

    /// False at a limit.
    pub(super) fn add(&mut self, bytes: &[u8]) -> bool {
        let take = |rest: usize| rest.checked_sub(bytes.len());
        let has_room = self.bytes.len() + bytes.len() <= self.max_bytes
            && self.budget.0.try_update(Relaxed, Relaxed, take).is_ok();
        if has_room {
            self.bytes.extend_from_slice(bytes);
        }
        has_room
    }

    /// The messages before `ReadyForQuery`. `None` if there is an error, a notice, or any message of another request.
    pub(super) fn reply(&self) -> Option<&[u8]> {
        let (reply, [b'Z', ..]) = self.bytes.split_last_chunk::<{ wire::READY_BYTES }>()? else {
            return None;
        };
        let mut rest = reply;
        while let Some(message) = wire::take_message(&mut rest) {
            b"123tTDCs".contains(&message.kind).then_some(())?;
        }
        rest.is_empty().then_some(reply)
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.budget.0.fetch_add(self.bytes.len(), Relaxed);
    }
}

pub(super) struct Entry {
    pub(super) key: Box<[u8]>,
    /// The key of its shape.
    pub(super) shape: u128,
    pub(super) reply: Box<[u8]>,
    /// What must be the same for a hit: its profile's version, the hash of the probed settings, and the description of
    /// a statement that the server has.
    pub(super) version: (u128, Moment),
    pub(super) settings: u64,
    pub(super) description: Option<Description>,
    pub(super) stamp: Moment,
    pub(super) expires_at: Duration,
    /// That of an execution.
    pub(super) time: Duration,
}

impl Entry {
    pub(super) fn fits(&self, profile: &Profile, now: Duration) -> bool {
        self.version == profile.version && now < self.expires_at
    }

    pub(super) fn bytes(&self) -> usize {
        let fields = self.description.iter().flat_map(|it| &it.fields);
        self.key.len() + self.reply.len() + fields.map(|it| 64 + it.name.len()).sum::<usize>()
    }
}
