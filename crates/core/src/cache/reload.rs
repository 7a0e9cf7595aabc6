//! Reloads a hot key right after its invalidation, before a read causes a cache miss.

use super::Cache;
use super::entry::Retention;
use super::load_permit::LoadPermit;
use super::request::Request;
use gcache_types::hash::KeyHash;

impl Cache {
    /// Whether the key is cached and frequently read. Does not record an access.
    pub fn is_frequently_used(&self, hash: KeyHash) -> bool {
        self.shard(hash).entries.is_frequently_used(hash)
    }

    /// Opens a flight without waiters. Returns `None` if the key has an entry or is being loaded.
    pub fn reload(&self, request: &Request<'_>) -> Option<LoadPermit> {
        let mut shard = self.shard(request.hash);
        let key = (request.group, request.key, request.hash);
        if shard.peek(key).is_some() {
            return None;
        }
        self.refresh(&mut shard, request, Retention::NONE)
    }
}
