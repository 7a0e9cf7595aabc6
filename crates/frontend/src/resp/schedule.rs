//! A connection's commands in flight: decides when each key starts, collects the results, and encodes the replies in
//! order.
//!
//! A key waits for capacity in the [`Window`], then for earlier operations on the same key in the [`Order`]. The window
//! relies on estimated value sizes. A much larger value that exceeds the connection's limit is dropped, and read again
//! once it fits.

mod plain;
mod queue;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

pub(super) use self::plain::Round;
use self::queue::Queue;
use super::backlog::Backlog;
use super::coalesce::Unsent;
use super::command::{KeyCommand, Verb};
use super::errors::ErrorReply;
use super::keys::{self, KeyBuffer, ResolvedCommand};
use super::order::{Access, Order};
use super::output::{self, Output, Version};
use super::record::{CommandContext, Recorder};
use super::reply::{Progress, Slot};
use super::stats::KeyCounts;
use super::window::{BACKLOG_MIN_BYTES, IN_FLIGHT_MAX, Sizes, Window};
use crate::request::{Core, Credential, Outcome, Problem};
use crate::route::{LocalReads, RouteError, Routed, local};
use gcache_rpc::proto::Status;
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};

/// The capacity that the queues of an idle connection keep.
const RETAINED_MAX: usize = 128;

/// The limit of unfinished queries with long arguments, which together take up to 1 MiB.
const MAX_LONG_QUERIES: usize = 16;

/// A command whose reply is not encoded into the output yet.
enum Entry<'a> {
    Ready(Vec<u8>),
    Keys(Progress, CommandContext<'a>),
}

