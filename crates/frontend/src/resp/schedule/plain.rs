//! The fast path of a schedule: valid `GET`s and `MGET`s of small values, while nothing else is in flight.
//!
//! Such reads need no ordering, error reply or log line, so they wait in a compact [`Queue`](super::queue::Queue). Any
//! other command, a failure or an exceeded limit first [expands](Schedule::expand) the queue into the general form,
//! which handles all remaining cases. At most one of the two forms is in use at a time.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use tokio::time::Instant;

use super::queue::{Command, Key, State};
use super::{Entry, Schedule};
use crate::request::{Core, Credential, Grant, Op, Outcome, check_key};
use crate::resp::command::{KeyCommand, Verb, split_key};
use crate::resp::order::Access;
use crate::resp::output::{self, Version};
use crate::resp::record::{CommandContext, Tally};
use crate::resp::reply::{Progress, Slot};
use crate::resp::window::IN_FLIGHT_MAX;
use crate::route::{LocalReads, ReadMode, Routed};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::{Answer, Role, Status};
use gcache_rpc::wire::Reply;

/// The largest value that is copied through the queue.
const VALUE_MAX_BYTES: usize = 8 << 10;

/// The number of group authorizations that a round caches.
const ROUND_GROUPS: usize = 4;

/// State shared by consecutive buffered commands: the timestamp for lease checks, and the authorization of groups.
///
/// Drop it before reading more input, and before any command that is not a plain read.
pub(in crate::resp) struct Round<'a> {
    local_reads: LocalReads<'a>,
    /// The authorized groups, most recently used first.
    groups: [Option<AuthorizedGroup>; ROUND_GROUPS],
}

/// A group that the connection may read.
#[derive(Clone, Copy)]
struct AuthorizedGroup {
    /// The group's index in the queue.
    index: u8,
    grant: Grant,
    uses_near_cache: bool,
    expected_bytes: usize,
}

impl<'a> Round<'a> {
    fn new(core: &'a Core) -> Self {
        Self {
            local_reads: core.router.local_reads(),
            groups: [None; ROUND_GROUPS],
        }
    }
}

/// Totals for the keys of a command that may still fall back to the general form.
#[derive(Default)]
struct TentativeTotals {
    /// The grant of the first key.
    grant: Option<Grant>,
    pending: usize,
    expected_bytes: usize,
    value_bytes: usize,
}

impl<'a> Schedule<'a> {
    /// Adds a `GET` or `MGET` if it is a plain read. Otherwise returns `false` without changing any state or metric.
    #[inline]
    pub(in crate::resp) fn push_plain(
        &mut self,
        round: &mut Option<Round<'a>>,
        command: KeyCommand<'_>,
        credential: &Credential,
        version: Version,
        now: Instant,
    ) -> bool {
        let keys = command.keys.len();
        if !self.allows_plain || !self.entries.is_empty() || keys > self.plain_keys_max() {
            return false;
        }
        let round = round.get_or_insert_with(|| Round::new(self.core));
        let before = (
            self.queue.keys.len(),
            self.queue.unsent.len(),
            self.queue.bytes.len(),
        );
        let number = self.first_entry + self.queue.commands.len() as u64;
        let mut totals = TentativeTotals::default();
        let mut names = command.keys.iter();
        let is_plain = names.all(|name| {
            self.add_key(round, credential, number, name, &mut totals)
                .is_some()
        });
        if !(is_plain && self.reserve(number, &totals)) {
            self.queue.keys.truncate(before.0);
            self.queue.unsent.truncate(before.1);
            self.queue.bytes.truncate(before.2);
            return false;
        }
        round.local_reads.count_hits(keys - totals.pending);
        self.counts.hits += (keys - totals.pending) as u64;
        self.queue.commands.push_back(Command {
            verb: command.verb,
            version,
            keys,
            pending: totals.pending,
            value_bytes: totals.value_bytes,
            at: now,
            token: totals.grant.and_then(|grant| self.core.guard.count(grant)),
        });
        true
    }

    fn plain_keys_max(&self) -> usize {
        let free_slots = IN_FLIGHT_MAX.saturating_sub(self.queue.keys.len());
        free_slots.min(self.core.limits.max_keys)
    }

