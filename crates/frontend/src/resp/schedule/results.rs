//! Records the results of a schedule's keys, within the connection's memory limits.

use bytes::Bytes;

use super::Schedule;
use crate::request::{Outcome, Problem};
use crate::resp::command::Verb;
use crate::resp::errors::ErrorReply;
use crate::route::{RouteError, Routed, local};
use gcache_rpc::proto::Status;

impl Schedule<'_> {
    /// Handles the result of a read.
    #[inline]
    pub(in crate::resp) fn on_read(&mut self, tag: u64, result: Result<Routed, RouteError>) {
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
    pub(in crate::resp) fn on_sync(&mut self, tag: u64, reply: Option<Bytes>) {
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
    pub(in crate::resp) fn on_invalidation(&mut self, tag: u64, result: Result<(), Problem>) {
        match result {
            Ok(()) => self.finish(tag, Outcome::Ok, None),
            Err(problem) => self.fail(tag, &problem),
        }
    }

    fn fail(&mut self, tag: u64, problem: &Problem) {
        self.finish(tag, Outcome::from_status(problem.status()), Some(problem));
    }

    pub(super) fn finish(&mut self, tag: u64, outcome: Outcome, problem: Option<&Problem>) {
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