/// A key's tag is its sequence number on the connection.
pub(super) struct Schedule<'a> {
    core: &'a Core,
    recorder: Recorder<'a>,
    /// The fast-path queue, used only while `entries` is empty. Both share sequence numbers and tags.
    queue: Queue<'a>,
    /// Whether the fast path is enabled: successful reads are neither logged nor traced, and replies are still being
    /// sent.
    allows_plain: bool,
    entries: VecDeque<Entry<'a>>,
    /// The sequence number of the first entry.
    first_entry: u64,
    /// The keys of the entries, in order.
    slots: VecDeque<Slot>,
    first_tag: u64,
    key_buffer: KeyBuffer,
    long_queries: usize,
    /// The number of slots that have been admitted to the window.
    admitted: usize,
    order: Order,
    pub(super) window: Window,
    sizes: Sizes,
    /// The sizes of the dropped values that wait to be read again, by tag. Their keys stay in the window and the order.
    deferred: BTreeMap<u64, usize>,
    /// The number of deferred reads that are in flight again.
    repeating: usize,
    backlog: Backlog,
    /// When the command of the first reply in the output arrived.
    output_arrival: Option<Instant>,
    is_abandoned: bool,
    /// The keys read since the connection last published its counts.
    pub(super) counts: KeyCounts,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(recorder: Recorder<'a>) -> Self {
        Self {
            core: recorder.core,
            recorder,
            queue: Queue::default(),
            allows_plain: !recorder.core.log.wants_successes() && !recorder.core.tracer.is_on(),
            entries: VecDeque::new(),
            first_entry: 0,
            slots: VecDeque::new(),
            first_tag: 0,
            key_buffer: KeyBuffer::default(),
            long_queries: 0,
            admitted: 0,
            order: Order::default(),
            window: Window::default(),
            sizes: Sizes::default(),
            deferred: BTreeMap::new(),
            repeating: 0,
            backlog: Backlog::new(recorder.core.router.gate().reserve()),
            output_arrival: None,
            is_abandoned: false,
            counts: KeyCounts::default(),
        }
    }

    /// Whether every reply has been encoded and taken from the output.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.entries.is_empty() && self.backlog.output.is_empty()
    }

    /// Whether another command may be added.
    pub(super) fn has_capacity(&mut self) -> bool {
        let has_capacity = if self.queue.is_empty() {
            self.unadmitted() == 0 && self.slots.len().max(self.entries.len()) < IN_FLIGHT_MAX
        } else {
            !self.window.is_full() && self.queue.keys.len() < IN_FLIGHT_MAX
        };
        has_capacity && self.long_queries < MAX_LONG_QUERIES && self.backlog.has_capacity(0)
    }

    /// Whether the connection's unfinished commands have exactly one key.
    #[inline]
    pub(super) fn has_one_key(&self) -> bool {
        self.slots.len() + self.queue.keys.len() == 1
    }

    /// The number of keys that wait for capacity in the window.
    pub(super) fn unadmitted(&self) -> usize {
        self.slots.len() - self.admitted
    }

    pub(super) fn has_small_backlog(&self) -> bool {
        self.backlog.len() < BACKLOG_MIN_BYTES
    }

    pub(super) fn output(&mut self) -> &mut Output {
        &mut self.backlog.output
    }

    /// Describes the output, unless it is empty.
    #[inline]
    pub(super) fn unsent(&mut self) -> Option<Unsent> {
        if self.backlog.output.is_empty() {
            return None;
        }
        let next_arrival = self.next_arrival().filter(|_| !self.needs_empty_output());
        Some(Unsent {
            bytes: self.backlog.output.len(),
            first_arrival: self.output_arrival,
            next_arrival,
        })
    }

    /// Whether a key waits, or may soon wait, for memory. Only the [next](Self::is_next) command is exempt from the
    /// memory limits.
    fn needs_empty_output(&mut self) -> bool {
        self.unadmitted() > 0
            || !self.deferred.is_empty()
            || !self.backlog.has_capacity(BACKLOG_MIN_BYTES)
    }

    /// When the first command whose reply is not encoded arrived, if it has keys.
    #[inline]
    fn next_arrival(&self) -> Option<Instant> {
        match self.entries.front() {
            Some(Entry::Keys(_, context)) => Some(context.at),
            Some(Entry::Ready(_)) => None,
            None => self.queue.commands.front().map(|command| command.at),
        }
    }

    /// Adds the encoded reply of a command without keys.
    pub(super) fn push_reply(&mut self, reply: Vec<u8>) {
        self.expand();
        if reply.len() < BACKLOG_MIN_BYTES {
            self.backlog.hold(reply.len());
        } else if !self.backlog.try_hold(reply.len(), self.is_idle()) {
            let reason = RouteError::Overloaded("frontend.max_unread");
            return self.push_error(None, Problem::from_route(reason, Duration::default).into());
        }
        self.recorder.other(reply.len());
        self.entries.push_back(Entry::Ready(reply));
    }

    /// Adds the reply of a rejected command.
    pub(super) fn push_error(&mut self, command: Option<KeyCommand<'_>>, error: ErrorReply) {
        self.expand();
        let error = error.with_prefix_for(self.core);
        let reply = error.as_bytes();
        self.recorder.rejected(command, &error);
        self.backlog.hold(reply.len());
        self.entries.push_back(Entry::Ready(reply.into()));
    }

    /// Authorizes a command with keys, and adds it or its rejection. The executor starts it.
    pub(super) fn push_keys(
        &mut self,
        command: KeyCommand<'_>,
        credential: &Credential,
        version: Version,
        now: Instant,
    ) {
        if self.is_abandoned && !command.verb.is_invalidation() {
            return;
        }
        self.expand();
        let (number, before) = (
            self.first_entry + self.entries.len() as u64,
            self.slots.len(),
        );
        let buffer = &mut self.key_buffer;
        let resolved = keys::resolve(self.core, credential, command, buffer, |group, key| {
            self.long_queries += usize::from(key.len() > MAX_KEY_BYTES);
            let slot = Slot::new(number, Arc::clone(group), key);
            self.slots.push_back(slot);
        });
        let valid_keys = self.slots.len() - before;
        match resolved {
            Ok(ResolvedCommand {
                skipped: Some(error),
                ..
            }) if valid_keys == 0 => {
                self.push_error(Some(command), error);
            }
            // A query that matches no statement.
            Ok(_) if valid_keys == 0 => {
                let mut reply = Vec::new();
                output::null(&mut reply, version);
                self.push_reply(reply);
            }
            Ok(resolved) => {
                let mut progress = Progress::new(command.verb, resolved.mode, version, valid_keys);
                progress.wait_ms = resolved.wait_ms;
                progress.known_columns = resolved.known_columns;
                if let Some(error) = resolved.skipped {
                    progress.outcome = error.outcome();
                    progress.failure = Some(error.with_prefix_for(self.core));
                }
                let context = self.recorder.start(resolved.token, now);
                self.entries.push_back(Entry::Keys(progress, context));
                self.admit();
            }
            Err(error) => {
                self.slots.truncate(before);
                self.push_error(Some(command), error);
            }
        }
    }

    /// Discards all replies from now on, and starts no more reads. Invalidations are still carried out.
    pub(super) fn abandon(&mut self) {
        self.expand();
        (self.is_abandoned, self.allows_plain) = (true, false);
        self.backlog.output = Output::default();
        while let Some((tag, _)) = self.deferred.pop_first() {
            self.finish(tag, Outcome::Ok, None);
        }
    }

    /// Updates the memory accounting. Call it before the connection waits.
    pub(super) fn settle(&mut self) {
        self.backlog.settle(self.window.expected_bytes());
        if self.entries.is_empty() {
            self.entries.shrink_to(RETAINED_MAX);
            self.slots.shrink_to(RETAINED_MAX);
        }
    }

    /// Returns an unfinished key and its command.
    pub(super) fn find(&mut self, tag: u64) -> (&mut Slot, &mut Progress, &CommandContext<'a>) {
        let slot = &mut self.slots[(tag - self.first_tag) as usize];
        match &mut self.entries[(slot.command - self.first_entry) as usize] {
            Entry::Keys(progress, context) => (slot, progress, context),
            Entry::Ready(_) => unreachable!("a slot belongs to a command with keys"),
        }
    }

    /// Serves keys from the near cache or passes them to the [`Order`], while the window has capacity.
    pub(super) fn admit(&mut self) {
        let mut local_reads = self.core.router.local_reads();
        while self.admitted < self.slots.len() && !self.window.is_full() {
            if self.serve_locally(&mut local_reads) {
                self.admitted += 1;
                continue;
            }
            let (tag, is_abandoned) = (self.first_tag + self.admitted as u64, self.is_abandoned);
            let (slot, progress, _) = self.find(tag);
            let (group, command) = (slot.group.id, slot.command);
            let (access, expected_bytes) = match progress.verb {
                verb if verb.is_invalidation() => (Access::Invalidate, 0),
                _ if is_abandoned || progress.failure.is_some() => {
                    progress.complete(Outcome::Ok);
                    self.admitted += 1;
                    continue;
                }
                verb if verb.is_ttl() => (Access::Ttl, self.sizes.expected(group)),
                _ => (Access::Read, self.sizes.expected(group)),
            };
            if access != Access::Invalidate && !self.fits(command, expected_bytes) {
                return;
            }
            let slot = &mut self.slots[self.admitted];
            let ticket = self
                .order
                .admit(tag, access, || KeyHash::of(group, &slot.key));
            (slot.ticket, slot.expected_bytes) = (Some(ticket), expected_bytes);
            self.window.enter(expected_bytes);
            self.admitted += 1;
        }
    }

    /// Finishes the next key to be admitted if it is a near-cache hit that needs no waiting and is within all limits.
    #[inline]
    fn serve_locally(&mut self, local_reads: &mut LocalReads<'_>) -> bool {
        let slot = &mut self.slots[self.admitted];
        let Entry::Keys(progress, _) =
            &mut self.entries[(slot.command - self.first_entry) as usize]
        else {
            unreachable!("a slot belongs to a command with keys");
        };
        let may_start =
            self.order.admits_all_reads() && self.deferred.is_empty() && !self.is_abandoned;
        if !(may_start && progress.verb.returns_values() && progress.failure.is_none()) {
            return false;
        }
        let hold = |bytes| {
            (progress.value_bytes + bytes) as u64 <= self.core.limits.max_value_bytes
                && self
                    .backlog
                    .has_capacity(self.window.expected_bytes() + bytes)
                && self.backlog.try_hold(bytes, false)
        };
        let Some(routed) = local_reads.get(progress.mode, &slot.group, &slot.key, hold) else {
            return false;
        };
        progress.value_bytes += routed.reply.value.len();
        progress.complete(Outcome::from_response(&routed.reply.answer));
        slot.response = Some(routed);
        self.counts.hits += 1;
        true
    }

    /// Whether a new read of `command` may start. If the client has read all earlier replies, its first command always
    /// makes progress, and the values that this command already holds do not limit its concurrency.
    fn fits(&mut self, command: u64, bytes: usize) -> bool {
        let is_next = self.is_next(command);
        if is_next && self.window.is_empty() {
            return true;
        }
        let expected = self.window.expected_bytes() + bytes;
        let fits_one_response = expected as u64 <= self.core.limits.max_value_bytes;
        self.deferred.is_empty()
            && (is_next && fits_one_response && self.backlog.may_expect(expected)
                || self.has_capacity_for(bytes))
    }

    /// Whether all replies before that of `command` have been sent.
    fn is_next(&self, command: u64) -> bool {
        command == self.first_entry && self.backlog.output.is_empty()
    }

    fn has_capacity_for(&mut self, bytes: usize) -> bool {
        let expected = self.window.expected_bytes() + bytes;
        self.backlog.has_capacity(expected) && self.backlog.may_expect(expected)
    }

    /// Returns the tag of a key that must be started now.
    pub(super) fn next_ready(&mut self) -> Option<u64> {
        self.order.next_ready().or_else(|| self.next_deferred())
    }

    fn next_deferred(&mut self) -> Option<u64> {
        let (&tag, &bytes) = self.deferred.first_key_value()?;
        let command = self.find(tag).0.command;
        if !(self.is_next(command) && self.repeating == 0 || self.has_capacity_for(bytes)) {
            return None;
        }
        self.deferred.remove(&tag);
        self.repeating += 1;
        self.expect(tag, bytes);
        self.find(tag).0.is_repeated = true;
        Some(tag)
    }

    /// Changes the expected size of an admitted key's value.
    fn expect(&mut self, tag: u64, bytes: usize) {
        let previous = std::mem::replace(&mut self.find(tag).0.expected_bytes, bytes);
        self.window.leave(previous);
        self.window.enter(bytes);
    }

    /// Encodes the replies of the finished commands at the front, and returns whether there were any.
    pub(super) fn encode_finished(&mut self, now: Instant) -> bool {
        let before = self.first_entry;
        if self.backlog.output.is_empty() {
            self.output_arrival = self.next_arrival();
        }
        self.encode_plain(now);
        self.queue.reclaim(RETAINED_MAX);
        let is_finished = |entry: &mut Entry<'_>| match entry {
            Entry::Ready(_) => true,
            Entry::Keys(progress, _) => progress.pending == 0,
        };
        while let Some(entry) = self.entries.pop_front_if(is_finished) {
            self.first_entry += 1;
            match entry {
                Entry::Ready(reply) => {
                    self.backlog.release(reply.len());
                    self.backlog.output.tail().extend_from_slice(&reply);
                }
                Entry::Keys(progress, context) => self.encode(&progress, context, now),
            }
        }
        if self.is_abandoned {
            self.backlog.output = Output::default();
        }
        self.first_entry > before
    }

    fn encode(&mut self, progress: &Progress, context: CommandContext<'_>, now: Instant) {
        self.backlog.release(progress.value_bytes);
        let output = &mut self.backlog.output;
        let before = output.len();
        progress.encode(self.slots.range_mut(..progress.keys), output);
        let bytes = output.len() - before;
        self.first_tag += progress.keys as u64;
        self.admitted -= progress.keys;
        let first = self.slots.drain(..progress.keys).next();
        self.long_queries -= usize::from(
            first
                .as_ref()
                .is_some_and(|it| it.key.len() > MAX_KEY_BYTES),
        );
        // The reads of an abandoned connection may have been skipped.
        if let Some(first) = first
            && (!self.is_abandoned || progress.verb.is_invalidation())
        {
            self.recorder.finished(progress, context, first, bytes, now);
        }
    }

    /// Handles the result of a read.
    #[inline]
    pub(super) fn on_read(&mut self, tag: u64, result: Result<Routed, RouteError>) {
        if !self.queue.is_empty()
            && result
                .as_ref()
                .is_ok_and(|routed| self.store_plain(tag, routed))
        {
            return;
        }
        self.expand();
        self.on_slot_read(tag, result);
    }

    fn on_slot_read(&mut self, tag: u64, result: Result<Routed, RouteError>) {
        let core = self.core;
        let (slot, progress, _) = self.find(tag);
        let is_uncached = |routed: &Routed| routed.reply.answer.status() == Status::NotCached;
        if progress.verb.is_ttl() && result.as_ref().is_ok_and(is_uncached) {
            slot.response = result.ok();
            return self.finish(tag, Outcome::Refused, None);
        }
        let (group, command) = (slot.group.id, slot.command);
        let (outcome, mut routed) = match core.classify_read(&slot.group, result) {
            (outcome, Ok(routed)) => (outcome, routed),
            (outcome, Err(problem)) => return self.finish(tag, outcome, Some(&problem)),
        };
        let size = routed.reply.value.len();
        let is_unexpected =
            !slot.is_repeated && size > slot.expected_bytes + slot.expected_bytes / 4;
        let is_needed =
            progress.verb.returns_values() && progress.failure.is_none() && !self.is_abandoned;
        self.sizes.observe(group, size);
        if !is_needed {
            routed.reply.value = Bytes::new();
        } else if is_unexpected && !self.is_next(command) && !self.backlog.has_capacity(size) {
            self.deferred.insert(tag, size);
            return self.expect(tag, 0);
        }
        match self.store_response(tag, routed) {
            Ok(()) => self.finish(tag, outcome, None),
            Err(problem) => self.fail(tag, &problem),
        }
    }

    /// Stores a response in its slot, if the limits allow its value.
    fn store_response(&mut self, tag: u64, routed: Routed) -> Result<(), Problem> {
        let (core, bytes) = (self.core, routed.reply.value.len());
        let (slot, progress, _) = self.find(tag);
        let total = (progress.value_bytes + bytes) as u64;
        if progress.verb == Verb::MultiGet && total > core.limits.max_value_bytes {
            return Err(Problem::values_too_large());
        }
        let command = slot.command;
        let fits = bytes == 0 || self.backlog.try_hold(bytes, self.is_next(command));
        let (slot, progress, _) = self.find(tag);
        if !fits {
            let reason = core.router.gate().refuse_unread(&slot.group);
            return Err(core.route_problem(&slot.group, reason));
        }
        progress.value_bytes += bytes;
        slot.response = Some(routed);
        Ok(())
    }

    /// Handles the reply to a sync, which is null if the group cannot be synced.
    pub(super) fn on_sync(&mut self, tag: u64, reply: Option<Bytes>) {
        let Some(reply) = reply.filter(|_| !self.is_abandoned) else {
            return self.finish(tag, Outcome::Ok, None);
        };
        let mut routed = local(Status::Ok, String::new());
        routed.reply.value = reply;
        match self.store_response(tag, routed) {
            Ok(()) => self.finish(tag, Outcome::Ok, None),
            Err(problem) => self.fail(tag, &problem),
        }
    }

    /// Handles the result of an invalidation.
    pub(super) fn on_invalidation(&mut self, tag: u64, result: Result<(), Problem>) {
        match result {
            Ok(()) => self.finish(tag, Outcome::Ok, None),
            Err(problem) => self.fail(tag, &problem),
        }
    }

    fn fail(&mut self, tag: u64, problem: &Problem) {
        self.finish(tag, Outcome::from_status(problem.status()), Some(problem));
    }

    fn finish(&mut self, tag: u64, outcome: Outcome, problem: Option<&Problem>) {
        self.counts.add(outcome);
        let core = self.core;
        let (slot, progress, _) = self.find(tag);
        progress.complete(outcome);
        if let Some(problem) = problem.filter(|problem| progress.reports(problem.status())) {
            let name = (progress.keys > 1).then(|| slot.name());
            let error = ErrorReply::from_problem(problem, name.as_deref());
            progress.failure = Some(error.with_prefix_for(core));
        }
        let ticket = slot
            .ticket
            .take()
            .expect("a key with a result was admitted");
        let (expected_bytes, is_repeated) = (slot.expected_bytes, slot.is_repeated);
        self.repeating -= usize::from(is_repeated);
        self.window.leave(expected_bytes);
        self.order.finish(ticket);
    }
}