    /// Appends a key, with its value if the near cache has it. Returns `None` if it needs the general form.
    #[inline]
    fn add_key(
        &mut self,
        round: &mut Round<'a>,
        credential: &Credential,
        command: u64,
        name: &[u8],
        totals: &mut TentativeTotals,
    ) -> Option<()> {
        let (group_name, key) = split_key(name)?;
        let authorized = match round.groups[0] {
            Some(last) if self.queue.group(last.index).name.as_bytes() == group_name => last,
            _ => self.authorize_group(round, credential, group_name)?,
        };
        totals.grant.get_or_insert(authorized.grant);
        check_key(key).ok()?;
        let group = self.queue.group(authorized.index);
        let (group_id, normalized) = (group.id, group.normalize_key(key));
        let key = normalized.as_deref().unwrap_or(key);
        let copy = |value: Option<&[u8]>| match value {
            Some(value) if value.len() > VALUE_MAX_BYTES => None,
            Some(value) => Some((State::Row(Outcome::Hit), self.queue.store(value))),
            None => Some((State::Absent(Outcome::Hit), 0..0)),
        };
        let local = authorized
            .uses_near_cache
            .then(|| round.local_reads.inspect(group_id, key, copy));
        let (state, bytes) = match local.flatten() {
            Some(copied) => copied.inspect(|(_, bytes)| totals.value_bytes += bytes.len())?,
            None if authorized.expected_bytes > VALUE_MAX_BYTES => return None,
            None => {
                let expected_bytes = authorized.expected_bytes;
                totals.pending += 1;
                totals.expected_bytes += expected_bytes;
                self.queue.unsent.push(self.queue.keys.len());
                (State::Pending { expected_bytes }, self.queue.store(key))
            }
        };
        self.queue.keys.push_back(Key {
            command,
            group: authorized.index,
            state,
            bytes,
        });
        Some(())
    }

    /// Finds and authorizes a group, and moves it to the front of the round's cache.
    fn authorize_group(
        &mut self,
        round: &mut Round<'a>,
        credential: &Credential,
        name: &[u8],
    ) -> Option<AuthorizedGroup> {
        let is_named =
            |cached: &AuthorizedGroup| self.queue.group(cached.index).name.as_bytes() == name;
        let mut cached = round.groups.iter();
        if let Some(position) = cached.position(|cached| cached.as_ref().is_some_and(is_named)) {
            round.groups.swap(0, position);
            return round.groups[0];
        }
        let (core, name) = (self.core, str::from_utf8(name).ok()?);
        let grant = core.guard.grant_read(credential, name)?;
        let index = core.router.with_group(name, |group| {
            (!group.definition.has_token()).then(|| self.queue.add_group(group))
        })???;
        let group = self.queue.group(index);
        round.groups.rotate_right(1);
        round.groups[0] = Some(AuthorizedGroup {
            index,
            grant,
            uses_near_cache: core.router.uses_near_cache(ReadMode::Normal, group),
            expected_bytes: self.sizes.expected(group.id),
        });
        round.groups[0]
    }

    /// Counts the keys and values of a command against the connection's limits, if all of them fit.
    #[inline]
    fn reserve(&mut self, command: u64, totals: &TentativeTotals) -> bool {
        let bytes = totals.expected_bytes + totals.value_bytes;
        let fits = totals.value_bytes as u64 <= self.core.limits.max_value_bytes
            && self.window.has_capacity(totals.pending)
            && if totals.pending == 1 && totals.value_bytes == 0 {
                self.fits(command, bytes)
            } else {
                self.has_capacity_for(bytes)
            }
            && (totals.value_bytes == 0 || self.backlog.try_hold(totals.value_bytes, false));
        if fits {
            self.window
                .enter_many(totals.pending, totals.expected_bytes);
        }
        fits
    }

    /// Passes the tag, group and key of each plain read that must be started now to `start`. Returns their number.
    #[inline]
    pub(in crate::resp) fn start_plain(
        &mut self,
        mut start: impl FnMut(u64, &Arc<CacheGroup>, &[u8]),
    ) -> usize {
        let queue = &mut self.queue;
        for &position in &queue.unsent {
            let key = &queue.keys[position];
            let tag = self.first_tag + position as u64;
            start(tag, queue.group(key.group), &queue.bytes[key.bytes.clone()]);
        }
        queue.unsent.drain(..).len()
    }

