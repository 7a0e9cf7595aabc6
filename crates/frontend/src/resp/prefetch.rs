//! Prefetches the near-cache entries of the reads in a connection's input, before those commands are handled.
//!
//! In a large near cache, CPU cache misses cost more than parsing the commands twice. Prefetching never changes a
//! reply.

use super::command::{parse_read, split_key};
use super::parser::Parser;
use crate::route::{ReadMode, Router};
use gcache_types::hash::KeyHash;

/// Shorter input has too few keys for their memory accesses to overlap.
const INPUT_MIN_BYTES: usize = 96;

/// The maximum number of input bytes that one scan parses.
const INPUT_MAX_BYTES: usize = 8 << 10;

/// A scan ends with the command that reaches this many keys, so that the entries still are in the CPU cache when needed.
const KEYS_PER_SCAN: usize = 64;

#[derive(Default)]
pub(super) struct Prefetcher {
    parser: Parser,
    /// The length of the unhandled input that needs no further scan.
    scanned_bytes: usize,
    /// The group name of the previous key in the scan.
    group_name: Vec<u8>,
}

impl Prefetcher {
    /// Call it with the unhandled input before each command is parsed.
    #[inline]
    pub(super) fn look_ahead(&mut self, router: &Router, input: &[u8]) {
        if self.scanned_bytes == 0 && input.len() >= INPUT_MIN_BYTES {
            let input = &input[..input.len().min(INPUT_MAX_BYTES)];
            self.scanned_bytes = self.scan(router, input).unwrap_or(input.len());
        }
    }

    /// Records that a command has been removed from the input.
    #[inline]
    pub(super) fn consume(&mut self, bytes: usize) {
        self.scanned_bytes = self.scanned_bytes.saturating_sub(bytes);
    }

    /// Returns the length of the scanned commands, or `None` if the rest of the input should not be scanned.
    #[inline(never)]
    fn scan(&mut self, router: &Router, input: &[u8]) -> Option<usize> {
        let mut prefetch = router.prefetch_local()?;
        let (mut offset, mut keys, mut near_group) = (0, 0, None);
        while keys < KEYS_PER_SCAN {
            let Ok(Some(frame)) = self.parser.parse(&input[offset..], INPUT_MAX_BYTES) else {
                self.parser.reset();
                return None;
            };
            offset += frame.len;
            let read = parse_read(frame.args);
            for name in read.into_iter().flat_map(|read| read.keys.iter()) {
                let (name, key) = split_key(name)?;
                if keys == 0 || self.group_name != name {
                    near_group = router.with_group(str::from_utf8(name).ok()?, |group| {
                        router
                            .uses_near_cache(ReadMode::Normal, group)
                            .then_some(group.id)
                    })?;
                    name.clone_into(&mut self.group_name);
                }
                match near_group {
                    Some(group) => prefetch.push(KeyHash::of(group, key)),
                    // A connection that reads only other groups should not parse everything twice.
                    None if keys == 0 => return None,
                    None => {}
                }
                keys += 1;
            }
        }
        Some(offset)
    }
}
