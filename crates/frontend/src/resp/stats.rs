//! The counters of the RESP port, and the reply to `INFO`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::request::Outcome;
use gcache_runtime::machine::resident_bytes;

/// The Redis version that is reported. Clients choose commands by it, and from 7.4 some expect `CLIENT TRACKING`.
pub(super) const REDIS_VERSION: &str = "7.2.4";

/// The keys that one connection has read, and not yet added to the [`Stats`].
#[derive(Default)]
pub(super) struct KeyCounts {
    pub(super) hits: u64,
    pub(super) misses: u64,
}

impl KeyCounts {
    #[inline]
    pub(super) fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Hit | Outcome::Stale => self.hits += 1,
            Outcome::Miss => self.misses += 1,
            Outcome::Ok | Outcome::Failed | Outcome::Refused => {}
        }
    }
}

/// The totals of all RESP connections of a frontend.
#[derive(Default)]
pub(crate) struct Stats {
    pub(super) open_connections: AtomicU64,
    pub(super) accepted_connections: AtomicU64,
    pub(super) rejected_connections: AtomicU64,
    commands: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Stats {
    #[inline]
    pub(super) fn add(&self, commands: u64, keys: &KeyCounts) {
        let counts = [
            (&self.commands, commands),
            (&self.hits, keys.hits),
            (&self.misses, keys.misses),
        ];
        for (total, count) in counts {
            if count > 0 {
                total.fetch_add(count, Relaxed);
            }
        }
    }

    /// The reply to `INFO`, regardless of the requested sections, because clients refuse to connect without some of
    /// these fields.
    pub(super) fn info(&self, is_serving: bool) -> String {
        format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\ngcache_version:{version}\r\nredis_mode:standalone\r\n\r\n\
             # Clients\r\nconnected_clients:{open}\r\nblocked_clients:0\r\n\r\n\
             # Memory\r\nused_memory:{memory}\r\n\r\n\
             # Persistence\r\nloading:{loading}\r\n\r\n\
             # Stats\r\ntotal_connections_received:{accepted}\r\ntotal_commands_processed:{commands}\r\n\
             rejected_connections:{rejected}\r\nkeyspace_hits:{hits}\r\nkeyspace_misses:{misses}\r\n\r\n\
             # Replication\r\nrole:master\r\nconnected_slaves:0\r\n\r\n\
             # Cluster\r\ncluster_enabled:0\r\n",
            version = env!("CARGO_PKG_VERSION"),
            open = self.open_connections.load(Relaxed),
            memory = resident_bytes().unwrap_or_default(),
            loading = u8::from(!is_serving),
            accepted = self.accepted_connections.load(Relaxed),
            commands = self.commands.load(Relaxed),
            rejected = self.rejected_connections.load(Relaxed),
            hits = self.hits.load(Relaxed),
            misses = self.misses.load(Relaxed),
        )
    }
}