    /// Stores the response for a queued key. Returns `false` if the response needs the general form.
    #[inline]
    pub(super) fn store_plain(&mut self, tag: u64, routed: &Routed) -> bool {
        let (position, value) = ((tag - self.first_tag) as usize, &routed.reply.value);
        let (status, key) = (routed.reply.answer.status(), &self.queue.keys[position]);
        let State::Pending { expected_bytes } = key.state else {
            unreachable!("a key has one result");
        };
        let group = self.queue.group(key.group).id;
        let command = &mut self.queue.commands[(key.command - self.first_entry) as usize];
        let is_plain = matches!(status, Status::Ok | Status::Absent)
            && value.len() <= VALUE_MAX_BYTES
            && (command.value_bytes + value.len()) as u64 <= self.core.limits.max_value_bytes
            && self.backlog.has_capacity(value.len())
            && (value.is_empty() || self.backlog.try_hold(value.len(), false));
        if !is_plain {
            return false;
        }
        command.pending -= 1;
        command.value_bytes += value.len();
        self.sizes.observe(group, value.len());
        self.window.leave(expected_bytes);
        let (outcome, bytes) = (self.core.record(routed), self.queue.store(value));
        self.counts.add(outcome);
        let key = &mut self.queue.keys[position];
        key.bytes = bytes;
        key.state = if status == Status::Ok {
            State::Row(outcome)
        } else {
            State::Absent(outcome)
        };
        true
    }

    /// Encodes the replies of the finished commands at the front of the queue, whose keys must all have been started.
    pub(super) fn encode_plain(&mut self, now: Instant) {
        let (queue, mut tally) = (&mut self.queue, Tally::new(self.core));
        debug_assert!(queue.unsent.is_empty());
        while let Some(command) = queue.commands.pop_front_if(|command| command.pending == 0) {
            let (output, first) = (&mut self.backlog.output, queue.keys[0].clone());
            let before = output.len();
            if command.verb == Verb::MultiGet {
                output::array(output.tail(), command.keys);
            }
            for _ in 0..command.keys {
                let key = queue.pop_key();
                match key.state {
                    State::Row(_) => output::bulk(output.tail(), &queue.bytes[key.bytes]),
                    _ => output::null(output.tail(), command.version),
                }
            }
            let bytes = output.len() - before;
            let (op, outcome, status) = match (command.verb, first.state) {
                (Verb::Get, State::Row(outcome)) => (Op::Get, outcome, StatusCode::OK),
                (Verb::Get, State::Absent(outcome)) => (Op::Get, outcome, StatusCode::NOT_FOUND),
                _ => (Op::GetMany, Outcome::Ok, StatusCode::OK),
            };
            let group = (op == Op::Get).then(|| queue.group(first.group));
            tally.add(op, outcome, status, group, command.at..now, bytes);
            self.backlog.release(command.value_bytes);
            self.first_entry += 1;
            self.first_tag += command.keys as u64;
        }
    }

    /// Moves the queue's commands into the general form. Their keys keep their tags, and stay in the window.
    #[inline]
    pub(super) fn expand(&mut self) {
        while let Some(command) = self.queue.commands.pop_front() {
            self.expand_command(command);
        }
        self.queue.unsent.clear();
    }

    #[cold]
    fn expand_command(&mut self, command: Command<'a>) {
        let mut progress = Progress::new(
            command.verb,
            ReadMode::Unmarked,
            command.version,
            command.keys,
        );
        progress.value_bytes = command.value_bytes;
        for _ in 0..command.keys {
            let key = self.queue.pop_key();
            let (position, group) = (self.slots.len(), Arc::clone(self.queue.group(key.group)));
            let mut slot = Slot::new(key.command, group, Bytes::new());
            let bytes = self.key_buffer.copy(&self.queue.bytes[key.bytes]);
            match key.state {
                State::Pending { expected_bytes } => {
                    let tag = self.first_tag + position as u64;
                    slot.ticket = Some(if self.queue.unsent.binary_search(&position).is_ok() {
                        self.order
                            .admit(tag, Access::Read, || unreachable!("no key is tracked"))
                    } else {
                        self.order.adopt_read()
                    });
                    (slot.key, slot.expected_bytes) = (bytes, expected_bytes);
                }
                State::Row(outcome) => {
                    slot.response = Some(minimal_response(Status::Ok, bytes));
                    progress.complete(outcome);
                }
                State::Absent(outcome) => {
                    slot.response = Some(minimal_response(Status::Absent, bytes));
                    progress.complete(outcome);
                }
            }
            self.slots.push_back(slot);
        }
        self.admitted = self.slots.len();
        let context = CommandContext {
            at: command.at,
            token: command.token,
            span: None,
        };
        self.entries.push_back(Entry::Keys(progress, context));
    }
}

/// Builds a minimal response for a `GET` or `MGET` reply, without the fields that only the access log needs.
fn minimal_response(status: Status, value: Bytes) -> Routed {
    let response = Answer {
        status: status.into(),
        ..Answer::default()
    };
    Routed::new(
        Reply {
            answer: response,
            value,
        },
        Role::Owner,
    )
}
