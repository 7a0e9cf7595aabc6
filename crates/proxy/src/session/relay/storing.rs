//! Passes reads to the store, performs its steps, and shows it what the client receives. Pure.

use super::{Action, BatchWait, MAX_INSPECTED_BYTES, Relay, consume};
use crate::policy::Context;
use crate::preparation::may_be_read;
use crate::protocol::batch::{Extent, unnamed_extent};
use crate::protocol::statement::Statement;
use crate::protocol::wire::{READY_BYTES, Reader};
use crate::store::{Event, Machine, Step};
use gcache_sql::usage::Outcome;

impl Relay {
    /// `None` without a store.
    fn store<'a>(&'a mut self, cx: &Context<'a>) -> Option<(&'a mut Machine, Event<'a>)> {
        let event = Event {
            store: cx.shared.store.as_ref()?,
            relay: self.state(),
            scope: self.preparer.scope(),
            names: &mut self.reads.names,
            threshold: cx.shared.threshold,
            is_verifying: cx.shared.is_verifying,
            round_trip: cx.local.round_trip.unwrap_or_default(),
            now: cx.now,
        };
        Some((&mut self.store, event))
    }

    /// Takes the `Query`, `Parse` or `Bind` at the start of `input`. A read that it holds stays in the input.
    pub(super) fn offer_to_store(
        &mut self,
        (kind, body): (u8, &[u8]),
        statement: &Statement,
        input: &[u8],
        cx: &mut Context<'_>,
    ) -> Extent {
        let Some(store) = &cx.shared.store else {
            return Extent::Other;
        };
        self.reads.precedent = self.store.precedent();
        if !self.store.is_ready(store) {
            return Extent::Other;
        }
        let read = match statement {
            Statement::Read(read) => Some(read),
            _ => None,
        };
        let state = self.state();
        let is_read = match kind {
            b'Q' => state.is_quiet && !self.tracker.may_skip() && may_be_read(body),
            b'P' => body.starts_with(&[0]) && Reader(&body[1..]).string().is_some_and(may_be_read),
            _ => read.is_some(),
        };
        if !is_read || !state.is_quiet || state.is_congested {
            return Extent::Other;
        }
        let count = match unnamed_extent(input, MAX_INSPECTED_BYTES) {
            Extent::Lone(count) => count,
            Extent::Incomplete if self.batch_wait != BatchWait::Expired => {
                return Extent::Incomplete;
            }
            _ => return Extent::Other,
        };
        let step = (self.store(cx)).and_then(|(it, event)| it.start(&input[..count], read, event));
        self.reads.precedent = self.store.precedent();
        if let Some(step) = step {
            self.follow(step, cx);
        }
        if self.store.is_holding() {
            Extent::Lone(count)
        } else {
            Extent::Other
        }
    }

    fn follow(&mut self, step: Step, cx: &mut Context<'_>) {
        match step {
            Step::Request(requests) => self.send(requests),
            Step::Wait(moment, limit) => self.actions.push(Action::AwaitFeed(moment, limit)),
            Step::Pass { is_verified } => {
                (self.recorded, self.reads.is_verified) = (self.to_client.len(), is_verified);
                if self.server.remaining > 0 {
                    self.store.stop_recording();
                }
            }
            Step::Answer(count, replies) => {
                consume(&mut self.client.buffer, count);
                self.answer(&replies);
            }
            Step::Hit(hit) => {
                consume(&mut self.client.buffer, hit.count);
                self.answer(hit.replies());
                self.portal_description = hit.portal_description;
                if let Some(parse) = hit.unnamed {
                    self.reads.names.lent_unnamed = Some((parse, 0));
                }
                cx.local.stored += 1;
                cx.count(hit.read.as_deref(), Outcome::Hit, Default::default());
            }
            Step::Compared(verdict, sql) => {
                self.actions.push(Action::CountComparison(verdict, sql));
                self.answer(&[]);
            }
        }
    }

    /// Passes on the output that the store has not seen. It must precede any removal from that buffer.
    pub(super) fn record_output(&mut self) {
        if self.store.is_observing() {
            self.store
                .record(&self.to_client[self.recorded.min(self.to_client.len())..]);
        }
        self.recorded = self.to_client.len();
    }

    /// Ends the read that the store observes, and continues the one that it holds, if the server has answered.
    pub(super) fn advance_store(&mut self, cx: &mut Context<'_>) {
        if !self.tracker.is_answered() {
            return;
        }
        if self.store.is_observing() && !self.is_holding() && !self.tracker.is_batch_open() {
            self.record_output();
            let ready = self.to_client.len().checked_sub(READY_BYTES);
            let may_hold = ready.is_some() && self.client.remaining == 0 && !self.tracker.is_lost();
            if let Some(step) = self
                .store(cx)
                .and_then(|(it, event)| it.finish(may_hold, event))
            {
                self.to_client.truncate(ready.unwrap_or_default());
                self.follow(step, cx);
            }
        } else if let Some((step, time)) = self.store(cx).and_then(|(it, event)| it.advance(event))
        {
            if let Some(time) = time {
                cx.count(None, Outcome::Token, time);
            }
            self.follow(step, cx);
        }
    }

    pub(crate) fn awaits_feed(&self) -> bool {
        self.store.is_waiting()
    }

    /// Takes the end of [`Action::AwaitFeed`].
    pub(crate) fn complete_wait(&mut self, cx: &mut Context<'_>) {
        if self.awaits_feed() {
            self.advance_store(cx);
            self.resume(cx);
        }
    }
}
